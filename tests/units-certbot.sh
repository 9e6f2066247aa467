# shellcheck shell=bash
# Sourced by units.sh. Four hosts follow docs/guide/https.md, with Debian's nginx and certbot and their units. The client also runs the
# test CA Pebble and the application. It requests each site all the time, and verifies the certificates.
# With CERTBOT=newest, three hosts only get and renew a certificate, with the latest certbot from PyPI.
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
# start_pebble PORT
start_pebble() {
    cat >"pebble-$1.json" <<END
{ "pebble": { "listenAddress": "$ca:$1", "managementListenAddress": "$ca:$(($1 + 1000))", "httpPort": 80, "tlsPort": 443,
              "certificate": "/run/pebble.crt", "privateKey": "/run/pebble.key" } }
END
    in_client env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
        client/usr/bin/pebble -config "pebble-$1.json" >"pebble-$1.log" 2>&1 &
}
start_client_host() {
    plug client $ca
    mkdir client
    unpack client
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:$ca -keyout pebble.key -out pebble.crt 2>/dev/null
    echo "$vip $shop $api" >names
    mount --bind names /etc/hosts
    start_pebble 14000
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
    [ "${CERTBOT-}" != newest ] || install_newest_certbot
    cp pebble.crt "$root/etc"
    printf '\nserver = https://%s:14000/dir\nno-random-sleep-on-renew = true\n' $ca >>"$root/etc/letsencrypt/cli.ini"
    write /etc/systemd/system/certbot.service.d/pebble.conf $'[Service]\nEnvironment=REQUESTS_CA_BUNDLE=/etc/pebble.crt'
    install_packages haclusterd.deb
    run systemctl restart nginx
}
install_newest_certbot() {
    mkdir -p "$host/root/opt/certbot"
    cp -a "$UNITS_DEBS/newest/." "$host/root/opt/certbot"
    sed '1c #!/opt/certbot/bin/python' "$UNITS_DEBS/newest/bin/certbot" >"$host/root/usr/bin/certbot"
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
make_due() { sed -i '1i renew_before_expiry = 10 years' "$host/root/etc/letsencrypt/renewal/$shop.conf"; }
# Succeeds if cron runs a command that has the manual's words in front.
cron_renews() {
    local words
    # shellcheck disable=SC2016 # The manual has these backticks.
    words=$(tr '\n' ' ' <"$source/docs/reference/files.md" | grep -oE '`[^`]*may-renew &&`' | sed -n '1s/`//gp')
    [ -n "$words" ] || fail "files.md has no words for cron"
    write /etc/pam.d/cron "$(printf '%s required pam_permit.so\n' auth account session)"
    # cron runs this when it first starts, so the test need not wait for the next minute.
    write /etc/cron.d/renew "@reboot root $words touch /var/renewed; touch /var/ended"
    run systemctl start cron
    wait_for test -e "$host/root/var/ended"
    run systemctl stop cron
    test -e "$host/root/var/renewed"
}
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
on_all wait_for has_verdict

if [ "${CERTBOT-}" = newest ]; then
    say "certbot's own files on a backup stop no renewal, with $(quietly certbot --version)"
    start_requests
    # Like Let's Encrypt's staging server, this one needs another account. Its challenge reaches the owner, so the dry run fails.
    start_pebble 14001
    wait_for request --cacert pebble.crt -o /dev/null https://$ca:14001/dir 2>/dev/null
    on lb2 refused 'simulated renewals failed' env REQUESTS_CA_BUNDLE=/etc/pebble.crt certbot renew --dry-run --server https://$ca:14001/dir
    on lb2 run env REQUESTS_CA_BUNDLE=/etc/pebble.crt certbot renew
    for written in accounts renewal; do
        ! diff -rq lb{1,2}/root/etc/letsencrypt/$written || fail_here lb2 "expected that certbot writes to $written"
    done

    old=$(stored_serial)
    make_due
    follow Renew 1
    [ "$(stored_serial)" != "$old" ] || fail "the owner has not renewed"
    all_serve "$(stored_serial)" || fail "the renewal has not reached all hosts"
    on_all wait_for has_verdict
    stop_requests
    say "The renewal has reached all hosts"
    return
fi

say "With the manual's words, cron only renews on the owner"
cron_renews || fail "cron has not renewed on the owner"
! on lb2 cron_renews || fail_here lb2 "cron has renewed on a backup"

say "An upgrade replaces the drop-in, and certbot's exit code 2 fails its unit"
certbot_drop_ins=/etc/systemd/system/certbot.service.d
echo 'SuccessExitStatus=2 203' >>lb3/root$certbot_drop_ins/haclusterd.conf
on lb3 install_packages haclusterd.deb
cmp lb{1,3}/root$certbot_drop_ins/haclusterd.conf || fail_here lb3 "the package has kept the old drop-in"
write $certbot_drop_ins/typo.conf $'[Service]\nExecStart=\nExecStart=/usr/bin/certbot renew --typo'
run systemctl daemon-reload
refused 'certbot.service failed' systemctl start certbot
[ "$(property certbot ExecMainStatus)" = 2 ] || fail "expected that certbot exits with 2"
run rm $certbot_drop_ins/typo.conf
run systemctl daemon-reload
run systemctl reset-failed certbot
on_all wait_for has_verdict
start_requests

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
run haclusterd files restore
all_are_equal || fail "the typo is still there"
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
make_due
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
on lb4 follow "Add or replace a host" 2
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
