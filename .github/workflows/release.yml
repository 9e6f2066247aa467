# Builds, tests and publishes a release when a version is tagged.
#
# The repository needs the secret RELEASE_KEY, from `gpg --armor --export-secret-keys`, without a passphrase. GitHub Pages must deploy from
# Actions, and its environment must allow tags.
name: Release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    container:
      # The binaries need the version of glibc with which they are built. The tests create namespaces.
      image: rust:1.100.1-bookworm
      options: --privileged --cgroupns=host --init
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          # The tests build the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - name: Compare the tag with the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup component add clippy rustfmt && make lint test test-more test-user lab-releases
      - run: make test-package
      - name: Compare the tag with the version of the program
        run: test "$(target/release/haclusterd --version)" = "haclusterd ${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: dist
          path: target/dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      contents: write
      pages: write
      id-token: write
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: dist
          path: target/dist
      - name: Add the packages of the last releases, for downgrades
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          for tag in $(gh release list --limit 5 --json tagName --jq '.[].tagName'); do
            gh release download "$tag" --pattern '*.deb' --dir target/dist/apt/pool --skip-existing
          done
      - name: Sign
        env:
          SECRET_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          printenv SECRET_KEY | gpg --batch --import
          RELEASE_KEY=$(gpg --list-secret-keys --with-colons | awk -F: '/^fpr/ { print $10; exit }') deploy/release/sign.sh
      - name: Keep the files of this version
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." target/dist/{haclusterd*,SHA256SUMS*,*.json,*.txt}
      - uses: actions/upload-pages-artifact@56afc609e74202658d3ffba0e8f6dda462b719fa # v3.0.1
        with:
          path: target/dist
      - uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
