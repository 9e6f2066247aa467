# shellcheck shell=bash
# Sourced by units.sh. Two hosts run a stand-in for Red Hat's keepalived. With the manual's commands, dnf swaps it with
# haclusterd-keepalived, and back. lb1 has changed its options, and lb2 has those of the package.
: "${source:?}" "${base:?}" "${vip:?}" "${host:?}"

ours=(/packages/haclusterd.rpm /packages/haclusterd-keepalived.rpm)

# stand_in NAME OPTION...
stand_in() { rpmbuild --quiet -bb --define "_topdir $PWD/rpmbuild" "${@:2}" "$source/tests/rpm/$1.spec"; }
build_rpms() {
    local name release libraries
    for name in haclusterd haclusterd-keepalived; do
        "$source/deploy/release/rpm.sh" "packages/$name.deb" "packages/$name.rpm"
    done
    "$source/deploy/keepalived/build.sh" 0.0.1-1 .
    "$source/deploy/release/rpm.sh" haclusterd-keepalived_0.0.1-1_all.deb packages/older.rpm
    libraries=$(rpm --query --package --requires packages/haclusterd.rpm | grep -E '\.so|^rtld' | xargs)
    stand_in system --define "libraries $libraries"
    for release in 1 2; do stand_in keepalived --define "release $release" --define "program $base/usr/sbin/keepalived"; done

    # The repository also has our packages, as a site's own one would.
    rm packages/*.deb
    mv rpmbuild/RPMS/*/*.rpm packages
    createrepo_c --quiet packages
}

dnf() { run dnf --assumeyes --releasever 9 "$@" && { ! grep -iE 'scriptlet failed|error in' output || fail "a scriptlet has failed"; }; }
# is_refused MESSAGE ARGUMENT...
is_refused() {
    ! quietly dnf --assumeyes --releasever 9 "${@:2}" >output 2>&1 || fail "dnf ${*:2} must fail"
    grep -q "$1" output || fail "expected \"$1\", got: $(cat output)"
}
replace() { dnf install --allowerasing "${ours[@]}"; }
go_back() { dnf swap haclusterd-keepalived keepalived; }

set_up() {
    create
    write /etc/rpm/macros '%_dbpath /var/lib/rpm'
    write /etc/dnf/dnf.conf $'[main]\n[test]\nname=test\nbaseurl=file:///packages\ngpgcheck=0'
    write /etc/systemd/system-preset/99-default.preset 'disable *'
    dnf install system keepalived-2.2.8-1

    # Without the option on lb1, its priority is missing, and lb2 is the master.
    [ "$host" = lb2 ] || write /etc/sysconfig/keepalived 'KEEPALIVED_OPTIONS="-D -S 3 -i first"'
    write /etc/keepalived/keepalived.conf "vrrp_instance VI_1 {
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.5
    @first priority 150
    @lb2 priority 120
    virtual_ipaddress {
        $vip/24
    }
}"
    run chmod 600 /etc/keepalived/keepalived.conf
    describe_files >"$host/files"
    run systemctl enable --now keepalived
}

describe_files() { quietly sh -c 'cd /etc; stat -c "%n %a %i" "$@"; cat "$@"' - keepalived/keepalived.conf sysconfig/keepalived; }
has_same_files() { describe_files | diff "$host/files" - || fail "the configuration has changed"; }
has_vip() { [ -n "$(ip -n "$1" address show to "$vip")" ]; }
only_lb1_has_vip() { has_vip lb1 && ! has_vip lb2; }

# has PACKAGE STATE: only this package is installed, the files are unchanged, and the unit has this state.
has() {
    local found
    found=$(quietly rpm --query --all --queryformat '%{NAME}' '*keepalived')
    [ "$found" = "$1" ] || fail "expected the package $1, got \"$found\""
    has_same_files
    found="$(property keepalived UnitFileState) $(property keepalived ActiveState)"
    [ "$found" = "$2" ] || fail "keepalived.service is $found, expected $2"
}

# runs PACKAGE: the enabled unit runs this package's program, with the host's options.
runs() {
    local pid program options
    has "$1" 'enabled active'
    pid=$(property keepalived MainPID)
    program=$(quietly readlink "/proc/$pid/exe")
    [ "$program" = "/usr/sbin/${1%-keepalived}" ] || fail "keepalived.service runs $program"
    options=$(quietly cut -d '"' -f 2 /etc/sysconfig/keepalived)
    [[ $(quietly ps -o args= "$pid") = *"--dont-fork $options" ]] || fail "the daemon lacks the options $options"
    wait_for only_lb1_has_vip
}

migrate() {
    on lb1 run haclusterd migrate --hosts 2
    on lb2 paste_line
    on_both expect keepalived
}

build_rpms

say "An update does not replace keepalived, and neither does a plain installation"
on_both set_up
on_both dnf update
on_both runs keepalived
is_refused conflicts install "${ours[@]}"

say "Replacing keepalived"
for name in lb2 lb1; do
    on $name replace
    on $name runs haclusterd-keepalived
done
reboot_to keepalived
on_both runs haclusterd-keepalived

say "Updates neither bring keepalived back nor disturb a member"
migrate
pid=$(property keepalived MainPID)
dnf downgrade /packages/older.rpm
dnf update
runs haclusterd-keepalived
quietly test -e /var/lib/haclusterd/keepalived-cluster/membership.json || fail "the host has left its cluster"
[ "$(property keepalived MainPID)" = "$pid" ] || fail "the daemon was restarted"

say "A member that cannot leave its cluster refuses a removal, and gets no keepalived that runs"
on lb2 run systemctl stop keepalived
on lb2 is_refused 'This host is in a cluster' remove haclusterd-keepalived
on lb2 has haclusterd-keepalived 'enabled inactive'
on lb2 go_back
grep -q 'still in a cluster' output || fail "expected a warning, got: $(cat output)"
on lb2 has keepalived 'disabled inactive'
on lb2 replace
on lb2 run systemctl enable --now keepalived
on_both expect keepalived

say "Going back from a cluster"
for name in lb2 lb1; do
    on $name go_back
    on $name runs keepalived
    # A second master would have appeared by now.
    sleep 3
    only_lb1_has_vip || fail "only lb1 must have the VIP"
done
on_both shut_down
on_both boot
on_both runs keepalived

say "A disabled and stopped unit stays so"
on lb2 run systemctl disable --now keepalived
on lb2 replace
on lb2 has haclusterd-keepalived 'disabled inactive'
on lb2 go_back
on lb2 has keepalived 'disabled inactive'
on lb2 run systemctl enable --now keepalived

say "After migrate --finish, the package can be removed, and the files stay"
on_both replace
migrate
on_both run haclusterd migrate --finish --yes
reboot_to haclusterd
on_both dnf remove --noautoremove haclusterd-keepalived
on_both has_same_files
on_both expect haclusterd
wait_for only_lb1_has_vip

say "A removal stops and disables the unit"
on_both run haclusterd reset --yes
on_both run systemctl disable haclusterd
dnf install "${ours[1]}"
has haclusterd-keepalived 'disabled inactive'
run systemctl enable --now keepalived
runs haclusterd-keepalived
dnf remove haclusterd-keepalived
has '' ' inactive'
! has_vip lb1 || fail "the VIP must be gone"
[ -z "$(quietly find /etc/systemd -name keepalived.service)" ] || fail "the unit is still enabled"
say "All checks passed in $SECONDS s."
