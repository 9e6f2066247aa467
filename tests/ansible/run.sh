#!/usr/bin/env bash
# `make recipe NAME=ansible`: the role of deploy/ansible on three hosts with systemd and sshd, which are containers of this
# machine. Usage: run.sh DIRECTORY-FOR-WHAT-IS-KEPT HACLUSTERD HACLUSTERD-OF-THE-LAST-RELEASE
set -euo pipefail
kept=$(realpath -m "$1") program=$(realpath "$2") last_release=$(realpath "$3")
cd "$(dirname "$0")/../../deploy/ansible"
hosts=(lb1 lb2 wit1)

for tool in docker:docker.io mmdebstrap:mmdebstrap ssh-keygen:openssh-client python3:python3-venv; do
    command -v "${tool%:*}" >/dev/null || { echo "${tool%:*} is missing: apt-get install ${tool#*:}" >&2; exit 1; }
done
mkdir -p "$kept"
if [ ! -x "$kept/venv/bin/ansible-lint" ]; then
    python3 -m venv "$kept/venv"
    "$kept/venv/bin/pip" install --quiet --disable-pip-version-check ansible-core==2.19.15 ansible-lint==26.11.0
fi
if [ ! -f "$kept/host.tar" ]; then
    echo "making a host with systemd"
    packages=systemd-sysv,dbus,python3,python3-apt,openssh-server,nftables,iproute2,nginx-light
    mmdebstrap --quiet --format=tar --variant=minbase --include=$packages bookworm "$kept/host.tar.new"
    mv "$kept/host.tar.new" "$kept/host.tar"
fi

name=haclusterd-test-$$ tmp=$(mktemp -d)
clean() {
    docker rm --force --volumes "${hosts[@]/#/$name-}" || true
    docker network rm "$name" || true
    docker rmi "$name" || true
    rm -r "$tmp"
}
trap 'clean >/dev/null 2>&1' EXIT

docker import "$kept/host.tar" "$name" >/dev/null
docker network create --subnet 10.86.0.0/24 "$name" >/dev/null
ssh-keygen -q -t ed25519 -N '' -f "$tmp/key"
for i in 0 1 2; do
    host=$name-${hosts[i]}
    docker create --name "$host" --network "$name" --ip "10.86.0.1$((i + 1))" --tmpfs /run --tmpfs /tmp \
        --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_NICE --cap-add IPC_LOCK --cap-add SYS_PTRACE \
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined --volume /sys/fs/cgroup:/sys/fs/cgroup \
        --env container=docker --stop-signal SIGRTMIN+3 "$name" /sbin/init >/dev/null
    docker start "$host" >/dev/null
    docker exec "$host" mkdir -p /root/.ssh
    docker cp -q "$tmp/key.pub" "$host:/root/.ssh/authorized_keys"
done
at() { docker exec "$name-$1" "${@:2}"; }
for host in "${hosts[@]}"; do
    until at "$host" systemctl --quiet is-active ssh 2>/dev/null; do sleep 0.2; done
done

# The inventory of the documentation, but for where things are.
sed 's/10\.0\.0\./10.86.0./; s/^    haclusterd_package:.*/    haclusterd_binary: "{{ program }}"/' \
    inventory.yml >"$tmp/inventory.yml"
cp "$program" "$tmp/haclusterd"
export PATH=$kept/venv/bin:$PATH PYTHONWARNINGS=ignore
export ANSIBLE_HOST_KEY_CHECKING=False ANSIBLE_PYTHON_INTERPRETER=auto_silent
play() {
    ansible-playbook -i "$tmp/inventory.yml" -u root --private-key "$tmp/key" -e program="$tmp/haclusterd" "$@" |
        tee "$tmp/log"
}
step() { printf '\n== %s\n' "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
changed() { sed -n 's/.* changed=\([0-9]*\) .*/\1/p' "$tmp/log" | paste -sd ' '; }
owner() { at lb1 haclusterd status -o json | sed -n 's/.*"owner": "\(.*\)".*/\1/p'; }
term() { at lb1 haclusterd status -o json | grep -A 20 '"name": "web"' | sed -n 's/.*"term": \([0-9]*\).*/\1/p'; }

step "ansible-lint"
ansible-lint --offline -q

step "a removed variable stops the run"
play site.yml -e haclusterd_issuer=lb2 && fail "the run has ignored haclusterd_issuer"
grep -q 'Rename it to .haclusterd_first' "$tmp/log" || fail "the message lacks the present name"
[ "$(changed)" = 0 ] || fail "the run changed something"

step "on empty hosts: --check, then the cluster"
play site.yml --check
play site.yml
at lb1 haclusterd status
[ "$(owner)" = lb1 ] || fail "lb1 does not own the VIP"
grep -q 'hacl1\.' "$tmp/log" && fail "a token was shown"

step "again: nothing to do"
play site.yml
[ "$(changed)" = "0 0 0" ] || fail "the second run changed something"

step "another setting: a reload"
before=$(term)
sed -i 's/kind = "nginx"/&\n      fall = 3/' "$tmp/inventory.yml"
play site.yml
[ "$(changed)" = "2 2 0" ] || fail "not just the file and its reload, on two hosts"
[ "$(term)" = "$before" ] || fail "the VIP has moved"

step "a rollback to the last release: restarts, in which the VIP stays"
cp "$last_release" "$tmp/haclusterd"
play site.yml
[ "$(changed)" = "2 2 2" ] || fail "not just the program and a restart"
[ "$(term)" = "$before" ] || fail "the VIP has moved"

step "an upgrade and one more VIP: restarts, in which the first VIP stays"
cp "$program" "$tmp/haclusterd"
sed -i 's/haclusterd_config: |/&\n      [[vip]]\n      addresses = ["10.86.0.101\/24"]\n/' "$tmp/inventory.yml"
play site.yml
[ "$(changed)" = "4 4 4" ] || fail "not just the program, the file, its reload and a restart"
[ "$(term)" = "$before" ] || fail "the VIP has moved"

step "a change by hand stays, and the inventory still counts"
at lb2 haclusterd vip add 10.86.0.102/24 --name api
sed -i 's/name = "web"/&\n      preempt_delay = "3s"/' "$tmp/inventory.yml"
play site.yml
at wit1 haclusterd settings show | grep -c -e '"api"' -e '"3s"' | grep -qx 2 || fail "the settings lack one of the changes"

step "a conflict stops the run"
at lb2 env EDITOR="sed -i s/3s/4s/" haclusterd settings edit
sed -i 's/"3s"/"5s"/' "$tmp/inventory.yml"
play site.yml && fail "the run has hidden the conflict"
grep -q '5s.*4s' "$tmp/log" || fail "the message lacks the values"
sed -i 's/"5s"/"4s"/' "$tmp/inventory.yml"

step "other timers: one restart of each node"
sed -i 's/haclusterd_config: |/&\n      [cluster]\n      profile = "wan"\n/' "$tmp/inventory.yml"
play site.yml
at lb2 haclusterd config show | grep -q '^lease = "2s" *# cluster settings' || fail "the timers are not in force"

step "a node that the cluster needs does not leave"
at lb2 systemctl stop haclusterd
if play leave.yml -e node=lb1; then fail "lb1 has left although lb2 was down"; fi
at lb1 systemctl is-active --quiet haclusterd || fail "the daemon of lb1 was stopped"
at lb2 systemctl start haclusterd
play site.yml

step "the first node leaves"
play leave.yml -e node=lb1
at lb2 haclusterd members
at lb2 haclusterd members --state left | grep -q lb1 || fail "lb1 has not left"
step "and joins the same cluster again"
play site.yml
at lb2 haclusterd members --state alive | grep -q lb1 || fail "lb1 has not joined"
echo "all is well"
