# shellcheck shell=bash
# Upgrades three nodes from the Debian package of the last release, and rolls one back. Sourced by tests/package.sh,
# whose functions and hosts it uses. Each host has /root/old.deb and /root/new.deb. Leaves them without haclusterd.

main_pid() { quietly_at "$1" systemctl show --value --property MainPID haclusterd; }
# The version of the program that runs, which can differ from the installed one.
running_version() { quietly_at "$1" "/proc/$(main_pid "$1")/exe" --version; }
# The owner of the VIP and its term, which rises with each takeover.
ownership() {
    quietly_at lb1 haclusterd status -o json |
        python3 -c 'import json, sys; vip = json.load(sys.stdin)["vips"][0]; print(vip["owner"], vip["term"])'
}
# Adds a key that no release knows to the configuration of a host, and removes it.
break_config() { quietly_at "$1" sed -i '1i no_such_key = 1' /etc/haclusterd/haclusterd.toml; }
repair_config() { quietly_at "$1" sed -i '/^no_such_key/d' /etc/haclusterd/haclusterd.toml; }

# undisturbed HOST VERSION COMMAND…: during COMMAND, the VIP must stay and no request may fail. Then HOST must
# run VERSION.
undisturbed() {
    observe lb1 "${@:3}"
    grep -qE '\b0 failed' seen || fail "requests failed during '${*:3}'"
    wait_for is_healthy
    [ "$(ownership)" = "$first_ownership" ] || fail "the VIP has moved during '${*:3}'"
    [ "$(running_version "$1")" = "$2" ] || fail "$1 runs $(running_version "$1") instead of $2"
}

install_refused() {
    local pid
    pid=$(main_pid lb1)
    ! at lb1 apt-get -qq install /root/new.deb >lb1/apt 2>&1 || fail "the installation must fail with the check"
    cat lb1/apt
    grep -q no_such_key lb1/apt || fail "the installation must show the message of the check"
    [ "$(main_pid lb1)" = "$pid" ] || fail "a failed check must leave the daemon running"
    repair_config lb1
}

say "Creating a cluster with the package of the last release"
for host in lb1 lb2 lb3; do apt "$host" install /root/old.deb; done
at lb1 haclusterd init --vip 10.0.0.100/24 --nginx --priority 150 >/dev/null
at lb1 systemctl start haclusterd
for host in lb2 lb3; do
    at "$host" bash -ec "$(quietly_at lb1 env -u SUDO_USER haclusterd token create | grep ^echo)" >/dev/null
done
wait_for is_healthy
first_ownership=$(ownership)
old_version=$(running_version lb1)
quietly_at lb1 dpkg-deb --extract /root/new.deb /root/new
new_version=$(quietly_at lb1 /root/new/usr/sbin/haclusterd --version)
quietly_at lb1 rm -r /root/new

say "Upgrading one node after the other does not move the VIP"
undisturbed lb3 "$new_version" apt lb3 install /root/new.deb
undisturbed lb2 "$new_version" apt lb2 install /root/new.deb

say "If the new check fails, the old daemon keeps running, and the upgrade can be finished later"
break_config lb1
undisturbed lb1 "$old_version" install_refused
undisturbed lb1 "$new_version" at lb1 dpkg --configure -a
at lb1 haclusterd members

say "Rolling the owner back does not move the VIP, nor does its next upgrade"
undisturbed lb1 "$old_version" apt lb1 install --yes --allow-downgrades /root/old.deb
at lb1 haclusterd members
undisturbed lb1 "$new_version" apt lb1 install /root/new.deb

for host in lb3 lb2 lb1; do apt "$host" purge haclusterd; done
