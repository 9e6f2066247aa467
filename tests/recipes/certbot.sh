#!/usr/bin/env bash
# certbot.sh DIRECTORY HACLUSTERD: tests the recipe for certbot, with nginx and the test CA Pebble, which runs on the client.
# Debian's packages are unpacked in DIRECTORY: installing them would enable certbot's timer. `make test-certbot` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" /usr/bin/python3:python3 nginx:nginx openssl:openssl curl:curl
recipe="Certificates from certbot" vip=10.0.0.100 domain=www.example.com

if [ ! -e "$programs/installed" ]; then
    echo "unpacking certbot and Pebble from Debian into $programs"
    mkdir -p "$programs/debs/partial"
    apt-get update -qq
    apt-get install -qq --download-only --reinstall --no-install-recommends \
        -o Dir::Cache::archives="$programs/debs" -o APT::Sandbox::User=root certbot pebble
    for deb in "$programs"/debs/*.deb; do dpkg-deb --extract "$deb" "$programs"; done
    rm -r "$programs/debs"
    touch "$programs/installed"
fi
enter_lab
PATH=/run/programs/usr/bin:$PATH
export PYTHONPATH=/run/programs/usr/lib/python3/dist-packages REQUESTS_CA_BUNDLE=/run/lab/pebble.crt
ca=$(address client)

start_pebble() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext "subjectAltName=IP:$ca" \
        -keyout pebble.key -out pebble.crt 2>client/log/openssl
    cat >pebble.json <<END
{ "pebble": { "listenAddress": "$ca:14000", "managementListenAddress": "$ca:15000", "httpPort": 80, "tlsPort": 443,
              "certificate": "/run/lab/pebble.crt", "privateKey": "/run/lab/pebble.key" } }
END
    echo "$vip $domain" >>client/etc/hosts
    start client pebble env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble -config /run/lab/pebble.json
    wait_for quietly_at client curl -fsS --cacert /run/lab/pebble.crt -o /run/lab/root.crt "https://$ca:15000/roots/0"
}

configure() {
    rm -rf "$1/etc/letsencrypt" "$1/etc/nginx"
    mkdir -p "$1/etc/letsencrypt" "$1/etc/nginx/conf.d" "$1/var/nginx" "$1/var/log/nginx"
    { cat /run/programs/etc/letsencrypt/cli.ini; printf '\nserver = https://%s:14000/dir\n' "$ca"; } >"$1/etc/letsencrypt/cli.ini"
    cat >"$1/etc/nginx/nginx.conf" <<END
pid /var/lib/nginx/nginx.pid;
error_log /run/lab/$1/log/nginx;
events {}
http {
    access_log /run/lab/$1/log/access;
    server { listen 80 default_server; }
    include /etc/nginx/conf.d/*.conf;
}
END
}
start_nginx() {
    quietly_at "$1" mount --bind /var/lib/log /var/log
    at "$1" nginx
}

stored_serial() { openssl x509 -noout -serial -in "$1/etc/letsencrypt/live/$domain/cert.pem"; }
# serves ADDRESS SERIAL: tests that the client receives this certificate, and that it is valid for the domain.
serves() {
    local session
    session=$(quietly_at client openssl s_client -connect "$1:443" -servername $domain -verify_hostname $domain \
        -CAfile /run/lab/root.crt -verify_return_error </dev/null) && [ "$(openssl x509 -noout -serial <<<"$session")" = "$2" ]
}
expect_stored_certificate() { within 10 serves "$(address "$1")" "$(stored_serial "$1")"; }
move_to() { wait_for all_are_ok; is_held_by $vip "$1" || at lb1 haclusterd move $vip "$1"; wait_for is_held_by $vip "$1"; }

# at_once FUNCTION HOST...: runs the function for all these hosts at the same time, so challenges also reach the wrong certbot.
at_once() {
    local host job jobs=()
    for host in "${@:2}"; do "$1" "$host" & jobs+=($!); done
    for job in "${jobs[@]}"; do wait "$job"; done
}
renew() {
    local old
    old=$(stored_serial "$1")
    follow "$1" "$recipe" 4
    [ "$(stored_serial "$1")" != "$old" ] || fail "$1 did not renew its certificate"
}
# Renews on all running hosts. The challenges must pass through the VIP's owner, and the VIP must stay there.
renew_through() {
    local host running
    mapfile -t running < <(running_hosts)
    : >"$1/log/access"
    at_once renew "${running[@]}"
    grep -q 'acme-challenge/.* 200 ' "$1/log/access" || fail "no challenge passed through $1"
    for host in "${running[@]}"; do expect_stored_certificate "$host"; done
    within 10 serves $vip "$(stored_serial "$1")"
}

start_pebble
for host in "${hosts[@]}"; do
    configure "$host"
    start_nginx "$host"
done
create_cluster "nginx as a reverse proxy"

say "Following the recipe while lb2 owns the VIP"
move_to lb2
for host in "${hosts[@]}"; do follow "$host" "$recipe" 1; done
for host in "${hosts[@]}"; do
    follow "$host" "$recipe" 2
    follow "$host" "$recipe" 3
    expect_stored_certificate "$host"
    # From now on, each certificate is due at once.
    sed -i '1i renew_before_expiry = 10 years' "$host/etc/letsencrypt/renewal/$domain.conf"
done

for owner in "${hosts[@]}"; do
    say "All hosts renew while $owner owns the VIP"
    move_to "$owner"
    renew_through "$owner"
done

say "lb3, the owner, loses its power, and the other hosts renew"
power_off lb3
has_owner() { [ -n "$(holders $vip)" ]; }
wait_for has_owner
renew_through "$(holders $vip)"

say "lb3 starts again, and catches up"
power_on lb3
start_nginx lb3
at lb3 systemctl start haclusterd
renew lb3
expect_stored_certificate lb3

say "lb1 renews with a broken configuration: nginx is not reloaded"
old=$(stored_serial lb1)
echo 'broken;' >lb1/etc/nginx/conf.d/broken.conf
rm lb1/log/reloads
renew lb1
[ ! -e lb1/log/reloads ] || fail "lb1 reloaded nginx although nginx -t failed"
within 10 serves "$(address lb1)" "$old"
rm lb1/etc/nginx/conf.d/broken.conf
at lb1 systemctl reload nginx
expect_stored_certificate lb1

modes=$(stat -c '%a %U' lb?/etc/letsencrypt/archive/$domain/privkey*.pem | sort -u)
[ "$modes" = "600 root" ] || fail "expected keys with the mode 600 and the owner root, got: $modes"
wait_for all_are_ok
say "The recipe works"
