# shellcheck shell=bash disable=SC2034 # units-files.sh reads the variables.
# nginx under Compose, for units-files.sh. Each host runs Debian's unit of Docker.
#
#   NETWORK  the proxy's network, host or published; the last steps change to the other one [default: host]
: "${source:?}"
# shellcheck source=/dev/null
. "$source/tests/recipes/docker-tools.sh"

page=docker.md
hosts=(lb1 lb2)
units=(haclusterd.service docker.service)
shared=/srv/site/conf.d
typo_error='unknown directive "lisen"'
break_error='check ping now fails'

programs=$source/target/test-compose
network=${NETWORK:-host}
heading="Change the proxy's files on all hosts"
# runc needs keyctl and bpf, which systemd-nspawn filters by default. The units on the hosts keep their own filters.
export SYSTEMD_SECCOMP=0
# With cgroup v1, the hosts would get read-only controllers, in which Docker cannot create its groups.
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1

prepare() {
    # shellcheck source=/dev/null
    . "$source/tests/need.sh" curl:curl iptables:iptables
    # shellcheck disable=SC2317 # unpack_docker calls it.
    fail() { echo "$*" >&2; exit 1; }
    unpack_docker "$programs"
}

add_service_to_host() {
    local root=${host:?}/root
    cp -a "$programs"/{usr/.,lib} "$root/usr"
    install -D -t "$root/usr/libexec/docker/cli-plugins" "$(compose_plugin "$programs")"
    write /etc/docker/daemon.json '{"storage-driver": "vfs"}'
    run groupadd --system docker
    run systemctl daemon-reload
    run systemctl enable --now docker
    import_nginx "$host" >/dev/null
}

set_up() {
    on_all start_containers
    follow "Create the cluster" 1
    join_backups
    on_all within 30 has_verdict
    follow "Create the cluster" 2
    refused '[-]-test.*--reload' haclusterd files trust lb2 --yes --path $shared
    on_all trust
    change first
    follow "$heading" 2
}
start_containers() {
    case $network in
        host) follow "Start the containers" 1 ;;
        published) follow "Start the containers" 2 ;;
        *) fail "expected the network host or published, got $network" ;;
    esac
}
trust_command() { block "$heading" 1 | sed 's/files trust/& --yes/'; }
trust() { run bash -ec "$(trust_command)"; cat output; }

compose() { run docker compose --project-directory /srv/site "$@"; }
edit() { run sed -i "$1" $shared/proxy.conf; }

ask() { in_client curl --silent --show-error --fail --noproxy '*' --max-time 2 "http://$1/word"; }
change() { edit "\|/word|d; /listen 80;/a location = /word { return 200 \"$1\\\\n\"; }"; }
add_typo() { edit 's/listen/lisen/'; }
break_service() { edit '\|/ping|s/200/503/'; }
stop_service() { compose stop proxy; }
start_service() { compose start proxy; }

replace_proxy() {
    follow "Replace the proxy's container" 1
    wait_for serves "${current:?}"
    run haclusterd clear-failures
    on_all within 30 has_verdict
}
# mount_in_proxy VOLUME
mount_in_proxy() {
    run sed -i "s|volumes: .*|volumes: [\"$1:ro\"]|" /srv/site/compose.yaml
    replace_proxy
}

try_single_file() {
    local advice='proxy.conf.*mount.*directory'
    say "$network: a single mounted file is refused"
    on lb2 mount_in_proxy ./conf.d/proxy.conf:/etc/nginx/conf.d/default.conf
    on lb2 refused "$advice" bash -ec "$(trust_command)"
    change mounted
    refused "$advice" haclusterd files push
    on_all must_serve "$current"
    check_requests "$current"

    say "$network: the push works once the directory is mounted"
    on lb2 mount_in_proxy ./conf.d:/etc/nginx/conf.d
    on lb2 trust
    push_change mounted
}

is_port_held() { quietly nsenter --net --target "$1" ss --no-header --listening --tcp sport 8099 | grep -q .; }
# Lets another program listen on port 8099 in the proxy's network.
hold_port() {
    local pid
    pid=$(quietly docker inspect --format '{{.State.Pid}}' site-proxy-1)
    run systemd-run --unit holder nsenter --net --target "$pid" systemd-socket-activate --listen 0.0.0.0:8099 true
    wait_for is_port_held "$pid"
}
try_port_in_use() {
    local holder
    for holder in lb2 lb1; do
        say "$network: a port that is in use on $holder is a failure"
        on $holder hold_port
        change unloaded
        edit 's/listen 80;/& listen 8099;/'
        refused "^$holder .*port is in use.*; restored" haclusterd files push
        on_all must_serve "$current"
        restore
        on $holder run systemctl stop holder
        on_all within 30 has_verdict
        check_requests "$current"
    done
}

# Gives this host the page's files for $network.
change_network() {
    run haclusterd standby --wait
    start_containers
    change "$current"
    replace_proxy
}

further_steps() {
    try_single_file
    try_port_in_use

    if [ "$network" = host ]; then network=published; else network=host; fi
    say "$network: the same commands work"
    stop_requests "$current"
    on_all change_network
    within 60 owns_vip
    wait_for answers "${vip:?}" "$current"
    start_requests
    # Both hosts have the same edits, so the next one would be a conflict.
    push
    push_change "$network"
    echo "the push took ${push_ms:?} ms"
    try_port_in_use
}
