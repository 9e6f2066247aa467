#!/usr/bin/env bash
# openstack.sh DIRECTORY HACLUSTERD: tests docs/guide/openstack.md on OVN, without Neutron. `make recipe NAME=cloud` runs this.
# A stand-in for Neutron turns the page's commands into OVN's.
# Not tested: IPv6 VIPs, several hypervisors, the kernel's datapath, DPDK itself, and clients behind a security group.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
# shellcheck source=tests/recipes/ovn.sh
. "$tests/recipes/ovn.sh"
# shellcheck source=/dev/null
. "$tests/need.sh" nginx:nginx curl:curl ethtool:ethtool mmdebstrap:mmdebstrap python3:python3
page=docs/guide/openstack.md
recipes=$(cat "$tests/../$page")
unpack_ovn "$programs"
enter_lab
vip=10.0.0.100 adverts=udp,tp_dst=7946
# This test measures no time, so its lease may outlast a stall of the machine.
export HACLUSTERD_TEST_LONG_TIMERS=1

# Keeps ten connections idle until its input ends. Then sends a request on each, and prints the outcomes.
cat >clients.py <<'END'
import http.client, sys
from concurrent.futures import ThreadPoolExecutor

def ask(connection):
    try:
        connection.request("GET", "/")
        connection.getresponse().read()
        return "served"
    except TimeoutError:
        return "hung"
    except ConnectionError:
        return "reset"

connections = [http.client.HTTPConnection(sys.argv[1], timeout=10) for _ in range(10)]
print(*set(map(ask, connections)), flush=True)
sys.stdin.read()
print(*sorted(set(ThreadPoolExecutor(10).map(ask, connections))))
END

boot() {
    attach "$1" 10.0.0.1
    mkdir -p "$1/var/nginx"
    cat >"$1/etc/nginx/nginx.conf" <<END
pid /var/lib/nginx/nginx.pid;
error_log /run/lab/$1/log/nginx;
events {}
http { access_log off; server { listen 80; return 200 $1; } }
END
    at "$1" nginx
}

# add_node HOST [OPTION...]: joins with a token that has these options.
add_node() {
    at lb1 haclusterd token create "${@:2}" >printed
    quietly_at "$1" bash -ec "$(grep 'haclusterd join' printed)"
    at "$1" systemctl start haclusterd
    hosts+=("$1")
    wait_for status_has lb1 ".cluster.voters_in_contact == ${#hosts[@]}"
}

add_gateway_checks() {
    printf '\n[[check]]\nname = "%s"\nkind = "gateway"\naddress = "%s"\n' router4 10.0.0.1 router6 fd00::1 >>"$1/etc/haclusterd/haclusterd.toml"
    at "$1" haclusterd reload
}

# throughout SECONDS COMMAND...: the command must keep succeeding.
throughout() {
    local end=$((SECONDS + $1))
    while [ $SECONDS -le $end ]; do
        "${@:2}" || fail "not for $1 s: ${*:2}; the VIP is on: $(holders $vip)"
        sleep 0.1
    done
}

# served_by PATTERN: such a host answers at the floating address, and no other one has the VIP.
served_by() {
    local host
    host=$(quietly_at client curl -fsS -m 3 "http://$floating/") && [[ $host =~ $1 ]] && is_held_by $vip "$host"
}
await_takeover() { within 20 served_by 'lb[23]'; }
# Drops packets before OVN sees them, because a tracked flow can outlast a new ACL.
drop() { ovn ovs-ofctl add-flow br-int "cookie=1,priority=65535,$1,actions=drop"; }

restore() {
    ovn ovs-ofctl del-flows br-int cookie=1/-1
    wait_for quietly_at lb1 haclusterd move $vip lb1
    wait_for all_are_ok
    within 20 served_by lb1
}

# crash OUTCOME: crashes the owner. Clients with an open connection must see that outcome.
crash() {
    local clients
    rm -f may-ask outcomes
    { until [ -e may-ask ]; do sleep 0.1; done; } | quietly_at client python3 /run/lab/clients.py $floating >outcomes &
    clients=$!
    wait_for grep -x served outcomes
    # Only connections that the owner has shared are challenged. It lists them once a second.
    throughout 3 served_by lb1

    # The port stays bound, so only the new owner's ARP can move the VIP.
    ip -n switch link set to-lb1 down
    power_off lb1
    await_takeover
    # The last challenge follows the takeover by 1.5 s.
    throughout 2 served_by 'lb[23]'
    touch may-ask
    wait $clients
    [[ $(tail -n 1 outcomes) =~ $1 ]] || fail "expected $1 for the old connections, got: $(tail -n 1 outcomes)"
    echo "old connections: $(tail -n 1 outcomes)"

    power_on lb1
    boot lb1
    at lb1 systemctl start haclusterd
    restore
}

common_faults() {
    say "$1: standby"
    at lb1 haclusterd standby
    await_takeover
    at lb1 haclusterd unstandby
    restore

    say "$1: the owner's daemon hangs"
    signal lb1 STOP '^haclusterd run'
    await_takeover
    signal lb1 CONT '^haclusterd run'
    restore

    say "$1: the owner's gateway check fails"
    drop "arp,dl_src=$(mac lb1),arp_tpa=10.0.0.1"
    await_takeover
    restore
}

lose_quorum() {
    say "$1: the owner's adverts are blocked, and then all"
    drop "$adverts,nw_src=10.0.0.11"
    drop "$adverts,nw_dst=10.0.0.11"
    await_takeover
    throughout 5 served_by 'lb[23]'
    drop "$adverts"
    within 20 is_held_by $vip ""
    throughout 5 is_held_by $vip ""
    restore
}

say "Following the recipe"
start_ovn
create_networks
commands=$(block "Prepare the network" 1)
eval "$commands"
for host in "${hosts[@]}"; do boot "$host"; done
hosts=(lb1)
at lb1 haclusterd init --vip $vip/24 --nginx
at lb1 systemctl start haclusterd
add_node lb2
block "Create the cluster" 1 toml >line
quietly_at lb1 haclusterd settings show | sed -e '/^finish =/d' -e '/^\[\[vip\]\]/r line' >settings.toml
at lb1 haclusterd settings apply /run/lab/settings.toml
add_gateway_checks lb1
add_gateway_checks lb2
restore
common_faults "A pair"

say "A pair: the backup waits while adverts are blocked, and an address in use is refused"
drop "$adverts"
wait_for status_has lb2 '.cluster.voters_in_contact == 1'
throughout 10 served_by lb1
restore
! at lb1 haclusterd vip add 10.0.0.13/24 --dry-run >printed 2>&1 || fail "lb3's address was accepted"
grep "a host already answers for 10.0.0.13" printed || fail "$(cat printed)"

say "A pair: after a crash, connection tracking makes clients hang"
crash hung

say "A pair: with a stateless security group, they are reset"
set_rules allow-stateless
crash '^reset$'
set_rules allow-related

say "Without 0.0.0.0/32 from here on: an address in use is accepted, and blocked adverts give a pair two owners"
allow_only lb1 $vip
allow_only lb2 $vip
at lb1 haclusterd vip add 10.0.0.13/24 --dry-run
drop "$adverts"
within 20 is_held_by $vip $'lb1\nlb2'
restore

openstack port set --security-group lb lb3
add_node lb3 --role witness
restore
lose_quorum "With a witness"

say "A third host replaces the witness"
at lb3 haclusterd leave --yes
power_off lb3
rm -rf lb3/{etc,var}/haclusterd
hosts=(lb1 lb2)
power_on lb3
boot lb3
allow_only lb3 $vip
add_node lb3
add_gateway_checks lb3
restore
common_faults "Three hosts"
lose_quorum "Three hosts"

say "Three hosts: without the check of sequence numbers, clients are reset after a crash"
# Connection tracking in user space learns the wrong sequence numbers of the new owner's challenges, and then drops the clients' packets.
# A cloud's operator can turn that check off for all guests, and must repeat this after each start of Open vSwitch.
# A tenant can instead give the hosts only security groups that were created with `--stateless`. These need rules for the replies to the
# hosts' own requests.
ovn ovs-appctl dpctl/ct-disable-tcp-seq-chk
crash '^reset$'
say Passed
