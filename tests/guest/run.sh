#!/usr/bin/env bash
# run.sh WORKDIR BINARY [SECONDS...]: stops the owner of a VIP for these times, in a pair and among three hosts.
# `make lab NAME=guest` runs this.
# That owner also reloads a large blocklist, and so does a VRRP master.
# The owner, lb1, is a Debian guest in qemu with the shipped units. WORKDIR keeps its image, and the logs of the last run.
set -euo pipefail
# lab.sh finds its files by $0.
script=$(realpath "$0")
BASH_ARGV0=$(dirname "$script")/../recipes/lab.sh
# shellcheck source=tests/recipes/lab.sh
. "$0"
vip=10.0.0.100 hosts=(lb2 lb3) lengths=("${@:3}") faults=0
[ $# -gt 2 ] || lengths=(1 2 10 100)

if [ -z "${RECIPE_INSIDE-}" ]; then
    # shellcheck source=/dev/null
    . "$tests/need.sh" qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap mke2fs:e2fsprogs strip:binutils \
        /usr/bin/python3:python3 nginx:nginx-light curl:curl
    "$tests/guest/image.sh" "$programs"
    exec env -i RECIPE_INSIDE=yes PATH="$PATH" LANG=C.UTF-8 HOME=/run/lab \
        unshare --net --mount --pid --fork --kill-child --mount-proc "$script" "$programs" "$binary" "${lengths[@]}"
fi

# Runs a program ahead of the others on this computer. Linux first shares the processors between sessions.
urgently=(setsid --wait bash -c '{ echo -20 >/proc/self/autogroup; } 2>/dev/null; exec nice -n -20 "$@"' urgently)

# Prints the guest's output up to the end of a command, and returns its exit status.
read_guest() {
    local line
    while read -r -t 300 -u 5 line; do
        [[ $line != 'exit status '* ]] || return "${line##* }"
        [ -z "$line" ] || echo "$line"
    done
    fail "the guest has not answered for 300 s: $(tail console)"
}
in_guest() { echo "$*" >&4; read_guest; }

nginx_conf() {
    cat <<END
pid $2;
error_log stderr;
events { worker_connections 1000; }
http {
    access_log off;
    keepalive_timeout 1h;
    keepalive_requests 1000000;
    server {
        listen 80;
        location / { return 200 "$1\n"; }
        location = /download { root /var/lib; limit_rate 20k; }
    }
}
END
}

# Replaces 50,000 reserved networks in one transaction, as a nightly GeoIP job does.
blocklist() {
    echo 'table inet block { set geo { type ipv4_addr; flags interval; }; }'
    echo 'flush set inet block geo'
    echo 'add element inet block geo {'
    awk 'BEGIN { for (i = 0; i < 50000; i++) printf "240.%d.%d.0/25,\n", i / 256, i % 256 }'
    echo '}'
}

boot_guest() {
    local deploy=$tests/../deploy units=files/usr/lib/systemd/system
    install -D --strip "$binary" files/usr/sbin/haclusterd
    install -D -m 644 -t $units "$deploy"/haclusterd{,-handover@,-nginx}.service
    install -D -m 644 "$deploy/nginx-wants-haclusterd.conf" $units/nginx.service.d/haclusterd.conf
    mkdir -p files/etc/nginx
    nginx_conf lb1 /run/nginx.pid >files/etc/nginx/nginx.conf
    blocklist >files/etc/blocklist.nft
    printf '%s\n' 'vrrp_instance web {' 'interface eth0' 'virtual_router_id 51' 'virtual_ipaddress {' $vip/24 '}' '}' >files/etc/router.conf
    tar -C files -cf files.tar usr etc

    ip -n switch tuntap add to-lb1 mode tap
    ip -n switch link set to-lb1 master br0 up
    mkfifo serial.in serial.out
    exec 4<>serial.in 5<>serial.out
    TMPDIR=$PWD ip netns exec switch "${urgently[@]}" qemu-system-x86_64 -nodefaults -display none \
        -m 1024 -cpu qemu64,+aes,+pclmulqdq,+ssse3,+sse4.1,+sse4.2 -kernel "$programs/vmlinuz" -initrd "$programs/initrd" \
        -append 'root=/dev/vda rw console=ttyS0 quiet mitigations=off tsc=reliable no_timer_check cryptomgr.notests' \
        -drive "file=$programs/disk,if=virtio,format=raw,snapshot=on" -drive file=files.tar,if=virtio,format=raw,readonly=on \
        -netdev tap,id=net,ifname=to-lb1,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= \
        -serial file:console -serial pipe:serial -qmp unix:monitor,server=on,wait=off &
    read_guest

    in_guest "uname -sr && ip address add $(address lb1)/24 dev eth0 && ip link set eth0 up"
    in_guest 'tar -C / -xf /dev/vdb && truncate -s 1G /var/lib/download && systemctl daemon-reload && systemctl restart nginx'
}

join() {
    mkdir "$1/var/nginx"
    nginx_conf "$1" /var/lib/nginx/pid >"$1/etc/nginx/nginx.conf"
    start "$1" nginx "${urgently[@]}" nginx -g 'daemon off;'
    wait_for test -s "$1/var/nginx/pid"
    quietly_at "$1" bash -ec "$(in_guest haclusterd token create | grep 'haclusterd join')" >/dev/null
    wait_for status_has "$1" ".cluster | .voters_in_contact == ${1#lb} and (.voters_settling | not)"
}

guest_serves() { [ "$(quietly_at client curl -s --max-time 1 "http://$vip/")" = lb1 ]; }
count_alarms() { cat lb?/log/haclusterd | grep -c 'is on two hosts' || true; }

save_logs() {
    local log
    in_guest journalctl --no-pager --output short-precise --unit haclusterd >"$programs/lb1.log"
    for log in lb?/log/haclusterd; do cp "$log" "$programs/${log%%/*}.log"; done
}

move_to_guest() {
    in_guest haclusterd clear-failures >/dev/null
    wait_for quietly_at lb2 haclusterd move $vip lb1
    wait_for quietly_at lb2 haclusterd move $vip auto
    wait_for guest_serves
}

# reload_blocklist UNIT: the VIP may move meanwhile, because the emulated processor keeps the ruleset locked for seconds.
reload_blocklist() {
    local list_processes="systemctl show --value --property MainPID nginx $1" before
    before=$(in_guest "$list_processes")

    in_guest 'nft -f /etc/blocklist.nft && nft -f /etc/blocklist.nft && nft delete table inet block' || fail "the list was not loaded"
    in_guest 'grep -qx "oom_kill 0" /proc/vmstat' || fail "the kernel has killed programs: $(grep -a Killed console)"
    [ "$(in_guest "$list_processes")" = "$before" ] || fail "nginx or the daemon has ended"
    wait_for quietly_at client curl -s --max-time 1 "http://$vip/"
    echo "50,000 networks were reloaded, and no program was killed"
}

# try SECONDS [--announce]
try() {
    local alarms
    move_to_guest

    alarms=$(count_alarms)
    quietly_at client "${urgently[@]}" /usr/bin/python3 "$tests/guest/pause.py" monitor $vip "$@" || faults=$((faults + 1))
    if [ "$(count_alarms)" != "$alarms" ]; then
        echo "FAILED: a node has reported a conflict"
        faults=$((faults + 1))
    fi
}

enter_lab
# Like a router, the client trusts its ARP cache.
quietly_at client sysctl -qw net.ipv4.neigh.eth0.delay_first_probe_time=3600

say "Booting the guest"
boot_guest

say "VRRP"
in_guest systemd-run --quiet --unit router haclusterd run --keepalived-conf /etc/router.conf
wait_for guest_serves
reload_blocklist router
in_guest 'systemctl stop router && rm -r /var/lib/haclusterd /run/haclusterd'

in_guest "haclusterd init --vip $vip/24 --nginx >/dev/null && systemctl start haclusterd"
trap save_logs EXIT

for host in "${hosts[@]}"; do
    say "${host#lb} hosts"
    join "$host"
    for length in "${lengths[@]}"; do
        [ "$length" -gt 2 ] || try "$length"
        try "$length" --announce
    done
    move_to_guest
    reload_blocklist haclusterd
done

[ $faults = 0 ] || fail "$faults faults; the logs are in $programs"
say "Passed"
