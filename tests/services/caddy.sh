# shellcheck shell=bash disable=SC2034 # units-files.sh reads the variables, and describes the functions.
# Caddy with a certificate among its shared files. The user caddy has a different number on lb2.
: "${source:?}"
page=services.md hosts=(lb1 lb2 lb3) units=(haclusterd.service caddy.service) shared=/etc/caddy
typo_error='unrecognized directive: typo' break_error=ping

debs=$source/target/test-files/caddy config=$shared/Caddyfile shop=shop.example.com

prepare() {
    # shellcheck source=/dev/null
    . "$source/tests/need.sh" openssl:openssl curl:curl
    download_packages "$debs" caddy
}

add_service_to_host() {
    unpack_packages "$debs" "${host:?}/root"
    [ "$host" != lb2 ] || add_user other
    add_user caddy
    run install -d -o caddy -g caddy /var/log/caddy
    mkdir -p "$host/root/etc/sysctl.d"
    write /etc/hosts '127.0.0.1 localhost'
    block Caddy 1 text >>"$host/root$config"
    run systemctl daemon-reload
    run systemctl enable --now caddy
}

# Gives the site a self-signed certificate, which the client trusts.
renew() {
    local certs=$host/root$shared/certs
    mkdir -p "$certs"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$RANDOM" -addext subjectAltName=DNS:$shop \
        -keyout "$certs/shop.key" -out "$certs/shop.crt" 2>/dev/null
    cat "$certs/shop.crt" >>trusted.crt
    run chgrp caddy $shared/certs/shop.key
    chmod 640 "$certs/shop.key"
}

set_up() {
    follow Caddy 1
    join_backups
    add_settings Caddy 1
    on_all follow Caddy 2
    renew
    block "Caddy's certificates" 1 text | sed 's/reverse_proxy .*/respond first # the answer/' >>"$host/root$config"
    follow Caddy 3
}

ask() {
    in_client curl --noproxy '*' --fail --silent --show-error --max-time 10 --cacert trusted.crt --write-out '\n' \
        --resolve "$shop:443:$1" https://$shop/
}
change() { sed -i "s/respond .* # the answer/respond $1 # the answer/" "$host/root$config"; }
add_to_site() { sed -i "/# the answer/a $1" "$host/root$config"; }
add_typo() { add_to_site typo; }
break_service() { sed -i 's|/ping 200|/ping 500|' "$host/root$config"; }
stop_service() { run systemctl stop caddy; }
start_service() { run systemctl start caddy; }

has_stored_certificate() {
    in_client openssl s_client -connect "10.0.0.1${host#lb}:443" -servername $shop </dev/null 2>/dev/null | openssl x509 |
        cmp - lb1/root$shared/certs/shop.crt || fail "expected the new certificate"
}
has_written_log() { serves "${current:?}" && [ "$(quietly find /var/log/caddy/shop.log -user caddy -size +0)" ]; }

further_steps() {
    say "A renewed certificate"
    renew
    follow "Change a file" 1
    on_all has_stored_certificate

    say "A key that Caddy cannot read fails the test"
    run chmod 600 $shared/certs/shop.key
    refused 'shop.key: permission denied' haclusterd files push
    follow "Change a file" 2

    say "The test leaves a new log file to Caddy"
    add_to_site 'log {\noutput file /var/log/caddy/shop.log\n}'
    push
    on_all wait_for has_written_log

    say "A change that closes the port for HTTPS stops at the first backup"
    sed -i "s/^$shop /$shop:4433 /" "$host/root$config"
    stops_at_first_backup 443
}
