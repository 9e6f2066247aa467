# shellcheck shell=bash disable=SC2034 # units-files.sh reads the variables, and describes the functions.
# HAProxy with a directory of certificates, and certbot on lb1. The client also runs the test CA Pebble.
: "${source:?}"
page=services.md hosts=(lb1 lb2 lb3) units=(haclusterd.service haproxy.service) shared=/etc/haproxy
typo_error="unknown keyword 'typo'" break_error=443

debs=$source/target/test-files/haproxy certbot_debs=$source/target/test-files/certbot
config=$shared/haproxy.cfg shop=shop.example.com ca=10.0.0.50 slow_reload=/etc/systemd/system/haproxy.service.d/slow.conf

prepare() {
    # shellcheck source=/dev/null
    . "$source/tests/need.sh" /usr/bin/python3:python3 openssl:openssl curl:curl
    download_packages "$debs" haproxy
    download_packages "$certbot_debs" certbot pebble
}

add_service_to_host() {
    unpack_packages "$debs" "${host:?}/root"
    add_user haproxy
    run systemd-tmpfiles --create haproxy.conf
    run systemctl daemon-reload
    run systemctl enable --now haproxy
}

# add_certificate NAME: a self-signed one, which the client trusts.
add_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -addext "subjectAltName=DNS:$1" \
        -keyout new.key -out new.crt 2>/dev/null
    cat new.crt >>trusted.crt
    cat new.crt new.key | install -D -m 600 /dev/stdin "$host/root$shared/certs/$1.pem"
}

# The backups start with Debian's haproxy.cfg, which has no frontend.
set_up() {
    add_certificate $shop
    block HAProxy 1 text >>"$host/root$config"
    echo '    http-request return status 200 content-type text/plain string first' >>"$host/root$config"
    run systemctl reload haproxy
    page=recipes.md follow HAProxy 1
    join_backups
    on_all follow HAProxy 1
    follow HAProxy 2
}

# ask ADDRESS [NAME]
ask() {
    local name=${2-$shop}
    in_client curl --noproxy '*' --fail --silent --show-error --max-time 10 --cacert trusted.crt --write-out '\n' \
        --resolve "$name:443:$1" "https://$name/"
}
change() { sed -i "s/ string .*/ string $1/" "$host/root$config"; }
add_typo() { echo typo >>"$host/root$config"; }
break_service() { sed -i 's/bind :443/bind :4433/' "$host/root$config"; }
stop_service() { run systemctl stop haproxy; }
start_service() { run systemctl start haproxy; }
slow_down_reload() {
    write $slow_reload $'[Service]\nExecReload=\nExecReload=/bin/sleep 8\nExecReload=/bin/kill -USR2 $MAINPID'
}
speed_up_reload() {
    run rm $slow_reload
    run systemctl daemon-reload
}

has_certificate_for() { ask "10.0.0.1${host#lb}" "$1" >/dev/null || fail "expected a certificate for $1"; }
serial() { in_client openssl s_client -connect "10.0.0.1${host#lb}:443" -servername $shop </dev/null 2>/dev/null | openssl x509 -noout -serial; }
stored_serial() { openssl x509 -noout -serial -in "lb1/root/etc/letsencrypt/live/$shop/cert.pem"; }
has_certbots_certificate() { [ "$(serial)" = "$(stored_serial)" ] || fail "expected the certificate that certbot has got"; }

start_pebble() {
    mkdir client
    unpack_packages "$certbot_debs" client
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:$ca -keyout pebble.key -out pebble.crt 2>/dev/null
    echo "${vip:?} $shop" >names
    mount --bind names /etc/hosts
    cat >pebble.json <<END
{ "pebble": { "listenAddress": "$ca:14000", "managementListenAddress": "$ca:15000", "httpPort": 80, "tlsPort": 443,
              "certificate": "/run/pebble.crt", "privateKey": "/run/pebble.key" } }
END
    in_client env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 client/usr/bin/pebble -config pebble.json >pebble.log 2>&1 &
    wait_for in_client curl --noproxy '*' --fail --silent --cacert pebble.crt -o root.crt https://$ca:15000/roots/0
    cat root.crt >>trusted.crt
}
install_certbot() {
    unpack_packages "$certbot_debs" "$host/root"
    mkdir -p "$host/root/usr/local/sbin"
    cp pebble.crt "$host/root/etc"
    printf '\nserver = https://%s:14000/dir\nno-random-sleep-on-renew = true\n' $ca >>"$host/root/etc/letsencrypt/cli.ini"
    write /etc/systemd/system/certbot.service.d/pebble.conf $'[Service]\nEnvironment=REQUESTS_CA_BUNDLE=/etc/pebble.crt'
    run systemctl daemon-reload
}

add_second_directory() {
    write /etc/default/haproxy "EXTRAOPTS=\"-S /run/haproxy-master.sock -f $shared/conf.d\"
OWN_ADDRESS=10.0.0.1${host#lb}"
    run systemctl restart haproxy
}
listens_on() { [ -n "$(ip netns exec "$host" ss -Hltn "src $1")" ]; }
has_own_frontend() { listens_on "10.0.0.1${host#lb}:8404" || fail "expected the frontend of conf.d on the host's own address"; }

further_steps() {
    local old
    say "A new certificate in the directory"
    add_certificate api.example.com
    follow "Change a file" 1
    on_all has_certificate_for api.example.com

    say "certbot gets a certificate, and renews it while another host owns the VIP"
    start_pebble
    install_certbot
    run env REQUESTS_CA_BUNDLE=/etc/pebble.crt bash -ec "$(block "Renew HAProxy's certificates" 1)"
    cat output
    on_all has_certbots_certificate
    old=$(stored_serial)
    run haclusterd standby
    sed -i '1i renew_before_expiry = 10 years' "lb1/root/etc/letsencrypt/renewal/$shop.conf"
    run systemctl start certbot
    [ "$(stored_serial)" != "$old" ] || fail "certbot has not renewed"
    on_all has_certbots_certificate
    [ "$(stat -c '%a %U' lb?/root$shared/certs/* | sort -u)" = "600 root" ] || fail "only root may read the keys"
    run haclusterd unstandby
    within 60 owns_vip
    on_all within 30 has_verdict
    check_requests "${current:?}"

    say "A mistake that only fails the test on the other hosts stops at the first backup"
    write /var/only-here.acl 192.0.2.1
    change lonely
    echo '    http-request deny if { src -f /var/only-here.acl }' >>"$host/root$config"
    stops_at_first_backup "test has failed"

    say "A port that is in use on the first backup"
    on lb2 run systemd-run --unit other python3 -m http.server 8081 --directory /var/empty
    on lb2 wait_for listens_on :8081
    change blocked
    printf 'frontend new\n    bind :8081\n    default_backend app\n' >>"$host/root$config"
    stops_at_first_backup 'refused the reload'
    on lb2 run systemctl stop other

    say "A second directory and a variable in /etc/default/haproxy"
    write $shared/conf.d/more.cfg 'backend more'
    push
    # The restart of the owner's HAProxy is a failover.
    stop_requests "$current"
    on_all add_second_directory
    run haclusterd clear-failures
    on_all within 30 has_verdict
    within 60 owns_vip
    wait_for answers "$vip" "$current"
    start_requests
    # Both edits only pass a test that has the directory and the variable.
    # shellcheck disable=SC2016 # HAProxy's variable.
    printf 'frontend own\n    bind "${OWN_ADDRESS}:8404"\n    default_backend more\n' >>"$host/root$config"
    push_change sixth
    on_all has_own_frontend
    echo typo >>"$host/root$shared/conf.d/more.cfg"
    refused "more.cfg.*$typo_error" haclusterd files push
    restore

    say "A stopped HAProxy is tested with that directory and variable too"
    on lb2 stop_service
    wait_for status_has ^DEGRADED
    change seventh
    push
    grep -q '^lb2 .*tested; HAProxy does not run' output || fail "expected that lb2 only tests the files"
    on lb2 start_service
    on_all wait_for serves seventh
    check_requests "$current|seventh"
    current=seventh
}
