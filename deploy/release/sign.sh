#!/usr/bin/env bash
# Signs the release in target/dist, and writes the index for APT. Any web server can then publish that directory. This is a separate step, so
# that the build scripts of crates never run where the key is.
#
#   RELEASE_KEY    the GnuPG key [default: a key that is only good for tests]
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/need.sh rpmsign:rpm apt-ftparchive:apt-utils gpg:gnupg
cd target/dist

key=${RELEASE_KEY:-}
if [ -z "$key" ]; then
    key="haclusterd test key" GNUPGHOME=$(mktemp -d)
    export GNUPGHOME
    trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
    gpg --quiet --batch --passphrase '' --quick-generate-key "$key" rsa3072 sign 30d
fi
sign() { gpg --batch --yes --local-user "$key" --digest-algo SHA512 "$@"; }
gpg --armor --export "$key" >key.asc
rpmsign --delsign ./*.rpm >/dev/null
rpmsign --addsign --define "_gpg_name $key" --define "__gpg $(command -v gpg)" ./*.rpm >/dev/null
sha256sum -- haclusterd* THIRD-PARTY-NOTICES.txt sbom.cdx.json >SHA256SUMS
sign --armor --detach-sign SHA256SUMS

cd apt
rm -rf dists
archs=$(for deb in pool/*.deb; do dpkg-deb --field "$deb" Architecture; done | grep -vx all | sort -u | xargs)
for arch in $archs; do
    mkdir -p "dists/stable/main/binary-$arch"
    apt-ftparchive --arch "$arch" packages pool >"dists/stable/main/binary-$arch/Packages"
done
fields=(Origin=haclusterd Suite=stable Codename=stable Components=main "Architectures=$archs")
apt-ftparchive "${fields[@]/#/-oAPT::FTPArchive::Release::}" release dists/stable >Release
sign --clearsign --output dists/stable/InRelease Release
rm Release

ls ..
[ -n "${RELEASE_KEY:-}" ] && echo "publish target/dist" || echo "warning: signed with a test key; to publish a release, set RELEASE_KEY"
