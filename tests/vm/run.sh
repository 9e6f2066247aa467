#!/usr/bin/env bash
# run.sh [-t] [-m MEMORY] [-w FOLDER]... [-v] [--] COMMAND [ARGUMENT...]
#
# Runs COMMAND as root on a separate Linux kernel with netem, IPVS and nftables. The kernel is User-Mode Linux: an ordinary
# process that needs neither KVM nor a disk image. COMMAND sees this machine's files at their usual paths. Its changes stay
# in memory and are discarded, except in folders named with -w. Returns COMMAND's output and exit status.
#
#   -t         virtual time: the clock advances only while every process waits, so nothing is ever late
#   -m MEMORY  memory of the virtual machine (default: 1G), taken from /dev/shm as it is used
#   -w FOLDER  keep COMMAND's changes in FOLDER; may be repeated
#   -v         show the kernel's messages on standard error
#
# VM_KERNEL names the kernel, which build.sh builds.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
usage() { sed -n '2,/^set/s/^# \{0,1\}//p' "$0" | sed '$d' >&2; exit 2; }

memory=1G writable=() messages=(con0=null quiet loglevel=0) clock=()
while getopts tm:w:v option; do
    case $option in
        t) clock=(time-travel=inf-cpu) ;;
        m) memory=$OPTARG ;;
        w) writable+=("$(realpath "$OPTARG")") ;;
        v) messages=(con0=null,fd:5) ;;
        *) usage ;;
    esac
done
shift $((OPTIND - 1))
[ $# -gt 0 ] || usage
[ -x "${VM_KERNEL:-}" ] || { echo "VM_KERNEL=${VM_KERNEL:-} is not a kernel: build one with make vm-kernel" >&2; exit 2; }

# What init.sh must know: the environment, the command, and the folders to write to.
job=$(mktemp -d /tmp/vm.XXXXXX)
trap 'rm -rf "$job"' EXIT
{
    export -p | grep -v -E '^declare -x (PWD|OLDPWD|SHLVL|TMPDIR)='
    printf 'cd %q\n' "$PWD"
    printf 'exec'; printf ' %q' "$@"; echo
} >"$job/command"
printf '%s\n' ${writable[@]+"${writable[@]}"} >"$job/writable"
cc -O1 -Wall -shared -fPIC -o "$job/registers.so" "$here/registers.c"
if [ ${#clock[@]} != 0 ]; then
    cc -O1 -Wall -shared -fPIC -o "$job/virtual_time.so" "$here/virtual_time.c"
    cc -O1 -Wall -DPROGRAM -o "$job/virtual_time" "$here/virtual_time.c"
fi

# The kernel ends itself by a signal, which the first process of a namespace would ignore.
as_child='"$@"; exit $?'
# All processes of the virtual machine end with this script, even if it is killed.
together=()
[ "$(id -u)" != 0 ] || together=(setpriv --pdeathsig KILL unshare --pid --fork --kill-child --mount-proc)
# Each system call switches between two processes, which is faster on one processor: one that no other virtual machine has locked, or
# else the one that runs this script now.
processor=$(cut -d' ' -f39 /proc/self/stat)
for folder in /sys/devices/system/cpu/cpu[0-9]*; do
    if taskset --cpu-list "${folder##*cpu}" true 2>/dev/null && exec 6<"$folder" && flock --nonblock 6; then
        processor=${folder##*cpu}
        break
    fi
done
together+=(taskset --cpu-list "$processor")
# A delay does no harm in virtual time.
[ ${#clock[@]} = 0 ] || together+=(nice)
# The kernel can only write to pipes. TMPDIR places the file that holds its memory.
exec 3> >(exec cat) 4> >(exec cat >&2) 5> >(exec cat >&2)
TMPDIR=/dev/shm HOME=$job LD_PRELOAD=$job/registers.so "${together[@]}" setsid --wait bash -c "$as_child" vm \
    "$VM_KERNEL" mem="$memory" root=/dev/root rootfstype=hostfs rootflags=/ ro \
    ${clock[@]+"${clock[@]}"} con=null "${messages[@]}" con1=null,fd:3 con2=null,fd:4 \
    init="$here/init.sh" -- "$job" </dev/null >"$job/log" 2>&1 &
trap 'kill -TERM $! 2>/dev/null; exit 130' INT TERM
wait $! || true
[ -s "$job/status" ] || { tail -n 5 "$job/log" >&2; echo "the virtual machine ended early; -v shows why" >&2; exit 125; }
exit "$(cat "$job/status")"
