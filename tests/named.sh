#!/usr/bin/env bash
# named.sh TARGET [NAME]: runs `make TARGET NAME=…` for the targets bench, fuzz, lab and recipe. The name `list` prints the names.
# To add one, add a case below. Its text after ## appears in that list, and `make check-release` runs it too.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${1:?usage: named.sh TARGET [NAME]} name=${2-}
read -ra cargo <<<"${CARGO:-cargo}"

list() {
    local each text
    sed -n "s/^    '$target \(.*\)') ## /\1 /p" tests/named.sh | while read -r each text; do printf '%-11s %s\n' "$each" "$text"; done
}

# Prints a command and runs it, as make does.
run() {
    echo "$*"
    "$@"
}
need() { bash -c '. tests/need.sh "$@"' bash "$@"; }
target_directory() { "${cargo[@]}" metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/'; }

# Both build the program, and set `program` to its path.
build_release() {
    run "${cargo[@]}" build --release --locked --bin haclusterd
    program=$(target_directory)/release/haclusterd
}
build_debug() {
    # With --examples, the dependencies have the same features as in the tests, so the program of `make test` is not compiled again.
    run "${cargo[@]}" build --locked --bin haclusterd --examples
    program=$(target_directory)/debug/haclusterd
}

# measure CASE [OPTION...]: runs ignored cases of the lab with the release build. That needs an idle machine.
measure() {
    build_release
    run env LAB_HACLUSTERD="$program" "${cargo[@]}" test --locked --test lab -- --ignored --nocapture "$@"
}
measure_adapter() { run "${cargo[@]}" test --release --locked --test integration -- --ignored --nocapture --exact "$1"; }

# follow_guide [ARGUMENT...]: runs the script in tests/recipes that has this name.
follow_guide() {
    build_debug
    run "tests/recipes/$name.sh" "target/test-$name" "$program" "$@"
}

case "$target $name" in
    # The benchmarks need root, except for `hot`. docs/development/measurements.md has their results.
    'bench all') ## The default: failover, clients and cost; with a variable of failover, only that
        tests/named.sh bench failover
        if [ -z "${BENCH_ROUNDS-}${BENCH_SYSTEM-}${BENCH_FAULT-}" ]; then
            tests/named.sh bench clients
            tests/named.sh bench cost
        fi
        ;;
    'bench failover') ## Each fault beside keepalived, in 25 minutes (BENCH_ROUNDS, BENCH_SYSTEM, BENCH_FAULT)
        measure --exact bench::failover
        ;;
    'bench quick') ## One round of failover, with the results in the target directory
        BENCH_ROUNDS=${BENCH_ROUNDS:-1} tests/named.sh bench failover
        ;;
    'bench clients') ## How long ordinary clients wait, in 6 minutes
        measure bench::felt --test-threads 1
        ;;
    'bench cost') ## The processor time for each packet and connection
        measure bench::cost --test-threads 1
        ;;
    'bench course') ## How long each step of a failover takes
        measure bench::course
        ;;
    'bench scale') ## The cost of more nodes and VIPs (SCALE='NODES VIPS [keepalived]')
        measure bench::scale
        ;;
    'bench busy') ## Whether a busy owner keeps its VIP, beside keepalived
        measure bench::busy
        ;;
    'bench load') ## That, and how late adverts are while processors and disk are busy (LOAD_MINUTES=10)
        tests/named.sh bench busy
        need wrk:wrk
        measure bench::load
        ;;
    'bench finish') ## The cost of connections that outlast a switchover (FINISH_CONNECTIONS=8000)
        measure bench::finish
        ;;
    'bench haproxy') ## A frozen HAProxy, a lost frontend and a closed firewall, beside keepalived, in 9 minutes
        need haproxy:haproxy killall:psmisc
        measure bench::haproxy --test-threads 1
        ;;
    'bench sites') ## Time and memory of the survey of 200 and 2,000 HTTPS sites
        measure bench::nginx_sites --test-threads 1
        ;;
    'bench files') ## A push to three hosts, with 20 to 2,000 sites, 5,000 files and 50 MiB
        measure bench::files --test-threads 1
        ;;
    'bench commands') ## The time of each command and of the status page, with 1, 100 and 1,023 VIPs
        measure bench::commands --test-threads 1
        ;;
    'bench idle') ## The processor time at rest, beside the last release and keepalived, in 8 minutes
        need killall:psmisc
        LAB_LAST_RELEASE=$(tests/released/build.sh --release "${LAST_RELEASE:?run this with make}")
        export LAB_LAST_RELEASE
        measure bench::idle
        ;;
    'bench planned') ## Slow pages lost in planned switchovers, beside keepalived
        measure bench::planned
        ;;
    'bench routed') ## How soon clouds and BGP routers follow a new owner
        measure bench::routed
        ;;
    'bench services') ## Load balancing beside keepalived, in a virtual machine that runs in real time
        [ -n "${VM_KERNEL-}" ] || run tests/vm/build.sh
        build_release
        run env LAB_HACLUSTERD="$program" VM_KERNEL="${VM_KERNEL:-$(tests/vm/build.sh -p)}" "${cargo[@]}" test --locked \
            --config 'target."cfg(all())".runner = "tests/vm/run.sh"' --test lab -- --ignored --nocapture bench::services
        ;;
    'bench hot') ## The time and memory of functions that run for every packet
        run "${cargo[@]}" bench --locked --package haclusterd-benches
        ;;
    'bench announce') ## How soon neighbors learn the new owner while frames are lost
        measure_adapter kernel::announce::time_until_neighbor_caches_are_correct
        ;;
    'bench fence') ## How long before the end of its lease a stopped process stops answering
        measure_adapter fence::stopped::measure_precision
        ;;

    'fuzz parsers') ## The default: each parser of untrusted data, one after the other (FUZZ_SECONDS=600, PARSER)
        run env FUZZ_SECONDS="${FUZZ_SECONDS:-600}" tests/run.sh -v "^haclusterd fuzz::tests::${PARSER-}"
        ;;
    'fuzz guided') ## The same, guided by code coverage; needs a C++ compiler (FUZZ_SECONDS=3600, PARSER)
        # shellcheck disable=SC2086 # several words
        run tests/fuzz/run.sh ${PARSER-}
        ;;
    'fuzz mutations') ## Random mistakes in keepalived.conf, beside keepalived (MUTATIONS=4000, MUTATION_SEED)
        run env MUTATIONS="${MUTATIONS:-4000}" tests/run.sh -v '^integration keepalived::(mutation|values)'
        ;;

    # The lab needs root.
    'lab all') ## The default: the cases of the whole program on several hosts, without those of long.txt
        # Those load large rulesets or take the whole machine, so others would fail beside them.
        run tests/run.sh --first --more '^lab '
        ;;
    'lab nemesis') ## Random faults or sites (NEMESIS_SECONDS=600; tests/README.md has more variables)
        case ${NEMESIS_SITES-} in
            '') set -- '^lab nemesis::random_faults_cause_no_second_owner$' ;;
            plain) set -- '^lab sites::verdict_matches_the_client_on_random_sites$' ;;
            balanced) set -- --vm '^lab sites::verdict_matches_the_client_with_balance_in_virtual_time$' ;;
            *) echo "NEMESIS_SITES: write plain or balanced" >&2; exit 2 ;;
        esac
        run env NEMESIS_SEED="${NEMESIS_SEED:-$(shuf -i 0-999999 -n 1)}" NEMESIS_SECONDS="${NEMESIS_SECONDS:-600}" tests/run.sh -v "$@"
        ;;
    'lab old-kernel') ## The main cases on Linux 5.10, in qemu (CASES: parts of other cases' names)
        cases='hosts:: failures::three_hosts::daemon failures::three_hosts::host failures::three_hosts::harmless
            finishing::connections_survive_a_restart cases::fence_is_restored cases::ipv4_and_ipv6 finishing::connections_survive_several finishing::download clients::waiting'
        # shellcheck disable=SC2086 # several words
        run "${cargo[@]}" test --locked --config 'target."cfg(all())".runner = "tests/vm/old-kernel.sh"' --test lab -- \
            --test-threads 1 ${CASES-$cases}
        ;;
    'lab guest') ## Pauses of a Debian guest in qemu that owns the VIP (PAUSES='1 2 10 100', in seconds)
        # On an emulated processor, the debug build leaves nginx no time.
        build_release
        # shellcheck disable=SC2086 # several words
        run tests/guest/run.sh target/lab-guest "$program" ${PAUSES-}
        ;;
    'lab nginx') ## Faults of nginx and its host, beside keepalived
        measure --exact compare::nginx_faults_compared_with_keepalived
        ;;
    'lab vrrp') ## Takeovers, jitter and 255 virtual routers, beside keepalived (VRRP_MINUTES=1)
        measure vrrp::bench:: --test-threads 1
        ;;

    # The recipes run the guide's steps and the files of deploy/ with the real programs. They need root, and download to target/.
    'recipe ansible') ## The Ansible role on three containers with systemd; needs Docker and PyPI
        need mmdebstrap:mmdebstrap ssh-keygen:openssh-client python3:python3-venv
        build_release
        last_release=$(tests/released/build.sh "${LAST_RELEASE:?run this with make}")
        run tests/ansible/run.sh target/test-ansible "$program" "$last_release"
        ;;
    'recipe aws') ## The module for AWS, with moto; needs PyPI and micromamba
        build_debug
        run tests/aws/run.sh target/test-aws "$program"
        ;;
    'recipe certbot') ## Shared files under systemd, with certbot and a test CA; needs PyPI
        build_debug
        for certbot in ${CERTBOT:-debian newest}; do
            run env UNITS_CASE=certbot CERTBOT="$certbot" tests/units.sh "$program"
        done
        ;;
    'recipe cloud') ## Requests against the vendors' API models, the probe for load balancers, and OpenStack; needs PyPI
        build_debug
        requests=$PWD/target/cloud-requests.jsonl
        rm -f "$requests"
        run env CLOUD_REQUESTS="$requests" tests/run.sh '^lab cloud::'
        run env CLOUD_REQUESTS="$requests" tests/cloud/run.sh target/test-cloud "$program"
        run tests/recipes/openstack.sh target/test-openstack "$program"
        ;;
    'recipe compose') ## A proxy in Docker, on two hosts; needs micromamba (NETWORKS: host or published)
        # shellcheck disable=SC2086 # several words
        follow_guide ${NETWORKS-}
        ;;
    'recipe dashboard') ## The Grafana dashboard, its queries and the alerts; needs PyPI
        run python3 -m venv target/test-dashboard
        run target/test-dashboard/bin/pip install --quiet --disable-pip-version-check 'grafana-foundation-sdk==1769699379!11.6.0' promql-parser
        run target/test-dashboard/bin/python tests/dashboard.py
        need promtool:prometheus
        run python3 tests/prometheus.py
        ;;
    'recipe docker') ## The container images, with two nodes and a witness; needs Docker
        run "${cargo[@]}" build --release --locked -p haclusterd -p vipclient
        run tests/docker.sh "$(target_directory)"
        ;;
    'recipe files') ## The shared files of HAProxy, Caddy, Unbound and nginx under Compose, with systemd; needs micromamba (SERVICES: only these)
        build_debug
        for service in ${SERVICES:-haproxy caddy unbound compose}; do
            run env UNITS_CASE=files SERVICE="$service" tests/units.sh "$program"
        done
        ;;
    'recipe firewalls') ## Three nodes under firewalld, ufw and Docker (FIREWALLS: only these)
        build_debug
        # shellcheck disable=SC2086 # several words
        run tests/firewalls.sh target/test-firewalls "$program" ${FIREWALLS-}
        ;;
    'recipe haproxy') ## HAProxy under systemd
        build_debug
        run env UNITS_CASE=haproxy tests/units.sh "$program"
        ;;
    'recipe kubernetes') ## The Kubernetes API server; needs micromamba
        follow_guide
        ;;
    'recipe patroni') ## PostgreSQL with Patroni
        follow_guide
        ;;
    'recipe prometheus') ## The alerts, with the metrics of real daemons
        follow_guide
        ;;
    'recipe rpm') ## dnf swaps a stand-in for Red Hat's keepalived with haclusterd-keepalived, and back
        build_debug
        run env UNITS_CASE=rpm tests/units.sh "$program"
        ;;

    *' list')
        list
        ;;
    *)
        echo "make $target: expected one of these names in NAME, got \"$name\"" >&2
        list >&2
        exit 2
        ;;
esac
