# shellcheck shell=bash
# Sourced by units.sh. A host has the package of an earlier release, and drop-ins that work with it. It is upgraded and rolled back.
: "${source:?}" "${vip:?}" "${host:?}" "${releases:?}" "${drop_ins:?}" "${written:?}"

# Builds packages/old.deb with the release's own scripts.
build_old_package() {
    mkdir -p old/target
    git -C "$source" archive "$1" | tar --extract --directory old
    cp -r "$source/target/packaging" old/target
    echo 0.0.1-1 >old/target/packaging/version
    strip -o old/stripped "$source/target/released/$1/haclusterd"
    old/deploy/debian/build.sh old/stripped "$(dpkg --print-architecture)" packages/old.deb
    rm -r old
}
boots() {
    boot
    expect haclusterd
    run systemctl is-active haproxy
}

state='/srv/state of lb1'
for release in "${releases[@]}"; do
    # Only 0.3.0 starts without an assertion for the directory. Only 0.4.0 cannot start HAProxy after the daemon.
    assertion=$'AssertPathExists=\n'"AssertPathExists=$state/identity.pem" order=After=haclusterd.service
    [ "$release" != a9a3312 ] || assertion=
    [ "$release" != d079c79 ] || order=

    say "A site of $release"
    build_old_package "$release"
    create
    install_packages old.deb
    write "$drop_ins/own.conf" "[Unit]
$assertion
[Service]
Environment=\"HACLUSTERD_STATE_DIR=$state\""
    run haclusterd init --state-dir "$state" --cloud none --vip "$vip/24"
    # As in Debian's unit. The end of HAProxy then lets systemd try to stop the network.
    add_proxy $'After=network-online.target\n'"$order"
    shut_down
    boots

    say "An upgrade that may not restart the daemon, and a reboot"
    install /dev/stdin "$host/root/usr/sbin/policy-rc.d" <<<$'#!/bin/sh\nexit 101'
    install_packages haclusterd.deb
    run rm /usr/sbin/policy-rc.d
    [ -z "$assertion" ] || run test ! -e "$written"
    stops_in_order proxy shut_down
    boots

    say "A rollback"
    install_packages old.deb
    expect haclusterd
    shut_down
    boots

    say "An upgrade of a running daemon"
    run rm -f "$written"
    install_packages haclusterd.deb
    expect haclusterd

    say "An upgrade of a stopped daemon"
    install_packages old.deb
    run systemctl stop haclusterd
    run rm -f "$written"
    install_packages haclusterd.deb
    expect none
    run systemctl start haclusterd

    say "A shutdown waits for a slow hook that stops HAProxy"
    add_stop_hook 'systemctl stop haproxy && sleep 1'
    add_network
    stops_in_order 'proxy hook network' shut_down

    say "Without the unit for the handover"
    rm "$host/root/usr/lib/systemd/system/haclusterd-handover.service"
    boots
    run systemctl restart haclusterd
    expect haclusterd
    destroy
done
say "All checks passed in $SECONDS s."
