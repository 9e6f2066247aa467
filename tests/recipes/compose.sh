#!/usr/bin/env bash
# compose.sh DIRECTORY HACLUSTERD [NETWORK...]: follows docs/guide/docker.md on two hosts, each with a dockerd of its own.
# NETWORK is that of the proxy: host or published. `make recipe NAME=compose` runs this.
# The programs are unpacked in DIRECTORY, and no image is pulled. ../services/compose.sh tests the section on shared files.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=tests/recipes/docker-tools.sh
. "$tests/recipes/docker-tools.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" nginx:nginx-light curl:curl nft:nftables iptables:iptables
page=docs/guide/docker.md
recipes=$(cat "$tests/../$page")
hosts=(lb1 lb2) vip=10.0.0.100 networks=("${@:3}")

unpack_docker "$programs"
if [ -z "${RECIPE_INSIDE-}" ]; then
    [ $# -gt 2 ] || networks=(published host)
    for network in "${networks[@]}"; do
        env -i RECIPE_INSIDE=yes PATH="$PATH" LANG=C.UTF-8 HOME=/run/lab \
            unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$programs" "$binary" "$network"
    done
    exit
fi
network=$3
# The block with the Compose file, and curl's exit code for a download during a move. 28 is a timeout: no challenge reaches that client.
case $network in
    host) files=1 after_move=0 ;;
    published) files=2 after_move=28 ;;
    *) fail "expected the network host or published, got $network" ;;
esac
mount -t overlay -o "lowerdir=$programs/usr:/usr" overlay /usr
enter_lab
trap 'show_logs_after_failure $?; remove_containers' EXIT
mkdir -p .docker/cli-plugins
ln -s "$(compose_plugin /run/programs)" .docker/cli-plugins

# Gives a host its own /run, /opt and /srv, and starts its engine. Its /etc and /var/lib are already private.
start_docker() {
    # shellcheck disable=SC2016
    quietly_at "$1" bash -ec '
        for dir in lab bin programs haclusterd; do mount --mkdir --bind /run/$dir "$0/run/$dir"; done
        mount --rbind "$0/run" /run
        for dir in /opt /srv; do mount -t tmpfs tmpfs $dir; done
        mount -t cgroup2 cgroup2 /sys/fs/cgroup' "$1"
    rm -rf "$1/etc/docker"
    start_engine "$1"
}
# start_engine HOST [OPTION...]
start_engine() {
    start "$1" dockerd dockerd --storage-driver vfs --cgroup-parent / "${@:2}"
    wait_for quietly_at "$1" docker info
}
restart_engine() {
    signal "$1" TERM '^dockerd'
    wait_for quietly_at "$1" test ! -e /run/docker.pid
    start_engine "$@"
}

# A container that ends with the namespaces would leave its cgroup behind.
remove_containers() {
    for host in "${hosts[@]}"; do quietly_at "$host" sh -c 'docker ps -aq | xargs -r docker rm --force' >/dev/null; done
}

compose() { at "$1" docker compose --progress quiet --project-directory /srv/site "${@:2}"; }
has_no_daemon() { ! quietly_at "$1" pgrep --full '^haclusterd run'; }
restart_daemon() {
    signal "$1" TERM '^haclusterd run'
    wait_for has_no_daemon "$1"
    at "$1" systemctl start haclusterd
}
# edit_settings SCRIPT: changes the cluster settings with sed, and appends the standard input.
edit_settings() {
    { quietly_at lb1 haclusterd settings show | sed "$1"; cat; } >settings.toml
    at lb1 haclusterd settings apply settings.toml
}

# throughout SECONDS COMMAND...: the command must succeed each time.
throughout() {
    local end=$((SECONDS + $1))
    while [ "$SECONDS" -le "$end" ]; do "${@:2}" || fail "not throughout $1 s: ${*:2}"; done
}
members_have() { { quietly_at "$1" haclusterd members -o json || true; } | jq -en "input | $2" >/dev/null; }
# check_is HOST CHECK HEALTH
check_is() { members_have "$1" ".members[] | select(.name == \"$1\") | .checks[] | select(.name == \"$2\") | .health == \"$3\""; }
is_served_by() { is_held_by $vip "$1" && [ "$(ip netns exec client curl -s --max-time 2 $vip)" = "$1" ]; }
# is_out CHECK: that check fails on lb2, `status` reports it, and lb1 serves the client.
is_out() { check_is lb2 "$1" failed && status_has lb1 '.health.state == "DEGRADED"' && is_served_by lb1; }
is_owned_but_down() { [ -n "$(holders $vip)" ] && status_has lb1 '.health.state == "DOWN"'; }
term() { { quietly_at lb1 haclusterd status -o json || true; } | jq '.vips[0].term'; }

# Forgets the failures that the test has caused, and gives the VIP to a host. That host then takes it back whenever it is healthy.
settle_on() {
    within 30 members_have lb1 '[.members[].health] == ["ok", "ok"]'
    for host in "${hosts[@]}"; do quietly_at "$host" haclusterd clear-failures >/dev/null; done
    # A host that has just handed the VIP over refuses it for a moment.
    within 10 at lb1 haclusterd move $vip "$1"
    within 10 is_served_by "$1"
    within 30 all_are_ok
}

# kill_proxy CHECK: kills the proxy of lb2. That check must fail, and stay so.
kill_proxy() {
    at lb2 docker kill site-proxy-1
    within 5 is_out "$1"
    throughout 3 is_out "$1"
}

# downloads_end_with EXIT_CODE COMMAND...: runs the command during ten downloads.
downloads_end_with() {
    local downloads
    rm -f download-*
    ip netns exec client curl -s --parallel --parallel-immediate --max-time 30 -o 'download-#1' -w '%{exitcode}\n' \
        "$vip/slow?[0-9]" >downloaded 2>/dev/null &
    downloads=$!
    for i in {0..9}; do wait_for test -s "download-$i"; done
    "${@:2}"
    wait $downloads || true
    [ "$(sort -u downloaded)" = "$1" ] || fail "${*:2}: curl's exit codes are $(xargs <downloaded), expected $1"
}

# pause SECONDS: all processes of lb2 stand still, and the switch drops its frames.
pause() {
    local pids
    pids=$(quietly_at lb2 pgrep . | xargs)
    ip netns exec switch nft 'table bridge pause {
        set ports { type ifname; flags timeout; }
        chain frames { type filter hook forward priority 0; iifname @ports drop; oifname @ports drop; }; }'
    ip netns exec switch nft "add element bridge pause ports { to-lb2 timeout $1s }"
    quietly_at lb2 chrt 2 bash -c "kill -STOP $pids; sleep $1; kill -CONT $pids"
}

# The connections of a move and of a pause. Both must really move the VIP.
try_standby_and_pause() {
    settle_on lb2
    downloads_end_with "$after_move" at lb2 haclusterd standby
    is_served_by lb1 || fail "lb1 does not serve the VIP after standby"
    at lb2 haclusterd unstandby

    settle_on lb2
    at lb1 haclusterd move $vip auto
    is_served_by lb2 || fail "the VIP left lb2 before the pause"
    downloads_end_with "$after_move" pause 1
    is_served_by lb1 || fail "the pause did not move the VIP"
    # A daemon that remembers this pause would report the next one as an overload.
    restart_daemon lb2
}

# expect_note FILE PATTERN: only a published port has the note.
expect_note() {
    case $network in
        published) grep "^note: Docker publishes port 80.*$2" "$1" || fail "the note is missing: $(cat "$1")" ;;
        host) ! grep Docker "$1" || fail "host networking needs no note" ;;
    esac
}
expect_note_of_doctor() {
    local code=0 expected=0
    at lb2 haclusterd doctor >diagnosis || code=$?
    # The hosts have this computer's clock.
    if grep -q 'clock is not synchronized' diagnosis; then expected=2; fi
    [ $code = $expected ] || fail "doctor exits with $code, expected $expected: $(cat diagnosis)"
    expect_note diagnosis "$1"
}

# start_proxy HOST PROGRAM: replaces the proxy by Traefik or Caddy, with the page's text and a route to the application.
start_proxy() {
    local options=(--network host) app=127.0.0.1:8080 arguments
    [ "$network" = host ] || options=(--network site_default --publish 80:80) app=app:80
    mkdir -p proxy
    if [ "$2" = traefik ]; then
        echo "http: {routers: {app: {rule: 'PathPrefix(\"/\")', service: app}},
            services: {app: {loadBalancer: {servers: [{url: 'http://$app'}]}}}}" >proxy/app.yaml
        read -ra arguments < <(block "Traefik or Caddy" 1 text)
        arguments+=(--providers.file.filename=/proxy/app.yaml --global.checknewversion=false)
    else
        { block "Traefik or Caddy" 2 text; printf ':80 {\nreverse_proxy %s\n}\n' $app; } >proxy/Caddyfile
        arguments=(run --config /proxy/Caddyfile)
    fi
    options+=(--volume "$(PATH=/run/programs/conda/bin:$PATH command -v "$2"):/bin/$2:ro" --volume "$PWD/proxy:/proxy:ro")
    at "$1" docker rm --force site-proxy-1
    at "$1" docker run --detach --name site-proxy-1 "${options[@]}" nginx "$2" "${arguments[@]}"
}

say "$network: starting the containers"
for host in "${hosts[@]}"; do
    start_docker "$host"
    # Traefik and Caddy run in this image too.
    import_nginx "$host" /usr/bin/caddy
    follow "$host" "Start the containers" $files
done

say "$network: creating the cluster, with only the check of nginx"
follow lb1 "Create the cluster" 1 >printed
quietly_at lb2 bash -ec "$(grep 'haclusterd join' printed)"
at lb2 systemctl start haclusterd
wait_for status_has lb1 '.cluster.voters_in_contact == 2'
settle_on lb1

say "$network: the notes of init and doctor"
remedies='network_mode: host.*advert_interval = "500ms" and lease = "3s"'
expect_note printed "$remedies"
expect_note_of_doctor "$remedies"

say "$network: the backup's proxy dies"
kill_proxy nginx

for first in app proxy; do
    say "$network: the daemon starts, then $first, then the other container"
    compose lb2 stop
    restart_daemon lb2
    within 10 is_out nginx
    compose lb2 start $first
    within 10 check_is lb2 nginx ok
    compose lb2 start
    settle_on lb2
    throughout 3 is_served_by lb2
    kill_proxy nginx
done

if [ "$network" = published ]; then
    say "$network: its only nginx still counts without docker-proxy, as while dockerd restarts with live-restore"
    compose lb2 stop app
    restart_daemon lb2
    at lb2 docker run --detach --name only --publish 80:80 nginx
    within 10 check_is lb2 nginx ok
    at lb2 pkill -KILL --exact docker-proxy
    at lb2 docker kill --signal HUP only
    throughout 8 check_is lb2 nginx ok
    at lb2 docker rm --force only

    say "$network: a new application passes the check, but its host gets no VIP while the proxy is dead"
    compose lb2 up -d --force-recreate app
    within 10 check_is lb2 nginx ok
    within 5 status_has lb1 '.health.state == "DEGRADED"'
    throughout 3 is_served_by lb1
fi

say "$network: a new proxy is watched, and the application is not"
compose lb2 up -d --force-recreate proxy
settle_on lb2
at lb2 docker kill site-app-1
throughout 3 check_is lb2 nginx ok
compose lb2 start app
within 10 is_served_by lb2
# An nginx that has started since the check's last run counts as the proxy's successor.
throughout 2 check_is lb2 nginx ok
kill_proxy nginx
compose lb2 up -d

say "$network: among two applications and no proxy, the check advises an http check"
compose lb2 stop proxy
at lb2 docker run --detach --name second nginx
restart_daemon lb2
within 10 members_have lb2 'any(.members[].checks[].reason; test("several nginx.*replace this check.*http.*Without docker-proxy"))'
compose lb2 start proxy
within 10 check_is lb2 nginx ok
at lb2 docker rm --force second

say "$network: a later nginx with another web port does not count for the dead proxy"
settle_on lb2
# The check inspects a new nginx often, and then ever more rarely. The second one must start between two inspections.
throughout 15 check_is lb2 nginx ok
at lb2 docker run --detach --name second --publish 443:80 nginx
throughout 2 check_is lb2 nginx ok
kill_proxy nginx
at lb2 docker rm --force second
compose lb2 start proxy

say "$network: with the http check, the daemon restarts while the proxy is dead"
follow lb1 "Create the cluster" 2
settle_on lb2
kill_proxy ping
before=$(term)
restart_daemon lb2
within 10 is_out ping
throughout 5 is_out ping
[ "$(term)" = "$before" ] || fail "the restart moved the VIP"

say "$network: if both proxies are dead, the VIP is DOWN, although the applications pass the check of nginx"
at lb1 docker kill site-proxy-1
restart_daemon lb1
for host in "${hosts[@]}"; do
    within 10 check_is "$host" nginx ok
    within 10 check_is "$host" ping failed
done
within 10 is_owned_but_down
throughout 5 is_owned_but_down

if [ "$network" = published ]; then
    say "$network: a weight does not change that, because nothing listens on the VIP's ports"
    edit_settings 's/^name = "ping"$/&\nweight = -20/' </dev/null
    throughout 5 is_owned_but_down
    edit_settings '/^weight = -20$/d' </dev/null
    within 15 is_owned_but_down

    say "$network: a proxy is not dead if it listens on port 443"
    for host in "${hosts[@]}"; do start "$host" https caddy respond --listen :443; done
    within 15 status_has lb1 '.health.state == "DEGRADED"'
    for host in "${hosts[@]}"; do signal "$host" KILL '^caddy respond'; done
    within 15 is_owned_but_down

    say "$network: an nginx on a port that the VIP does not have is no proxy"
    for host in "${hosts[@]}"; do
        compose "$host" stop app
        at "$host" docker run --detach --name only --publish 8443:80 nginx
    done
    for host in "${hosts[@]}"; do within 10 check_is "$host" nginx ok; done
    throughout 5 is_owned_but_down
    for host in "${hosts[@]}"; do at "$host" docker rm --force only; done
fi
for host in "${hosts[@]}"; do compose "$host" up -d; done

say "$network: replacing the proxy's container"
settle_on lb2
downloads_end_with "$after_move" follow lb2 "Replace the proxy's container" 1
within 30 all_are_ok

say "$network: standby and a pause"
try_standby_and_pause

if [ "$network" = published ]; then
    say "$network: the rule keeps connections, also after a restart of Docker"
    for host in "${hosts[@]}"; do follow "$host" "Keep connections to a published port" 1; done
    restart_engine lb2
    after_move=0 try_standby_and_pause
    for host in "${hosts[@]}"; do at "$host" iptables -t nat -D PREROUTING 1; done

    say "$network: a port only on the VIP"
    ports=$(block "Publish the port only on the VIP" 1 yaml)
    at lb2 sed -i "s/.*ports:.*/$ports/" /srv/site/compose.yaml
    compose lb2 up -d
    # The hosts have no systemd. This is a boot in the order of the drop-in.
    signal lb2 TERM '^haclusterd run'
    wait_for has_no_daemon lb2
    at lb2 sysctl -w net.ipv4.ip_nonlocal_bind=0
    at lb2 haclusterd prepare-nginx
    restart_engine lb2
    at lb2 systemctl start haclusterd
    settle_on lb2
    kill_proxy nginx
    follow lb2 "Start the containers" $files

    say "$network: without docker-proxy, the backup's proxy dies, and then the owner's"
    for host in "${hosts[@]}"; do restart_engine "$host" --userland-proxy=false; done
    edit_settings '/^\[\[check\]\]/,/^$/d' </dev/null
    follow lb1 "Create the cluster" 2
    for owner in "${hosts[@]}"; do
        settle_on "$owner"
        at lb2 docker kill site-proxy-1
        within 15 is_out ping
        throughout 5 is_out ping
        compose lb2 start proxy
    done
    for host in "${hosts[@]}"; do restart_engine "$host"; done
fi

for program in traefik caddy; do
    say "$network: $program"
    for host in "${hosts[@]}"; do start_proxy "$host" $program; done
    block "Traefik or Caddy" 1 toml | sed "s/traefik/$program/" | edit_settings '/^\[\[check\]\]/,/^$/d'
    [ "$network" != host ] || try_standby_and_pause
    settle_on lb2
    kill_proxy proxy
    at lb2 docker start site-proxy-1

    settle_on lb2
    at lb2 docker kill --signal STOP site-proxy-1
    within 15 is_out ping
    at lb2 docker kill --signal CONT site-proxy-1
done

if [ "$network" = published ]; then
    say "$network: longer timers outlast a pause of 2 s"
    block "Outlast a pause" 1 toml | sed 1d >timers
    edit_settings '/^advert_interval =/d; /^lease =/d; /^\[cluster\]/r timers' </dev/null
    for host in "${hosts[@]}"; do restart_daemon "$host"; done
    settle_on lb2
    expect_note_of_doctor '(network_mode: host)$'
    : >lb1/log/haclusterd
    downloads_end_with 0 pause 2
    ! grep 'lb2 stopped answering' lb1/log/haclusterd || fail "lb1 took over during the pause"
fi
say "$network: the recipe works"
