# shellcheck shell=bash disable=SC2034 # units-files.sh reads the variables, and describes the functions.
# A pair with Unbound. The client asks by UDP, and never repeats a query.
: "${source:?}"
page=services.md hosts=(lb1 lb2) units=(haclusterd.service unbound.service) shared=/etc/unbound/unbound.conf.d
typo_error="unknown keyword 'typo'" break_error=dns

debs=$source/target/test-files/unbound config=$shared/site.conf heading="DNS servers with Unbound"

prepare() {
    # shellcheck source=/dev/null
    . "$source/tests/need.sh" dig:bind9-dnsutils
    download_packages "$debs" unbound dns-root-data
}

add_service_to_host() {
    unpack_packages "$debs" "${host:?}/root"
    add_user unbound
    run chown unbound: /var/lib/unbound
    write /etc/unbound/unbound_control.key "$host"
    run systemctl daemon-reload
    run systemctl enable --now unbound
}

set_up() {
    on_all follow "$heading" 1
    follow "$heading" 2
    join_backups
    add_settings "$heading" 1
    on_all follow "$heading" 3
    echo '    local-data: "shop.example.com. TXT first"' >>"$host/root$config"
    follow "$heading" 4
}

ask() { in_client dig +short +tries=1 +time=5 "@$1" shop.example.com TXT | tr -d '"' | grep .; }
change() { sed -i "s/TXT [a-z]*/TXT $1/" "$host/root$config"; }
add_typo() { echo typo >>"$host/root$config"; }
break_service() { sed -i 's|10.0.0.0/24|10.0.1.0/24|' "$host/root$config"; }
stop_service() { run systemctl stop unbound; }
start_service() { run systemctl start unbound; }

fill_cache() {
    printf '%s\n' START_RRSET_CACHE ';rrset 3600 1 0 8 3' 'cached.example. 3600 IN A 192.0.2.1' END_RRSET_CACHE START_MSG_CACHE END_MSG_CACHE EOF |
        quietly unbound-control -q load_cache
}
has_cache() { [[ $(quietly unbound-control dump_cache) = *cached.example* ]]; }
has_lost_cache() { ! has_cache || fail "expected that the reload empties the cache"; }
has_kept_cache() { has_cache || fail "the reload has emptied the cache"; }
has_own_key() { grep -qx "$host" "$host/root/etc/unbound/unbound_control.key" || fail "the host must keep its key"; }

further_steps() {
    say "A file that Unbound cannot read fails the test"
    chmod 600 "$host/root$config"
    refused 'site.conf.*Permission denied' haclusterd files push
    restore

    say "A push only keeps the cache with the drop-in, and leaves each host its key"
    on_all fill_cache
    push_change sixth
    on_all has_lost_cache
    on_all follow "Reloads and the cache" 1
    on_all fill_cache
    push_change seventh
    on_all has_kept_cache
    on_all has_own_key

    say "Without interface-automatic, the client discards the VIP's answers"
    stop_requests "${current:?}"
    # The VIP must stay during the restarts.
    on lb2 run haclusterd standby
    sed -i 's/interface-automatic: yes/interface: 0.0.0.0/' "$host/root$config"
    run systemctl restart unbound
    within 30 owns_vip
    must_serve "$current"
    ! answers "${vip:?}" "$current" || fail "expected no answer from the VIP"
    restore
    run systemctl restart unbound
    wait_for answers "$vip" "$current"
    start_requests
}
