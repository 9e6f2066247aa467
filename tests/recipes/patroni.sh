#!/usr/bin/env bash
# patroni.sh DIRECTORY HACLUSTERD: tests the recipe for PostgreSQL under Patroni, with etcd and psql.
# Debian's packages are unpacked in DIRECTORY: installing them would enable their services. `make recipe NAME=patroni` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" /usr/bin/python3:python3
recipe="PostgreSQL under Patroni" write_vip=10.0.0.100 read_vip=10.0.0.101

if [ ! -e "$programs/installed" ]; then
    echo "unpacking PostgreSQL, Patroni and etcd from Debian into $programs"
    mkdir -p "$programs/debs/partial"
    apt-get update -qq
    version=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]*\)$/\1/p')
    apt-get install -qq --download-only --reinstall --no-install-recommends \
        -o Dir::Cache::archives="$programs/debs" -o APT::Sandbox::User=root \
        "postgresql-$version" "postgresql-client-$version" patroni python3-etcd etcd-server
    for deb in "$programs"/debs/*.deb; do dpkg-deb --extract "$deb" "$programs"; done
    rm -r "$programs/debs"
    touch "$programs/installed"
fi
enter_lab
PATH=$(echo /run/programs/usr/lib/postgresql/*/bin):/run/programs/usr/bin:$PATH
LD_LIBRARY_PATH=$(printf '%s:' /run/programs/{,usr/}lib/*-linux-*)/run/programs/usr/lib
export LD_LIBRARY_PATH PYTHONPATH=/run/programs/usr/lib/python3/dist-packages
export PATRONICTL_CONFIG_FILE=/etc/patroni.yml PGUSER=postgres PGCONNECT_TIMEOUT=2

configure_patroni() {
    install -d -o nobody -m 700 "$1/var/postgresql"
    cat >"$1/etc/patroni.yml" <<END
scope: lab
name: $1
restapi: { listen: "0.0.0.0:8008", connect_address: "$(address "$1"):8008" }
etcd3: { hosts: "10.0.0.11:2379,10.0.0.12:2379,10.0.0.13:2379" }
bootstrap:
  # The shortest ttl that Patroni allows. With synchronous replication, a failover loses no confirmed write.
  dcs: { ttl: 20, loop_wait: 2, retry_timeout: 9, synchronous_mode: true, postgresql: { use_pg_rewind: true } }
  initdb: [data-checksums]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: $(address "$1"):5432
  data_dir: /var/lib/postgresql/data
  pgpass: /var/lib/postgresql/pgpass
  authentication: { superuser: { username: postgres }, replication: { username: replicator, password: lab } }
  parameters: { unix_socket_directories: /var/lib/postgresql, shared_buffers: 16MB, wal_keep_size: 128MB, lab.host: $1 }
  pg_hba: [local all all trust, host all all all trust, host replication all all trust]
END
}
start_patroni() { start "$1" patroni setpriv --reuid nobody --regid nogroup --clear-groups patroni /etc/patroni.yml; }

client_command=$(block "$recipe" 3)
# Runs the recipe's psql command, with more arguments.
psql_by_recipe() { quietly_at client bash -c "$client_command -qAt \"\$@\"" psql "$@"; }
query() { quietly_at client psql -h "$1" -qAtc "$2"; }
host_name="current_setting('lab.host')"
answers() { [ "$(query "$1" "$2")" = "$3" ]; }

# Prints the members that have one of these roles, according to Patroni.
members_with() {
    quietly_at "$(running_hosts | sed -n 1p)" patronictl list -f json | jq -r ".[] | select(.Role | test(\"$1\")) | .Member"
}

# Inserts one row after the other, each over a new connection. Appends the time, the ID and the host of each to `written`.
write() {
    local row
    until [ -e stop ]; do
        if row=$(psql_by_recipe -F ' ' -c "INSERT INTO writes VALUES ($(now_ms)) RETURNING id, $host_name" 2>>client/log/psql); then
            echo "$(now_ms) $row" >>written
        fi
        sleep 0.05
    done
}
has_written() { [ "$(wc -l <written)" -ge "$1" ]; }
writes_go_on() { wait_for has_written $(($(wc -l <written) + 5)); }
start_writer() { rm -f stop; : >written; : >client/log/psql; write & writer=$!; writes_go_on; }

# Waits until another host than the former primary has the write VIP. All writes must have reached these two, in this order.
finish_change_from() {
    wait_for answers $write_vip "SELECT $host_name <> '$1' AND NOT pg_is_in_recovery()" t
    writes_go_on
    touch stop
    wait "$writer"
    primary=$(members_with Leader)
    is_held_by $write_vip "$primary" || fail "the primary is $primary, but the write VIP is on: $(holders $write_vip)"
    [ "$(cut -d ' ' -f 3 written | uniq | xargs)" = "$1 $primary" ] || fail "writes reached: $(cut -d ' ' -f 3 written | uniq | xargs)"
    query $write_vip "SELECT id FROM writes" >stored
    if cut -d ' ' -f 2 written | grep -vxFf stored; then
        fail "these writes were confirmed, but are lost"
    fi
    wait_for answers $read_vip "SELECT pg_is_in_recovery() AND max(id) = $(sort -n stored | tail -n 1) FROM writes" t
    echo "psql: longest gap $(longest_gap written); the primary is now $primary"
}

# Waits until both replicas follow the primary, one of them can take over, and `status` is OK on all hosts.
has_synchronous_replica() { [ -n "$(members_with Sync)" ]; }
wait_until_complete() {
    wait_for answers $write_vip "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'" 2
    wait_for has_synchronous_replica
    wait_for all_are_ok
}

create_cluster "A cluster for other programs"
say "Following the recipe before PostgreSQL runs: no VIP has an owner"
for host in "${hosts[@]}"; do follow "$host" "$recipe" 1; done
follow lb1 "$recipe" 2
for host in "${hosts[@]}"; do
    start_etcd "$host"
    configure_patroni "$host"
done
wait_for quietly_at lb1 patronictl list
at lb1 haclusterd status || true
[ -z "$(holders $write_vip)$(holders $read_vip)" ] || fail "a VIP has an owner although no host has its role"

say "Patroni starts"
for host in "${hosts[@]}"; do start_patroni "$host"; done
wait_until_complete
primary=$(members_with Leader)
at lb1 patronictl list
at lb1 haclusterd members
at "$(members_with Sync)" haclusterd status
answers $write_vip "SELECT $host_name" "$primary" || fail "the write VIP is not on $primary, the primary"
answers $read_vip "SELECT pg_is_in_recovery()" t || fail "the read VIP is not on a replica"
query $write_vip "CREATE TABLE writes (id bigint PRIMARY KEY)"
if at lb1 haclusterd move write "$(members_with Sync)"; then
    fail "haclusterd moved the write VIP to a replica"
fi

say "A switchover from $primary"
start_writer
at lb1 patronictl switchover --force --candidate "$(members_with Sync)"
finish_change_from "$primary"
wait_until_complete

say "Patroni crashes on $primary, where PostgreSQL goes on accepting writes"
former=$primary
{ psql_by_recipe -c "SELECT pg_sleep(600)" || now_ms >session-ended; } 2>client/log/session &
wait_for answers $write_vip "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'" 1
start_writer
signal "$former" KILL 'bin/patroni '
crashed=$(now_ms)
within 5 test -s session-ended
echo "the open session ended after $(($(cat session-ended) - crashed)) ms: $(head -n 1 client/log/session)"
# Patroni chooses no other primary until its lock expires.
within 5 is_held_by $write_vip ""
within 5 status_has "$former" '.health.state == "DOWN" and (.vips[] | select(.name == "write") | .state == "unowned")'
at "$former" haclusterd status || true
finish_change_from "$former"
answers "$(address "$former")" "SELECT pg_is_in_recovery()" f || fail "PostgreSQL on $former no longer runs as a primary"
start_patroni "$former"
wait_until_complete

say "$primary, the primary, loses its power"
former=$primary
start_writer
power_off "$former"
within 5 status_has "$(running_hosts | sed -n 1p)" '.vips[] | select(.name == "write") | .owner == null'
is_held_by $write_vip "" || fail "the write VIP is on $(holders $write_vip) before Patroni has chosen a primary"
finish_change_from "$former"

say "$former starts again, as a replica"
power_on "$former"
at "$former" systemctl start haclusterd
start_etcd "$former"
start_patroni "$former"
wait_until_complete
is_held_by $write_vip "$primary" || fail "the write VIP has left $primary"
at lb1 haclusterd events --all
say "The recipe works"
