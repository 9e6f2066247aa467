#!/usr/bin/env bash
# package.sh DIRECTORY RELEASE OLD.deb: tests a release in containers with systemd. lb1, lb2 and lb3 have nginx, and each has another
# network manager. They install the release from a local web server. A client sends a request to the VIP every 5 ms while hosts fail,
# and while the package is restarted, killed, reinstalled, stopped, removed and purged. Before that, they upgrade from OLD.deb
# (released/upgrade.sh). DIRECTORY contains vipclient. `make test-package` builds everything.
# With PACKAGE_CASE=keepalived, it runs package-keepalived.sh instead, and with PACKAGE_CASE=drop-ins, package-drop-ins.sh.
# The hosts run Debian 12. PACKAGE_SUITE chooses another release, such as trixie.
#
# Needs root, 1 GB of disk space below target/ and, for the first run, a Debian mirror. Changes nothing else on this machine.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

if [ "$(id -u)" -ne 0 ]; then
    echo "this test starts containers and creates network namespaces: run it as root (sudo make test-package)" >&2
    exit 1
fi
bin=$(realpath "${1:?usage: package.sh DIRECTORY RELEASE OLD.deb}")
release=$(realpath "$2") old=$(realpath "$3") tests=$(dirname "$(realpath "$0")")
suite=bookworm packages=network-manager,ifupdown,rpm
[ "${PACKAGE_CASE-}" != keepalived ] || packages=keepalived,psmisc,procps
suite=${PACKAGE_SUITE:-$suite}
base=$(dirname "$bin")/package-test/$suite-${packages%%,*}

. "$(dirname "$0")/need.sh" systemd-nspawn:systemd-container mmdebstrap:mmdebstrap ip:iproute2 pgrep:procps \
    python3:python3 qemu-aarch64-static:qemu-user-static
if [ ! -d "$base" ]; then
    echo "installing a minimal Debian in $base for this and later runs"
    mkdir -p "$(dirname "$base")"
    mmdebstrap --quiet --variant=minbase --include="systemd-sysv,dbus,nginx-light,iproute2,curl,$packages" "$suite" "$base.new"
    mv "$base.new" "$base"
fi

# Runs in its own namespaces, so its processes, networks and mounts always end with it.
if [ -z "${PACKAGE_INSIDE-}" ]; then
    PACKAGE_INSIDE=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$bin" "$release" "$old"
fi
mount -t tmpfs tmpfs /run
. "$(dirname "$0")/hosts.sh"
cd /run
. "$tests/containers.sh"
fail() { printf 'FAILED: %s\n' "$*"; quietly_at lb1 journalctl -u haclusterd -n 40 --no-pager -o short-precise || true; exit 1; }

# configure_network ROOT ADDRESS MANAGER
configure_network() {
    systemctl --quiet --root "$1" disable NetworkManager networking 2>/dev/null || true
    systemctl --quiet --root "$1" enable "$3" 2>/dev/null
    case $3 in
        systemd-networkd) printf '[Match]\nName=eth0\n[Network]\nAddress=%s/24\nIPv6AcceptRA=no\n' "$2" >"$1/etc/systemd/network/eth0.network" ;;
        networking) printf 'auto eth0\niface eth0 inet static\naddress %s/24\n' "$2" >"$1/etc/network/interfaces" ;;
        NetworkManager)
            printf '[connection]\nid=eth0\ntype=ethernet\n[ipv4]\nmethod=manual\naddress1=%s/24\n[ipv6]\nmethod=ignore\n' "$2" |
                install -m 600 /dev/stdin "$1/etc/NetworkManager/system-connections/eth0.nmconnection"
            ;;
    esac
}

# boot NAME ADDRESS MANAGER: starts a container with Debian and systemd. Its changes stay in memory.
boot() {
    plug "$1" "$2"
    mkdir -p "$1"/{upper,work,root}
    mount -t overlay overlay -o "lowerdir=$base,upperdir=$PWD/$1/upper,workdir=$PWD/$1/work" "$1/root"
    ip -4 -n "$1" address flush dev eth0
    configure_network "$1/root" "$2" "$3"
    echo "$1" >"$1/root/etc/hostname"
    # The container cannot reach Debian's mirrors.
    : >"$1/root/etc/apt/sources.list"
    cp "$old" "$1/root/root/old.deb"
    cp "$release"/*_amd64.deb "$1/root/root/new.deb"
    # The existing file is a link. Writing to it from here would change this machine's own nginx.
    rm "$1/root/etc/nginx/sites-enabled/default"
    echo "server { listen 80; location / { return 200 $1; } }" >"$1/root/etc/nginx/sites-enabled/default"
    power_on "$1"
}
apt() { at "$1" apt-get -qq "${@:2}" >"$1/apt" 2>&1 || { cat "$1/apt"; fail "apt-get ${*:2}"; }; }

# observe HOSTS COMMAND…: runs COMMAND while a client sends requests to the VIP. These hosts must have answered, in this order.
observe() {
    local answered=$1
    shift
    mkfifo end
    ip netns exec client "$bin/vipclient" 10.0.0.100:80 <end >seen &
    exec 9>end
    sleep 1
    "$@"
    sleep 2
    exec 9>&-
    wait $!
    rm end
    cat seen
    grep -q "answered by $answered;" seen || fail "during '$*', the client expected answers from $answered"
}
is_healthy() { for node in lb1 lb2 lb3; do quietly_at $node haclusterd status -o wide | sed -n "1p;/mode quorum/p" | tr -d "\n" | grep "^OK.*quorum" || return; done; } >/dev/null 2>&1

if [ -n "${PACKAGE_CASE-}" ]; then
    . "$tests/package-$PACKAGE_CASE.sh"
    exit
fi

say "Starting four containers with systemd, and a client that also serves the release"
plug client 10.0.0.10
ip netns exec client python3 -m http.server --directory "$release" 8000 2>/dev/null >&2 &
boot lb1 10.0.0.11 systemd-networkd
boot lb2 10.0.0.12 NetworkManager
boot lb3 10.0.0.13 networking
boot w1 10.0.0.14 networking
url=http://10.0.0.10:8000
install_from_apt="curl -fsSL $url/key.asc -o /usr/share/keyrings/haclusterd.asc
echo 'deb [signed-by=/usr/share/keyrings/haclusterd.asc] $url/apt stable main' >/etc/apt/sources.list.d/haclusterd.list
apt-get update && apt-get install -y haclusterd"
create_cluster="haclusterd init --vip 10.0.0.100/24 --nginx
systemctl start haclusterd
haclusterd token create --uses 2"

. "$tests/released/upgrade.sh"

say "Installing from APT, and creating a cluster"
SECONDS=0
for host in lb1 lb2 lb3; do at "$host" bash -ec "$install_from_apt" >"$host/apt" 2>&1 || { cat "$host/apt"; fail "installation"; }; done
grep -A2 'does not run yet' lb1/apt
[ "$(quietly_at lb1 systemctl is-enabled haclusterd)" = enabled ] || fail "the service must start at boot"
quietly_at lb1 systemctl start haclusterd 2>/dev/null && fail "the service must not start without an identity"
[ -z "$(quietly_at lb1 systemctl --failed --quiet)" ] || fail "systemd must not list a failed unit"
at lb1 env -u SUDO_USER bash -ec "$create_cluster" | tee printed
for host in lb2 lb3; do at "$host" bash -ec "$(grep ^echo printed)"; done
wait_for is_healthy
at lb3 haclusterd status
echo "From the first command to OK: $SECONDS s"
at lb3 haclusterd priority set lb1 150
at lb3 haclusterd priority set lb2 120

# owned_by HOST: moves the VIP there.
owned_by() { wait_for is_healthy; wait_for quietly_at lb1 haclusterd move 10.0.0.100 "$1" >/dev/null; }
say "The VIP survives the loss of any host"
for hosts in "lb1, then lb2" "lb2, then lb1" "lb3, then lb1"; do
    owned_by "${hosts%,*}"
    observe "$hosts" ip -n switch link set "to-${hosts%,*}" nomaster
    ip -n switch link set "to-${hosts%,*}" master br0
done

say "The VIP is on its owner after each command of a network manager"
manage() {
    for command in "${@:2}"; do
        quietly_at "$1" haclusterd clear-failures >/dev/null
        owned_by "$1"
        observe ".*$1" at "$1" sh -c "$command >/dev/null && sleep 1"
    done
    owned_by lb$((${1#lb} % 3 + 1))
    # NetworkManager can adopt addresses that it finds, and add them again.
    quietly_at "$1" sh -c "$2 >/dev/null && sleep 1"
    ! ip -n "$1" address show dev eth0 | grep 10.0.0.100 || fail "$1 has kept the VIP"
}
manage lb1 "networkctl reconfigure eth0" "systemctl restart systemd-networkd"
manage lb2 "nmcli device reapply eth0" "nmcli connection up eth0" "systemctl restart NetworkManager"
manage lb3 "systemctl restart networking"
quietly_at lb1 haclusterd move 10.0.0.100 auto

say "A witness joins, with the RPM and as a separate user"
rpm=$url/$(basename "$release"/*.x86_64.rpm)
at w1 rpm --import $url/key.asc
# This is Debian, so rpm does not know the other packages.
at w1 rpm --install --nodeps --define '_pkgverify_level all' "$rpm"
quietly_at w1 install -D -t /etc/systemd/system/haclusterd.service.d /usr/share/doc/haclusterd/examples/own-user.conf
quietly_at w1 systemctl daemon-reload
at w1 bash -ec "$(quietly_at lb2 env -u SUDO_USER haclusterd token create --role witness | grep ^echo)"
pid=$(main_pid w1)
break_config w1
at w1 rpm --reinstall --nodeps "$rpm" >w1/rpm 2>&1 || true # the exit code depends on the version of rpm
cat w1/rpm
grep -q no_such_key w1/rpm && grep -q 'scriptlet failed' w1/rpm || fail "the RPM must fail with the message of the check"
[ "$(main_pid w1)" = "$pid" ] || fail "a failed check must leave the daemon running"
repair_config w1
at w1 rpm --reinstall --nodeps "$rpm"
[ "$(main_pid w1)" != "$pid" ] || fail "the RPM must restart the daemon"
quietly_at w1 systemctl is-active haclusterd
wait_for is_healthy
at lb1 haclusterd members -o wide
at lb1 haclusterd doctor || true # it may report settings of this machine
[ "$(quietly_at w1 stat -c %U /var/lib/haclusterd/identity.pem)" = haclusterd ] || fail "the witness does not run as the user haclusterd"
at lb1 systemd-analyze security --no-pager haclusterd | tail -n 1
at w1 systemd-analyze security --no-pager haclusterd | tail -n 1

say "These actions do not move the VIP"
observe lb1 at lb1 systemctl restart haclusterd
wait_for is_healthy
observe lb1 at lb1 systemctl kill -s KILL haclusterd
wait_for is_healthy
observe lb1 apt lb1 install --reinstall haclusterd
wait_for is_healthy
quietly_at lb1 sh -c 'ls -l /proc/$(pidof haclusterd)/exe' | grep -q deleted && fail "the old program still runs after the upgrade"

say "These actions move the VIP"
observe 'lb1, then lb2' at lb1 systemctl stop haclusterd
observe 'lb2, then lb1' at lb1 systemctl start haclusterd
wait_for is_healthy
observe 'lb1, then lb2' apt lb1 remove haclusterd
quietly_at lb1 test -e /var/lib/haclusterd/identity.pem || fail "removing the package must keep the state"

say "Purging the package removes all files"
apt lb1 purge haclusterd
left=$(quietly_at lb1 find / -xdev -name '*haclusterd*' -not -path '/proc/*' -not -path '*/apt/*' -not -name haclusterd.asc)
[ -z "$left" ] || fail "files left after purge: $left"
at w1 rpm --erase haclusterd
! quietly_at w1 pidof haclusterd || fail "removing the RPM must stop the daemon"

say "The static binaries run without any other file"
for binary in "$release"/*-static; do
    install -D "$binary" empty/haclusterd
    cp "$(command -v qemu-aarch64-static)" empty/qemu
    case $binary in *aarch64*) emulator=/qemu ;; *) emulator= ;; esac
    ip netns exec client chroot empty $emulator /haclusterd init --name test --vip 10.0.0.200/24 | sed -n 1p
    rm -r empty
done
say "All checks passed."
