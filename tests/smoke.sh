#!/usr/bin/env bash
# smoke.sh RELEASE: a short test of what deploy/release/build.sh has written to this directory. All files must exist, with programs
# for the architecture that their names say. This machine's programs, from the package and the static one, must each serve a VIP.
#
#   RELEASE_ARCHS  [default: amd64 arm64]
#
# Needs root. All changes stay in memory.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
fail() { echo "FAILED: $*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || fail "this test creates network namespaces: run it as root"
release=$(realpath "${1:?usage: smoke.sh RELEASE}") tests=$(dirname "$(realpath "$0")")

# shellcheck source=/dev/null
. "$tests/need.sh" ip:iproute2 curl:curl python3:python3 rpm:rpm readelf:binutils

# Runs in its own namespaces, so its processes, networks and mounts always end with it.
if [ -z "${SMOKE_INSIDE-}" ]; then
    SMOKE_INSIDE=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$release"
fi
mount -t tmpfs tmpfs /run
cd /run
# shellcheck source=/dev/null
. "$tests/hosts.sh"

# check_files ARCH MACHINE NAME_IN_ELF
check_files() {
    local program
    dpkg-deb --extract "$release"/haclusterd_*_"$1.deb" "$1"
    install "$release"/haclusterd-*-"$2-static" "$1/static"
    for program in "$1/usr/sbin/haclusterd" "$1/static"; do
        [[ $(readelf --file-header "$program") = *Machine:*"$3"* ]] || fail "$program is not a program for $1"
    done
    [[ $(readelf --program-headers "$1/static") != *INTERP* ]] || fail "the static binary for $1 needs libraries"
    [ "$(rpm --query --queryformat '%{ARCH}' --package "$release"/haclusterd-[0-9]*."$2.rpm")" = "$2" ] || fail "no RPM for $2"
    tar -xzOf "$release"/haclusterd-*-"$2.tar.gz" usr/sbin/haclusterd | cmp - "$1/usr/sbin/haclusterd"
}

wait_for() {
    for _ in $(seq 150); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done
    cat log
    fail "not within 30 s: $*"
}

# serve HOST NUMBER PROGRAM: creates a cluster on a new host. The client must get an answer from its VIP.
serve() {
    local haclusterd=(ip netns exec "$1" "$3" --config "/run/$1/haclusterd.toml" --state-dir "/run/$1/state" --socket "/run/$1/socket")
    local vip=10.0.0.10$2 daemon
    plug "$1" "10.0.0.1$2"
    mkdir -p "$1/pages"
    ip netns exec "$1" python3 -m http.server --directory "$1/pages" 80 >/dev/null 2>&1 &

    "${haclusterd[@]}" init --name "$1" --vip "$vip/24"
    "${haclusterd[@]}" run >log 2>&1 &
    daemon=$!
    wait_for ip netns exec client curl --fail --noproxy '*' --max-time 1 "http://$vip"
    wait_for "${haclusterd[@]}" status
    "${haclusterd[@]}" status

    kill $daemon
    wait $daemon || fail "the daemon has ended with $?"
}

for arch in ${RELEASE_ARCHS:-amd64 arm64}; do
    say "The files for $arch are complete"
    case $arch in
        amd64) check_files amd64 x86_64 X86-64 ;;
        arm64) check_files arm64 aarch64 AArch64 ;;
        *) fail "RELEASE_ARCHS: expected amd64 or arm64, got \"$arch\"" ;;
    esac
done

native=$(dpkg --print-architecture)
[ -d "$native" ] || fail "RELEASE_ARCHS must include this machine's architecture, $native"
plug client 10.0.0.10
say "The program of the package serves a VIP"
serve lb1 1 "$native/usr/sbin/haclusterd"
say "The static binary serves a VIP"
serve lb2 2 "$native/static"
say "All checks passed."
