#!/usr/bin/env bash
# old-kernel.sh COMMAND...: runs COMMAND as root on Linux 5.10, the kernel of Debian 11, and returns its exit status.
#
# COMMAND sees this machine's files, and its changes are discarded. The machine has no network. qemu emulates the processor, and
# its clock counts instructions, so a slow emulation does not end leases. The kernel is downloaded once, to target/old-kernel.
set -euo pipefail
project=$(cd "$(dirname "$0")/../.." && pwd)
kept=$project/target/old-kernel
PATH=$PATH:/usr/sbin:/sbin
# shellcheck source=/dev/null
. "$project/tests/need.sh" qemu-system-x86_64:qemu-system-x86 /usr/share/doc/busybox-static:busybox-static cpio:cpio depmod:kmod >&2

download() {
    mkdir -p "$kept"/{lists/partial,cache/archives/partial}
    cd "$kept"
    local mirror package apt=(-o Dir::Etc::SourceList="$kept/sources.list" -o Dir::Etc::SourceParts=/nonexistent
        -o Dir::State::Lists="$kept/lists" -o Dir::Cache="$kept/cache")
    # shellcheck disable=SC2016 # apt replaces this variable.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bullseye main" >sources.list
    apt-get "${apt[@]}" -qq update
    package=$(apt-cache "${apt[@]}" search '^linux-image-5.10.*[0-9]-amd64-unsigned' | cut -d' ' -f1 | sort -V | tail -n 1)
    apt-get "${apt[@]}" -qq download "$package"
    dpkg-deb --extract linux-image-*.deb root
    depmod --basedir root "$(ls root/lib/modules)"
}
compgen -G "$kept/root/lib/modules/*/modules.dep" >/dev/null || (download) >&2

version=$(ls "$kept/root/lib/modules")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/initrd/{bin,modules,host,new,dev} "$work/out"
cp /bin/busybox "$work/initrd/bin/"
modprobe --dirname "$kept/root" --set-version "$version" --all --show-depends virtio_pci 9pnet_virtio 9p overlay |
    awk '/^insmod/ && !seen[$2]++ { print $2 }' | while read -r module; do
    cp "$module" "$work/initrd/modules/"
    basename "$module"
done >"$work/initrd/order"
{
    printf 'export PATH=%q HOME=/root; cd %q\n' "$PATH" "$PWD"
    printf '%q ' "$@"
} >"$work/initrd/command"
cat >"$work/initrd/init" <<INIT
#!/bin/busybox sh
/bin/busybox --install -s /bin
for module in \$(cat /order); do insmod /modules/\$module; done
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000,cache=loose,ro host /host
mkdir /upper; mount -t tmpfs none /upper; mkdir /upper/u /upper/w
mount -t overlay -o lowerdir=/host,upperdir=/upper/u,workdir=/upper/w none /new
mount -t proc none /new/proc; mount -t sysfs none /new/sys; mount -t devtmpfs none /new/dev; mount -t tmpfs none /new/run
ln -s /proc/self/fd /new/dev/fd
mkdir -p /new/run/out /new/usr/lib/modules; mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000 out /new/run/out
mount --bind "/new$kept/root/lib/modules" /new/usr/lib/modules
cp /command /bin/busybox /new/run/
exec switch_root /new /bin/bash -c 'bash /run/command; echo \$? >/run/out/status; /run/busybox sync; /run/busybox poweroff -f'
INIT
chmod +x "$work/initrd/init"
(cd "$work/initrd" && find . | cpio --create --format newc --quiet) >"$work/initrd.cpio"
qemu-system-x86_64 -m 2048 -cpu max -icount shift=0 -nographic -no-reboot -nic none -monitor none -serial stdio -vga none \
    -kernel "$kept/root/boot/vmlinuz-$version" -initrd "$work/initrd.cpio" \
    -append 'console=ttyS0 quiet loglevel=0 panic=-1 mitigations=off' \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
    -virtfs local,path="$work/out",mount_tag=out,security_model=none </dev/null | sed -u 's/\r//'
exit "$(cat "$work/out/status" 2>/dev/null || echo 125)"
