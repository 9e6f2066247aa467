#!/usr/bin/env bash
# units.sh BINARY: builds the Debian packages with this binary, installs them in containers with systemd, and reboots those after each
# step. No unit may fail, and commands must reach the daemon. lb1 has no nginx, and lb2 has. The first pair of hosts also has
# haclusterd-keepalived.
#
#   UNITS_CASE  rpm, haproxy, certbot or files: run that units-*.sh instead
#   SERVICE     for the case files: haproxy, caddy, unbound or compose
#   CERTBOT     for the case certbot: debian, or newest for the latest release from PyPI [default: debian]
#   UNITS_ROOT  a Debian system with systemd and nginx, whose /usr the containers get [default: this machine]
#
# Needs root. All changes stay in memory.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

if [ "$(id -u)" -ne 0 ]; then
    echo "this test starts containers and creates network namespaces: run it as root (sudo make test-units)" >&2
    exit 1
fi
binary=$(realpath "${1:?usage: units.sh BINARY}") source=$(dirname "$(realpath "$0")")/.. base=$(realpath "${UNITS_ROOT:-/}")

# shellcheck source=/dev/null
. "$source/tests/need.sh" systemd-nspawn:systemd-container nginx:nginx-light ip:iproute2 pgrep:procps strip:binutils dbus-daemon:dbus
# shellcheck source=/dev/null
[ "${UNITS_CASE-}" != rpm ] || . "$source/tests/need.sh" rpmbuild:rpm dnf:dnf createrepo_c:createrepo-c keepalived:keepalived
# shellcheck source=/dev/null
[ "${UNITS_CASE-}" != haproxy ] || . "$source/tests/need.sh" haproxy:haproxy curl:curl
# shellcheck source=/dev/null
[ "${UNITS_CASE-}" != certbot ] || . "$source/tests/need.sh" /usr/bin/python3:python3 openssl:openssl curl:curl

# download_packages DIRECTORY PACKAGE...: the packages are only unpacked on the hosts. Installing them here would enable their units.
download_packages() {
    ! grep -qsx "${*:2}" "$1/complete" || return 0
    mkdir -p "$1/partial"
    apt-get update -qq
    apt-get install -qq --download-only --reinstall --no-install-recommends -o Dir::Cache::archives="$1" -o APT::Sandbox::User=root "${@:2}"
    echo "${*:2}" >"$1/complete"
}
# unpack_packages DIRECTORY ROOT
unpack_packages() {
    local deb
    for deb in "$1"/*.deb; do dpkg-deb --fsys-tarfile "$deb" | tar --extract --keep-directory-symlink --directory "$2"; done
}

export UNITS_DEBS=$source/target/test-certbot
[ "${UNITS_CASE-}" != certbot ] || download_packages "$UNITS_DEBS" certbot python3-certbot-nginx pebble cron
if [ "${UNITS_CASE-}" = certbot ] && [ "${CERTBOT-}" = newest ] && [ -z "${UNITS_INSIDE-}" ]; then
    # shellcheck source=/dev/null
    . "$source/tests/need.sh" /usr/share/python-wheels:python3-venv
    [ -e "$UNITS_DEBS/newest/bin/pip" ] || /usr/bin/python3 -m venv "$UNITS_DEBS/newest"
    "$UNITS_DEBS/newest/bin/pip" install --quiet --disable-pip-version-check --upgrade certbot certbot-nginx
fi
if [ "${UNITS_CASE-}" = files ] && [ -z "${UNITS_INSIDE-}" ]; then
    # shellcheck source=/dev/null
    . "$source/tests/services/${SERVICE:?name a file in tests/services, such as SERVICE=caddy}.sh"
    prepare
fi

# Runs in its own namespaces, so its processes, networks and mounts always end with it.
if [ -z "${UNITS_INSIDE-}" ]; then
    UNITS_INSIDE=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$binary"
fi
mount -t tmpfs tmpfs /run
cd /run
# shellcheck source=/dev/null
. "$source/tests/hosts.sh"
# shellcheck source=/dev/null
. "$source/tests/containers.sh"
# Lets the hosts change the kernel's settings for their own network namespace.
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network

units=(haclusterd.service haclusterd-nginx.service keepalived.service nginx.service)
vip=10.0.0.100
# Most functions act on this host.
host=lb1
on() { local host=$1; "${@:2}"; }
on_both() { on lb1 "$@"; on lb2 "$@"; }

# Both run a command without this machine's variables. `run` shows the command, and writes its output to the file `output`.
quietly() { quietly_at "$host" env -i PATH=/usr/sbin:/usr/bin "$@"; }
run() {
    echo "$host\$ $*"
    quietly "$@" >output 2>&1 </dev/null || { cat output; fail "$*"; }
}
fail() {
    quietly journalctl --boot --lines 40 --no-pager --output short-precise "${units[@]/#/--unit=}" || cat "$host/console"
    quietly haclusterd status || true
    echo "FAILED on $host: $*"
    exit 1
}
property() { quietly systemctl show --value --property "$2" "$1"; }
# write PATH TEXT
write() { install -D -m 644 /dev/stdin "$host/root$1" <<<"$2"; }

build_packages() {
    mkdir -p packages "$source/target/packaging"
    mount -t tmpfs tmpfs "$source/target/packaging"
    : >"$source/target/packaging/THIRD-PARTY-NOTICES.txt"
    strip -o stripped "$binary"
    "$source/deploy/packaging.sh" /run/stripped
    # xz would take seconds here, and at each installation.
    # shellcheck disable=SC2317 # build.sh calls it.
    dpkg-deb() { command dpkg-deb "${@/-Zxz/-Znone}"; }
    export -f dpkg-deb
    "$source/deploy/debian/build.sh" stripped "$(dpkg --print-architecture)" packages/haclusterd.deb
    "$source/deploy/keepalived/build.sh" "$(cat "$source/target/packaging/version")" packages
    mv packages/haclusterd-keepalived_*.deb packages/haclusterd-keepalived.deb
}

# dpkg does not know the packages that /usr comes from.
install_packages() { run dpkg --force-depends --install "${@/#//packages/}"; }

# Boots a new host. Its /etc and /var are almost empty, so it runs none of this machine's services.
create() {
    local root=$host/root directory
    mkdir -p "$host"/{upper,work} "$root"/{usr,etc/rc{0..6}.d,var/{lib/dpkg,log}}
    mount -t overlay overlay -o "lowerdir=$base/usr,upperdir=$PWD/$host/upper,workdir=$PWD/$host/work" "$root/usr"
    for directory in bin sbin lib lib64; do ln -s "usr/$directory" "$root/$directory"; done
    cp -a "$base/etc/alternatives" "$root/etc"
    cp "$base/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
    cp "$base/usr/share/base-passwd/group.master" "$root/etc/group"
    systemd-id128 new >"$root/etc/machine-id"
    cp -r packages "$root"
    rm -f "$root"/usr/sbin/{policy-rc.d,keepalived,haclusterd} "$root"/usr/lib/systemd/system/{keepalived,haclusterd*,systemd-firstboot}.service

    if [ "$host" = lb2 ] || [ -n "${has_nginx-}" ]; then
        mkdir -p "$root"/var/{lib,log}/nginx
        configure_nginx 127.0.0.1
        systemctl --quiet --root "$root" enable nginx
    else
        rm "$root"/usr/{sbin/nginx,lib/systemd/system/nginx.service}
    fi
    boot
}
configure_nginx() { write /etc/nginx/nginx.conf "pid /run/nginx.pid; events {} http { server { listen $1:80; return 200; } }"; }
destroy() {
    shut_down
    umount "$host/root/usr"
    rm -r "$host"
}

boot() {
    plug "$host" "10.0.0.1${host#lb}"
    power_on "$host"
    spawner[$host]=$!
}
declare -A spawner
shut_down() {
    kill -s RTMIN+4 "$(cat "$host/pid")"
    wait_until_off
}
# Also deletes the network namespace, with its addresses, nftables and kernel settings.
wait_until_off() {
    wait_for test ! -e "/proc/${spawner[$host]}"
    ip -n switch link delete "to-$host"
    ip netns delete "$host"
}

verdicts=OK
has_verdict() { [[ $(quietly haclusterd status 2>&1) =~ ^($verdicts) ]]; }

# expect UNIT: only this unit runs a daemon, and `status` gets one of the verdicts from it. "none": no daemon runs.
expect() {
    local unit wanted state
    [ "$1" = none ] || wait_for has_verdict
    for unit in "${units[@]}"; do
        wanted=inactive state=$(property "$unit" ActiveState)
        case $host:$unit in *:"$1.service" | lb2:nginx.service) wanted=active ;; esac
        [ "$state" = "$wanted" ] || fail "$unit is $state, expected $wanted"
    done
}

# has_only_started UNIT: since the boot, only this daemon's unit has started, and only once. A unit that restarts never counts as failed.
has_only_started() {
    local unit
    for unit in haclusterd keepalived; do
        if [ $unit = "$1" ]; then
            [ "$(property $unit NRestarts)" = 0 ] || fail "$unit.service was restarted"
        else
            # When haclusterd.service ends, systemd deletes /run/haclusterd. Only some boots have the other daemon's socket there by then.
            [ "$(property $unit InactiveExitTimestampMonotonic)" = 0 ] || fail "$unit.service must not start at this boot"
        fi
    done
}

# reboot_to UNIT: reboots both hosts, which must then run this unit.
reboot_to() {
    echo "rebooting both hosts"
    on_both shut_down
    on_both boot
    on_both has_only_started "$1"
    on_both expect "$1"
}

start_is_refused() {
    echo "$host\$ systemctl start haclusterd"
    ! quietly systemctl start haclusterd 2>output || fail "haclusterd.service must not start without an identity"
    grep -q 'Assertion failed' output || fail "expected \"Assertion failed\", as in the manual, got: $(cat output)"
}
has_refused_restart() { [ "$(property haclusterd AssertResult)" = no ] && [ "$(property haclusterd ActiveState)" = inactive ]; }

# Runs the line for other hosts, which the last command has printed.
paste_line() { run bash -ec "$(grep ^echo output)"; }

drop_ins=/etc/systemd/system/haclusterd.service.d

# add_service NAME ORDER COMMAND: enables a service that runs this command at its stop.
add_service() {
    write "/etc/systemd/system/$1.service" "[Unit]
$2
[Service]
RemainAfterExit=yes
ExecStop=/bin/sh -c '$3'
[Install]
WantedBy=multi-user.target"
    run systemctl enable --now "$1"
}
# add_proxy ORDER: a stand-in for HAProxy. Its stop is only noted if the VIP has left.
add_proxy() { add_service haproxy "$1" "ip address show to $vip | grep -q . || echo proxy >>/var/stops"; }
# add_stop_hook COMMAND: the hook is only noted if this command succeeds.
add_stop_hook() {
    cat >>"$host/root/etc/haclusterd/haclusterd.toml" <<TEXT
[[hook]]
name = "stop"
command = ["/bin/sh", "-c", "[ \$HACLUSTERD_STATE != stop ] || { $1 && echo hook >>/var/stops; }"]
TEXT
    run haclusterd reload
}
# A stand-in for the service that takes the links down.
add_network() { add_service links Before=network-online.target 'echo network >>/var/stops'; }
owns_vip() { [ -n "$(ip -n "$host" address show to $vip)" ]; }
# stops_in_order NAMES COMMAND...: the command makes the owner note these stops.
stops_in_order() {
    local noted
    wait_for owns_vip
    : >"$host/root/var/stops"
    "${@:2}"
    noted=$(xargs <"$host/root/var/stops")
    [ "$noted" = "$1" ] || fail "expected the stops \"$1\", got \"$noted\""
}

build_packages

if [ -n "${UNITS_CASE-}" ]; then
    # shellcheck source=/dev/null
    . "$source/tests/units-$UNITS_CASE.sh"
    exit
fi

say "Hosts with haclusterd-keepalived"
on_both create
on_both write /etc/keepalived/keepalived.conf "global_defs {
    enable_script_security
}
vrrp_instance VI_1 {
    notify_fault /bin/true
    notify_stop \"/bin/touch /var/notified\"
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.5
    virtual_ipaddress {
        $vip/24
    }
}"
on_both install_packages haclusterd.deb haclusterd-keepalived.deb
grep -q 'conf:5: keepalived ignores /bin/true' output || fail "the installation must name the script: $(cat output)"
on_both expect keepalived
reboot_to keepalived

say "Either unit may start first"
order=/etc/systemd/system/keepalived.service.d/order.conf
for key in Before After; do
    on_both write $order $'[Unit]\n'"$key=haclusterd.service"
    reboot_to keepalived
done
on_both run rm $order

say "An upgrade, and commands for the wrong unit"
on_both install_packages haclusterd.deb haclusterd-keepalived.deb
on_both start_is_refused
on_both run systemctl stop haclusterd
on_both expect keepalived

say "After migrate"
on lb1 run haclusterd migrate --hosts 2
on lb2 paste_line
on_both expect keepalived
# As a proxy that starts after the daemon, this has the VIPs handed over before the daemon's turn.
add_service early After=keepalived.service 'haclusterd hand-over'
rm -f "$host/root/var/notified"
reboot_to keepalived
[ -e "$host/root/var/notified" ] || fail "notify_stop must run after an early handover"
run systemctl disable --now early

say "After migrate --finish, and an upgrade"
on_both run haclusterd migrate --finish --yes
on_both expect haclusterd
on_both install_packages haclusterd.deb haclusterd-keepalived.deb
on_both expect haclusterd
reboot_to haclusterd

say "A finished host can remove haclusterd-keepalived"
pid=$(property haclusterd MainPID)
run dpkg --remove haclusterd-keepalived
expect haclusterd
[ "$(property haclusterd MainPID)" = "$pid" ] || fail "the daemon was restarted"
quietly test -s /etc/keepalived/keepalived.conf || fail "keepalived.conf must stay"
install_packages haclusterd-keepalived.deb
expect haclusterd

say "After going back"
on_both run haclusterd reset --yes
on_both wait_for has_refused_restart
on_both run systemctl disable haclusterd
on_both run systemctl enable --now keepalived
on_both run systemctl daemon-reload
on_both expect keepalived
reboot_to keepalived
on_both destroy

say "Hosts before init"
on_both create
on_both install_packages haclusterd.deb
reboot_to none
on_both start_is_refused
on_both expect none
[[ $(quietly haclusterd status 2>&1) = *'haclusterd init'* ]] || fail "status must say what to run"

say "After init and join"
on lb1 run haclusterd init --vip $vip/24 --no-checks
on lb1 run systemctl start haclusterd
on lb1 run haclusterd token create
sed -i 's/haclusterd join/& --nginx/' output
on lb2 paste_line
# lb2 reports that lb1 has no check.
verdicts='OK|DEGRADED'
on_both expect haclusterd
# This nginx can only start after haclusterd-nginx.service.
on lb2 configure_nginx $vip
reboot_to haclusterd

say "After leave"
on lb2 run haclusterd leave
on lb2 wait_for has_refused_restart
on lb2 expect none
on lb2 shut_down
on lb2 boot
on lb2 has_only_started none
on lb2 expect none

say "With the manual's drop-in for another state directory"
run systemctl stop haclusterd
run install -d /srv
run mv /var/lib/haclusterd /srv/haclusterd
write $drop_ins/override.conf \
    "$(sed -n '/^### Use another state directory/,/^#/s/^    //p' "$source/docs/guide/install.md")"
shut_down
boot
has_only_started haclusterd
expect haclusterd

say "An upgrade keeps the assertion that an earlier package has written for that directory"
written=$drop_ins/00-state-directory.conf
run sed -i /^Assert/d $drop_ins/override.conf
write $written "[Unit]
AssertPathExists=
AssertPathExists=|/srv/haclusterd/identity.pem
AssertPathExists=|/var/lib/haclusterd/identity.pem"
install_packages haclusterd.deb
expect haclusterd

say "A hook can stop HAProxy"
add_proxy ''
add_stop_hook 'systemctl stop haproxy'
stops_in_order 'proxy hook' run systemctl stop haclusterd

say "HAProxy can start after the daemon"
add_proxy After=haclusterd.service
shut_down
boot
expect haclusterd
run systemctl is-active haproxy

say "The unit for the handover does nothing while the daemon keeps running"
wait_for owns_vip
run systemctl restart haproxy
run systemctl is-active haclusterd-handover@haproxy
run journalctl --boot --unit haclusterd-handover@haproxy --grep 'its VIPs stay'
owns_vip || fail "the VIP must stay"

say "At shutdown, HAProxy stops after the handover, and a site's own commands still reach the daemon"
write $drop_ins/stop.conf $'[Service]\nExecStop=/bin/sh -c "haclusterd members && echo drop-in >>/var/stops"'
run sed -i 's/systemctl stop haproxy/while systemctl is-active haclusterd; do sleep 0.1; done; sleep 1/' /etc/haclusterd/haclusterd.toml
run haclusterd reload
run systemctl daemon-reload
stops_in_order 'proxy drop-in hook' shut_down
boot

say "A purge only removes the package's drop-in"
run dpkg --purge haclusterd
[ ! -e "$host/root$written" ] || fail "$written must be removed"
run test -e $drop_ins/override.conf
[ "$(property haclusterd-handover@haproxy ActiveState)" = inactive ] || fail "the unit for the handover must be stopped"

say "With own-user.conf, HAProxy also stops after the handover"
destroy
create
install_packages haclusterd.deb
run haclusterd init --vip $vip/24 --no-checks
write $drop_ins/own-user.conf "$(cat "$source/deploy/own-user.conf")"
run systemctl daemon-reload
run systemctl start dbus haclusterd
add_proxy After=haclusterd.service
stops_in_order proxy shut_down

say "A host without D-Bus starts the unit for the handover too"
rm "$host/root$drop_ins/own-user.conf" "$host"/root/usr/lib/systemd/system/{.,*.wants}/dbus.s*
boot
expect haclusterd
stops_in_order proxy shut_down
say "All checks passed in $SECONDS s."
