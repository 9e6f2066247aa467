#!/usr/bin/env bash
# image.sh DIRECTORY: builds this computer's release of Debian with its kernel, systemd and nginx, unless DIRECTORY has it already.
set -euo pipefail
image=$1
root=$image/root
if [ -e "$image/disk" ] && cmp -s "$0" "$image/built-by"; then exit; fi

echo "building the guest in $image"
rm -rf --one-file-system "$root"
mkdir -p "$image"
# shellcheck disable=SC2016 # apt replaces this variable.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
suite=$(sed -n "s/^VERSION_CODENAME=//p" /etc/os-release)
mmdebstrap --quiet --variant=essential --dpkgopt=force-unsafe-io \
    --include=linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,nginx-light,iproute2,nftables "$suite" "$root" "$mirror"

echo lb1 >"$root/etc/hostname"
echo '127.0.0.1 localhost lb1' >"$root/etc/hosts"
: >"$root/etc/resolv.conf"

# Each line on the second serial port is a command. Its output ends with a line that has its exit status.
cat >"$root/usr/local/bin/commands" <<'END'
exec <>/dev/ttyS1 >&0 2>&0
stty raw -echo clocal 115200
while printf '\nexit status %d\n' $? && read -r line; do (eval "$line") </dev/null; done
END
cat >"$root/etc/systemd/system/commands.service" <<'END'
[Unit]
After=multi-user.target
[Service]
ExecStart=/bin/bash /usr/local/bin/commands
[Install]
WantedBy=multi-user.target
END
chroot "$root" systemctl --quiet enable commands
chroot "$root" systemctl --quiet mask getty.target timers.target

# The guest has no udev, which would load the drivers.
chroot "$root" mktirfs -o /initrd -m no -M no --include-modules=virtio_pci,virtio_blk,virtio_net "$(ls "$root/lib/modules")"
cp -L "$root/vmlinuz" "$root/initrd" "$image"
mke2fs -q -F -t ext4 -E lazy_itable_init=0 -d "$root" "$image/unfinished" 1G >/dev/null
mv "$image/unfinished" "$image/disk"
cp "$0" "$image/built-by"
rm -rf --one-file-system "$root"
