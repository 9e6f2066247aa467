# shellcheck shell=bash
# Sourced by units.sh. Hosts with systemd follow a recipe that shares a service's files, while a client asks the VIP all the time.
#
# services/$SERVICE.sh has all that is particular to the service. It is sourced twice, and must only define things. Its functions act on
# $host, and can use those of units.sh and of this file. It sets these variables:
#
#   page            the recipe's file in docs/guide, for `follow`
#   hosts           an array: lb1, lb2 and perhaps lb3
#   units           an array of the units whose log a failure shows
#   shared          the shared directory
#   typo_error      a pattern for what a push says about `add_typo`
#   break_error     a pattern for what a push says about `break_service`
#
# It defines these functions:
#
#   prepare         installs or downloads programs on this machine, before the namespaces exist; it can only use $source
#                   and `download_packages`
#   add_service_to_host
#                   gives a booted host with haclusterd's package the service, which must start at each later boot
#   set_up          follows the page until the cluster runs and has made the first push, with the answer "first"
#   ask ADDRESS     prints the answer that the client gets from this address, as one word; fails if it gets none
#   change WORD     edits one shared file, so that the answer becomes this word
#   add_typo        makes an edit that fails the test on each host
#   break_service   makes an edit that passes the test and the reload, but breaks a check or closes the VIP's port
#   stop_service, start_service
#   slow_down_reload, speed_up_reload
#                   optional: only for a service without the key files.reload
#   further_steps   optional: runs last, while lb1 owns the VIP and the client asks it
: "${vip:?}" "${host:?}" "${source:?}" "${SERVICE:?}"

further_steps() { :; }
slow_down_reload() {
    # shellcheck disable=SC2016 # A script.
    write /var/slowly 'sleep 8; exec "$@"'
    run sed -i 's|^reload = \[|&"/bin/sh", "/var/slowly", |' /etc/haclusterd/haclusterd.toml
    run grep slowly /etc/haclusterd/haclusterd.toml
}
# shellcheck disable=SC2016 # A script.
speed_up_reload() { write /var/slowly 'exec "$@"'; }
# shellcheck source=/dev/null
. "$source/tests/services/$SERVICE.sh"
: "${page:?}" "${hosts:?}" "${shared:?}" "${typo_error:?}" "${break_error:?}"

on_all() { local each; for each in "${hosts[@]}"; do on "$each" "$@"; done; }
on_backups() { local each; for each in "${hosts[@]:1}"; do on "$each" "$@"; done; }
in_client() { ip netns exec client "$@"; }
now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }
# within SECONDS COMMAND...: like `wait_for`, for facts that take longer.
within() {
    local limit=$((SECONDS + $1))
    until "${@:2}"; do
        ((SECONDS < limit)) || fail "not within $1 s: ${*:2}"
        sleep 0.1
    done
}

# block HEADING N [LANGUAGE]: prints the Nth block in that language, or of commands, between this heading of the page and the next one.
block() {
    awk -v heading="$1" -v wanted="$2" -v fence="\`\`\`${3-sh}" '
        /^```$/ { is_inside = is_wanted = 0; next }
        is_wanted { print; found = 1 }
        /^```/ { is_inside = 1; is_wanted = is_below && $0 == fence && ++count == wanted }
        !is_inside && sub(/^#+ /, "") { is_below = $0 == heading }
        END { exit !found }' "$source/docs/guide/$page" || fail "$page has no block $2 below \"$1\"" >&2
}
# follow HEADING N: runs that block of commands.
follow() {
    local commands
    commands=$(block "$@")
    run bash -ec "$commands"
    cat output
}
# add_settings HEADING N: adds that block of TOML to the cluster settings.
add_settings() {
    block "$@" toml >"$host/root/var/more.toml"
    # shellcheck disable=SC2016 # The last line, for sed.
    run env 'EDITOR=sed -i "\$r /var/more.toml"' haclusterd settings edit
}
# Runs the line that the last command has printed on all backups.
join_backups() {
    local line
    line=$(grep ^echo output)
    on_backups run bash -ec "$line"
}
# add_user NAME: creates a system user and its group, with the home /var/lib/NAME, as the service's package would.
add_user() { run useradd --system --user-group --create-home --home-dir "/var/lib/$1" --shell /usr/sbin/nologin "$1"; }
# refused PATTERN COMMAND...
refused() {
    echo "$host\$ ${*:2}"
    ! quietly "${@:2}" >output 2>&1 </dev/null || fail "expected a refusal, got: $(cat output)"
    cat output
    grep -qE "$1" output || fail "expected: $1"
}
push() {
    local began
    began=$(now_ms)
    run haclusterd files push
    push_ms=$(($(now_ms) - began))
    cat output
}
restore() {
    run haclusterd files restore
    cat output
    all_are_equal || fail "a host has other files"
}

answers() { [ "$(ask "$1" 2>/dev/null)" = "$2" ]; }
# serves WORD: this host's service gives that answer.
serves() { answers "10.0.0.1${host#lb}" "$1"; }
must_serve() { serves "$1" || fail "expected the answer \"$1\", got \"$(ask "10.0.0.1${host#lb}" 2>&1)\""; }
are_equal() { diff -r --no-dereference {"$1","$2"}/root"$shared"; }
all_are_equal() { local each; for each in "${hosts[@]:1}"; do are_equal lb1 "$each" || return; done; }
status_has() { [[ $(quietly haclusterd status 2>&1) =~ $1 ]]; }
lacks_edits() { ! status_has 'has edits'; }

start_requests() {
    : >requests
    while [ ! -e stop ]; do
        ask "$vip" || echo "failed at $(date +%T.%N)"
        sleep 0.05
    done >>requests 2>&1 &
    requester=$!
    wait_for test -s requests
}
has_requests() { (($(wc -l <requests) >= $1)); }
# stop_requests PATTERN: each request since `start_requests` must have got such an answer.
stop_requests() {
    wait_for has_requests $(($(wc -l <requests) + 2))
    touch stop
    wait "$requester"
    rm stop
    ! grep -vxE "$1" requests || fail "the client must only get the answers $1"
    cat requests >>answered
}
# check_requests PATTERN: the same, but the client goes on.
check_requests() {
    stop_requests "$1"
    start_requests
}

# stops_at_first_backup PATTERN: pushes lb1's edits, which must fail on lb2 before any other host loads them. Then drops the edits.
stops_at_first_backup() {
    refused "^lb2 .*($1)" haclusterd files push
    grep -q '; restored' output || fail "lb2 must get its old files back"
    ! grep -qE '^lb[13] ' output || fail "the push went on"
    on_all must_serve "$current"
    restore
    on_all wait_for has_verdict
    owns_vip || fail "the VIP has moved"
    check_requests "$current"
}
# push_change WORD: changes the answer on this host, and pushes that.
push_change() {
    change "$1"
    push
    on_all must_serve "$1"
    check_requests "$current|$1"
    current=$1
}

create_with_service() {
    create
    [ "$host" != lb2 ] || run systemctl disable --now nginx
    install_packages haclusterd.deb
    add_service_to_host
}

say "The hosts follow the recipe for $SERVICE"
plug client 10.0.0.50
on_all create_with_service
set_up
run haclusterd vip set "$vip" --prefer lb1
current=first
on_all wait_for serves "$current"
on_all within 30 has_verdict
within 60 owns_vip
wait_for answers "$vip" "$current"
all_are_equal || fail "a host has other files"
start_requests

say "A change is one edit and one command, on the owner or on a backup"
push_change second
times="$push_ms ms from the owner"
on lb2 push_change third
times+=", and $push_ms ms from a backup"
all_are_equal || fail "a host has other files"

say "A typo stops before any host loads it"
change typo
add_typo
refused "$typo_error" haclusterd files push
on_all must_serve "$current"
restore
check_requests "$current"

say "A change that passes the test, but breaks the service, stops at the first backup"
change broken
break_service
stops_at_first_backup "$break_error"

say "An edit that was not pushed is reported, and dropped"
on lb2 change forgotten
within 40 status_has "lb2 has edits.*$shared/"
on lb2 restore
on_all must_serve "$current"
within 40 lacks_edits
check_requests "$current"

say "A stopped service is only tested"
on lb2 stop_service
wait_for status_has ^DEGRADED
change fourth
push
grep -qE '^lb2 .*tested; .* does not run' output || fail "expected that lb2 only tests the files"
! on lb2 serves fourth || fail "the push has started the service on lb2"
on lb2 start_service
on_all wait_for serves fourth
run haclusterd clear-failures
on_all within 30 has_verdict
check_requests "$current|fourth"
current=fourth

say "The preferred host is off during a push, and catches up before it gets the VIP"
stop_requests "$current"
# Otherwise, lb1 could catch up so soon that even a VIP which does not wait would be late enough.
slow_down_reload
shut_down
on lb2 wait_for status_has ^DEGRADED
on lb2 wait_for answers "$vip" "$current"
start_requests
on lb2 change fifth
on lb2 push
grep -q '^lb1  is down' output || on lb2 fail "the push does not name lb1"
on_backups must_serve fifth
check_requests "$current|fifth"
current=fifth
boot
within 90 owns_vip
must_serve "$current"
all_are_equal || fail "lb1 has got the VIP before it has caught up"
on_all within 30 has_verdict
check_requests "$current"
speed_up_reload

further_steps
stop_requests "$current"
say "The recipe works: all $(wc -l <answered) requests outside the failover were answered. A push took $times."
