# shellcheck shell=bash
# Sourced by package.sh. One host gets each drop-in of docs/guide/install.md, copied from the installed manual.

manual=lb1/root/usr/share/doc/haclusterd/docs/guide/install.md
override=/etc/systemd/system/haclusterd.service.d/override.conf

# Does what `systemctl edit` does, with the text on standard input, and restarts the daemon.
edit_unit() {
    quietly_at lb1 sh -c "mkdir -p ${override%/*} && tee $override"
    at lb1 systemctl daemon-reload
    at lb1 systemctl restart haclusterd
}
# add_hook NAME COMMAND: the hook writes "done" or "denied" to /run/NAME.result.
add_hook() {
    cat >>lb1/root/etc/haclusterd/haclusterd.toml <<TEXT
[[hook]]
name = "$1"
command = ["/bin/sh", "-c", "if $2; then echo done; else echo denied; false; fi >/run/$1.result"]
TEXT
}
hook_is() { quietly_at lb1 grep -qsx "$2" "/run/$1.result"; }
vip_answers() { ip netns exec client chroot "${base:?}" curl --silent --fail --noproxy '*' --max-time 1 http://10.0.0.100 >/dev/null; }
has_debug_lines() { [ -n "$(quietly_at lb1 journalctl --quiet --priority debug..debug _SYSTEMD_UNIT=haclusterd.service)" ]; }

say "Starting one container"
plug client 10.0.0.10
boot lb1 10.0.0.11 systemd-networkd
apt lb1 install /root/new.deb
at lb1 haclusterd init --vip 10.0.0.100/24 >/dev/null
at lb1 ip netns add blue
add_hook mount 'mount -t tmpfs none /mnt'
add_hook netns 'ip netns exec blue ip link set lo up'

say "Without a drop-in, hooks can neither mount nor enter a namespace"
at lb1 systemctl start haclusterd
wait_for hook_is mount denied
wait_for hook_is netns denied

say "With the drop-in they can, and the host sees the mount"
sed -n '/^## Permissions/,/^### /s/^    //p' "$manual" | edit_unit
wait_for hook_is mount 'done'
wait_for hook_is netns 'done'
at lb1 mountpoint /mnt || fail "only the daemon sees the mount"
[ -z "$(quietly_at lb1 systemctl show --value --property DeviceAllow haclusterd)" ] || fail "hooks cannot open disks"
wait_for vip_answers

say "The daemon logs more"
! has_debug_lines || fail "the log must have no debug lines by default"
printf '[Service]\n%s\n' "$(grep -o 'Environment=RUST_LOG=[a-z]*' "$manual")" | edit_unit
wait_for has_debug_lines

say "A start that always fails is repeated with pauses, until its cause is gone"
restarts() { quietly_at lb1 systemctl show --value --property NRestarts haclusterd; }
for mistake in EnvironmentFile=/missing User=nobody-here 'ExecStartPre=/bin/sh -c "kill -KILL 0"' ExecStartPre=/bin/false \
    Environment=HACLUSTERD_LOG=jsno SystemCallFilter=~socket; do
    at lb1 systemctl stop haclusterd
    printf '[Service]\n%s\n' "$mistake" | edit_unit || true

    # Polling would wake systemd, and so shorten its pauses.
    sleep 3
    count=$(restarts)
    echo "$count restarts in 3 s"
    ((count >= 2 && count <= 60)) || fail "expected 2 to 60 restarts with $mistake"

    at lb1 rm "$override"
    at lb1 systemctl daemon-reload
    wait_for vip_answers
done

say "A daemon that ran as root goes on as its own user"
at lb1 bash -ec "$(sed -n '/^### Run the daemon without root/,/^#/s/^    //p' "$manual")"
pid=$(quietly_at lb1 systemctl show --value --property MainPID haclusterd)
[ "$(quietly_at lb1 stat -c %U "/proc/$pid")" = haclusterd ] || fail "the daemon does not run as the user haclusterd"
at lb1 systemctl reload haclusterd
# After a stop, the daemon has to add the VIP itself.
at lb1 systemctl stop haclusterd
at lb1 systemctl start haclusterd
wait_for vip_answers
say "All checks passed."
