#!/usr/bin/env bash
# Replaces the recipes' `systemctl` commands on the hosts of lab.sh, which have no systemd.
set -euo pipefail
case $* in
    "start haclusterd") ;;
    "reload nginx")
        date >>"/run/lab/$(hostname)/log/reloads"
        exec nginx -s reload
        ;;
    *)
        echo "the lab cannot run: systemctl $*" >&2
        exit 1
        ;;
esac
is_running() { haclusterd members >/dev/null 2>&1; }
is_running || setsid --fork haclusterd run >>"/run/lab/$(hostname)/log/haclusterd" 2>&1 </dev/null
for _ in $(seq 300); do is_running && exit; sleep 0.1; done
echo "haclusterd did not start within 30 s" >&2
exit 1
