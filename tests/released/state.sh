#!/usr/bin/env bash
# state.sh BINARY DIRECTORY: lets a release's binary write state directories with throwaway keys. Needs root.
#
#   four/        lb1, lb2 and the witness lb3 vote. lb4 is in standby. lb5 was removed. The VIP `api` was added by command, and
#                then `db` while lb2 was off. `token` can be used, and another token is revoked.
#   pair/        two voters
#   single/      one voter
#   keepalived/  a node that runs a keepalived.conf
#   files/       two voters with nginx that share /mnt. lb1 has pushed it three times, and `a.site` answers v1, v2 and v3.
#                Each host's /mnt is in `mnt.tar`, because git keeps neither modes nor the name `.git`.
#
# Each cluster also has `status.json` of its first node, and `time` with the seconds since 1970 at its end.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
binary=$(realpath "${1:?usage: state.sh BINARY DIRECTORY}")
mkdir "$2"
out=$(realpath "$2")
if [ -z "${STATE_INSIDE-}" ]; then
    rmdir "$out"
    STATE_INSIDE=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$binary" "$out"
fi
mount -t tmpfs tmpfs /run
# shellcheck source=/dev/null
. "$(dirname "$0")/../hosts.sh"
for n in 1 2 3 4 5; do plug "lb$n" "10.0.0.1$n"; done

# at N ARGUMENT…: runs the binary on host N of $cluster.
at() {
    local dir=$out/$cluster/lb$1
    mkdir -p "$dir" "/run/lb$1/shared"
    # shellcheck disable=SC2016 # the inner shell expands these
    ip netns exec "lb$1" sh -c 'mount --bind "$0" /mnt && exec "$@"' "/run/lb$1/shared" \
        env HACLUSTERD_CONFIG="$dir/haclusterd.toml" HACLUSTERD_STATE_DIR="$dir/state" \
        HACLUSTERD_SOCKET="/run/lb$1.sock" "$binary" "${@:2}"
}
wait_for() {
    for _ in $(seq 150); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    echo "not within 15 s: $*" >&2
    exit 1
}
start() { at "$1" run "${@:2}" >>"/run/lb$1.log" 2>&1 & }
is_stopped() { [ -z "$(ip netns pids "lb$1")" ]; }
stop() { ip netns pids "lb$1" | xargs -r kill "-${2:-TERM}"; wait_for is_stopped "$1"; }
shows() { { at "$1" status -o json || true; } | tr -d ' \n' | grep "$2"; }

# create CLUSTER [OPTION…]
create() {
    cluster=$1
    at 1 init --name lb1 --listen 10.0.0.11 --interface eth0 --priority 150 --vip 10.0.0.100/24 "${@:2}" >/dev/null
    printf '\n[[hook]]\nname = "note"\ncommand = ["/bin/true"]\n' >>"$out/$cluster/lb1/haclusterd.toml"
    start 1
    wait_for at 1 status
}
# join N ROLE VOTERS
join() {
    at 1 token create --quiet --role "$2" |
        at "$1" join 10.0.0.11 --token-file - --name "lb$1" --listen "10.0.0.1$1" --interface eth0 --role "$2" \
            --priority $((110 - $1)) >/dev/null
    start "$1"
    wait_for shows "$1" "\"voters_in_contact\":$3"
    wait_for at 1 status
}
# finish [SIGNAL]
finish() {
    at 1 status -o json >"$out/$cluster/status.json" || true
    for n in 4 3 2 1; do stop $n "$@"; done
    date +%s >"$out/$cluster/time"
}

create single
finish

create pair
join 2 member 2
finish

create four
join 2 member 2
join 3 witness 3
join 4 member 3
join 5 member 3
stop 5
wait_for at 1 remove lb5
rm -r "$out/four/lb5"
at 4 standby >/dev/null
at 1 vip add 10.0.0.101/24 --name api >/dev/null
at 1 token create --quiet --ttl 30days --node lb5 >"$out/four/token"
at 1 token revoke "$(at 1 token create --quiet | rev | cut -d. -f2 | rev)" >/dev/null
stop 2
wait_for shows 1 '"members_alive":3'
at 1 vip add 10.0.0.102/24 --name db >/dev/null
for n in 1 3 4; do wait_for grep -F 10.0.0.102 "$out/four/lb$n/state/settings.json"; done
# In a clean stop, voters would yield their votes, and the files would no longer match status.json.
finish KILL

cluster=keepalived
mkdir -p "$out/keepalived/lb1"
cat >"$out/keepalived/lb1/keepalived.conf" <<CONF
vrrp_instance web {
    interface eth0
    virtual_router_id 7
    advert_int 0.1
    version 3
    virtual_ipaddress {
        10.0.0.100/24
    }
}
CONF
unshare --uts bash -c "hostname lb1; $(declare -p out cluster binary; declare -f at); at 1 run --keepalived-conf $out/keepalived/lb1/keepalived.conf" \
    >>/run/lb1.log 2>&1 &
wait_for at 1 status
finish

# write_site N VERSION
write_site() { echo "server { listen 80; server_name a.test; return 200 v$2; }" >"/run/lb$1/shared/a.site"; }

for n in 1 2; do
    write_site $n 1
    echo 'user root; pid nginx.pid; error_log error.log; events {} http { access_log off; include shared/*.site; }' \
        >/run/lb$n/nginx.conf
    ip netns exec lb$n nginx -p /run/lb$n -c /run/lb$n/nginx.conf
done
mkdir /run/lb1/shared/{private,.git}
(umask 077 && echo secret >/run/lb1/shared/private/key)
echo index >/run/lb1/shared/.git/index
ln -s a.site /run/lb1/shared/link

create files --nginx
join 2 member 2
for n in 1 2; do at $n files trust lb1 lb2 --path /mnt --yes >/dev/null; done
for version in 1 2 3; do
    wait_for at 1 status
    write_site 1 $version
    at 1 files push >/dev/null
done
for n in 1 2; do tar --create --file "$out/files/lb$n/mnt.tar" --directory /run/lb$n/shared .; done
wait_for at 1 status
finish
