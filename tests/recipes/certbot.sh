#!/usr/bin/env bash
# certbot.sh DIRECTORY HACLUSTERD: follows docs/guide/https.md, with nginx, certbot and the test CA Pebble, which runs on the client.
# Debian's packages are unpacked in DIRECTORY: installing them would enable certbot's timer. `make recipe NAME=certbot` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=tests/recipes/nginx.sh
. "$tests/recipes/nginx.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" /usr/bin/python3:python3 nginx:nginx openssl:openssl curl:curl rsync:rsync
page=docs/guide/https.md
recipes=$(cat "$tests/../$page" "$tests"/../docs/guide/{getting-started,recipes,two-hosts}.md)
vip=10.0.0.100 www=www.example.com shop=shop.example.com
www_file=etc/nginx/sites-enabled/www

if [ ! -e "$programs/unpacked" ]; then
    echo "unpacking certbot and Pebble from Debian into $programs"
    mkdir -p "$programs/debs/partial"
    apt-get update -qq
    apt-get install -qq --download-only --reinstall --no-install-recommends \
        -o Dir::Cache::archives="$programs/debs" -o APT::Sandbox::User=root certbot python3-certbot-nginx pebble
    for deb in "$programs"/debs/*.deb; do dpkg-deb --extract "$deb" "$programs"; done
    rm -r "$programs/debs"
    touch "$programs/unpacked"
fi
enter_lab
PATH=/run/programs/usr/bin:$PATH
export PYTHONPATH=/run/programs/usr/lib/python3/dist-packages REQUESTS_CA_BUNDLE=/run/lab/pebble.crt
export CURL_CA_BUNDLE=/run/lab/root.crt
# This test measures no time, so its lease may outlast a stall of the machine.
export HACLUSTERD_TEST_LONG_TIMERS=1
ca=$(address client)

start_pebble() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext "subjectAltName=IP:$ca" \
        -keyout pebble.key -out pebble.crt 2>client/log/openssl
    cat >pebble.json <<END
{ "pebble": { "listenAddress": "$ca:14000", "managementListenAddress": "$ca:15000", "httpPort": 80, "tlsPort": 443,
              "certificate": "/run/lab/pebble.crt", "privateKey": "/run/lab/pebble.key" } }
END
    start client pebble env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble -config /run/lab/pebble.json
    wait_for quietly_at client curl -fsS --cacert /run/lab/pebble.crt -o /run/lab/root.crt "https://$ca:15000/roots/0"
}

configure() {
    rm -rf "$1/etc/letsencrypt" "$1/etc/nginx"
    mkdir -p "$1/etc/letsencrypt" "$1/etc/nginx/"{conf.d,sites-enabled} "$1/var/"{nginx,log/nginx,www}
    echo "$1" >"$1/var/www/index.html"
    ln -s ../var/log/nginx/error.log "$1/log/nginx"
    ln -s ../var/log/nginx/access.log "$1/log/access"
    { cat /run/programs/etc/letsencrypt/cli.ini; printf '\nserver = https://%s:14000/dir\n' "$ca"; } >"$1/etc/letsencrypt/cli.ini"
    cat >"$1/etc/nginx/nginx.conf" <<END
pid /var/lib/nginx/nginx.pid;
error_log /var/log/nginx/error.log;
events {}
http {
    access_log /var/log/nginx/access.log;
    root /var/lib/www;
    server { listen 80 default_server; }
    include /etc/nginx/conf.d/*.conf;
    include /etc/nginx/sites-enabled/*;
}
END
}
start_nginx() {
    quietly_at "$1" mount --bind /var/lib/log /var/log
    at "$1" nginx
}

# Stands in for DNS, for the client and the CA.
point_names_at() {
    echo "$1 $www example.com $shop" >client/etc/hosts.new
    mv client/etc/hosts{.new,}
}

# The client requests each URL in the file `urls` again and again, and verifies the certificates.
start_client() {
    # shellcheck disable=SC2016
    start client requests bash -c 'while [ ! -e stop ]; do
        for url in $(cat urls); do
            if answer=$(curl -fsSL -m 10 "$url" 2>&1); then echo "ok $url $answer"; else echo "failed $url $answer"; fi
        done
        sleep 0.1
    done; rm stop'
}
has_requested_all() { while read -r url; do grep -qF " $url " client/log/requests || return; done <urls; }
# Stops the client. No request may have failed since its start.
stop_client() {
    wait_for has_requested_all
    touch stop
    wait_for test ! -e stop
    ! grep -v '^ok ' client/log/requests || fail "requests have failed outside a failover"
    cat client/log/requests >>answers
    rm client/log/requests
}
answers_from() { [ "$(quietly_at client curl -fsS -m 1 "https://$www/")" = "$1" ]; }
# fail_over NEXT_OWNER COMMAND...: causes a failover. The client continues after the next owner's first answer.
fail_over() {
    stop_client
    "${@:2}"
    wait_for answers_from "$1"
    start_client
}

# adapted SCRIPT COMMAND...: runs the command after sed has put a reader's own names and addresses into the pages.
adapted() { recipes=$(sed "$1" <<<"$recipes") "${@:2}"; }
for_shop() { adapted "s/[ ,]example.com//; s/$www/$shop/g" "$@"; }
route() { follow "$1" "1. Route the challenges" 1; }
certify() { follow "$1" "2. Get the certificates" 1; }
test_site() { within 10 follow "$1" "3. Serve port 443" 3; }
# copy_options FROM TO, copy_nginx FROM TO
copy_options() { with_ssh "$1" "$(adapted "s/10.0.0.12/$(address "$2")/" block "3. Serve port 443" 2)"; }
copy_nginx() {
    local failed
    failed=$(with_ssh "$1" "$(adapted "s/10.0.0.12 10.0.0.13/$(address "$2")/" block "Copy nginx's files" 1)") && [ -z "$failed" ]
}
# join HOST: pastes the command that `token create` has printed.
join() {
    quietly_at "$1" bash -ec "$(grep 'haclusterd join' printed)"
    at "$1" systemctl start haclusterd
    wait_for status_has "$1" '.cluster.voters_in_contact == 2'
    wait_for all_are_ok
}

# stored_serial HOST SITE
stored_serial() { openssl x509 -noout -serial -in "$1/etc/letsencrypt/live/$2/cert.pem"; }
# serves ADDRESS SITE SERIAL: tests that the client receives this certificate, and that it is valid for the site.
serves() {
    local session
    session=$(quietly_at client openssl s_client -connect "$1:443" -servername "$2" -verify_hostname "$2" \
        -CAfile /run/lab/root.crt -verify_return_error </dev/null) && [ "$(openssl x509 -noout -serial <<<"$session")" = "$3" ]
}
# expect_stored_certificates HOST [ADDRESS]
expect_stored_certificates() {
    local site
    for site in $www $shop; do within 10 serves "${2:-$(address "$1")}" "$site" "$(stored_serial "$1" "$site")"; done
}

# at_once FUNCTION HOST...: runs the function for all these hosts at the same time, so challenges also reach the wrong certbot.
at_once() {
    local host job jobs=()
    for host in "${@:2}"; do "$1" "$host" & jobs+=($!); done
    for job in "${jobs[@]}"; do wait "$job"; done
}
# Makes the host's certificates due, and renews them.
renew() {
    local old_www old_shop
    old_www=$(stored_serial "$1" $www)
    old_shop=$(stored_serial "$1" $shop)
    sed -i -e '1i renew_before_expiry = 10 years' -e '/^renew_before_expiry/d' "$1"/etc/letsencrypt/renewal/*.conf
    follow "$1" Renew 1
    [ "$(stored_serial "$1" $www)" != "$old_www" ] || fail "$1 did not renew $www"
    [ "$(stored_serial "$1" $shop)" != "$old_shop" ] || fail "$1 did not renew $shop"
}
# Renews on all running hosts. The challenges must pass through the VIP's owner, and the VIP must stay there.
renew_through() {
    local host running
    mapfile -t running < <(running_hosts)
    : >"$1/log/access"
    at_once renew "${running[@]}"
    grep -q 'acme-challenge/.* 200 ' "$1/log/access" || fail "no challenge passed through $1"
    for host in "${running[@]}"; do expect_stored_certificates "$host"; done
    expect_stored_certificates "$1" $vip
}

# Receives alerts on the client, and logs them.
start_receiver() {
    start client alerts /usr/bin/python3 -uc '
import http.server, sys
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer((sys.argv[1], 8080), Receiver).serve_forever()' "$ca"
}
expire_certificate() {
    local live=$1/etc/letsencrypt/live/$www
    openssl req -new -key "$live/privkey.pem" -subj "/CN=$www" |
        openssl x509 -req -key "$live/privkey.pem" -days -1 -out "$live/fullchain.pem"
    at "$1" systemctl reload nginx
}

install_ssh
point_names_at "$(address lb1)"
start_pebble
start_receiver
for host in "${hosts[@]}"; do configure "$host"; done
hosts=(lb1 lb2)

say "lb1 serves a site alone, with certbot --nginx"
printf 'server {\n    listen 80;\n    server_name %s example.com;\n}\n' $www >lb1/$www_file
start_nginx lb1
at lb1 certbot --nginx -n --agree-tos -m admin@example.com -d $www,example.com
wait_for answers_from lb1
printf '%s\n' https://$www/ http://example.com/ >urls
start_client

say "lb1 and lb2 become a pair"
start_nginx lb2
follow lb1 "Create the cluster" 1 >printed
wait_for quietly_at client curl -fsS -m 1 http://$vip/
point_names_at $vip
# certbot has moved port 80 to a second block.
sed -i '/^}/{s/.*/}/;q}' lb1/$www_file
for host in lb1 lb2; do route $host; done
for host in lb1 lb2; do certify $host; done
copy_options lb1 lb2
copy_nginx lb1 lb2
for host in lb1 lb2; do test_site $host; done
join lb2

say "A second site is added"
both_sites="/^upstream certbot/,/^END/s/server_name /&$shop /"
for host in lb1 lb2; do adapted "$both_sites" route $host; done
for host in lb1 lb2; do for_shop certify $host; done
for_shop follow lb1 "3. Serve port 443" 1
copy_nginx lb1 lb2
for host in lb1 lb2; do for_shop test_site $host; done
echo https://$shop/ >>urls

say "A receiver and a check are added"
sed -i "/server_name/a $(block "Watch the certificates" 1 nginx)" lb1/$www_file
copy_nginx lb1 lb2
for host in lb1 lb2; do adapted "s|https://$www/|&nginx-health|" test_site $host; done
adapted "s|https://ntfy.example.com|http://$ca:8080|" block "Watch the certificates" 1 toml >tables
cat >/run/bin/append-tables <<'END'
#!/bin/sh
cat /run/lab/tables >>"$1"
END
chmod +x /run/bin/append-tables
at lb1 env EDITOR=append-tables haclusterd settings edit --yes
for host in lb1 lb2; do at $host haclusterd alert test; done
wait_for all_are_ok

say "Both hosts renew while lb1 owns the VIP"
renew_through lb1

say "lb1 loses its power, and starts again. Both hosts renew while lb2 owns the VIP"
fail_over lb2 power_off lb1
power_on lb1
start_nginx lb1
at lb1 systemctl start haclusterd
wait_for all_are_ok
renew_through lb2

say "lb2 dies, and lb1 renews alone"
fail_over lb1 power_off lb2
renew_through lb1

say "The host lb3, with a new address, replaces the node lb2"
hosts=(lb1 lb3)
start_nginx lb3
for host in lb1 lb3; do adapted "$both_sites; s/10.0.0.12/$(address lb3)/" route $host; done
certify lb3
for_shop certify lb3
copy_options lb1 lb3
copy_nginx lb1 lb3
test_site lb3
for_shop test_site lb3
follow lb1 "Replace one of two hosts" 1 >printed
join lb3
at lb1 haclusterd priority set lb2 120
wait_for answers_from lb3
renew_through lb3

say "lb1 renews with a broken configuration: nginx is not reloaded"
old=$(stored_serial lb1 $www)
echo 'broken;' >lb1/etc/nginx/conf.d/broken.conf
rm lb1/log/reloads
renew lb1
[ ! -e lb1/log/reloads ] || fail "lb1 reloaded nginx although nginx -t failed"
within 10 serves "$(address lb1)" $www "$old"
rm lb1/etc/nginx/conf.d/broken.conf
at lb1 systemctl reload nginx
expect_stored_certificates lb1
wait_for all_are_ok

say "The owner's certificate expires: the VIP moves, and an alert arrives"
: >client/log/alerts
fail_over lb1 expire_certificate lb3
wait_for grep 'certificate.*expired' client/log/alerts
stop_client

modes=$(stat -c '%a %U' lb?/etc/letsencrypt/archive/*/privkey*.pem | sort -u)
[ "$modes" = "600 root" ] || fail "expected keys with the mode 600 and the owner root, got: $modes"
say "The page works: all $(wc -l <answers) requests outside the failovers were answered"
