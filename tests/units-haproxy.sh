# shellcheck shell=bash
# Sourced by units.sh. Two hosts follow the recipe for HAProxy, with Debian's unit. It binds the VIP.
: "${vip:?}" "${host:?}" "${source:?}" "${drop_ins:?}"

configure_haproxy() {
    mkdir -p "$host/root/var/lib/haproxy/dev"
    write /etc/haproxy/haproxy.cfg "frontend web
    mode http
    bind $vip:80
    timeout client 1m
    http-request return status 200 content-type text/plain string $host"
}
is_served_by() { [ "$(ip netns exec client curl --silent --noproxy '*' --max-time 1 "http://$vip/")" = "$1" ]; }
term() { quietly haclusterd status -o json | grep -m 1 '"term"'; }

# The client sends half a request, and the rest when `finish_request HOST` expects that host's answer.
start_request() {
    rm -f rest answer begun
    mkfifo rest
    ip netns exec client bash -c "exec 4<>/dev/tcp/$vip/80; echo 'GET / HTTP/1.0' >&4; : >begun; cat rest >&4; cat <&4 >answer" &
    wait_for test -e begun
}
finish_request() {
    echo >rest
    wait_for grep -qs "$1" answer
}

say "HAProxy, which binds the VIP"
# shellcheck disable=SC2034 # `expect` reads it.
units=(haclusterd.service haclusterd-nginx.service)
plug client 10.0.0.50
on_both create
on lb2 run systemctl disable --now nginx
on_both install_packages haclusterd.deb
on_both configure_haproxy
on lb1 run haclusterd init --vip "$vip/24" --priority 150 --haproxy
on lb1 run systemctl start haclusterd
on lb1 run haclusterd token create
on lb2 paste_line
on_both run systemctl enable --now haproxy
reboot_to haclusterd
wait_for is_served_by lb1

say "A reload of HAProxy moves nothing"
before=$(term)
run systemctl reload haproxy
wait_for has_verdict
[ "$(term)" = "$before" ] || fail "the reload has moved the VIP"

say "A move finishes a request"
start_request
run haclusterd standby
wait_for is_served_by lb2
finish_request lb1
run haclusterd unstandby

for fault in "systemctl stop haproxy" "pkill -KILL -x haproxy"; do
    wait_for is_served_by lb1
    wait_for has_verdict
    say "The VIP moves after $fault"
    # Otherwise, the VIP could return before the test has seen it move.
    run haclusterd vip set "$vip" --no-preempt
    began=${EPOCHREALTIME/./}
    # shellcheck disable=SC2086 # A command line.
    run $fault
    until ip -n lb2 -o address show eth0 | grep -qF "$vip/"; do
        ((${EPOCHREALTIME/./} - began < 15000000)) || fail "the VIP has not moved"
    done
    echo "lb2 has the VIP after $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
    wait_for is_served_by lb2
    run systemctl start haproxy
    run haclusterd clear-failures
    wait_for has_verdict
    run haclusterd move "$vip" lb1
done

# Brings the VIP back to lb1.
move_back() {
    run haclusterd clear-failures
    wait_for has_verdict
    run haclusterd move "$vip" lb1
    wait_for is_served_by lb1
}

say "A restart of the daemon hands the VIP over if HAProxy restarts with it"
# HAProxy's job lasts until the daemon has ended, and its process too. So no failed check moves the VIP.
write /wait-for-daemon "while [ -e /proc/$(property haclusterd MainPID) ]; do sleep 0.05; done"
write /etc/systemd/system/haproxy.service.d/own.conf $'[Service]\nExecStop=/bin/sh /wait-for-daemon'
run systemctl daemon-reload
before=$(term)
run systemctl restart haproxy haclusterd
wait_for has_verdict
[ "$(term)" != "$before" ] || fail "the VIP has stayed"
run journalctl --unit haclusterd --grep 'haproxy.service, so this restart hands the VIPs over'
rm "$host/root/etc/systemd/system/haproxy.service.d/own.conf"

# finishes_request_during COMMAND...: the command hands the VIP over, and lb1 still answers an open request.
finishes_request_during() {
    start_request
    "$@" &
    wait_for is_served_by lb2
    finish_request lb1
    wait $!
}

# shuts_down_with HOOK NAMES: with this script as the hook, a shutdown finishes a request, and notes these stops.
shuts_down_with() {
    write /hook "$1"
    run systemctl daemon-reload
    move_back
    stops_in_order "$2" finishes_request_during shut_down
    boot
    expect haclusterd
}

say "At shutdown, a hook can stop a service in the daemon's After=, at once or after the handover"
write /hook true
add_stop_hook 'sh /hook'
add_service app After=links.service 'echo app >>/var/stops'
write "$drop_ins/order.conf" $'[Unit]\nAfter=app.service'
# In these cases, nothing else keeps the host running until the daemon has ended.
add_service last Before=network-online.target 'while systemctl list-jobs | grep -qF haclusterd.service; do sleep 0.1; done'
shuts_down_with 'systemctl stop app' 'app hook'
shuts_down_with 'while grep -qsx core /proc/*/task/*/comm; do sleep 0.1; done; sleep 0.5; systemctl stop app' 'app hook'

say "A hook can also disable that service, or wait until HAProxy stops"
shuts_down_with 'while systemctl is-active --quiet haproxy; do sleep 0.1; done' 'hook app'
for command in 'disable --now app' 'disable app --now' "stop 'app.*'"; do
    shuts_down_with "systemctl $command" 'app hook'
    run systemctl enable --now app
done

say "That service may be HAProxy's backend, so it outlasts a hook that stops another one"
add_service worker '' 'sleep 0.5; echo worker >>/var/stops'
shuts_down_with 'systemctl stop worker; sleep 0.5' 'worker hook app'
run systemctl disable --now worker

say "It can stop a service that only waits for the daemon through the network's target, also together with HAProxy"
run systemctl disable --now app
add_service router $'Before=network-online.target\nAfter=links.service' 'echo router >>/var/stops'
shuts_down_with 'systemctl stop haproxy; systemctl stop router' 'router hook'
shuts_down_with 'systemctl stop haproxy router' 'router hook'
run systemctl disable --now router

say "After the handover, it can stop a service that waits for the daemon through nginx"
write /etc/systemd/system/nginx.service $'[Service]\nRemainAfterExit=yes\nExecStart=true'
run systemctl daemon-reload
add_service php $'Before=nginx.service\nWants=nginx.service' 'echo php >>/var/stops'
shuts_down_with 'while systemctl is-active --quiet haproxy; do sleep 0.1; done; systemctl stop php' 'php hook'
run systemctl disable --now php
run systemctl stop nginx
rm "$host/root/etc/systemd/system/nginx.service"
run systemctl enable --now app

say "A site's own ExecStopPost= can stop it too"
write "$drop_ins/post.conf" $'[Service]\nExecStopPost=/bin/sh -c "systemctl stop app && echo post >>/var/stops"'
shuts_down_with true 'hook app post'
rm "$host/root$drop_ins/post.conf"
run systemctl disable last

say "That service and the network wait for a slow hook that stops nothing on this host"
add_network
shuts_down_with 'sleep 1.5' 'hook app network'
write /ssh 'sleep 1.5'
shuts_down_with 'sh /ssh 10.0.0.12 systemctl stop app' 'hook app network'
run systemctl disable --now app
rm "$host/root$drop_ins/order.conf"

for order in '' After=haclusterd.service; do
    say "A shutdown hands the VIP over before HAProxy stops, and waits for a hook${order:+, also with $order}"
    write /etc/systemd/system/haproxy.service.d/own.conf $'[Unit]\n'"$order"
    run systemctl daemon-reload
    move_back
    stops_in_order 'hook network' finishes_request_during shut_down
    boot
    expect haclusterd
done

say "Restart= starts nothing if the daemon ends long before its turn"
write "$drop_ins/start.conf" $'[Service]\nExecStartPre=/bin/sh -c "echo start >>/var/stops"'
move_back
write /wait-for-daemon "while [ -e /proc/$(property haclusterd MainPID) ]; do sleep 0.05; done"
add_service between $'After=haclusterd.service network-online.target\nBefore=haproxy.service' \
    'sh /wait-for-daemon; sleep 1; echo between >>/var/stops'
stops_in_order 'hook between network' shut_down
rm "$host/root"/etc/systemd/system/{{,multi-user.target.wants/}between.service,haproxy.service.d/own.conf}
boot
expect haclusterd

say "With the recipe's drop-in, a restart of both units finishes a request, and so does a shutdown"
write "$drop_ins/order.conf" "$(sed -n '/^## HAProxy$/,/^## /p' "$source/docs/guide/recipes.md" | grep -A 1 -Fx '[Unit]')"
run systemctl daemon-reload
move_back
finishes_request_during run systemctl restart haclusterd haproxy
move_back
stops_in_order 'hook network' finishes_request_during shut_down
rm "$host/root$drop_ins/order.conf"
boot
expect haclusterd

now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }
# A cloud translates a public address to the host's own.
answers_at_own_address() { ip netns exec client curl --silent --noproxy '*' --max-time 2 "http://10.0.0.1${host#lb}/" >/dev/null; }

add_wait_for_cloud() {
    local unit
    for unit in haclusterd haclusterd-handover; do
        write "/etc/systemd/system/$unit.service.d/wait-for-cloud.conf" "$(cat "$source/deploy/cloud/aws/host/wait-for-cloud.conf")"
    done
    run systemctl daemon-reload
}

# serves_after_handover SUCCESSOR: shuts the owner down. The wait of 10 s must follow the handover, and happen only once.
serves_after_handover() {
    local began moved served
    wait_for owns_vip
    wait_for answers_at_own_address
    began=$(now_ms)
    kill -s RTMIN+4 "$(cat "$host/pid")"
    wait_for on "$1" owns_vip
    moved=$(now_ms)
    while answers_at_own_address; do sleep 0.1; done
    served=$(($(now_ms) - moved))
    wait_until_off

    echo "$host has handed over after $((moved - began)) ms, served for another $served ms, and is off after $(($(now_ms) - began)) ms"
    ((served >= 9000)) || fail "the proxy has stopped too early"
    (($(now_ms) - began < 20000)) || fail "the host must only wait once"
}

say "The drop-in for clouds delays no restart or stop"
on_both add_wait_for_cloud
for command in restart stop; do
    began=$(now_ms)
    run systemctl "$command" haclusterd haclusterd-handover
    (($(now_ms) - began < 10000)) || fail "$command has waited"
done

say "With that drop-in, HAProxy serves for 10 s after the handover"
run sed -i "s/$vip//" /etc/haproxy/haproxy.cfg
run systemctl daemon-reload
run systemctl restart haproxy
run systemctl start haclusterd
move_back
stops_in_order 'hook network' serves_after_handover lb2
boot
expect haclusterd

say "So does nginx"
on lb2 configure_nginx 10.0.0.12
on lb2 run systemctl start nginx
# Outside its unit, HAProxy still passes the check, but haclusterd-handover.service does nothing.
on lb2 run systemctl stop haproxy
on lb2 run systemd-run --property DefaultDependencies=no haproxy -W -f /etc/haproxy/haproxy.cfg
run haclusterd clear-failures
wait_for has_verdict
wait_for quietly haclusterd move "$vip" lb2
on lb2 serves_after_handover lb1
say "All checks passed in $SECONDS s."
