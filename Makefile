# All commands for developers. `make help` lists the usual ones, and tests/README.md explains them.
.PHONY: $(shell sed -n 's/^\([a-z][a-z -]*\):.*/\1/p' Makefile)

CARGO ?= cargo
# Cargo's target directory.
TARGET = $$($(CARGO) metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
# With --examples, the dependencies have the same features as in the tests, so the program of `make test` is not compiled again.
BUILD_DEBUG = $(CARGO) build --locked --bin haclusterd --examples

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-13s %s\n", $$1, $$2 }' Makefile
	@echo 'One test: tests/run.sh -v NAME. More targets: tests/README.md'

# Starts three hosts with nginx and one VIP, and breaks them. As root, installs missing programs.
# SUDO=sudo: builds as this user, and runs as root. That is for systems that restrict user namespaces.
# Records the last failover in target/demo.svg. README shows a copy of it, docs/demo.svg.
demo: ## Start three hosts, and break them
	@command -v $(firstword $(CARGO)) >/dev/null || \
	{ echo 'cargo is missing: install Rust from https://rustup.rs; if only sudo lacks it, run: make demo SUDO=sudo' >&2; exit 1; }
	$(SUDO) tests/demo-check.sh cc:gcc
	$(CARGO) build --profile demo -p haclusterd -p vipclient
	$(SUDO) tests/demo.sh $(TARGET)/demo

test: ## Test the features and the rules of the protocol (root)
	tests/run.sh

test-more: ## Run the other cases of the lab, and further seeds (root)
	tests/run.sh --more

# Runs `cargo test` as an ordinary user, with the test programs that `make test` has built. The simulation and the model compute
# the same for any user, so only those of their tests that use files are repeated.
TEST_AS_USER = $(CARGO) test --locked --no-fail-fast --config 'target."cfg(all())".runner = "tests/as-user.sh"'
test-user:
	$(TEST_AS_USER) --lib --test conformance
	$(TEST_AS_USER) --test sim --test model -- traces:: words:: replayed_input
	$(TEST_AS_USER) --doc

test-vm: vm-kernel ## Count milliseconds in virtual time, and test IPVS and VRF; builds a kernel once (root)
	tests/run.sh --vm

test-long: sim model vm-kernel ## Run large sizes and long random runs (root)
	tests/run.sh --long
	tests/run.sh --long --vm

# Takes hours, and continues where it was interrupted. TARGETS: only these, even if they have a result.
check-release: ## Run all tests and benchmarks that this machine can run (root)
	@exec tests/check-release.sh $(TARGETS)

reference: ## Rewrite the generated pages of docs/reference
	WRITE_REFERENCE=1 $(CARGO) test --workspace --exclude haclusterd-benches --locked --lib ::reference::

fmt:
	$(CARGO) fmt --all --check

shellcheck:
	tests/shellcheck.sh

# Clippy's --all-targets would leave out `lab` and `integration`, even beside --test.
lint: fmt shellcheck deny ## Check the formatting, scripts, dependencies and links, and run clippy
	tests/ruff.sh
	tests/cloud-init.sh
	tests/package-files.sh
	bash -c '. tests/need.sh cc:gcc'
	$(CARGO) clippy --workspace --lib --bins --examples --benches --test '*' --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps --document-private-items --locked

# Parts of `make test` and `make test-more`. To run a single test: tests/run.sh NAME
unit: ## Run the tests of single files and adapters (root)
	tests/run.sh '^(haclusterd|haclusterd_engine|haclusterd_journal|haclusterd_proto|keepalived_conf|vipclient|conformance|integration) '

# Tests the engine with random sequences of events. SEEDS: their number. SIM_SEED: runs only this one, and prints its log.
sim: ## Simulate 1,000 random sequences of events
	SIM_SEEDS=$(or $(SEEDS),1000) tests/run.sh -v '^sim '

# Tests the ownership protocol with every sequence of events, up to MODEL_STATES states, and without each of its rules.
model:
	MODEL_STATES=$${MODEL_STATES:-2000000} tests/run.sh -v '^model '

# Tests the whole program on several hosts, also with random faults.
lab:
	tests/run.sh '^lab '

# Builds the last release once. With VM_KERNEL, also runs the cases that need virtual time.
LAST_RELEASE = 7ba19eb
lab-releases: ## Test clusters that also have nodes of the last release (root)
	tests/released/build.sh $(LAST_RELEASE)
	tests/run.sh '^lab releases::mixed::'
	$(if $(VM_KERNEL),tests/run.sh --vm '^lab releases::mixed::site_of')

# Runs the lab's main cases on Linux 5.10, in qemu. CASES: parts of other cases' names.
CASES = hosts:: failures::three_hosts::daemon failures::three_hosts::host failures::three_hosts::harmless \
	cases::fence_is_restored cases::ipv4_and_ipv6 finishing::connections_survive_several finishing::download clients::waiting
lab-old-kernel:
	$(CARGO) test --locked --config 'target."cfg(all())".runner = "tests/vm/old-kernel.sh"' --test lab -- --test-threads 1 $(CASES)

# Stops a Debian guest in qemu that owns the VIP, in a pair and among three hosts. Needs root. PAUSES: the times in seconds (1 2 10 100).
# Uses the release build: on an emulated processor, the debug build leaves nginx no time.
lab-guest:
	$(CARGO) build --release --locked --bin haclusterd
	tests/guest/run.sh target/$@ $(TARGET)/release/haclusterd $(PAUSES)

# Builds the kernel for tests in virtual time, once. Takes 15 minutes on two cores. VM_KERNEL: use this one instead.
vm-kernel:
	$(if $(VM_KERNEL),,tests/vm/build.sh)

# Injects random faults for longer than `make lab`. NEMESIS_SECONDS (600), NEMESIS_SEED, NEMESIS_NODES (2 to 5).
# NEMESIS_QUIET=loss5, loss20 or load: packet loss or busy processors instead of faults.
# NEMESIS_SITES=plain or balanced: random sites instead, on which the verdict of `status` must match a client.
NEMESIS_TEST_ = nemesis::random_faults_cause_no_second_owner
NEMESIS_TEST_plain = sites::verdict_matches_the_client_on_random_sites
NEMESIS_TEST_balanced = sites::verdict_matches_the_client_with_balance_in_virtual_time
lab-nemesis:
	NEMESIS_SEED=$${NEMESIS_SEED:-$$(shuf -i 0-999999 -n 1)} NEMESIS_SECONDS=$${NEMESIS_SECONDS:-600} \
	tests/run.sh -v $(if $(filter balanced,$(NEMESIS_SITES)),--vm) '^lab $(or $(NEMESIS_TEST_$(NEMESIS_SITES)),$(error NEMESIS_SITES: write plain or balanced))$$'

# NEMESIS_SECONDS (3600), NEMESIS_SEED and NEMESIS_FAULTS: as above. AGAINST: the commit of a release, to compare with that instead.
# Uses the debug build, which can choose the fence's layout.
lab-compare: ## Compare what clients suffer with keepalived, on random sites, for an hour (root)
	$(if $(AGAINST),tests/released/build.sh $(AGAINST))
	tests/run.sh '^lab sites::versus::known'
	bash -c '. tests/need.sh conntrackd:conntrackd dnsmasq:dnsmasq-base'
	NEMESIS_SEED=$${NEMESIS_SEED:-$$(shuf -i 0-999999 -n 1)} NEMESIS_SECONDS=$${NEMESIS_SECONDS:-3600} \
	$(CARGO) test --workspace --exclude haclusterd-benches --locked --test lab -- --exact sites::versus::random_rounds --ignored --nocapture

# Compares haclusterd with keepalived when nginx or its host fails. Takes some minutes. Needs keepalived and curl.
COMPARISON = compare::nginx_faults_compared_with_keepalived
lab-nginx:
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd \
	$(CARGO) test --locked --test lab -- --exact $(COMPARISON) --ignored --nocapture

# Compares virtual routers with those of keepalived: takeover times, jitter of adverts (for VRRP_MINUTES, 1), and 255 virtual routers.
# Uses the release build. Run it on an idle machine.
lab-vrrp:
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd \
	$(CARGO) test --locked --test lab vrrp::bench:: -- --ignored --nocapture --test-threads 1

# Tests the container images with two nodes, a witness, and a client that sends requests all the time. Needs docker.
test-docker:
	$(CARGO) build --release --locked -p haclusterd -p vipclient
	tests/docker.sh $(TARGET)

# Compares haclusterd with keepalived for each fault, in about 25 minutes, and writes the results to docs/development/benchmarks.
# BENCH_ROUNDS (20). BENCH_SYSTEM, BENCH_FAULT: part of a name. `bench-quick` runs one round, and writes to the target directory.
# Uses the release build. Run it on an idle machine. Needs keepalived.
bench-quick: export BENCH_ROUNDS = 1
bench bench-quick:
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd \
	$(CARGO) test --locked --test lab bench::failover -- --exact --ignored --nocapture
	$(if $(BENCH_ROUNDS)$(BENCH_SYSTEM)$(BENCH_FAULT),,$(MAKE) bench-clients bench-cost)

# The other parts of `make bench`. bench-clients: how long ordinary clients wait, in about 6 minutes. bench-cost: the processor time
# for each packet and connection.
bench-clients bench-cost:
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd \
	$(CARGO) test --locked --test lab $(if $(filter bench-cost,$@),bench::cost,bench::felt) -- --ignored --nocapture --test-threads 1

# bench-course: how long each step of a failover takes.
# bench-scale: the cost of more nodes and VIPs. SCALE='NODES VIPS [keepalived]': only this size.
# bench-busy: whether a busy owner keeps its VIP, compared with keepalived.
# bench-load: that, and how late adverts are while the processors and the disk are busy, for LOAD_MINUTES (10).
# bench-finish: the cost of connections that outlast a switchover. FINISH_CONNECTIONS (8000).
# bench-planned: slow pages lost in planned switchovers, compared with keepalived.
# bench-routed: how soon clouds and BGP routers follow a new owner.
bench-load: bench-busy
bench-course bench-scale bench-busy bench-load bench-finish bench-planned bench-routed:
	$(if $(filter bench-load,$@),bash -c '. tests/need.sh wrk:wrk')
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd \
	$(CARGO) test --locked --test lab $(subst -,::,$@) -- --ignored --nocapture

# Compares load balancing with keepalived, in a virtual machine that runs in real time.
bench-services: vm-kernel
	$(CARGO) build --release --locked --bin haclusterd
	LAB_HACLUSTERD=$(TARGET)/release/haclusterd VM_KERNEL=$${VM_KERNEL:-$$(tests/vm/build.sh -p)} \
	$(CARGO) test --locked --config 'target."cfg(all())".runner = "tests/vm/run.sh"' --test lab bench::services -- --ignored --nocapture

# Measures the time and memory of functions that run for every packet.
bench-hot:
	$(CARGO) bench --locked --package haclusterd-benches

# Measures how soon neighbors learn the new owner while frames are lost, with and without a request to each neighbor.
bench-announce:
	$(CARGO) test --release --locked --test integration kernel::announce::time_until_neighbor_caches_are_correct -- --exact --ignored --nocapture

# Measures how long before the end of its lease a stopped process stops answering.
bench-fence:
	$(CARGO) test --release --locked --test integration fence::stopped::measure_precision -- --exact --ignored --nocapture

# Breaks one rule of the ownership protocol after the other. The tests must notice each one. RULE: only rules whose name matches.
mutants:
	tests/mutants/run.sh '$(RULE)'

# Compares messages and values with those of keepalived, for all fixtures and for random mistakes. MUTATIONS (4000), MUTATION_SEED.
mutations:
	MUTATIONS=$${MUTATIONS:-4000} tests/run.sh -v "^integration keepalived::(mutation|values)"

# Tests each parser of untrusted data for FUZZ_SECONDS (600), one after the other. PARSER: only this one.
fuzz:
	FUZZ_SECONDS=$${FUZZ_SECONDS:-600} tests/run.sh -v "^haclusterd fuzz::tests::$(PARSER)"

# Like `make fuzz`, but guided by code coverage. FUZZ_SECONDS (3600). Installs cargo-fuzz. Needs a C++ compiler.
fuzz-guided:
	tests/fuzz/run.sh $(PARSER)

# Validates the requests to the fake clouds with the vendors' API models. Tests the calls to AWS with an emulator by other authors,
# the probe for load balancers, and the recipe for OpenStack on OVN. Needs root, nginx and PyPI.
test-cloud:
	$(BUILD_DEBUG)
	rm -f target/cloud-requests.jsonl
	CLOUD_REQUESTS=$$PWD/target/cloud-requests.jsonl tests/run.sh '^lab cloud::'
	CLOUD_REQUESTS=$$PWD/target/cloud-requests.jsonl tests/cloud/run.sh target/test-cloud $(TARGET)/debug/haclusterd
	tests/recipes/openstack.sh target/test-openstack $(TARGET)/debug/haclusterd

# Applies deploy/cloud/aws to moto, boots hosts with its user data, and breaks them. Needs root, PyPI and micromamba.
test-aws:
	$(BUILD_DEBUG)
	tests/aws/run.sh target/$@ $(TARGET)/debug/haclusterd

# Tests the Ansible role on three containers with systemd. Needs docker and PyPI.
test-ansible:
	bash -c '. tests/need.sh mmdebstrap:mmdebstrap ssh-keygen:openssh-client python3:python3-venv'
	$(CARGO) build --release --locked --bin haclusterd
	tests/released/build.sh $(LAST_RELEASE)
	tests/ansible/run.sh target/test-ansible $(TARGET)/release/haclusterd target/released/$(LAST_RELEASE)/haclusterd

# Tests a recipe of the guide with the real programs, which it downloads to target/. Needs root. Kubernetes needs micromamba.
test-patroni test-kubernetes test-certbot test-rsync test-prometheus:
	$(BUILD_DEBUG)
	tests/recipes/$(@:test-%=%).sh target/$@ $(TARGET)/debug/haclusterd

# Follows docs/guide/docker.md with a dockerd on each of two hosts. Needs root and micromamba. NETWORKS: only host or published.
test-compose:
	$(BUILD_DEBUG)
	tests/recipes/compose.sh target/$@ $(TARGET)/debug/haclusterd $(NETWORKS)

# Tests three nodes under firewalld, ufw and Docker, which it unpacks in target/. Needs root. FIREWALLS: only these.
test-firewalls:
	$(BUILD_DEBUG)
	tests/firewalls.sh target/$@ $(TARGET)/debug/haclusterd $(FIREWALLS)

# Checks the licenses and sources of the dependencies, and their advisories if GitHub can be reached.
deny:
	tests/deny.sh

deb: ## Build the Debian packages for this host, in target/dist
	CARGO=$(firstword $(CARGO)) deploy/prerequisites.sh deb
	deploy/release/inventory.py target/packaging
	$(CARGO) build --release --locked --bin haclusterd
	deploy/packaging.sh "$(TARGET)/release/haclusterd"
	rm -rf target/dist
	mkdir target/dist
	version=$$(cat target/packaging/version) arch=$$(dpkg --print-architecture) && \
	deploy/keepalived/build.sh "$$version" target/dist && \
	deploy/debian/build.sh "$(TARGET)/release/haclusterd" "$$arch" "target/dist/haclusterd_$${version}_$$arch.deb"

install: ## Build the Debian package, and install it (root)
	bash -c '. tests/need.sh python3:python3'
	CARGO=$(firstword $(CARGO)) deploy/prerequisites.sh install
	$(MAKE) deb
	apt-get install --yes --reinstall --allow-downgrades ./target/dist/haclusterd_*.deb

# Builds a release in target/dist: packages, static binaries and an APT repository. The top of the script lists its variables.
release:
	deploy/release/build.sh
	deploy/release/sign.sh

# On hosts with systemd, while a client sends requests: upgrades from the last release and rolls back, installs from APT,
# and removes the packages. Also tests the drop-ins of docs/guide/install.md, and replaces keepalived.
TEST_PACKAGE = tests/package.sh $(TARGET)/release target/dist target/released/$(LAST_RELEASE)/haclusterd.deb
test-package: release
	bash -c '. tests/need.sh lintian:lintian'
	lintian --allow-root --fail-on error target/dist/*.deb
	$(CARGO) build --release --locked -p vipclient
	tests/released/build.sh --deb $(LAST_RELEASE)
	$(TEST_PACKAGE)
	PACKAGE_CASE=drop-ins $(TEST_PACKAGE)
	PACKAGE_CASE=keepalived $(TEST_PACKAGE)
	for case in '' drop-ins keepalived; do PACKAGE_SUITE=trixie PACKAGE_CASE=$$case $(TEST_PACKAGE) || exit; done

# Installs the Debian packages on hosts with systemd, with and without nginx and haclusterd-keepalived, and reboots them. Needs root.
test-units:
	$(BUILD_DEBUG)
	tests/units.sh $(TARGET)/debug/haclusterd

# On such hosts, dnf swaps a stand-in for Red Hat's keepalived with the RPM haclusterd-keepalived, and back. Needs root.
test-rpm:
	$(BUILD_DEBUG)
	UNITS_CASE=rpm tests/units.sh $(TARGET)/debug/haclusterd

# Such hosts follow the recipe for HAProxy. Needs root.
test-haproxy:
	$(BUILD_DEBUG)
	UNITS_CASE=haproxy tests/units.sh $(TARGET)/debug/haclusterd

# Validates the Grafana dashboard, and tests its queries and the alerts with two clusters. Needs PyPI.
test-dashboard:
	python3 -m venv target/test-dashboard
	target/test-dashboard/bin/pip install --quiet --disable-pip-version-check 'grafana-foundation-sdk==1769699379!11.6.0' promql-parser
	target/test-dashboard/bin/python tests/dashboard.py
	bash -c '. tests/need.sh promtool:prometheus'
	python3 tests/prometheus.py
