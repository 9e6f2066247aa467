#!/usr/bin/env bash
# check-release.sh [TARGET...]: runs each test and benchmark of the Makefile that this machine can run, and prints a table.
# Exits with 1 if one has failed. Results and logs are kept in target/check-release, and count until the source changes. So after an
# interruption, the same command continues.
#
#   TARGET         run only these, even if they have a result; bench:hot stands for `make bench NAME=hot`
#   CHECK_TIMEOUT  time limit for each target [default: 4h]
#   FUZZ_SECONDS   for each parser [default: 60]
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin:/sbin
limit=${CHECK_TIMEOUT:-4h}

fail() {
    echo "$*" >&2
    exit 2
}

# Prints the names of a target that takes NAME, as TARGET:NAME.
names_of() { tests/named.sh "$1" list | sed "s/ .*//; s/^/$1:/"; }

# Targets are found by their names, so a new one needs no entry here. The benchmarks come last.
list_targets() {
    sed -n 's/^\([a-z][a-z0-9-]*\):.*/\1/p' Makefile | grep -xE 'lint|test|demo|deb|mutants|(test|lab)-.*'
    # `test`, `test-more` and `test-long` include this one.
    names_of lab | grep -vx lab:all
    names_of recipe
    names_of fuzz
    # `bench:all` and `bench:load` include these.
    names_of bench | grep -vxE 'bench:(failover|clients|cost|busy|quick)'
}

# A hash of the source, without the files that a run writes or in which its results are noted.
source_id() {
    local file
    git ls-files -z --cached --others --exclude-standard -- ':!docs/development' ':!tests/fuzz/corpus' ':!CHANGELOG.md' |
        LC_ALL=C sort -z |
        while IFS= read -rd '' file; do [ ! -f "$file" ] || printf '%s\0' "$file"; done |
        xargs -0 sha256sum | sha256sum | cut -c 1-12
}

# needs TEXT COMMAND...: prints the text unless the command succeeds.
needs() { "${@:2}" >/dev/null 2>&1 || echo "$1"; }

# Prints what this machine lacks for a target, one item per line. Debian's packages do not count: the targets install them.
missing_for() {
    case $1 in
        lint | deb | mutants | fuzz:guided | bench:hot) ;;
        *) needs 'root with network namespaces' unshare --net true ;;
    esac

    case $1 in
        deb | test-package | test-units | lab:old-kernel | lab:guest | recipe:aws | recipe:rpm | recipe:firewalls | recipe:compose | \
            recipe:certbot | recipe:patroni) needs Debian command -v apt-get ;;&
        test-package | lab:old-kernel | lab:guest) needs amd64 test "$(uname -m)" = x86_64 ;;&
        test-package | lab-releases | recipe:ansible | recipe:aws)
            needs 'the whole git history' test "$(git rev-parse --is-shallow-repository)" = false
            ;;&
        recipe:docker | recipe:ansible) needs 'a running Docker engine' timeout 60 docker info ;;
        recipe:kubernetes | recipe:compose | recipe:aws) needs micromamba command -v micromamba ;;
        fuzz:guided) needs 'a C++ compiler' command -v c++ ;;
        test-vm | test-long | bench:services)
            needs amd64 test "$(uname -m)" = x86_64
            needs '3 GB in /dev/shm' test "$(df --output=avail --block-size=1G /dev/shm | tail -n 1)" -ge 3
            if [ ! -x "${VM_KERNEL:-$(tests/vm/build.sh -p)}" ]; then
                needs 'Debian 12 or VM_KERNEL' grep -x VERSION_CODENAME=bookworm /etc/os-release
            fi
            ;;
    esac
}

# record TARGET RESULT TIME NOTE: stores a row of the table.
record() { printf '%-17s %-8s %8s  %s\n' "$@" | tee "$results/$1.row"; }

# Whether the target has run to its end. A failure counts too: a repetition could hide a race.
has_result() { grep -qsE '^[^ ]+ +(passed|failed) ' "$results/$1.row"; }

run() {
    local target=$1 log=$results/$1.log start=$SECONDS status=0 variables=() name='' missing time
    rm -f "$results/$target.row"

    missing=$(missing_for "$target")
    if [ -n "$missing" ]; then
        record "$target" skipped - "needs ${missing//$'\n'/, }"
        return
    fi

    [[ $target != *:* ]] || name=${target#*:}
    echo "running make ${target%:*}${name:+ NAME=$name}; its output is in $log"
    [[ $target != fuzz* ]] || variables=("FUZZ_SECONDS=${FUZZ_SECONDS:-60}")
    # In the background, because bash would delay a trap until a command in the foreground has ended.
    timeout --kill-after=60 "$limit" env -u MAKEFLAGS "${variables[@]}" make "${target%:*}" NAME="$name" </dev/null >"$log" 2>&1 9>&- &
    wait $! || status=$?

    time="$((SECONDS - start)) s"
    case $status in
        0) record "$target" passed "$time" "$(grep -ao 'NOT RUN: .*' "$log" | sort -u | paste -sd '|' | sed 's/|NOT RUN:/;/g')" ;;
        124) record "$target" failed "$time" "not finished within $limit; see $log" ;;
        *) record "$target" failed "$time" "see $log" ;;
    esac
}

print_table() {
    local target
    printf '\n%-17s %-8s %8s  %s\n' TARGET RESULT TIME NOTE
    for target in "${targets[@]}"; do
        cat "$results/$target.row" 2>/dev/null || printf '%-17s not run\n' "$target"
    done
}

interrupt() {
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
    print_table
    echo "interrupted; to continue: make check-release"
    exit 130
}

mapfile -t targets < <(list_targets)
for target in "$@"; do
    [[ " ${targets[*]} " = *" $target "* ]] || fail "unknown target $target; use one of: ${targets[*]}"
done
timeout "$limit" true 2>/dev/null || fail "CHECK_TIMEOUT: expected a time such as 90m or 4h, got \"$limit\""
[ -e .git ] || fail "this source has no history; use a clone of the repository"

id=$(source_id)
results=target/check-release/$id
mkdir -p "$results"
exec 9>target/check-release/lock
flock --nonblock 9 || fail "make check-release is already running in this directory"
trap interrupt INT TERM HUP

for target in "${@:-${targets[@]}}"; do
    if [ $# = 0 ] && has_result "$target"; then
        continue
    fi
    run "$target"

    if [ "$(source_id)" != "$id" ]; then
        rm "$results/$target.row"
        print_table
        fail "the source has changed while $target ran; undo that to continue, or run make check-release to begin again"
    fi
done

print_table
failed=$(print_table | awk '$2 == "failed" { print $1 }' | xargs)
if [ -n "$failed" ]; then
    echo "to repeat the failed targets: make check-release TARGETS='$failed'"
    exit 1
fi
