#!/usr/bin/env bash
# build.sh BINARY ARCHITECTURE FILE: builds the Debian package haclusterd, with the files that deploy/packaging.sh has written.
set -euo pipefail
binary=$(realpath "$1") architecture=$2 file=$(realpath "$3")
cd "$(dirname "$0")/../.."
made=target/packaging doc=usr/share/doc/haclusterd
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
umask 022
chmod 755 "$root"

deploy/stage.sh "$binary" "$root"
mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
install -D -m 644 deploy/debian/lintian "$root/usr/share/lintian/overrides/haclusterd"
install -m 644 deploy/debian/copyright $made/THIRD-PARTY-NOTICES.txt "$root/$doc"
gzip -9n <$made/changelog >"$root/$doc/changelog.Debian.gz"

# The newest version of a symbol that the program uses. Unlike dpkg-shlibdeps, this also works for another architecture.
glibc=$(LC_ALL=C grep -aoE 'GLIBC_2\.[0-9]+' "$binary" | cut -d_ -f2 | sort -V | tail -n 1)
install -D -t "$root/DEBIAN" deploy/debian/{postinst,prerm,postrm}
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
cat >"$root/DEBIAN/control" <<TEXT
Package: haclusterd
Version: $(cat $made/version)
Architecture: $architecture
Maintainer: The haclusterd authors <maintainers@haclusterd.invalid>
Section: net
Priority: optional
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f1)
Depends: libc6 (>= $glibc)
Recommends: ca-certificates
Suggests: nginx
Description: Failover of virtual IP addresses for nginx hosts
 Keeps a virtual IP address on one of several nginx hosts, and moves it
 when that host, its link, its nginx or its daemon fails. It does what people
 use keepalived for, by unicast alone, and can run a keepalived.conf.
TEXT
dpkg-deb --root-owner-group -Zxz --build "$root" "$file" >/dev/null
echo "$file: for $architecture with glibc $glibc or newer"
