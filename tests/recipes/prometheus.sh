#!/usr/bin/env bash
# prometheus.sh DIRECTORY HACLUSTERD: takes three nodes through faults, and stores their metrics in DIRECTORY. Then evaluates the shipped
# alerts and the dashboard with them. `make recipe NAME=prometheus` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=tests/recipes/nginx.sh
. "$tests/recipes/nginx.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" python3:python3 nginx:nginx openssl:openssl nft:nftables promtool:prometheus
mkdir -p "$programs"
enter_lab

# record SITUATION: tests/prometheus.py has the expected alerts.
record() {
    say "Recording: $1"
    mkdir -p "$programs/$1"
    for host in "${hosts[@]}"; do quietly_at "$host" haclusterd metrics >"$programs/$1/$host"; done
}

create_nginx_cluster
wait_for all_are_ok
record healthy

at lb2 nft 'table inet firewall { chain input { type filter hook input priority 0; iif eth0 tcp dport 80 drop; }; }'
wait_for all_say ^DEGRADED
record closed-firewall
at lb2 nft delete table inet firewall
wait_for all_are_ok

echo 'server { listen 8080; }' >lb1/etc/nginx/conf.d/port.conf
at lb1 systemctl reload nginx
within 150 all_say 'would not serve'
record missing-port
for host in lb2 lb3; do
    cp lb1/etc/nginx/conf.d/port.conf "$host/etc/nginx/conf.d"
    at "$host" systemctl reload nginx
done
wait_for all_are_ok

add_site lb2 www.example.com -1
at lb2 systemctl reload nginx
wait_for all_say expired
record expired-certificate
add_site lb2 www.example.com
at lb2 systemctl reload nginx
wait_for all_are_ok

ip -n switch link set to-lb3 nomaster
wait_for status_says lb3 '^(UNKNOWN|DOWN)'
for host in lb1 lb2; do wait_for status_says "$host" '^DEGRADED.* 2 of 3 nodes'; done
record cut-off

wait_for quietly_at lb1 haclusterd remove lb3
ip -n switch link set to-lb3 master br0
wait_for status_says lb3 'this node was removed'
for host in lb1 lb2; do wait_for status_says "$host" ^OK; done
record removed

# The removed node still runs, and must not hide the outage.
at lb2 nginx -s stop
wait_for status_says lb1 ^DEGRADED
at lb1 nginx -s stop
for host in lb1 lb2; do wait_for status_says "$host" ^DOWN; done
record all-dead

(cd "$tests/.." && python3 tests/prometheus.py "$programs")
