#!/usr/bin/env bash
# names.sh BINARY DIRECTORY: writes DIRECTORY/names.txt, with the names that scripts and files can use with this
# haclusterd. Run it as root: it starts three daemons in namespaces of its own.
#
#   command token create                      option status --output=json
#   key [vip] name                            value [cluster] profile = "wan"
#   json status vips[].owner                  metric haclusterd_vip_term{vip}
#   route /metrics                            variable hook HACLUSTERD_VIP
#   exit status 3                             (the exit code without a daemon)
set -euo pipefail
export LC_ALL=C PATH=$PATH:/usr/sbin:/sbin

if [ $# != 2 ]; then
    echo "usage: $0 BINARY DIRECTORY" >&2
    exit 2
fi
# When the first process of the namespace ends, the kernel ends all others.
[ $$ = 1 ] || exec unshare --net --mount-proc --pid --fork --kill-child "$0" "$@"
binary=$(realpath "$1") result=$(realpath "$2")/names.txt
mount -t tmpfs -o mode=755 names /run
mkdir /run/{lb1,lb2,lone,man}
cd /run
export HACLUSTERD_CONFIG=/run/probe.toml HACLUSTERD_STATE_DIR=/run/no-state HACLUSTERD_SOCKET=/run/no-socket

# Prints both outputs of a command that may fail.
output() { "$binary" "$@" 2>&1 </dev/null || true; }

# after TEXT: prints the items of the list that follows TEXT in a message, one per line.
after() { sed -n "s/.*$1//p" | tr -d ']' | sed 's/, /\n/g'; }

# commands [WORD...]: the commands below these words, by their man pages, with their options and the values of those.
commands() {
    local page names name short long value
    page=$(tr ' ' - <<<"haclusterd${*:+ $*}")
    names=$(sed -n "s/\\\\//g; /-help(1)/d; s/^$page-\(.*\)(1)$/\1/p" "man/$page.1")
    for name in $names; do
        echo "command ${*:+$* }$name"
        output "$@" "$name" --help | sed -nE 's/^ {2,6}((-.), )?(--[a-z-]+)( \[?<)?.*/\2,\3,\4/p' |
            while IFS=, read -r short long value; do
                {
                    echo "$long"
                    [ -z "$short" ] || echo "$short"
                    if [ -n "$value" ] && [[ ! $long =~ ^--(config|state-dir|socket)$ ]]; then
                        output "$@" "$name" "$long=qqqqqq" -h | sed -n '/^error: invalid value/{n;p}' |
                            after 'possible values: ' | sed "s/^/$long=/"
                    fi
                } | sed "s/^/option ${*:+$* }$name /"
            done
        commands "$@" "$name"
    done
}

# Packages and units run these commands, which have no man page.
hidden_commands() {
    local name
    for name in completions man prepare-nginx; do
        if "$binary" "$name" -h >/dev/null 2>&1; then echo "command $name"; fi
    done
}

exit_codes() {
    local words code
    for words in status members events explain simulate metrics reload standby unstandby leave 'move a b' \
        'remove a' 'voter list' 'settings show' 'vip remove a' 'priority set 1' 'container --healthy'; do
        code=0
        # shellcheck disable=SC2086 # several words
        "$binary" $words >/dev/null 2>&1 </dev/null || code=$?
        echo "exit $words $code"
    done
}

# check TEXT: prints what `check` says about this configuration.
check() {
    printf '%b\n' "$1" >"$HACLUSTERD_CONFIG"
    output check
}

# keys NAME TEXT: the keys of the table in which TEXT ends. The message about an unknown key lists them.
keys() { check "$2\nqqqqqq = 1" | after 'qqqqqq.* use one of: ' | sed "s/^/key [$1] /"; }

# values NAME TEXT KEY VALUE...: those of these values for which `check` has no message about the key.
values() {
    local name=$1 text=$2 key=$3 value
    for value in "${@:4}"; do
        [[ $(check "$text\n$key = $value") == *".$key: "* ]] || echo "value [$name] $key = $value"
    done
}

# kinds NAME TEXT: each kind of check with its keys.
kinds() {
    local kind needs
    for kind in $(check "$2\nkind = 'qqqqqq'" | after 'write one of: '); do
        case $kind in
            http | nginx) needs="url = 'http://127.0.0.1/'" ;;
            tcp | udp) needs="address = '127.0.0.1:80'" ;;
            gateway) needs="address = '127.0.0.1'" ;;
            script | process) needs="command = ['/bin/true']" ;;
            file) needs="path = '/file'" ;;
            interface) needs="interface = 'lo'" ;;
            *) needs= ;;
        esac
        keys "$1 $kind" "$2\nkind = '$kind'\n$needs"
    done
}

configuration() {
    local tables table server="[[service]]\n[[service.server]]\naddress = '10.0.0.21'"
    tables=$(check 'qqqqqq = 1' | after 'use one of: ')
    for table in $tables; do
        keys "$table" "[$table]"
        keys "$table" "[[$table]]"
    done
    kinds check '[[check]]'
    values node '[node]' role '"member"' '"witness"'
    values cluster '[cluster]' profile '"lan"' '"fast"' '"aggressive"' '"wan"'
    values cluster '[cluster]' on_minority '"hold"' '"release"'
    values cluster '[cluster]' all_failed '"hold"' '"release"'
    values cluster '[cluster]' voters_max 1 3 5 7
    values vip '[[vip]]' announce '"arp"' '"bgp"'
    values vip '[[vip]]' cloud '"aws"' '"azure"' '"digitalocean"' '"google"' '"hetzner"' '"oracle"' '"none"'
    values vrrp '[[vrrp]]' version 2 3
    values vrrp '[[vrrp]]' state '"master"' '"backup"'
    values vrrp '[[vrrp]]' authentication '"pass"' '"ah"'
    values mail '[mail]' tls '"starttls"' '"tls"' '"none"'
    values check "[[check]]\nkind = 'nginx'" initial '"undecided"' '"up"' '"down"'
    values check "[[check]]\nkind = 'gateway'" method '"arp"' '"icmp"'
    keys service.server "$server"
    kinds service.check "$server\n[[service.check]]"
    values service '[[service]]' method '"dr"' '"nat"' '"tun"'
    values service '[[service]]' protocol '"tcp"' '"udp"' '"sctp"'
}

# The message about an unknown variable lists the known ones.
container_variables() {
    HACLUSTERD_QQQQQQ=1 output container | after 'known are ' | sed 's/^/variable container /'
}

# on HOST WORD...: runs a command on this host.
on() {
    HACLUSTERD_CONFIG=/run/$1/haclusterd.toml HACLUSTERD_STATE_DIR=/run/$1/state HACLUSTERD_SOCKET=/run/$1/socket \
        ip netns exec "$1" "$binary" "${@:2}" </dev/null
}

# await COMMAND...: waits until the command succeeds.
await() {
    local deadline=$((SECONDS + 30))
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS > deadline)); then
            echo "still fails after 30 s: $*" >&2
            tail -n 20 ./*/log >&2
            exit 1
        fi
        sleep 0.05
    done
}

# json HOST WORD...: the JSON of a command, whose exit code may be that of a degraded cluster.
json() { on "$@" -o json || [ $? -le 2 ]; }

# shows HOST COMMAND FILTER: whether the filter of jq is true for the JSON of the command.
shows() { [ "$(json "$1" "$2" | jq "$3")" = true ]; }

# host NAME NUMBER: creates a host, and begins its configuration.
host() {
    ip netns add "$1"
    ip link add "$1" master switch up type veth peer name eth0 netns "$1"
    ip -n "$1" address add "10.0.0.$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
    printf '[node]\nname = "%s"\nlisten = "10.0.0.%s"\ninterface = "eth0"\n' "$1" "$2" >"$1/haclusterd.toml"
}

start() { HACLUSTERD_LOG=json on "$1" run --journal "/run/$1/journal" >"$1/log" 2>&1 & }

# lb1 owns the VIP, and lb2 can take it over.
start_cluster() {
    local name
    ip link add switch up type bridge
    ip address add 10.0.0.1/24 dev switch
    host lb1 11
    host lb2 12
    for name in lb1 lb2; do
        cat >>$name/haclusterd.toml <<EOF
priority = $((200 - ${name#lb}))
[[vip]]
name = "web"
addresses = ["10.0.0.100/24"]
finish = "10m"
finish_ports = [9746]
[[check]]
kind = "interface"
interface = "eth0"
[[hook]]
name = "names"
command = ["/bin/sh", "-c", "cat >/run/$name/input; env >/run/$name/new; mv /run/$name/new /run/$name/environment"]
user = "root"
[web]
listen = "0.0.0.0:9746"
page = true
EOF
    done
    on lb1 init --use-config >/dev/null
    start lb1
    await shows lb1 status '.vips[0].state == "active"'
    await on lb1 token create --quiet
    HACLUSTERD_TOKEN=$(on lb1 token create --quiet) on lb2 join 10.0.0.11 --use-config >/dev/null
    start lb2
    await shows lb1 status '.cluster.voters_in_contact == 2'
    await shows lb1 members '[.members[] | select(.health == "ok")] | length == 2'
    await shows lb1 members 'any(.members[]; .rtt_us != null)'
    await test -e lb1/environment
}

# A cluster of one witness shows a VIP without an owner, and the fields of clouds. A witness never calls a cloud.
start_lone_witness() {
    host lone 13
    printf 'role = "witness"\n[[vip]]\naddresses = ["10.0.0.101/24"]\ncloud = "hetzner"\n' >>lone/haclusterd.toml
    on lone init --use-config >/dev/null
    start lone
    await shows lone status '.vips | length == 1'
}

# fields SOURCE: the path of each field in the JSON on standard input.
fields() {
    jq -r --arg source "$1" 'paths | select(last | type == "string")
        | "json \($source) " + (map(if type == "number" then "[]" else ".\(.)" end) | join("") | ltrimstr("."))'
}

# Each metric on standard input, and each of its labels.
metrics() {
    awk '/^# TYPE / { print "metric", $3 ($4 == "counter" ? "_total" : "") }
        /^[a-z_]+[{]/ {
            name = substr($0, 1, index($0, "{") - 1)
            for (rest = $0; match(rest, /[{,][a-z_]+="/); rest = substr(rest, RSTART + RLENGTH))
                print "metric", name "{" substr(rest, RSTART + 1, RLENGTH - 3) "}"
        }'
}

get() { curl --silent --noproxy '*' --max-time 30 "$@"; }

# The state of a node, from all commands that show it.
state() {
    local words
    for words in status members explain events simulate 'token list' services 'vip list' 'settings history'; do
        # shellcheck disable=SC2086 # several words
        json "$1" $words | fields "$words"
    done
    on "$1" metrics | metrics
}

running_cluster() {
    local path
    state lb1
    state lone
    for path in / /metrics /healthz; do
        if get --fail "10.0.0.11:9746$path" >/dev/null; then echo "route $path"; fi
    done
    # This connection to the VIP stays open, so that lb1 has one to finish.
    get --no-buffer 10.0.0.100:9746/live >live &
    await grep -qx '' live
    echo "route /live"
    sed -n '1s/^data: //p' live | fields /live
    fields hook <lb1/input
    sed -n 's/^\(HACLUSTERD_[A-Z_]*\)=.*/variable hook \1/p' lb1/environment
    grep -m 1 '^{' lb1/log | fields log
    # The inputs and actions are the engine's own types, which belong to one build.
    output replay lb1/journal -o json | sed -n '/^{/{p;q}' | jq 'map_values(null)' | fields replay

    on lb1 move web lb2 >/dev/null
    await shows lb1 status '.vips[0].finishing | length == 1'
    json lb1 status | fields status

    printf '[[service]]\naddresses = ["10.0.0.100:80"]\nmethod = "dr"\n' >>lb1/haclusterd.toml
    printf '[[service.server]]\naddress = "10.0.0.12"\n' >>lb1/haclusterd.toml
    on lb1 reload >/dev/null
    await shows lb1 services '.services[0].servers | length == 1'
    on lb1 vip add 10.0.0.102/24 >/dev/null
    json lb1 services 2>/dev/null | fields services
    json lb1 settings history | fields 'settings history'
    on lb1 metrics | metrics
}

"$binary" man man
{
    commands
    hidden_commands
    exit_codes
    configuration
    container_variables
} >names
start_cluster
start_lone_witness
running_cluster >more-names
sort -u names more-names >"$result"
