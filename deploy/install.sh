#!/bin/sh
# install.sh BINARY: installs haclusterd below /usr without a package. Run deploy/packaging.sh first.
# install.sh --remove: removes those files. The configuration and the state stay.
#
#   DESTDIR  put the files below this directory, and leave this host's users and services alone
set -eu
PATH=$PATH:/usr/sbin:/sbin
here=$(dirname "$0") staging=${DESTDIR:-}
root=${staging%/}
# Lists the installed files, so that neither an upgrade nor a removal needs the old source.
list=usr/share/haclusterd/installed-files
umask 022

fail() { echo "$*" >&2; exit 1; }
case $staging in \~*) fail "DESTDIR begins with ~, which the shell has not expanded: write the whole path" ;; esac
has_systemd() { [ -z "$staging" ] && command -v systemctl >/dev/null; }
runs_systemd() { has_systemd && [ -d /run/systemd/system ]; }

refuse_files_of_a_package() {
    if dpkg-query --admindir="$root/var/lib/dpkg" --search /usr/sbin/haclusterd >/dev/null 2>&1; then
        fail "haclusterd is installed as a package; to remove it: apt-get remove haclusterd"
    fi
    if [ -z "$root" ] && rpm --query --file /usr/sbin/haclusterd >/dev/null 2>&1; then
        fail "haclusterd is installed as a package; to remove it: dnf remove haclusterd"
    fi
}

# Removes the files that standard input names, and those of our directories that become empty.
remove_files() {
    while read -r path; do
        rm -f "$root/$path"
        while path=${path%/*}; do
            case $path in
                */haclusterd | */haclusterd/* | *.service.d) rmdir "$root/$path" 2>/dev/null || break ;;
                *) break ;;
            esac
        done
    done
}

copy_files() {
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    "$here/stage.sh" "$1" "$work"
    install -m 644 "$here"/../LICENSE-* "$work/usr/share/doc/haclusterd"
    mkdir -p "$work/${list%/*}"
    : >"$work/$list"
    (cd "$work" && find usr -type f | sort >$list)

    [ ! -e "$root/$list" ] || grep -vxFf "$work/$list" "$root/$list" | remove_files

    # The list comes first, so that a failed installation can be removed too.
    for path in $list $(cat "$work/$list"); do
        mode=644
        [ "$path" != usr/sbin/haclusterd ] || mode=755
        mkdir -p "$root/${path%/*}"
        install -m $mode "$work/$path" "$root/$path"
    done
}

# Does what debian/postinst does on a running system.
update_services() {
    # An earlier release may have written another drop-in for certbot.
    if ls /etc/systemd/system/*certbot*.service.d/haclusterd.conf >/dev/null 2>&1; then
        /usr/sbin/haclusterd files prepare-certbot || true
    fi
    systemctl daemon-reload
    # A proxy that already runs does not start what its new drop-in wants.
    for proxy in nginx haproxy openresty angie; do
        ! systemctl is-active --quiet $proxy.service || systemctl start haclusterd-handover@$proxy.service || true
    done

    # The running daemon may only end if the new program can start with its files.
    pid=$(systemctl show --value --property MainPID haclusterd.service)
    if [ "$pid" != 0 ] && ! /usr/sbin/haclusterd check --daemon "$pid"; then
        fail "haclusterd: the new version cannot start, so the old daemon keeps running. Do not restart it.
Fix the problem above, and finish the upgrade: make install"
    fi
    systemctl try-restart haclusterd.service
}

install_all() {
    # An earlier attempt may have failed after it wrote the list.
    is_new=yes
    [ ! -e "$root/$list" ] || [ ! -e /var/lib/haclusterd/identity.pem ] || is_new=
    copy_files "$1"
    echo "installed $root/usr/sbin/haclusterd; $root/$list names all files"
    [ -z "$staging" ] || return 0

    start='haclusterd run'
    if has_systemd; then
        start='systemctl start haclusterd'
        ! command -v systemd-sysusers >/dev/null || systemd-sysusers haclusterd.conf
        # A unit that the operator has disabled stays so.
        [ -z "$is_new" ] || systemctl --quiet --no-reload enable haclusterd.service
    fi
    ! runs_systemd || update_services

    if [ ! -e /var/lib/haclusterd/identity.pem ]; then
        echo "haclusterd does not run yet. On the first host only, create a cluster with a free address:
    haclusterd init --vip ADDRESS/LENGTH --nginx
    $start
On each further host, run the command that \"haclusterd token create\" prints on the first one."
    elif ! runs_systemd; then
        echo "if the daemon runs, restart it to use the new version"
    fi
}

remove_all() {
    [ -e "$root/$list" ] || fail "nothing to remove: make install has not written $root/$list"
    ! has_systemd || systemctl --quiet --no-reload disable haclusterd.service || true
    if runs_systemd; then
        systemctl stop haclusterd.service || true
        systemctl stop 'haclusterd-handover@*.service' || true
    fi

    files=$(cat "$root/$list")
    echo "$files" | remove_files
    ! runs_systemd || systemctl daemon-reload
    echo "removed haclusterd; the configuration in /etc/haclusterd and the state in /var/lib/haclusterd stay"
    [ -n "$staging" ] || runs_systemd || echo "if the daemon still runs, stop it"
}

[ $# = 1 ] || fail "usage: install.sh BINARY | --remove"
refuse_files_of_a_package
[ -n "$staging" ] || [ "$(id -u)" = 0 ] || fail "changing /usr needs root; add SUDO=sudo to the make command"
if [ "$1" = --remove ]; then remove_all; else install_all "$1"; fi
