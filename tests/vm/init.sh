#!/bin/bash
# init.sh FOLDER: the first process in the virtual machine that run.sh starts. Makes the root folder writable in memory, runs
# FOLDER/command, writes its exit status to FOLDER/status, and powers the virtual machine off.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
job=$1
trap 'sync; echo o >/proc/sysrq-trigger; sleep 10' EXIT

mount -t tmpfs -o mode=755 memory /mnt
mkdir /mnt/{upper,work,root}
mount -t overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work root /mnt/root
cd /mnt/root
pivot_root . mnt
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devices /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts -o ptmxmode=666 terminals /dev/pts
mount -t tmpfs memory /dev/shm
mount -t tmpfs -o mode=755 memory /run
mkdir -p /run/lock /run/netns
while read -r folder; do [ -z "$folder" ] || mount -t hostfs -o "$folder" host "$folder"; done <"$job/writable"
mount -t hostfs -o "$job" host "$job"
if [ -e "$job/virtual_time" ]; then
    truncate --size 4096 /dev/clock-reading
    chrt --fifo 99 "$job/virtual_time" &
    sleep 0.1
    echo "$job/virtual_time.so" >/etc/ld.so.preload
fi
ip link set lo up
stty -F /dev/tty1 raw
stty -F /dev/tty2 raw

setsid --wait bash "$job/command" </dev/null >/dev/tty1 2>/dev/tty2
echo $? >"$job/status"
