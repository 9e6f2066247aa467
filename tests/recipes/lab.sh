# shellcheck shell=bash
# Runs the commands of docs/guide/recipes.md on three hosts, lb1 to lb3, with a client. Sourced by the scripts in this directory.
# They take two arguments: a directory for the programs that they download, and the binary of haclusterd.
PATH=$PATH:/usr/sbin:/sbin
if [ "$(id -u)" -ne 0 ]; then
    echo "the test creates network namespaces: run it as root" >&2
    exit 1
fi
programs=$(realpath -m "${1:?usage: $0 DIRECTORY HACLUSTERD}")
binary=$(realpath "${2:?usage: $0 DIRECTORY HACLUSTERD}")
tests=$(realpath "$(dirname "$0")/..")
page=docs/guide/recipes.md
recipes=$(cat "$tests/../$page")
hosts=(lb1 lb2 lb3)
# shellcheck source=/dev/null
. "$tests/need.sh" ip:iproute2 pgrep:procps jq:jq

# Restarts the script in its own namespaces, so its processes, networks and files always end with it. Then creates the hosts.
enter_lab() {
    if [ -z "${RECIPE_INSIDE-}" ]; then
        exec env -i RECIPE_INSIDE=yes PATH="$PATH" LANG=C.UTF-8 HOME=/run/lab \
            unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$programs" "$binary"
    fi
    # Process 1 of a namespace ignores signals unless it handles them.
    trap 'exit 130' INT TERM
    trap 'show_logs_after_failure $?' EXIT
    mount -t tmpfs -o mode=755 tmpfs /run
    mount -t tmpfs tmpfs /dev/shm
    umask 022
    mkdir /run/lab /run/bin /run/programs /run/haclusterd
    mount --bind "$programs" /run/programs
    cp "$binary" /run/bin/haclusterd
    cp "$tests/recipes/systemctl.sh" /run/bin/systemctl
    PATH=/run/bin:$PATH
    # shellcheck source=/dev/null
    . "$tests/hosts.sh"
    cd /run/lab || exit
    for host in "${hosts[@]}" client; do
        mkdir -p "$host/var" "$host/log"
        cp -a /etc "$host/etc"
        rm -rf "$host/etc/haclusterd" "$host/etc/kubernetes"
        power_on "$host"
    done
}

address() { case $1 in client) echo 10.0.0.10 ;; *) echo "10.0.0.1${1#lb}" ;; esac }

# Starts a host with its own name, processes, /etc and /var/lib. The files outlast `power_off`.
power_on() {
    plug "$1" "$(address "$1")"
    # shellcheck disable=SC2016
    ip netns exec "$1" unshare --uts --ipc --pid --fork --kill-child --mount-proc bash -ec '
        hostname "$0"
        mount --bind "$0/etc" /etc
        mount --bind "$0/var" /var/lib
        mount -t tmpfs -o mode=755 tmpfs /run/haclusterd
        touch "$0/on"
        while :; do sleep 1000; done' "$1" 2>"$1/log/host" &
    disown
    wait_for test -e "$1/on"
    pgrep -P $! >"$1/pid"
}

# The switch drops the host's packets first, so none announces the end of its processes.
power_off() {
    ip -n switch link set "to-$1" nomaster
    kill -KILL "$(cat "$1/pid")"
    wait_for test ! -e "/proc/$(cat "$1/pid")"
    rm "$1/on" "$1/pid"
    ip -n switch link delete "to-$1"
    ip netns delete "$1"
}

quietly_at() { nsenter --target "$(cat "$1/pid")" --net --mount --uts --ipc --pid --wd -- "${@:2}"; }
# Prints a command as typed on that host, and runs it there.
at() { printf '%s$ %s\n' "$1" "${*:2}" >&3; quietly_at "$@"; }
# start HOST NAME COMMAND...: starts a service, and appends its output to the log NAME.
start() { quietly_at "$1" setsid --fork "${@:3}" >>"$1/log/$2" 2>&1 </dev/null; }
# signal HOST SIGNAL PATTERN: sends a signal to the oldest process of that host whose command line matches.
signal() { at "$1" kill "-$2" "$(quietly_at "$1" pgrep --oldest --full "$3")"; }

# block HEADING N [LANGUAGE]: prints the Nth block of that language, by default sh, below that heading of the page.
block() {
    awk -v heading="## $1" -v wanted="$2" -v language="${3:-sh}" '
        /^## / { is_below = $0 == heading }
        /^```$/ { is_inside = 0 }
        is_inside { print; found = 1 }
        is_below && $0 == "```" language { is_inside = ++count == wanted }
        END { exit !found }' <<<"$recipes" || fail "$page has no block $2 below \"$1\""
}

# follow HOST HEADING N: runs that block on a host.
follow() {
    local commands
    commands=$(block "$2" "$3") || exit
    printf '%s$ %s\n' "$1" "$commands" >&3
    quietly_at "$1" bash -ec "$commands"
}

# create_cluster HEADING: runs the first block below that heading on lb1, and joins the other hosts.
create_cluster() {
    say "Creating the cluster"
    follow lb1 "$1" 1 >printed
    for host in lb2 lb3; do
        # Without haclusterd's unit on this computer, the printed command does not start the daemon.
        quietly_at "$host" bash -ec "$(grep 'haclusterd join' printed)"
        at "$host" systemctl start haclusterd
    done
    wait_for status_has lb1 '.cluster.voters_in_contact == 3'
}

# start_etcd HOST: starts one of three members, on the port 2379.
start_etcd() {
    local url
    url=http://$(address "$1")
    start "$1" etcd etcd --name "$1" --data-dir /var/lib/etcd \
        --listen-client-urls "$url:2379,http://127.0.0.1:2379" --advertise-client-urls "$url:2379" \
        --listen-peer-urls "$url:2380" --initial-advertise-peer-urls "$url:2380" \
        --initial-cluster lb1=http://10.0.0.11:2380,lb2=http://10.0.0.12:2380,lb3=http://10.0.0.13:2380
}

fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }
now_ms() { date +%s%3N; }

# within SECONDS COMMAND...: waits until the command succeeds.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" >last-attempt 2>&1; do
        [ "$SECONDS" -le "$end" ] || fail "not within $1 s: ${*:2}: $(cat last-attempt)"
        sleep 0.1
    done
}
wait_for() { within 120 "$@"; }

running_hosts() { for host in "${hosts[@]}"; do [ ! -e "$host/on" ] || echo "$host"; done; }
# Prints the running hosts whose interface has this address.
holders() { for host in $(running_hosts); do [ -z "$(ip -n "$host" -o address show dev eth0 to "$1")" ] || echo "$host"; done; }
is_held_by() { [ "$(holders "$1")" = "$2" ]; }
# status_has HOST FILTER: tests the JSON of `status` with jq.
status_has() { { quietly_at "$1" haclusterd status -o json || true; } | jq -en "input | $2" >/dev/null; }
all_are_ok() { for host in "${hosts[@]}"; do quietly_at "$host" haclusterd status || return; done; }

# Prints the longest time in a client's log without a success. Each line begins with the time of a success, in milliseconds.
longest_gap() { awk 'NR > 1 && $1 - last > gap { gap = $1 - last } { last = $1 } END { print gap + 0 " ms" }' "$1"; }

show_logs_after_failure() {
    if [ "$1" -eq 0 ] || [ "$1" -eq 130 ]; then
        return
    fi
    tail -n 8 /run/lab/*/log/* | cut -c -240
    for host in $(running_hosts); do at "$host" haclusterd status || true; done
}
