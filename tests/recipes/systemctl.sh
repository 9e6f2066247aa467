#!/usr/bin/env bash
# Replaces `systemctl start haclusterd` on the hosts of lab.sh, which have no systemd.
set -euo pipefail
if [ "$*" != "start haclusterd" ]; then
    echo "the lab cannot run: systemctl $*" >&2
    exit 1
fi
is_running() { haclusterd members >/dev/null 2>&1; }
is_running || setsid --fork haclusterd run >>"/run/lab/$(hostname)/log/haclusterd" 2>&1 </dev/null
for _ in $(seq 300); do is_running && exit; sleep 0.1; done
echo "haclusterd did not start within 30 s" >&2
exit 1
