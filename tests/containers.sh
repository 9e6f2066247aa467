# shellcheck shell=bash
# Functions for containers with systemd. Sourced by package.sh and units.sh, after hosts.sh and in their own PID namespace.
# Both define `fail`. Each container has a directory of its name in the current one.

# Several tests can run at the same time.
cgroup=haclusterd-test-$(stat -L -c %i /proc/self/ns/pid)
# The control groups of each systemd must be removed after it has ended.
cgroups() { find /sys/fs/cgroup -path "*/$cgroup-*" "$@"; }
# shellcheck disable=SC2046 # Lists of numbers.
tidy() {
    kill -KILL $(jobs -p) $(cat ./*/pid) || true
    wait
    for _ in $(seq 50); do cgroups -depth -type d -exec rmdir {} + && break; sleep 0.1; done
}
trap 'tidy 2>/dev/null' EXIT
trap 'exit 130' INT TERM

quietly_at() { nsenter -a -t "$(cat "$1/pid")" -- "${@:2}"; }
# Prints a command as typed on that host, and runs it there.
at() { printf '%s$ %s\n' "$1" "${*:2}" >&3; quietly_at "$@"; }
wait_for() { for _ in $(seq 150); do "$@" && return; sleep 0.1; done; fail "not within 15 s: $*"; }

# power_on NAME: boots the system in NAME/root, in the network namespace NAME, and waits until its units have started.
power_on() {
    (
        for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
            [ ! -e "$tree/cgroup.procs" ] || { mkdir -p "$tree/$cgroup-$1" && echo "$BASHPID" >"$tree/$cgroup-$1/cgroup.procs"; }
        done
        exec systemd-nspawn --quiet --boot --directory "$1/root" --hostname "$1" --network-namespace-path "/run/netns/$1" \
            --capability CAP_NET_ADMIN,CAP_IPC_LOCK --register no --keep-unit --console pipe
    ) </dev/null >"$1/console" 2>&1 &
    wait_for eval "pgrep -x systemd -P $! >$1/pid"
    wait_for eval "{ quietly_at $1 systemctl is-system-running 2>/dev/null || true; } | grep -qE 'running|degraded'"
}
