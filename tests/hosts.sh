# Creates a virtual switch, and functions for hosts, which are network namespaces. Sourced by demo.sh and package.sh.

# Descriptor 3 shows commands on the terminal, even if their output goes to a file.
exec 3>&1
say() { printf '\n\033[1m%s\033[0m\n' "$*"; }

ip netns add switch
ip -n switch link add br0 type bridge forward_delay 0 stp_state 0
ip -n switch link set br0 up

# plug NAME ADDRESS: adds a host and connects it to the switch.
plug() {
    ip netns add "$1"
    # A machine with Docker passes its forwarding on, which would hide outdated ARP entries.
    ip netns exec "$1" sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward'
    ip -n switch link add "to-$1" type veth peer name eth0 netns "$1"
    ip -n switch link set "to-$1" master br0 up
    ip -n "$1" link set lo up
    ip -n "$1" link set eth0 up
    ip -n "$1" address add "$2/24" dev eth0
}
