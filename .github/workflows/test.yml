# Checks each push and pull request with the oldest Rust that haclusterd supports.
name: Test
on:
  push:
    branches: ["**"]
  pull_request:
permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        command: [make lint, make test]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.88.0-bookworm@sha256:af306cfa71d987911a781c37b59d7d67d934f49684058f96cf72079c3626bfe0
      # The tests create namespaces, and wait until orphaned processes are gone.
      options: --privileged --cgroupns=host --init
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - name: Compare the compiler with rust-version
        run: grep -qxF "rust-version = \"$(rustc --version | cut -d ' ' -f 2 | cut -d . -f 1,2)\"" Cargo.toml
      - run: rustup component add clippy rustfmt
      - run: ${{ matrix.command }}
