# shellcheck shell=bash
# Sourced by package.sh. Two hosts with Debian run its keepalived, nginx, and a check script that stops the service. Under a
# client, they get haclusterd-keepalived, lose nginx, move to a cluster, finish that, and go back.

# configure HOST PRIORITY
configure() {
    install -m 755 /dev/stdin "$1/root/etc/keepalived/check.sh" <<'TEXT'
#!/bin/sh
pidof nginx >/dev/null || systemctl stop keepalived
TEXT
    install -m 755 /dev/stdin "$1/root/etc/keepalived/notify.sh" <<'TEXT'
#!/bin/sh
mkdir -p /mnt/$3 && mount -t tmpfs none /mnt/$3 && umount /mnt/$3 && echo "$1 $2 $3" >>/root/told
TEXT
    cat >"$1/root/etc/keepalived/keepalived.conf" <<TEXT
vrrp_script nginx {
    script "/etc/keepalived/check.sh"
    interval 1
}
vrrp_instance VI_1 {
    interface eth0
    virtual_router_id 51
    priority $2
    virtual_ipaddress {
        10.0.0.100/24
    }
    track_script {
        nginx
    }
    notify /etc/keepalived/notify.sh
}
TEXT
    cp "${release:?}"/haclusterd-keepalived_*.deb "$1/root/root/name.deb"
    at "$1" systemctl start keepalived
}
is_told() { [ "$(tail -n 1 "$1/root/root/told" 2>/dev/null)" = "INSTANCE VI_1 $2" ]; }
until_master() { wait_for is_told "$1" MASTER && wait_for is_told "$2" BACKUP; }
replace() { apt "$1" install /root/new.deb /root/name.deb && until_master lb1 lb2; }
kill_nginx() { at lb1 killall -KILL nginx && wait_for is_told lb2 MASTER; }
repair() { at lb1 systemctl restart nginx && at lb1 /etc/init.d/keepalived start && until_master lb1 lb2; }
migrate() { at lb2 haclusterd migrate --hosts 2 | tee printed && at lb1 bash -ec "$(grep ^echo printed)"; }
no_request_failed() { grep -qw '0 failed' seen || fail "requests have failed"; }

say "Starting two containers with keepalived"
plug client 10.0.0.10
boot lb1 10.0.0.11 systemd-networkd
boot lb2 10.0.0.12 systemd-networkd
configure lb1 150
configure lb2 100
until_master lb1 lb2

say "Replacing keepalived"
observe lb1 replace lb2
no_request_failed
observe 'lb1, then lb2, then lb1' replace lb1
at lb1 keepalived --version 2>&1 | grep haclusterd || fail "lb1 still has keepalived"
apt lb1 purge keepalived
[ "$(quietly_at lb1 systemctl is-enabled keepalived)" = enabled ] || fail "the service must start at boot"

say "The check script stops the service"
observe 'lb1, then lb2' kill_nginx
observe 'lb2, then lb1' repair

say "Moving to a cluster"
observe lb1 migrate
no_request_failed
at lb1 haclusterd status
observe 'lb1, then lb2' kill_nginx
observe 'lb2, then lb1' repair

say "Going back"
observe lb1 at lb2 haclusterd migrate --undo
no_request_failed
observe lb1 at lb1 haclusterd migrate --undo
no_request_failed
until_master lb1 lb2

say "Finishing"
observe lb1 migrate
at lb1 haclusterd migrate --finish && fail "the check script stops keepalived"
for host in lb1 lb2; do
    sed -i 's/systemctl stop keepalived/exit 1/' "$host/root/etc/keepalived/check.sh"
    observe lb1 at "$host" haclusterd migrate --finish --yes
    no_request_failed
    at "$host" systemctl is-active haclusterd || fail "haclusterd.service must run"
    at "$host" systemctl is-enabled keepalived && fail "keepalived.service must not start at boot"
done
at lb1 haclusterd check
at lb1 haclusterd status
observe 'lb1, then lb2' kill_nginx
at lb1 systemctl restart nginx
until_master lb1 lb2

say "Going back from there"
for host in lb2 lb1; do at "$host" bash -ec 'haclusterd reset --yes; systemctl disable haclusterd'; done
for host in lb1 lb2; do at "$host" systemctl enable --now keepalived; done
until_master lb1 lb2
say "All is as expected"
