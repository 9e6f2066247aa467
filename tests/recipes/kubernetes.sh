#!/usr/bin/env bash
# kubernetes.sh DIRECTORY HACLUSTERD: tests the recipe for the Kubernetes API server, with etcd, kubeadm's certificates and kubectl.
# These programs are installed in DIRECTORY, from conda-forge. `make recipe NAME=kubernetes` runs this.
set -euo pipefail
# shellcheck source=tests/recipes/lab.sh
. "$(dirname "$0")/lab.sh"
recipe="The Kubernetes API server" vip=10.0.0.100 version=1.34.3

if [ "$(cat "$programs/installed" 2>/dev/null)" != "$version" ]; then
    command -v micromamba >/dev/null || fail "micromamba is missing; it installs Kubernetes from conda-forge (see tests/README.md)"
    echo "installing Kubernetes $version and etcd from conda-forge into $programs"
    rm -rf "$programs/env"
    micromamba create --quiet --yes --root-prefix "$programs/cache" --prefix "$programs/env" --override-channels --channel conda-forge \
        "kubernetes-server=$version" "kubernetes-client=$version" etcd
    echo "$version" >"$programs/installed"
fi
enter_lab
PATH=/run/programs/env/bin:$PATH

# Runs a phase of `kubeadm init` with the VIP as the endpoint.
kubeadm_phase() {
    quietly_at "$1" kubeadm init phase "${@:2}" --kubernetes-version "$version" --control-plane-endpoint "$vip:6443" \
        --apiserver-advertise-address "$(address "$1")" >>"$1/log/kubeadm" 2>&1
}

start_apiserver() {
    local pki=/etc/kubernetes/pki
    start "$1" apiserver kube-apiserver --advertise-address "$(address "$1")" --etcd-servers http://127.0.0.1:2379 \
        --authorization-mode Node,RBAC --client-ca-file $pki/ca.crt --service-cluster-ip-range 10.96.0.0/12 \
        --tls-cert-file $pki/apiserver.crt --tls-private-key-file $pki/apiserver.key \
        --service-account-issuer https://kubernetes.default.svc.cluster.local \
        --service-account-key-file $pki/sa.pub --service-account-signing-key-file $pki/sa.key
}

export KUBECONFIG=/run/lab/lb1/etc/kubernetes/super-admin.conf
# kubectl only knows the VIP, and verifies the server's certificate.
kubectl() { quietly_at client kubectl --request-timeout 2s "$@"; }

# Creates one object after the other. Appends the time and the name of each to `written`.
write() {
    local name
    until [ -e stop ]; do
        name=at-$(now_ms)
        if kubectl create configmap "$name" >/dev/null 2>>client/log/kubectl; then
            echo "$(now_ms) $name" >>written
        fi
        sleep 0.1
    done
}
has_written() { [ "$(wc -l <written)" -ge "$1" ]; }
writes_go_on() { wait_for has_written $(($(wc -l <written) + 5)); }
start_writer() { rm -f stop; : >written; : >client/log/kubectl; write & writer=$!; writes_go_on; }
stop_writer() {
    writes_go_on
    touch stop
    wait "$writer"
    wait_for kubectl get configmaps -o name
    kubectl get configmaps -o name | cut -d / -f 2 >stored
    if cut -d ' ' -f 2 written | grep -vxFf stored; then
        fail "these objects were created, but are lost"
    fi
    echo "kubectl: longest gap $(longest_gap written), $(wc -l <client/log/kubectl) lines of errors"
}
has_left() { [ -n "$(holders $vip)" ] && ! holders $vip | grep -qx "$1"; }
watch_objects() {
    quietly_at client timeout 120 kubectl get configmaps --watch -o name >watched 2>client/log/watch || true
    touch watch-ended
}
watch_shows() { kubectl create configmap "$1" && wait_for grep -qx "configmap/$1" watched; }

create_cluster "A cluster for other programs"
say "Following the recipe before any API server runs"
for host in "${hosts[@]}"; do follow "$host" "$recipe" 1; done
follow lb1 "$recipe" 2
wait_for has_left none

kubeadm_phase lb1 certs all
kubeadm_phase lb1 kubeconfig super-admin
for host in lb2 lb3; do
    mkdir -p "$host/etc/kubernetes/pki"
    cp lb1/etc/kubernetes/pki/{ca,sa}.* "$host/etc/kubernetes/pki"
    kubeadm_phase "$host" certs apiserver
done
for host in "${hosts[@]}"; do start_etcd "$host"; done

first=$(running_hosts | grep -vxF "$(holders $vip)" | tail -n 1)
say "The first API server starts on $first, and the VIP moves there"
start_apiserver "$first"
wait_for is_held_by $vip "$first"
wait_for kubectl get namespace default

say "The other API servers start"
for host in "${hosts[@]}"; do [ "$host" = "$first" ] || start_apiserver "$host"; done
wait_for all_are_ok
at lb1 haclusterd members

owner=$(holders $vip)
say "$owner, the owner, goes into standby: a watch ends at once, so that its client can connect again"
watch_objects &
watch_shows before-standby
start_writer
follow "$owner" "$recipe" 3
wait_for has_left "$owner"
within 5 test -e watch-ended
watch_objects &
watch_shows after-standby
stop_writer
signal client TERM '^kubectl get configmaps --watch'
at "$owner" haclusterd unstandby
wait_for all_are_ok

owner=$(holders $vip)
say "The API server of $owner, the owner, crashes"
start_writer
signal "$owner" KILL ^kube-apiserver
within 15 has_left "$owner"
stop_writer
at "$owner" haclusterd members | tee members
grep -q "^$owner.*apiserver" members || fail "members does not name the failed check"
start_apiserver "$owner"
wait_for all_are_ok

owner=$(holders $vip)
say "$owner, the owner, loses its power"
start_writer
power_off "$owner"
within 15 has_left "$owner"
stop_writer

say "$owner starts again"
power_on "$owner"
at "$owner" systemctl start haclusterd
start_etcd "$owner"
start_apiserver "$owner"
wait_for all_are_ok

owner=$(holders $vip)
say "etcd hangs on all hosts: the VIP stays on $owner"
term=$(quietly_at lb1 haclusterd status -o json | jq '.vips[0].term')
all_have_failed() { quietly_at lb1 haclusterd members -o json | jq -e 'all(.members[]; .health == "failed")'; }
for host in "${hosts[@]}"; do signal "$host" STOP ^etcd; done
wait_for all_have_failed
at lb1 haclusterd status || true
status_has lb1 ".vips[0].term == $term" || fail "the VIP has moved"
for host in "${hosts[@]}"; do signal "$host" CONT ^etcd; done
wait_for all_are_ok
wait_for kubectl get namespace default
at lb1 haclusterd events --all
say "The recipe works"
