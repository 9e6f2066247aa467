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

put_in() { install -D -m 644 -t "$root/$1" "${@:2}"; }
put_as() { install -D -m 644 "$2" "$root/$1"; }

install -D "$binary" "$root/usr/sbin/haclusterd"
put_in usr/lib/systemd/system deploy/haclusterd{,-handover@,-nginx}.service
for proxy in nginx haproxy openresty angie; do
    put_as usr/lib/systemd/system/$proxy.service.d/haclusterd.conf deploy/nginx-wants-haclusterd.conf
done
put_as usr/lib/sysusers.d/haclusterd.conf deploy/haclusterd.sysusers
put_in usr/share/man/man1 $made/man/*.1
put_in usr/share/man/man5 $made/man/*.5
put_as usr/share/bash-completion/completions/haclusterd $made/haclusterd.bash
put_in usr/share/fish/vendor_completions.d $made/haclusterd.fish
put_as usr/share/zsh/vendor-completions/_haclusterd $made/haclusterd.zsh
put_as usr/share/lintian/overrides/haclusterd deploy/debian/lintian
put_in $doc deploy/debian/copyright $made/THIRD-PARTY-NOTICES.txt
mapfile -t manual < <(grep '^[^#]' deploy/manual.txt)
find -H "${manual[@]}" -type f | while read -r path; do put_as "$doc/$path" "$path"; done
put_in $doc/examples deploy/{haclusterd.toml,own-user.conf} "$root/$doc"/deploy/{prometheus/*,grafana/*,cloud/*.*}
put_as $doc/changelog.Debian $made/changelog
gzip -9n "$root/$doc/changelog.Debian" "$root"/usr/share/man/man?/*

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
