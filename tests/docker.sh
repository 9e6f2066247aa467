#!/usr/bin/env bash
# docker.sh DIRECTORY: builds the container images and tests them as in docs/guide/container.md, with two nodes, a witness and a client that
# sends requests to the VIP all the time. They have their own docker network. DIRECTORY is cargo's target directory with the release
# build (make recipe NAME=docker).
set -euo pipefail
# Debian's docker includes BuildKit. Other versions need a plugin for it.
PATH=/usr/bin:$PATH
export DOCKER_BUILDKIT=1
target=$(realpath "${1:?usage: docker.sh DIRECTORY}")
cd "$(dirname "$0")/.."

if ! docker info >/dev/null 2>&1; then
    echo "skipped: no docker engine is running"
    exit 0
fi

own=haclusterd-test-$$
net=10.213.77
base=debian:12-slim
made=()
work=$(mktemp -d)
containers() { docker ps -aq --filter "name=$own"; }
clean() {
    exec 9>&- || true
    containers | xargs -r docker rm -fv >/dev/null
    docker volume ls -q --filter "name=$own" | xargs -r docker volume rm >/dev/null
    ! docker network inspect "$own" >/dev/null 2>&1 || docker network rm "$own" >/dev/null
    for image in "${made[@]}"; do docker image rm "$image" >/dev/null; done
    rm -rf "$work"
}
trap clean EXIT
trap 'exit 130' INT TERM

passed=0
say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
pass() { passed=$((passed + 1)); echo "ok: $*"; }
fail() {
    echo "FAILED: $*" >&2
    for one in $(containers); do
        docker inspect -f '--- {{.Name}}' "$one"
        docker logs "$one" 2>&1 | grep -v '"GET ' | tail -n 20
    done >&2 2>&1
    exit 1
}
# expect WHAT COMMAND…: waits until COMMAND succeeds. Fails after 15 s.
expect() {
    local what=$1 i
    shift
    for i in $(seq 150); do
        if "$@" >"$work/said" 2>&1; then pass "$what" && return; fi
        sleep 0.1
    done
    cat "$work/said" >&2
    fail "$what"
}
now() { date +%s%3N; }

say "Building the images"
if ! docker image inspect $base >/dev/null 2>&1 && ! docker pull -q $base 2>/dev/null; then
    # Without a registry, build the same image from Debian's packages, and keep it for the next run.
    tar=$target/debian-12-slim.tar
    if [ ! -f "$tar" ]; then
        command -v mmdebstrap >/dev/null || apt-get install -y -qq mmdebstrap >/dev/null
        mmdebstrap --quiet --variant=minbase --dpkgopt='path-exclude=/usr/share/doc/*' \
            --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$work/base.tar"
        mv "$work/base.tar" "$tar"
    fi
    docker import "$tar" $base >/dev/null
    made=("$base")
fi
# Use the program that is already built, and the host's network for Debian's packages.
mkdir -p "$work/context/target/release"
cp -r deploy "$work/context"
cp "$target/release/haclusterd" "$work/context/target/release"
for image in haclusterd nginx; do
    docker build --quiet --network host --build-arg http_proxy --build-arg https_proxy --build-arg BINARY=prebuilt \
        -f "$work/context/deploy/Dockerfile" --target $image -t "$own-$image" "$work/context" >/dev/null
    made=("$own-$image" "${made[@]}")
done
docker images --format '{{.Repository}}:{{.Tag}} {{.Size}}' | grep -e "$own" -e $base

docker network create --subnet "$net.0/24" --ip-range "$net.128/25" "$own" >/dev/null
# The server behind nginx. Its answer is the address of the node that sent the request.
echo 'error_log stderr; events {} http { access_log off; server { listen 80; return 200 $remote_addr; } }' >"$work/web.conf"
docker run -d --name "$own-web" --network "$own" --ip "$net.20" --no-healthcheck --entrypoint nginx \
    -v "$work/web.conf:/etc/nginx/nginx.conf:ro" "$own-nginx" -g 'daemon off;' >/dev/null

# node NAME ADDRESS IMAGE OPTIONS…: starts a container.
node() {
    docker run -d --name "$own-$1" --hostname "$1" --network "$own" --ip "$2" --cap-add NET_ADMIN --cap-add NET_RAW \
        -v "$own-tokens:/tokens" -e "HACLUSTERD_NAME=$1" "${@:4}" "$own-$3" >/dev/null
}
remove_nodes() {
    docker ps -a --filter "name=$own" --format '{{.Names}}' | grep -v -- -web | xargs docker rm -fv >/dev/null
}
at() { docker exec "$own-$1" haclusterd "${@:2}"; }
answers() { [ "$(curl -s -m 1 "http://$1")" = "$2" ]; }
is_quorum() { at lb1 status && at lb1 status -o wide | grep 'mode quorum'; }
servers=(-e "SERVERS=server $net.20; server $net.20:80 backup;")

say "Starting two nodes and a witness at the same time"
vip=$net.100
begin=$(now)
node lb1 "$net.11" nginx -e HACLUSTERD_PRIORITY=150 -e "HACLUSTERD_VIP=$vip/24" -e 'HACLUSTERD_INVITE=lb2 wit1:witness' "${servers[@]}"
node lb2 "$net.12" nginx -e "HACLUSTERD_JOIN=$own-lb1" "${servers[@]}"
node wit1 "$net.13" haclusterd -e HACLUSTERD_ROLE=witness -e "HACLUSTERD_JOIN=$net.11"
expect "the VIP is served" answers "$vip" "$net.11"
echo "after $(($(now) - begin)) ms from the first docker run"
expect "a majority of the voters is in contact" is_quorum
echo "after $(($(now) - begin)) ms"
expect "the fence works in a container" sh -c "docker exec $own-lb1 haclusterd status -o json | grep '\"fence\": true'"
is_healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$own-$1")" = healthy ]; }
for name in lb1 lb2 wit1; do expect "$name is healthy" is_healthy $name; done

# Runs a command, and shows what a client of the VIP observes until 4 s later.
observe() {
    mkfifo "$work/end"
    "$target/release/vipclient" "$vip:80" <"$work/end" &
    exec 9>"$work/end"
    sleep 1
    "$@" >/dev/null
    sleep 4
    exec 9>&-
    wait $!
    rm "$work/end"
}

say "nginx is killed on the owner"
observe docker exec "$own-lb1" sh -c 'kill -9 $(cat /run/nginx.pid)'
expect "nginx runs again, and lb1 owns the VIP" answers "$vip" "$net.11"

say "docker stop of the owner"
observe docker stop "$own-lb1"
expect "lb2 owns the VIP" answers "$vip" "$net.12"
[ "$(docker inspect -f '{{.State.ExitCode}}' "$own-lb1")" = 0 ] || fail "lb1 did not exit with code 0"

say "docker start"
observe docker start "$own-lb1"
expect "lb1 owns the VIP again" answers "$vip" "$net.11"

say "docker restart of the owner"
observe docker restart "$own-lb1"
expect "a majority of the voters is in contact again" is_quorum

say "A new container with the volumes of lb2, and a higher priority"
docker stop "$own-lb2" >/dev/null
docker run -d --name "$own-lb2b" --network "$own" --ip "$net.12" --cap-add NET_ADMIN --cap-add NET_RAW \
    --volumes-from "$own-lb2" -e HACLUSTERD_PRIORITY=200 "${servers[@]}" "$own-nginx" >/dev/null
expect "the new container owns the VIP as lb2" answers "$vip" "$net.12"

say "Configuration errors"
# refused MESSAGE OPTIONS…: a container with these options must exit with code 1 and this message.
refused() {
    local code=0
    docker run --rm --network "$own" --cap-add NET_ADMIN --cap-add NET_RAW "${@:2}" "$own-nginx" >"$work/said" 2>&1 || code=$?
    grep -q "$1" "$work/said" && [ $code = 1 ] || { cat "$work/said" >&2; fail "exit code $code; expected code 1 and the message: $1"; }
    pass "exit code 1: $(head -n 1 "$work/said" | cut -c -150)"
}
refused 'expected "server ADDRESS' -e "HACLUSTERD_VIP=$vip/24" -e 'SERVERS=server a; } events {'
refused 'host not found in upstream' -e "HACLUSTERD_VIP=$vip/24" -e 'SERVERS=server nowhere.invalid;'
refused 'SERVERS is missing' -e "HACLUSTERD_VIP=$vip/24"
refused 'unknown variable' -e HACLUSTERD_PRIORTY=3
refused 'was created with lb1' --volumes-from "$own-lb1" -e HACLUSTERD_NAME=lb9 "${servers[@]}"
remove_nodes

say "VRRP with the variables of the old keepalived image, and a separate nginx.conf"
sed 's/remote_addr/hostname/' "$work/web.conf" >"$work/own.conf"
for n in 1 2; do
    node "vrrp$n" "$net.3$n" nginx -e KEEPALIVED_ROUTE_ID=77 -e "KEEPALIVED_PRIORITY=$((250 - 50 * n))" \
        -e "KEEPALIVED_VIP=$vip/24" -e KEEPALIVED_INTERFACE=eth0 -e KEEPALIVED_STATE=BACKUP \
        -v "$work/own.conf:/etc/nginx/nginx.conf:ro"
done
expect "the node with the higher priority is the master" answers "$vip" vrrp1
observe docker stop "$own-vrrp1"
expect "the other node takes over" answers "$vip" vrrp2
remove_nodes

if command -v docker-compose >/dev/null; then
    say "deploy/compose.yaml on one machine"
    compose() {
        IMAGE=$own-nginx NETWORK=$own VIP=$vip/24 LB1=${lb1-} SERVERS="server $net.20;" \
            docker-compose -p "$own" -f deploy/compose.yaml "$@"
    }
    compose up -d lb1
    lb1=$(docker inspect -f "{{(index .NetworkSettings.Networks \"$own\").IPAddress}}" "$(compose ps -q lb1)")
    compose up -d
    at() { compose exec -T "$1" haclusterd "${@:2}"; }
    expect "a majority of the voters is in contact" is_quorum
    compose down -v
fi
printf '\n%s passed, 0 failed\n' "$passed"
