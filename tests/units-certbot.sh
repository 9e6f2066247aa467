# shellcheck shell=bash
# Sourced by units.sh. Four hosts follow docs/guide/https.md, with Debian's nginx and certbot and their units. The client also runs the
# test CA Pebble and the application. It requests each site all the time, and verifies the certificates.
: "${vip:?}" "${host:?}" "${source:?}" "${base:?}" "${UNITS_DEBS:?}"

# shellcheck disable=SC2034 # `fail` reads it.
units=(haclusterd.service haclusterd-nginx.service nginx.service certbot.service)
ca=10.0.0.21 shop=shop.example.com api=api.example.com
site=/etc/nginx/sites-enabled/shop
hosts=(lb1 lb2 lb3)
on_all() { local each; for each in "${hosts[@]}"; do on "$each" "$@"; done; }
fail_here() { on "$1" fail "${*:2}"; }

# block HEADING N: prints the Nth block of commands below that heading of the page.
block() {
    awk -v heading="## $1" -v wanted="$2" '
        /^## / { is_below = $0 == heading }
        /^```$/ { is_inside = 0 }
        is_inside { print; found = 1 }
        is_below && $0 == "```sh" { is_inside = ++count == wanted }
        END { exit !found }' "$source/docs/guide/https.md" || fail "https.md has no block $2 below \"$1\""
}
follow() {
    run env REQUESTS_CA_BUNDLE=/etc/pebble.crt bash -ec "$(block "$@")"
    cat output
}
# refused PATTERN COMMAND...
refused() {
    echo "$host\$ ${*:2}"
    ! quietly "${@:2}" >output 2>&1 || fail "expected a refusal, got: $(cat output)"
    cat output
    grep -qE "$1" output || fail "expected: $1"
}
unpack() { for deb in "$UNITS_DEBS"/*.deb; do dpkg-deb --fsys-tarfile "$deb" | tar --extract --keep-directory-symlink --directory "$1"; done; }

in_client() { ip netns exec client "$@"; }
start_client_host() {
    plug client $ca
    mkdir client
    unpack client
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:$ca -keyout pebble.key -out pebble.crt 2>/dev/null
    cat >pebble.json <<END
{ "pebble": { "listenAddress": "$ca:14000", "managementListenAddress": "$ca:15000", "httpPort": 80, "tlsPort": 443,
              "certificate": "/run/pebble.crt", "privateKey": "/run/pebble.key" } }
END
    echo "$vip $shop $api" >names
    mount --bind names /etc/hosts
    in_client env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 client/usr/bin/pebble -config pebble.json >pebble.log 2>&1 &
    echo "pid /run/app.pid; error_log stderr; events {} http { access_log off; server { listen 8080; return 200; } }" >app.conf
    in_client nginx -c /run/app.conf -g 'daemon off;' &
    wait_for request --cacert pebble.crt -o root.crt https://$ca:15000/roots/0 2>/dev/null
}
request() { in_client curl --noproxy '*' --fail --silent --show-error --max-time 10 --cacert root.crt "$@"; }
start_requests() {
    while [ ! -e stop ]; do
        request https://$shop/ && echo ok || echo "failed at $(date +%T.%N)"
        sleep 0.05
    done >requests 2>&1 &
    requester=$!
}
stop_requests() {
    wait_for test -s requests
    touch stop
    wait "$requester"
    rm stop
    ! grep -vx ok requests || fail "requests have failed outside a failover"
    cat requests >>answers
}

create_with_certbot() {
    local root=$host/root
    has_nginx=yes create
    cp -a "$base/etc/nginx/." "$root/etc/nginx"
    mkdir -p "$root/var/www/html"
    echo "$host" >"$root/var/www/html/index.html"
    unpack "$root"
    cp pebble.crt "$root/etc"
    printf '\nserver = https://%s:14000/dir\nno-random-sleep-on-renew = true\n' $ca >>"$root/etc/letsencrypt/cli.ini"
    write /etc/systemd/system/certbot.service.d/pebble.conf $'[Service]\nEnvironment=REQUESTS_CA_BUNDLE=/etc/pebble.crt'
    install_packages haclusterd.deb
    run systemctl restart nginx
}
join_cluster() {
    on lb1 run haclusterd token create
    paste_line
}
has_owner() { [[ $(quietly haclusterd status -o json) = *"\"owner\": \"$1\""* ]]; }
serial_on() {
    in_client openssl s_client -connect "10.0.0.1${1#lb}:443" -servername $shop -verify_hostname $shop -CAfile root.crt -verify_return_error \
        </dev/null 2>/dev/null | openssl x509 -noout -serial
}
all_serve() { local each; for each in "${hosts[@]}"; do [ "$(serial_on "$each")" = "$1" ] || return; done; }
stored_serial() { openssl x509 -noout -serial -in "$host/root/etc/letsencrypt/live/$shop/cert.pem"; }
all_are_equal() {
    local each
    for each in "${hosts[@]}"; do diff -r --no-dereference --exclude local {lb1,"$each"}/root/etc/nginx || return; done
}
# stops_at_first_backup PATTERN: pushes lb1's edits, which must fail on lb2 before any other host loads them. Then removes the edits.
stops_at_first_backup() {
    refused "^lb2 .*$1.*; restored" haclusterd files push
    ! grep -qE '^lb[13] ' output || fail "the push went on"
    cp lb3/root$site lb1/root$site
    all_are_equal || fail "a host has other files"
}

say "Three hosts trust each other"
start_client_host
on_all create_with_certbot
run haclusterd init --vip "$vip/24" --priority 150
run systemctl enable --now haclusterd
on lb2 join_cluster
on lb3 join_cluster
on_all wait_for has_verdict
on_all follow "Let the hosts trust each other" 1
follow "Let the hosts trust each other" 2

say "A new HTTPS site"
wait_for has_owner lb1
follow "Add an HTTPS site" 1
all_serve "$(stored_serial)" || fail "a host lacks the certificate"
start_requests
on_all wait_for has_verdict

say "A change, and its undo"
sed -i "1i limit_req_zone \$binary_remote_addr zone=shop:1m rate=1000r/s;" lb1/root$site
follow "Change a site" 1
sed -i '1i # a mistake' lb1/root$site
follow "Change a site" 1
follow "Change a site" 2
if ! all_are_equal || grep -q mistake lb3/root$site; then fail "the undo has not reached all hosts"; fi

say "A typo, a refused reload and a wrong upstream"
echo 'typo;' >>lb1/root$site
refused 'unknown directive "typo"' haclusterd files push
cp lb3/root$site lb1/root$site
on lb1 write /etc/nginx/local/only-here.conf ''
echo 'include local/only-here.conf;' >>lb1/root$site
stops_at_first_backup only-here.conf
sed -i 's/binary_remote_addr/uri/' lb1/root$site
stops_at_first_backup 'refused the reload: limit_req'
sed -i 's/:8080/:8081/' lb1/root$site
stops_at_first_backup "$shop:443 now answers 502, before 200"

say "The preferred host is off during a change and a renewal"
stop_requests
shut_down
host=lb2 hosts=(lb2 lb3)
wait_for request https://$shop/
start_requests
has_owner lb2 || host=lb3
backup=$([ $host = lb2 ] && echo lb3 || echo lb2)
sed -i '/server_name/a add_header Version 2;' $host/root$site
follow "Change a site" 1
grep -q '^lb1  is down' output || fail "the push does not name lb1"
old=$(stored_serial)
sed -i '1i renew_before_expiry = 10 years' $host/root/etc/letsencrypt/renewal/$shop.conf
run haclusterd files push
on "$backup" follow Renew 1
[ "$(on "$backup" stored_serial)" = "$old" ] || fail_here "$backup" "a backup has renewed"
follow Renew 1
new=$(stored_serial)
[ "$new" != "$old" ] || fail "the owner has not renewed"
all_serve "$new" || fail "the renewal has not reached $backup"

host=lb1 hosts=(lb1 lb2 lb3)
boot
until owns_vip; do ((SECONDS < ${limit:=$((SECONDS + 60))})) || fail "the VIP has not returned"; done
if ! grep -q 'Version 2' lb1/root$site || [ "$(serial_on lb1)" != "$new" ]; then fail "lb1 has got the VIP before it has caught up"; fi
on_all wait_for has_verdict

say "A crash during a change leaves a whole version for nginx's start"
sed -i 's/:8080/:8081/' lb1/root$site
quietly haclusterd files push >/dev/null 2>&1 &
wait_for grep -q :8081 lb2/root$site
kill -KILL "$(cat lb2/pid)"
wait $! && fail "the push has succeeded"
cp lb3/root$site lb1/root$site
on lb2 wait_until_off
on lb2 boot
all_are_equal || fail_here lb2 "nginx has started with the files of the interrupted push"
on lb2 run journalctl --boot --unit haclusterd-nginx --grep 'was interrupted'
on_all wait_for has_verdict

say "A fourth host"
on lb4 create_with_certbot
on lb4 join_cluster
on_all follow "Add or replace a host" 1
on lb4 run haclusterd files trust lb1 lb2 lb3
follow "Add or replace a host" 2
hosts+=(lb4)
all_serve "$new" || fail_here lb4 "the new host lacks the certificate"
on_all wait_for has_verdict

say "Without haclusterd's program, certbot still runs"
on lb4 run mv /usr/sbin/haclusterd /usr/sbin/away
# The renewal itself fails on a backup.
on lb4 quietly systemctl start certbot || true
[ -e lb4/root/var/log/letsencrypt/letsencrypt.log ] || fail_here lb4 "systemd has skipped certbot"
on lb4 run mv /usr/sbin/away /usr/sbin/haclusterd
on lb4 run haclusterd leave

say "Each host keeps its own keys"
hosts=(lb1 lb2 lb3)
on_all follow "Keep the keys on each host" 1
[ ! -e lb1/root/etc/letsencrypt/renewal-hooks/deploy/haclusterd ] || fail "the hook is still there"
follow "Keep the keys on each host" 2
on_all follow "Keep the keys on each host" 3
stop_requests

modes=$(stat -c '%a %U' lb?/root/etc/letsencrypt/archive/*/privkey*.pem | sort -u)
[ "$modes" = "600 root" ] || fail "expected keys with the mode 600 and the owner root, got: $modes"
say "The page works: all $(wc -l <answers) requests outside the failover were answered"
