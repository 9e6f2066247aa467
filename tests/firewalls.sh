#!/usr/bin/env bash
# firewalls.sh WORKDIR BINARY [FIREWALL...]: tests three nodes with nginx under firewalld, ufw and docker.
# `make recipe NAME=firewalls` runs this.
# Debian's packages are unpacked in WORKDIR: installing them would enable their services. They only run in the hosts' namespaces.
set -euo pipefail
# lab.sh finds its files by $0.
script=$(realpath "$0")
BASH_ARGV0=$(dirname "$script")/recipes/lab.sh
# shellcheck source=tests/recipes/lab.sh
. "$0"
# shellcheck source=/dev/null
. "$tests/need.sh" /usr/bin/python3:python3 nginx:nginx-light curl:curl nft:nftables iptables:iptables dbus-daemon:dbus
vip=10.0.0.100 firewalls=("${@:3}") faults=0

if [ ! -e "$programs/installed" ]; then
    echo "unpacking firewalld, ufw and Docker from Debian into $programs"
    mkdir -p "$programs/debs/partial"
    apt-get update -qq
    apt-get install -qq --download-only --reinstall --no-install-recommends \
        -o Dir::Cache::archives="$programs/debs" -o APT::Sandbox::User=root firewalld ufw docker.io busybox-static
    for deb in "$programs"/debs/*.deb; do dpkg-deb --extract "$deb" "$programs"; done
    cp -a "$programs"/{bin,lib} "$programs/usr"
    # The packages' postinst scripts do this.
    cp "$programs"/usr/share/ufw/{iptables/*.rules,ufw.conf} "$programs/etc/ufw"
    cp "$programs"/usr/share/polkit-1/actions/org.fedoraproject.FirewallD1.{server.policy.choice,policy}
    rm -r "$programs/debs"
    touch "$programs/installed"
fi
if [ -z "${RECIPE_INSIDE-}" ]; then
    [ $# -gt 2 ] || firewalls=(firewalld ufw docker)
    for firewall in "${firewalls[@]}"; do
        env -i RECIPE_INSIDE=yes PATH="$PATH" LANG=C.UTF-8 HOME=/run/lab \
            unshare --net --mount --pid --fork --kill-child --mount-proc "$script" "$programs" "$binary" "$firewall" || faults=1
    done
    exit $faults
fi
firewall=$3 ports=(80) client_port=20000 reused_port=none
mount -t overlay -o "lowerdir=$programs/usr:/usr" overlay /usr
enter_lab
# This client's neighbor entry for the VIP never changes by itself.
plug stale 10.0.0.9

# Reports a fault, and continues with the other checks.
fault() { echo "FAULT with $firewall: $*" >&2; faults=$((faults + 1)); }
# eventually SECONDS COMMAND...: like `within`, but continues.
eventually() { (trap - EXIT; within "$@") || fault "see above"; }

# Gives a host its own /run, /var/log and /opt, and starts nginx. Its /etc and /var/lib are already private.
prepare() {
    # shellcheck disable=SC2016
    quietly_at "$1" bash -ec '
        for dir in lab bin haclusterd; do mount --mkdir --bind /run/$dir "$0/run/$dir"; done
        mount --rbind "$0/run" /run
        for dir in /var/log /opt; do mount -t tmpfs tmpfs $dir; done
        mkdir /run/dbus /var/{log,lib}/nginx /var/lib/www' "$1"
    rm -rf "$1"/etc/{firewalld,ufw,docker}
    cp -a /run/programs/etc/{firewalld,ufw,default} "$1/etc"
    echo "$1" >"$1/var/www/index.html"
    for seconds in 4 12; do truncate -s ${seconds}M "$1/var/www/slow-$seconds"; done
    echo 'pid /run/nginx.pid; events {} http { server { listen 80; root /var/lib/www; limit_rate 1m; } }' >"$1/etc/nginx/nginx.conf"
    quietly_at "$1" nginx
}

# The functions of each firewall take a host. NAME_setup starts it with port 80 open. NAME_steps reloads and restarts it.
firewalld_start() { start "$1" firewalld firewalld --nofork --nopid; wait_for quietly_at "$1" firewall-cmd --state; }
firewalld_setup() {
    start "$1" dbus dbus-daemon --system --nofork --nopidfile
    wait_for test -e "$1/run/dbus/system_bus_socket"
    quietly_at "$1" firewall-offline-cmd --quiet --add-service=http
    firewalld_start "$1"
}
firewalld_reload() { at "$1" firewall-cmd --quiet --reload; }
firewalld_steps() {
    undisturbed firewalld_reload "$1"
    undisturbed at "$1" firewall-cmd --quiet --complete-reload
    undisturbed stop "$1" 'sbin/firewalld'
    undisturbed firewalld_start "$1"
}

ufw_setup() { at "$1" ufw allow 80/tcp; at "$1" ufw enable; }
ufw_reload() { at "$1" ufw reload; }
ufw_steps() {
    at "$1" sh -c "$(grep '^    iptables -I INPUT' "$tests/../docs/reference/host.md")"
    for step in reload disable enable; do undisturbed at "$1" ufw $step; done
}

docker_start() {
    start "$1" dockerd dockerd --storage-driver vfs --cgroup-parent /
    wait_for quietly_at "$1" docker info
}
docker_setup() {
    quietly_at "$1" mount -t cgroup2 cgroup2 /sys/fs/cgroup
    docker_start "$1"
    tar -c -C /run/programs bin/busybox -C "$PWD/$1/var" www | quietly_at "$1" docker import - web
    # Docker binds the published address, also on a backup.
    at "$1" sysctl -q net.ipv4.ip_nonlocal_bind=1
    at "$1" docker create --name web --stop-signal KILL --publish $vip:8080:80 web /bin/busybox httpd -f -h /www
}
docker_steps() {
    undisturbed stop "$1" ^dockerd
    undisturbed docker_start "$1"
    undisturbed at "$1" docker start web
    undisturbed at "$1" docker network create second
    undisturbed stop "$1" ^dockerd
    undisturbed docker_start "$1"
    undisturbed at "$1" docker start web
}

has_ended() { ! quietly_at "$1" pgrep --full "$2"; }
stop() { signal "$1" TERM "$2"; wait_for has_ended "$@"; }
advice() { { quietly_at "$1" haclusterd doctor 2>&1 || true; } | sed -n "s/.*to open the cluster's port in it: //p"; }
term() { { quietly_at lb1 haclusterd status -o json || true; } | jq '.vips[0].term'; }
other_than() { running_hosts | grep -vx "$1" | sed -n 1p; }
# answers CLIENT PORT HOST: tests that the VIP's page comes from that host.
answers() { [ "$(ip netns exec "$1" curl -s --max-time 0.3 "$vip:$2")" = "$3" ]; }
is_served_by() { for port in "${ports[@]}"; do answers client "$port" "$1" || return; done; }
has_moved_from() { holders $vip | grep -vx "$1"; }
join() { quietly_at "$1" timeout "$2" bash -ec "$(grep 'haclusterd join' printed)"; }

# Runs doctor's command on a host whose port is closed. Docker closes no port.
follow_doctor() {
    local command
    command=$(advice "$1")
    case $firewall:$command in
        docker:) ;;
        firewalld:*firewall-cmd* | ufw:ufw*) at "$1" sh -c "$command" ;;
        *) fail "doctor on $1 advises \"$command\"" ;;
    esac
}

# requests ADDRESS: sends 50 requests a second, each on a new connection. Writes each exit code to a file with the address as its name.
requests() {
    ip netns exec client curl -s --rate 50/s --max-time 3 -H 'Connection: close' -o /dev/null -w '%{stderr}%{exitcode}\n' \
        "$1/?[1-100000]" 2>"$1" &
}
failed() { grep -c '^[1-9]' "$1" || true; }

# undisturbed COMMAND...: no VIP moves, the fences stay, and requests only fail if those to the owner's own address fail too.
undisturbed() {
    local own before clients repairs
    own=$(address "$(holders $vip)") before=$(term) repairs=$(repairs)
    requests $vip; clients=($!)
    requests "$own"; clients+=($!)
    wait_for test -s $vip
    "$@"
    sleep 3.5
    kill "${clients[@]}"
    echo "failed requests: $(failed $vip) of $(wc -l <$vip) to the VIP, $(failed "$own") of $(wc -l <"$own") to $own"
    [ "$(failed $vip)" -eq 0 ] || [ "$(failed "$own")" -gt 0 ] || fault "$*: only requests to the VIP failed"
    [ "$(term)" = "$before" ] || fault "$*: the term rose from $before to $(term)"
    [ "$(repairs)" = "$repairs" ] || fault "$*: a fence was removed or changed"
    for host in "${hosts[@]}"; do eventually 0 has_fence "$host"; done
    settle
}
has_fence() { quietly_at "$1" nft list tables | grep ' haclusterd$'; }
repairs() { grep -c 'removed or changed the fence' lb?/log/haclusterd || true; }
# Forgets failures that the test has caused, and expects the verdict OK with the right owner.
settle() {
    for host in "${hosts[@]}"; do quietly_at "$host" haclusterd clear-failures >/dev/null; done
    eventually 30 all_are_ok
    eventually 5 status_names_the_holder
}
# A node to which the VIP was moved takes it back after a failure.
status_names_the_holder() { status_has lb1 ".vips[0] | .owner == \"$(holders $vip)\" and .owner == (.moved_to // .owner)"; }

# start_downloads SECONDS: starts ten downloads. Their ports begin at `client_port`, and no earlier download has used them.
start_downloads() {
    rm -f download-*
    ip netns exec client curl -s --parallel --parallel-immediate --max-time $(($1 + 6)) -o 'download-#1' -w '%{exitcode} %{local_port}\n' \
        --local-port $client_port-$((client_port + 99)) "$vip/slow-$1?[0-9]" >downloaded 2>/dev/null &
    downloads=$! client_port=$((client_port + 100))
    for i in {0..9}; do wait_for test -s "download-$i"; done
}
all_downloads_exceed() { [ -z "$(find download-* ! -size "+$1")" ]; }
# downloads_end_with EXIT_CODE STEP. For curl, 56 is a reset and 28 a timeout.
downloads_end_with() {
    wait $downloads || true
    [ "$(grep -vx "28 $reused_port" downloaded | cut -d ' ' -f 1 | sort -u)" = "$1" ] ||
        fault "$2: curl's exit codes and ports are $(xargs <downloaded), expected $1"
}

# failover SIGNAL: the owner's daemon gets the signal. Its host must fall silent while it still has the address.
failover() {
    local old new
    old=$(holders $vip)
    ip -n stale neighbor replace $vip dev eth0 lladdr "$(ip -n "$old" -j link show eth0 | jq -r '.[0].address')"
    for port in "${ports[@]}"; do wait_for answers stale "$port" "$old"; done
    start_downloads 12
    # The next owner only knows connections that are 3 s old. nginx sends 1 MB at the start of each second.
    wait_for all_downloads_exceed 4M
    signal "$old" "$1" '^haclusterd run'
    # The address must outlast the lease, so that only the fence can silence the host.
    ip -n "$old" address change $vip/32 dev eth0 valid_lft 4 preferred_lft 4
    within 3 has_moved_from "$old"
    for port in "${ports[@]}"; do ! answers stale "$port" "$old" || fault "$1: $old answers on port $port without a lease"; done
    [ "$(holders $vip | wc -l)" -eq 2 ] || fault "$1: the address expired before the fence was tested"
    new=$(has_moved_from "$old")
    eventually 2 is_served_by "$new"
    downloads_end_with 56 "$1: the new owner must reset the downloads"
    eventually 5 status_has "$new" ".health.state == \"DEGRADED\" and .vips[0].owner == \"$new\""
    wait_for is_held_by $vip "$new"
    if [ "$1" = STOP ]; then signal "$old" CONT '^haclusterd run'; else at "$old" systemctl start haclusterd; fi
    settle
}

# Prints nft's errors when a new host loads the ruleset from standard input.
load_errors() { unshare --net sh -c 'ip link add eth0 type veth && nft -f - 2>&1' | sed -n 's/.*Error: //p' | sort -u || true; }

say "$firewall: starting it on all hosts"
for host in "${hosts[@]}"; do prepare "$host"; "${firewall}_setup" "$host"; done
quietly_at lb1 nft list ruleset 2>/dev/null | load_errors >errors-without

say "$firewall: doctor's command opens the port, at once and after a reload"
at lb1 haclusterd init --vip $vip/24 --nginx >/dev/null
at lb1 systemctl start haclusterd
at lb1 haclusterd token create --uses 2 >printed
[ "$firewall" = docker ] || ! join lb2 3 || fail "the port was not closed"
follow_doctor lb1
join lb2 30
[ "$firewall" = docker ] || "${firewall}_reload" lb1
join lb3 30
for host in lb2 lb3; do follow_doctor "$host"; at "$host" systemctl start haclusterd; done
wait_for status_has lb1 '.cluster.voters_in_contact == 3'
wait_for all_are_ok
for host in "${hosts[@]}"; do [ -z "$(advice "$host")" ] || fault "doctor on $host advises opening an open port"; done

say "$firewall: the saved ruleset loads as well as without haclusterd"
quietly_at lb1 nft list ruleset 2>/dev/null >saved
load_errors <saved | diff errors-without - || fault "the saved ruleset has new errors"
sed -n '/^table [a-z0-9]* haclusterd/,/^}/p' saved | load_errors | diff /dev/null - || fault "the daemon's tables do not load"
echo "errors without haclusterd: $(xargs -r -d '\n' <errors-without)"

say "$firewall: reloads on the owner, then on the backups"
owner=$(holders $vip)
for host in "$owner" $(running_hosts | grep -vx "$owner"); do "${firewall}_steps" "$host"; done
[ "$firewall" != docker ] || ports+=(8080)

say "$firewall: planned moves with open downloads"
for _ in 1 2 3; do
    next=$(other_than "$(holders $vip)")
    start_downloads 4
    requests $vip
    at lb1 haclusterd move $vip "$next"
    downloads_end_with 0 "move to $next"
    kill $!
    [ "$(failed $vip)" -eq 0 ] || fault "move to $next: $(failed $vip) requests failed"
    eventually 2 is_served_by "$next"
    settle
done

say "$firewall: the owner's daemon is paused, then killed"
failover STOP
failover KILL

say "$firewall: a failover to a host that has just closed a connection from the same client port"
# That one client may get no reset ("Connections after a failover" in docs/development/protocol.md). All others must.
reused_port=$client_port
for host in lb1 lb2; do
    # A host that has just handed the VIP over refuses it for a moment.
    within 5 at lb1 haclusterd move $vip $host
    wait_for is_served_by $host
    ip netns exec client curl -s --local-port $client_port --ignore-content-length -H 'Connection: close' $vip
done
within 5 at lb1 haclusterd move $vip lb3
settle
failover KILL

# A container that ends with the namespaces would leave its cgroup behind.
[ "$firewall" != docker ] || for host in "${hosts[@]}"; do at "$host" docker stop web; done
[ $faults -eq 0 ] || fail "$faults faults with $firewall"
say "$firewall: all checks passed"
