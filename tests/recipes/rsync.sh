#!/usr/bin/env bash
# rsync.sh DIRECTORY HACLUSTERD: tests the recipe that copies nginx's files. A script stands in for ssh. `make recipe NAME=rsync` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=tests/recipes/nginx.sh
. "$tests/recipes/nginx.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" nginx:nginx openssl:openssl curl:curl rsync:rsync
mkdir -p "$programs"
enter_lab
shop=shop.example.com sites=etc/nginx/conf.d

install_ssh

copy() { with_ssh lb1 "$(block "Copy nginx's files" 1)"; }
serves_shop() { quietly_at client curl -fsS -m 5 --cacert "/run/lab/lb1/$sites/$shop.crt" --resolve "$shop:443:$1" "https://$shop/"; }
has_no_note() { ! status_says lb1 'no certificate'; }

create_nginx_cluster

say "Only the owner has a site"
add_site lb1 $shop
at lb1 systemctl reload nginx
wait_for all_say "no certificate for $shop"
! serves_shop 10.0.0.12 2>/dev/null || fail "lb2 has the site already"

say "A mistake is not copied"
echo mistake >lb1/$sites/bad.conf
! copy || fail "the recipe has accepted a mistake"
[ ! -e lb2/$sites/bad.conf ] || fail "the mistake was copied"
rm lb1/$sites/bad.conf

say "A host that lacks a file outside /etc/nginx is named, and the next one gets the site"
echo 'include /etc/outside.conf;' >lb1/$sites/outside.conf
touch lb{1,3}/etc/outside.conf
[ "$(copy)" = "FAILED: 10.0.0.12" ] || fail "the recipe does not name lb2 alone"
wait_for serves_shop 10.0.0.13
at client curl -fsS http://10.0.0.12/
at lb2 nginx -t || fail "nginx would not start on lb2"
rm lb1/$sites/outside.conf

say "After a copy, the site outlasts a failover"
[ -z "$(copy)" ] || fail "a host has failed"
for host in lb2 lb3; do diff -r lb1/etc/nginx "$host/etc/nginx"; done
wait_for has_no_note
wait_for all_are_ok
at lb1 nginx -s stop
wait_for status_has lb1 '.vips[0].owner | IN("lb2", "lb3")'
wait_for serves_shop 10.0.0.100
say Passed
