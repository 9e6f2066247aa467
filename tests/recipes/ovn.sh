# shellcheck shell=bash
# A tenant network as OpenStack builds it with OVN, on one hypervisor. The client is behind its router. Sourced after lab.sh.
floating=192.0.2.100

# unpack_ovn DIRECTORY: takes Debian 13's programs, because Debian 12's Open vSwitch 3.1 can crash in its connection tracking.
unpack_ovn() {
    [ ! -d "$1/ovn" ] || return 0
    mkdir -p "$1"
    rm -rf "$1/ovn.new"
    mmdebstrap --quiet --variant=extract --include=openvswitch-switch,ovn-central,ovn-host trixie "$1/ovn.new"
    mv "$1/ovn.new" "$1/ovn"
}

# ovn PROGRAM ARGUMENT...: runs an unpacked program with its own libraries.
ovn() {
    local usr=/run/programs/ovn/usr libraries program
    libraries=$usr/lib/$(uname -m)-linux-gnu
    program=$(PATH=$usr/lib/openvswitch-switch:$usr/bin:$usr/sbin command -v "$1")
    ip netns exec switch env {OVS,OVN}_{RUN,DB,SYSCONF}DIR=/run/lab/ovn \
        nice -n -10 "$libraries"/ld-linux-*.so.? --library-path "$libraries" "$program" "${@:2}"
}
vsctl() { ovn ovs-vsctl --timeout 60 "$@"; }
nbctl() { ovn ovn-nbctl --timeout 60 --wait=hv "$@"; }
start_server() { ovn "$2" -vconsole:off -vsyslog:off --detach --pidfile="$1.pid" --log-file="/run/lab/ovn/log/$1" "${@:3}"; }

start_database() {
    ovn ovsdb-tool create "/run/lab/ovn/$1.db" "/run/programs/ovn/usr/share/$2.ovsschema"
    start_server "$1" ovsdb-server "/run/lab/ovn/$1.db" --remote="punix:/run/lab/ovn/$1.sock"
}

start_ovn() {
    mkdir -p ovn/log
    start_database db openvswitch/vswitch
    start_database ovnnb_db ovn/ovn-nb
    start_database ovnsb_db ovn/ovn-sb
    vsctl --no-wait init
    start_server ovs-vswitchd ovs-vswitchd
    vsctl add-br br-int -- set bridge br-int datapath_type=netdev fail_mode=secure -- set open . external_ids:system-id=hypervisor \
        external_ids:ovn-{remote=unix:/run/lab/ovn/ovnsb_db.sock,encap-type=geneve,encap-ip=127.0.0.1,bridge-datapath-type=netdev}
    start_server ovn-northd ovn-northd
    start_server ovn-controller ovn-controller
    ovn ovn-controller --version
}

# add_network NAME MAC ADDRESS...: adds a network, in which the router has these addresses.
add_network() {
    nbctl ls-add "$1" -- lrp-add router "to-$1" "${@:2}" -- lsp-add "$1" "from-$1" \
        -- set logical_switch_port "from-$1" type=router addresses=router "options:router-port=to-$1"
}

mac() { echo "fa:16:3e:00:00:$(address "$1" | cut -d. -f4)"; }
own_addresses() { echo "$(mac "$1") $(address "$1") fd00::1${1#lb}"; }

# attach HOST ROUTER: moves a host from the lab's bridge to its port.
attach() {
    ip -n switch link set "to-$1" nomaster
    ip -n "$1" link set eth0 down address "$(mac "$1")"
    ip -n "$1" link set eth0 up
    ip -n "$1" route add default via "$2"
    [ "$1" = client ] || ip -n "$1" address add "fd00::1${1#lb}/64" dev eth0 nodad
    # The userspace datapath does not complete checksums.
    ip netns exec "$1" ethtool -K eth0 tx off >/dev/null
    vsctl --if-exists del-port "to-$1"
    vsctl add-port br-int "to-$1" -- set interface "to-$1" "external_ids:iface-id=$1"
    nbctl wait-until logical_switch_port "$1" up=true -- sync
}

create_networks() {
    local host
    nbctl lr-add router -- set logical_router router options:{always_learn_from_arp_request=false,dynamic_neigh_routers=true}
    add_network private fa:16:3e:00:01:01 10.0.0.1/24 fd00::1/64
    add_network public fa:16:3e:00:01:02 192.0.2.1/24
    nbctl lrp-set-gateway-chassis to-public hypervisor
    for host in lb1 lb2 lb3; do
        nbctl lsp-add private $host -- lsp-set-addresses $host "$(own_addresses $host)"
        allow_only $host
    done

    nbctl lsp-add public client -- lsp-set-addresses client "$(mac client) 192.0.2.10"
    ip -n client -4 address flush dev eth0
    ip -n client address add 192.0.2.10/24 dev eth0
    attach client 192.0.2.1
}

# allow_only PORT [ADDRESS]: replaces the allowed address pairs.
allow_only() { nbctl lsp-set-port-security "$1" "$(own_addresses "$1")${2:+ $2}"; }
admit() { nbctl acl-add lb to-lport 1002 "outport == @lb && ip4 && $1" allow-related; }

# set_rules ACTION: makes the security group stateful (allow-related) or stateless (allow-stateless).
set_rules() {
    local rule
    for rule in $(nbctl --bare --columns=_uuid find acl priority=1002); do nbctl set acl "$rule" "action=$1"; done
}

# Stands in for Neutron: turns the recipe's commands into OVN's.
openstack() {
    case $* in
        "port create --network private --fixed-ip ip-address="*" vip")
            reserved=${6#*=}
            nbctl lsp-add private vip -- lsp-set-addresses vip "fa:16:3e:00:02:01 $reserved" -- lsp-set-type vip virtual \
                -- lsp-set-options vip "virtual-ip=$reserved" virtual-parents=lb1,lb2,lb3
            ;;
        "floating ip create --port vip public") nbctl --stateless lr-nat-add router dnat_and_snat $floating "$reserved" ;;
        "security group create lb")
            nbctl pg-add lb
            nbctl acl-add lb to-lport 1001 'outport == @lb && ip' drop -- acl-add lb from-lport 1002 'inport == @lb && ip' allow-related
            ;;
        "security group rule create --protocol ${6-} --dst-port ${8-} lb") admit "$6.dst == $8" ;;
        "security group rule create --protocol ${6-} --dst-port ${8-} --remote-group lb lb") admit "$6.dst == $8 && ip4.src == \$lb_ip4" ;;
        "port set --security-group lb "*)
            nbctl add port_group lb ports "$(nbctl get logical_switch_port "${!#}" _uuid)"
            [ $# -eq 5 ] || openstack port set "${@:5}"
            ;;
        "port set --allowed-address ip-address="*) nbctl lsp-set-port-security "$5" "$(nbctl lsp-get-port-security "$5") ${4#*=}" ;;
        *) fail "the lab cannot run: openstack $*" ;;
    esac
}
