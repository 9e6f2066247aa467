#!/bin/sh
# stage.sh BINARY ROOT: copies the files of every installation to the empty directory ROOT. Run deploy/packaging.sh first.
# debian/build.sh makes a package of them, and install.sh installs them without one.
set -eu
binary=$(realpath "$1") root=$(realpath "$2")
cd "$(dirname "$0")/.."
made=target/packaging doc=usr/share/doc/haclusterd
umask 022

# put_as PATH FILE
put_as() {
    mkdir -p "$root/${1%/*}"
    install -m 644 "$2" "$root/$1"
}

# put_in DIRECTORY FILE...
put_in() {
    directory=$root/$1
    shift
    mkdir -p "$directory"
    install -m 644 "$@" "$directory"
}

put_as usr/sbin/haclusterd "$binary"
chmod 755 "$root/usr/sbin/haclusterd"

put_in usr/lib/systemd/system deploy/haclusterd.service deploy/haclusterd-handover@.service deploy/haclusterd-nginx.service
for proxy in nginx haproxy openresty angie; do
    put_as usr/lib/systemd/system/$proxy.service.d/haclusterd.conf deploy/nginx-wants-haclusterd.conf
done
put_as usr/lib/sysusers.d/haclusterd.conf deploy/haclusterd.sysusers

put_in usr/share/man/man1 $made/man/*.1
put_in usr/share/man/man5 $made/man/*.5
gzip -9n "$root"/usr/share/man/man?/*
put_as usr/share/bash-completion/completions/haclusterd $made/haclusterd.bash
put_in usr/share/fish/vendor_completions.d $made/haclusterd.fish
put_as usr/share/zsh/site-functions/_haclusterd $made/haclusterd.zsh

grep '^[^#]' deploy/manual.txt | while read -r entry; do
    find -H "$entry" -type f | while read -r path; do put_as "$doc/$path" "$path"; done
done
copied=$root/$doc/deploy
put_in $doc/examples deploy/haclusterd.toml deploy/own-user.conf "$copied"/prometheus/* "$copied"/grafana/* "$copied"/cloud/*.*
