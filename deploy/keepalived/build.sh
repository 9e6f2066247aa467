#!/bin/sh
# build.sh VERSION DIRECTORY: builds the Debian package haclusterd-keepalived in that directory. Run deploy/packaging.sh first.
set -eu
version=$1 output=$2 here=$(dirname "$0")
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
umask 022
chmod 755 "$root"

install -D -m 644 -t "$root/usr/lib/systemd/system" "$here/keepalived.service"
install -D -m 644 -t "$root/usr/share/haclusterd-keepalived" "$here/keepalived.service"
doc=$root/usr/share/doc/haclusterd-keepalived
install -D -m 644 -t "$doc" "$here/../debian/copyright"
gzip -9n <"$here/../../target/packaging/changelog" >"$doc/changelog.Debian.gz"
install -D -m 755 "$here/init" "$root/etc/init.d/keepalived"
install -D -m 755 -t "$root/DEBIAN" "$here/postinst" "$here/prerm" "$here/postrm"
mkdir -p "$root/usr/sbin" "$root/etc/keepalived"
ln -s haclusterd "$root/usr/sbin/keepalived"
echo /etc/init.d/keepalived >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/control" <<TEXT
Package: haclusterd-keepalived
Source: haclusterd
Version: $version
Architecture: all
Maintainer: The haclusterd authors <maintainers@haclusterd.invalid>
Section: net
Priority: optional
Depends: haclusterd (>= $version), iproute2
Conflicts: keepalived
Replaces: keepalived
Provides: keepalived
Description: haclusterd under the name of keepalived
 Provides the command, the systemd unit and the init script of keepalived, so
 that its configuration, scripts and monitoring work unchanged.
TEXT
dpkg-deb --root-owner-group -Zxz --build "$root" "$output/haclusterd-keepalived_${version}_all.deb" >/dev/null
