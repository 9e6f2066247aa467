#!/usr/bin/env bash
# run.sh [-v] [--more | --long] [--vm] [PATTERN]: builds and runs the tests whose line matches the regular expression PATTERN: '^lab ' for
# the whole lab, 'nginx_killed' for a single case. Without PATTERN, it leaves out those of --more and --long. Prints a line for each
# test, and stores its output in a file. The suites `lab` and `integration` need root, and their programs are installed.
#
#   -v      run one test at a time, without a time limit, and show its output immediately
#   --more  only the lab's cases that are not in tests/first.txt, and the further seeds of the tests in tests/sim/split.txt
#   --long  only the tests of tests/long.txt
#   --vm    only the tests that can use virtual time, in virtual machines (tests/vm/run.sh) with the kernel that VM_KERNEL names,
#           or with the one from `make vm-kernel`
set -euo pipefail
cd "$(dirname "$0")/.."
# Makes bash use a decimal point in EPOCHREALTIME.
export LC_ALL=C.UTF-8
# A backtrace would hide the message of a failed test.
export RUST_BACKTRACE=0

export verbose= limit=600
more= long= vm=
while [[ ${1:-} = -* ]]; do
    case $1 in
        -v) verbose=yes limit=0 ;;
        --more) more=yes ;;
        --long) long=yes ;;
        --vm) vm=yes ;;
        *) echo "unknown option $1: see the top of $0" >&2; exit 2 ;;
    esac
    shift
done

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

if [ $vm ]; then
    export VM_KERNEL=${VM_KERNEL:-$(tests/vm/build.sh -p)}
    timeout 60 tests/vm/run.sh true
    if [ "$(df --output=avail --block-size=1G /dev/shm | tail -n 1)" -lt 3 ]; then
        echo "/dev/shm has less than the 3 GB that virtual machines need" >&2
        exit 1
    fi
else
    unset VM_KERNEL
fi

# Test programs, from fast to slow.
suites=(haclusterd_proto haclusterd_engine haclusterd_files haclusterd_journal keepalived_conf conformance vipclient haclusterd integration stories model sim lab)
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
timed build cargo test --workspace --exclude haclusterd-benches --lib --test '*' --locked \
    --config 'target."cfg(all())".runner = "echo"' >"$logs/programs"
wait $installation

# Each line of the queue has three fields: PROGRAM SUITE TEST.
for suite in "${suites[@]}"; do
    program=$(grep "/$suite-[0-9a-f]*$" "$logs/programs")
    case $suite in
        # Their ignored tests are those of long.txt, which `cargo test` must leave out too.
        model | sim) "$program" --list --format terse ;;
        *) comm -23 <("$program" --list --format terse | sort) <("$program" --list --format terse --ignored | sort) ;;
    esac |
        sed -n "s|^\(.*\): test$|$program $suite \1|p"
done >"$logs/all"
awk -v pattern="${1:-.}" '$2 " " $3 ~ pattern' "$logs/all" >"$logs/queue"

# narrow OPTION...: keeps those lines of the queue that grep selects.
narrow() { grep -E "$@" "$logs/queue" >"$logs/selected" || true; mv "$logs/selected" "$logs/queue"; }
for list in first long; do
    grep -v -e '^#' -e '^$' tests/$list.txt >"$logs/$list"
    while read -r pattern; do
        grep -qE "$pattern" "$logs/all" || { echo "tests/$list.txt: no test matches $pattern" >&2; exit 1; }
    done <"$logs/$list"
done
export SIM_PART=all
if [ $long ]; then
    narrow -f "$logs/long"
elif [ $more ]; then
    SIM_PART=rest
    narrow -e ' lab ' -f <(sed 's/.*/ sim &$/' tests/sim/split.txt)
    narrow -v -f "$logs/first" -f "$logs/long" -e ' releases::mixed::'
elif [ $# = 0 ]; then
    SIM_PART=first
    narrow -v -f "$logs/long" -e ' releases::mixed::'
    [ $vm ] || narrow -f "$logs/first" -f <(printf ' %s \n' "${suites[@]}" | grep -vw lab)
fi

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

if [ $vm ]; then
    LAB_LIST_MACHINES=1 "$(grep '/lab-[0-9a-f]*$' "$logs/programs")" --nocapture 2>/dev/null |
        sed -n 's/^Virtual \(.*\)/ lab \1$/p' >"$logs/virtual"
    narrow -f "$logs/virtual" -e ' integration fence::stopped::'
fi
[ -s "$logs/queue" ] || { echo "no test matches ${1:-}" >&2; exit 1; }

# show TEST: prints why the test has failed, and the end of its output.
show() {
    printf '\n--- %s\n' "$logs/$1"
    { tail -n 150 "$logs/$1"; echo; grep -a -A 6 'panicked at' "$logs/$1" || true; } | cut -c 1-1000
}

run() {
    local program=$1 suite=$2 test=$3 log="$logs/$2 $3" start=$EPOCHREALTIME verdict=ok
    case $suite in
        # jemalloc halves the run time of the model. These may have to wait until all others have ended.
        stories | model | sim) set -- 0 nice env LD_PRELOAD=$allocator; limit=$((3 * limit)) ;;
        # These mostly wait, and must not be late. So they come before computations, virtual machines and other programs.
        *) set -- -10 ;;
    esac
    # Linux first shares the processors between sessions (autogroup). In a session of its own, a test gets its share however many
    # threads other tests and programs have. The first argument is the session's niceness.
    set -- setsid --wait bash -c '{ echo "$0" >/proc/self/autogroup; } 2>/dev/null; exec timeout --kill-after=10 $limit "$@"' \
        "$@" "$program" --exact "$test" --include-ignored --nocapture
    echo "$suite $test" >>"$logs/started"
    if [ $verbose ]; then "$@" 2>&1 | tee "$log"; else "$@" </dev/null >"$log" 2>&1; fi || verdict=FAILED
    grep -q '^test result: ok. 1 passed' "$log" || verdict=FAILED
    if [ $verdict = ok ] && grep -q 'NOT RUN: ' "$log"; then verdict=skip; fi
    printf '%-6s %7d ms  %s %s\n' $verdict $(((${EPOCHREALTIME/./} - ${start/./}) / 1000)) "$suite" "$test" |
        tee -a "$logs/results"
    # At once, because this run may not reach its end.
    if [ $verdict = FAILED ] && [ ! $verbose ]; then show "$suite $test"; fi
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
    { awk "/ lab / && /$slow/" "$logs/queue"; awk "/ lab / && !/$slow/" "$logs/queue" | rev | sort | rev; } >"$logs/cases"
    if [ $verbose ] || [ $long ]; then
        # Some long tests need the whole machine, or stall it.
        run_parallel 1 <"$logs/queue"
    elif [ $vm ]; then
        { cat "$logs/cases"; awk '!/ lab /' "$logs/queue"; } | run_parallel $cores
    else
        # Computations use the processor time that the others leave.
        awk '/ (stories|model|sim) /' "$logs/queue" | tac | timed 'model and sim, beside the other tests' run_parallel $cores &
        awk '!/ (stories|model|sim|lab) /' "$logs/queue" | timed 'unit and integration tests' run_parallel $((3 * cores))
        # These mostly wait.
        timed lab run_parallel $((8 * cores)) <"$logs/cases"
        wait
    fi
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
