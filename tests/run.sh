#!/usr/bin/env bash
# run.sh [-v] [PART...] [PATTERN]: builds and runs the tests whose line matches the regular expression PATTERN: '^sim ' for a whole suite,
# 'nginx_killed' for a single case. Prints a line for each test, and stores its output in a file. The suites `lab` and `integration` need
# root, and their programs are installed. Only the suites that can match are built.
#
#   -v          run one test at a time, without a time limit, and show its output immediately
#
# Several parts run as one queue, in which the lab waits while the others compute. Without a part or a pattern, it runs --first.
#
#   --first     all but the following, with the lab's cases of tests/first.txt
#   --more      the lab's other cases, and the further seeds of the tests in tests/sim/split.txt
#   --releases  the cases with nodes of the last release
#   --vm        the tests that can use virtual time, in virtual machines (tests/vm/run.sh) with the kernel that VM_KERNEL names, or
#               with the one from `make vm-kernel`. --more and --releases then leave those out.
#   --long      only the tests of tests/long.txt; with --vm, only those in virtual time
#
# LAB_AT_ONCE: the number of lab cases that run at the same time [default: 4 for each core, at most 16]
set -euo pipefail
cd "$(dirname "$0")/.."
# Makes bash use a decimal point in EPOCHREALTIME.
export LC_ALL=C.UTF-8
# A backtrace would hide the message of a failed test.
export RUST_BACKTRACE=0

export verbose= limit=600
first= more= releases= long= vm=
while [[ ${1:-} = -* ]]; do
    case $1 in
        -v) verbose=yes limit=0 ;;
        --first) first=yes ;;
        --more) more=yes ;;
        --releases) releases=yes ;;
        --long) long=yes ;;
        --vm) vm=yes ;;
        *) echo "unknown option $1: see the top of $0" >&2; exit 2 ;;
    esac
    shift
done
[ -n "$first$more$releases$long$vm$*" ] || first=yes

PATH=$PATH:/usr/sbin:/sbin
libraries=/usr/lib/$(uname -m)-linux-gnu

# need_namespaces [OPTION...]: ends this script unless unshare works with these options.
need_namespaces() {
    local error
    error=$(unshare "$@" --net --mount mount -t tmpfs tmpfs /run 2>&1) && return
    echo "these tests cannot create their network namespaces: $error" >&2
    echo "run them as root (in a container: with --privileged), or run those that need no rights: cargo test" >&2
    exit 1
}

install_lab_programs() {
    . tests/need.sh nginx:nginx-light keepalived:keepalived /usr/lib/frr/vrrpd:frr ip:iproute2 nft:nftables mkfs.ext4:e2fsprogs \
        ps:procps unshare:util-linux ping:iputils-ping arping:arping curl:curl jq:jq git:git \
        zsh:zsh fish:fish bird:bird2 openssl:openssl ethtool:ethtool ipvsadm:ipvsadm haproxy:haproxy \
        prometheus-alertmanager:prometheus-alertmanager strace:strace radvd:radvd redis-server:redis-server mkfs.xfs:xfsprogs \
        /usr/lib/nginx/modules/ngx_stream_module.so:libnginx-mod-stream \
        /usr/lib/nginx/modules/ngx_mail_module.so:libnginx-mod-mail
}

# The tests that a pattern selects are only known after the build.
[ $# != 0 ] || need_namespaces
command -v cargo >/dev/null || { echo 'cargo is missing: install Rust for this user from https://rustup.rs' >&2; exit 1; }
. tests/need.sh cc:gcc

# Only the tests in virtual time get VM_KERNEL.
export kernel=
if [ $vm ] || [[ $releases && ${VM_KERNEL:-} ]]; then
    kernel=${VM_KERNEL:-$(tests/vm/build.sh -p)}
    VM_KERNEL=$kernel timeout 60 tests/vm/run.sh true
    if [ "$(df --output=avail --block-size=1G /dev/shm | tail -n 1)" -lt 3 ]; then
        echo "/dev/shm has less than the 3 GB that virtual machines need" >&2
        exit 1
    fi
fi
unset VM_KERNEL

# Test programs, from fast to slow. Cargo builds those of the libraries together.
library_suites=(haclusterd_proto haclusterd_engine haclusterd_files haclusterd_journal keepalived_conf vipclient haclusterd)
other_suites=(conformance integration stories model sim lab)

# may_match PATTERN SUITE...: false if the pattern begins with another suite, or is a name that the source of these suites lacks.
may_match() {
    local word sources
    [[ $1 != *'|'* ]] || return 0
    for word in "${library_suites[@]}" "${other_suites[@]}"; do
        if [[ $1 = "^$word "* ]]; then [[ " ${*:2} " = *" $word "* ]]; return; fi
    done
    [[ $1 =~ ^[a-z0-9_:]+$ && "${*:2}" != *"$1"* ]] || return 0

    case $2 in
        lab) sources=(tests/{lab,hostile,netns}) ;;
        integration) sources=(tests/{integration,netns}) ;;
        conformance | stories | model | sim) sources=("tests/$2") ;;
        *) sources=(src proto tests/{fuzz,released,vipclient,integration/gossip,*.rs}) ;;
    esac
    for word in ${1//::/ }; do grep -rqF --include '*.rs' -- "$word" "${sources[@]}" || return; done
}
suites=() targets=()
if [[ $vm$releases && ! $first$more ]]; then
    other_suites=(${vm:+integration} lab)
elif may_match "${1:-.}" "${library_suites[@]}"; then
    suites=("${library_suites[@]}") targets=(--lib)
fi
for suite in "${other_suites[@]}"; do
    if may_match "${1:-.}" "$suite"; then suites+=("$suite") targets+=(--test "$suite"); fi
done
[ ${#suites[@]} != 0 ] || { echo "no test matches $1" >&2; exit 1; }

target=$(cargo metadata --format-version 1 --no-deps --locked | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
export logs=$target/tests
rm -rf "$logs"
mkdir -p "$logs"

# timed NAME COMMAND...: runs the command, and notes its time for the summary.
timed() {
    local start=$SECONDS
    "${@:2}"
    printf '%5d s  %s\n' $((SECONDS - start)) "$1" >>"$logs/times"
}

{ [ $# != 0 ] || timed 'installation, during the build' install_lab_programs; } &
installation=$!
# If the build fails, apt-get must not keep its lock for the next run.
trap wait EXIT

# Cargo builds the tests, but prints the path of each test program instead of running it.
timed build cargo test --workspace --exclude haclusterd-benches "${targets[@]}" --locked \
    --config 'target."cfg(all())".runner = "echo"' >"$logs/programs"
wait $installation

# Each line has three fields: PROGRAM SUITE TEST.
for suite in "${suites[@]}"; do
    program=$(grep "/$suite-[0-9a-f]*$" "$logs/programs")
    case $suite in
        # Their ignored tests are those of long.txt, which `cargo test` must leave out too.
        model | sim) "$program" --list --format terse ;;
        *) comm -23 <("$program" --list --format terse | sort) <("$program" --list --format terse --ignored | sort) ;;
    esac |
        sed -n "s|^\(.*\): test$|$program $suite \1|p"
done >"$logs/all"
awk -v pattern="${1:-.}" '$2 " " $3 ~ pattern' "$logs/all" >"$logs/matching"

for list in first long; do
    grep -v -e '^#' -e '^$' tests/$list.txt >"$logs/$list"
    [[ $# != 0 || ! $first$more ]] || while read -r pattern; do
        grep -qE "$pattern" "$logs/all" || { echo "tests/$list.txt: no test matches $pattern" >&2; exit 1; }
    done <"$logs/$list"
done

# Both take the options of grep, and pass on the lines that these select, or the others.
only() { grep -E "$@" || true; }
except() { grep -Ev "$@" || true; }
mixed=' releases::mixed::'
# Prints the tests of the chosen parts that run on this machine's kernel.
choose() {
    if [ $long ]; then
        [ $vm ] || only -f "$logs/long" <"$logs/matching"
    elif [ -z "$first$more$releases$vm" ]; then
        cat "$logs/matching"
    fi

    except -f "$logs/long" -e "$mixed" <"$logs/matching" >"$logs/usual"
    [ ! $first ] || { except ' lab ' <"$logs/usual"; only -f "$logs/first" <"$logs/usual"; }
    {
        [ ! $more ] || only -e ' lab ' -f <(sed 's/.*/ sim &$/' tests/sim/split.txt) <"$logs/usual" | except -f "$logs/first"
        [ ! $releases ] || only "$mixed" <"$logs/matching"
    } | { grep -vxFf "$logs/virtual" || true; }
}
# Prints those that run in virtual time.
choose_virtual() {
    local lab
    lab=$(grep '/lab-[0-9a-f]*$' "$logs/programs") || lab=true
    VM_KERNEL=$kernel LAB_LIST_MACHINES=1 "$lab" --nocapture 2>/dev/null | sed -n 's/^Virtual \(.*\)/ lab \1$/p' >"$logs/names"
    only -f "$logs/names" -e ' integration fence::stopped::' <"$logs/matching" >"$logs/possible"

    if [ $long ]; then
        only -f "$logs/long" <"$logs/possible"
    elif [ $vm ]; then
        if [ $# = 0 ]; then except -f "$logs/long" -e "$mixed"; else cat; fi <"$logs/possible"
    fi
    [ ! $releases ] || only "${mixed}site_of" <"$logs/possible"
}
{ [ ! "$kernel" ] || choose_virtual "$@"; } >"$logs/virtual"
choose | awk '!seen[$0]++' >"$logs/real"
cat "$logs/real" "$logs/virtual" >"$logs/queue"
[ -s "$logs/queue" ] || { echo "no test matches ${1:-}" >&2; exit 1; }

case $first,$more in
    yes,) export SIM_PART=first ;;
    ,yes) export SIM_PART=rest ;;
    *) export SIM_PART=all ;;
esac

if grep -qE ' (lab|integration) ' "$logs/queue"; then
    # Many single cases also pass in a user namespace.
    if [ "$(id -u)" = 0 ]; then need_namespaces; else need_namespaces --map-root-user; fi
    [ $# = 0 ] || timed installation install_lab_programs
fi
if grep -q ' lab page::' "$logs/queue"; then . tests/need.sh chromedriver:chromium-driver; fi
if grep -q ' haclusterd .*quic::tests::process::' "$logs/queue"; then . tests/need.sh ip:iproute2; fi
if grep -q ' haclusterd .*real_nginx' "$logs/queue"; then . tests/need.sh nginx:nginx-light; fi
if grep -q ' model ' "$logs/queue"; then . tests/need.sh "$libraries/libjemalloc.so.2:libjemalloc2"; fi
export allocator=
[ ! -e "$libraries/libjemalloc.so.2" ] || allocator=libjemalloc.so.2

# show TEST: prints why the test has failed, and the end of its output.
show() {
    printf '\n--- %s\n' "$logs/$1"
    { tail -n 150 "$logs/$1"; echo; grep -a -A 6 'panicked at' "$logs/$1" || true; } | cut -c 1-1000
}

# run PROGRAM SUITE TEST [virtual]
run() {
    local program=$1 suite=$2 test=$3 name="$2 $3${4:+ (virtual)}" start=$EPOCHREALTIME verdict=ok
    local log=$logs/$name
    case ${4:-$suite} in
        # These may have to wait until all others have ended. jemalloc halves the run time of the model.
        stories | model | sim) set -- 0 nice env LD_PRELOAD=$allocator; limit=$((3 * limit)) ;;
        virtual) set -- 0 env VM_KERNEL="$kernel"; limit=$((3 * limit)) ;;
        # These mostly wait, and must not be late. So they come before computations, virtual machines and other programs.
        *) set -- -10 ;;
    esac
    # Linux first shares the processors between sessions (autogroup). In a session of its own, a test gets its share however many
    # threads other tests and programs have. The first argument is the session's niceness.
    set -- setsid --wait bash -c '{ echo "$0" >/proc/self/autogroup; } 2>/dev/null; exec timeout --kill-after=10 $limit "$@"' \
        "$@" "$program" --exact "$test" --include-ignored --nocapture
    echo "$name" >>"$logs/started"
    if [ $verbose ]; then "$@" 2>&1 | tee "$log"; else "$@" </dev/null >"$log" 2>&1; fi || verdict=FAILED
    grep -q '^test result: ok. 1 passed' "$log" || verdict=FAILED
    if [ $verdict = ok ] && grep -q 'NOT RUN: ' "$log"; then verdict=skip; fi
    printf '%-6s %7d ms  %s\n' $verdict $(((${EPOCHREALTIME/./} - ${start/./}) / 1000)) "$name" |
        tee -a "$logs/results"
    # At once, because this run may not reach its end.
    if [ $verdict = FAILED ] && [ ! $verbose ]; then show "$name"; fi
}
export -f run show

# Processes of the tests, which are marked by an environment variable.
processes() { { grep -lszx "TEST_RUN=$$" /proc/[0-9]*/environ || true; } | cut -d/ -f3; }
trap 'processes | xargs -r kill -KILL' EXIT
show_unfinished() {
    printf '\nStopped while these tests ran:\n'
    comm -23 <(sort "$logs/started") <(sed 's/.* ms  //' "$logs/results" | sort) | while read -r test; do show "$test"; done
    exit 1
}
touch "$logs/started" "$logs/results"
trap show_unfinished INT TERM HUP

# Lists everything that a test could leave behind: processes, network namespaces, mounts and loop devices.
list_resources() {
    processes | xargs -r ps -o pid=,args= -p
    ls /run/netns 2>/dev/null || true
    cut -d' ' -f2 /proc/mounts
    losetup --list --noheadings --output NAME,BACK-FILE
}
list_resources >"$logs/before"
run_parallel() { TEST_RUN=$$ xargs -r -P "$1" -L 1 bash -c 'set -o pipefail; run "$@"' run; }
run_all() {
    local cores=$(($(nproc) < 4 ? $(nproc) : 4))
    # The order by the ends of the names mixes the modules, so that cases with much load do not all run at the same time.
    local slow='takes_back|random_faults| (services|sites|alerts|migrate|handover|vrrp::elections)::|and_back|old_backup|slow_disks|_is_healthy'
    { only ' lab ' <"$logs/real" | only "$slow"; only ' lab ' <"$logs/real" | except "$slow" | rev | sort | rev; } >"$logs/cases"
    { only -e "$slow" <"$logs/virtual"; except -e "$slow" <"$logs/virtual" | rev | sort | rev; } | sed 's/$/ virtual/' >"$logs/machines"

    if [ $verbose ] || [ $long ]; then
        # Some long tests need the whole machine, or stall it.
        cat "$logs/real" "$logs/machines" | run_parallel 1
        return
    fi

    # Computations use the processor time that the others leave. The shortest come last, so that all cores have work until the end.
    { cat "$logs/machines"; only ' (stories|model|sim) ' <"$logs/real" | tac; } | timed 'computations and virtual machines, beside the other tests' run_parallel $cores &
    except ' (stories|model|sim|lab) ' <"$logs/real" | timed 'unit and integration tests' run_parallel $((3 * cores))
    # These mostly wait, and must leave half of the processors free: on a slower machine, they would outlast the daemon's time limits.
    except "$mixed" <"$logs/cases" | timed lab run_parallel "${LAB_AT_ONCE:-$((4 * cores))}"
    # Each restarts many daemons, which must be back within a lease.
    only "$mixed" <"$logs/cases" | timed 'with the last release' run_parallel $((2 * cores))
    wait
}
# In the background, because bash would delay a trap until a command in the foreground has ended.
run_all &
wait $!
list_resources | diff "$logs/before" - | grep '^>' >"$logs/left" || true

printf '\n%s\n' "$(cat "$logs/times")"
printf '\nThe slowest tests:\n'
sort -rnk 2 "$logs/results" | sed -n 1,10p
trouble=0
while read -r test; do
    printf '\nFAILED %s\n' "$test"
    grep -a -A 3 'panicked at' "$logs/$test" | cut -c 1-1000 || echo "without a panic: it has crashed, or taken over $limit s"
    trouble=$((trouble + 1))
done < <(sed -n 's/^FAILED *[0-9]* ms  //p' "$logs/results")
if [ -s "$logs/left" ]; then
    printf '\nLeft behind by the tests:\n'
    cat "$logs/left"
    trouble=$((trouble + 1))
fi
grep -ho 'NOT RUN: .*' "$logs"/* | sort -u || true
printf '\n%d passed, %d failed, %d skipped\n' "$(grep -c ^ok "$logs/results")" $trouble "$(grep -c ^skip "$logs/results")"
[ $trouble = 0 ]
