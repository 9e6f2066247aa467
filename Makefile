# All commands for developers. `make help` lists them, and tests/README.md explains them.
.PHONY: $(shell sed -n 's/^\([a-z][a-z -]*\):.*/\1/p' Makefile)

CARGO ?= cargo
# Cargo's target directory.
TARGET = $$($(CARGO) metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
# The commit of the release from which nodes are upgraded, and to which they are rolled back.
export LAST_RELEASE = a70101c

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-13s %s\n", $$1, $$2 }' Makefile
	@echo 'A target with NAME lists its names with NAME=list, as in: make bench NAME=list'
	@echo 'One test: tests/run.sh -v PATTERN. More: tests/README.md'

# Starts three hosts with nginx and one VIP, and breaks them. As root, installs missing programs.
# SUDO=sudo: builds as this user, and runs as root. That is for systems that restrict user namespaces.
# Records the last failover in target/demo.svg. README shows a copy of it, docs/demo.svg.
demo: ## Start three hosts, and break them
	@command -v $(firstword $(CARGO)) >/dev/null || \
	{ echo 'cargo is missing: install Rust from https://rustup.rs; if only sudo lacks it, run: make demo SUDO=sudo' >&2; exit 1; }
	$(SUDO) tests/demo-check.sh cc:gcc
	$(CARGO) build --profile demo -p haclusterd -p vipclient
	$(SUDO) tests/demo.sh $(TARGET)/demo

test: queue ## Test the features and the rules of the protocol (root)
test-more: queue ## Run the other cases of the lab, and further seeds (root)
test-vm: queue ## Count milliseconds in virtual time, and test IPVS and VRF; builds a kernel once (root)
# Builds the last release once. With VM_KERNEL, also runs the cases that need virtual time.
lab-releases: queue ## Test clusters that also have nodes of the last release (root)

# Those of the four that one command names share a queue, because the lab waits while the others compute.
PART.test = --first
PART.test-more = --more
PART.test-vm = --vm
PART.lab-releases = --releases
PARTS = $(strip $(foreach goal,$(MAKECMDGOALS),$(PART.$(goal))))
queue: $(if $(filter --vm,$(PARTS)),vm-kernel)
	$(if $(filter --releases,$(PARTS)),tests/released/build.sh $(LAST_RELEASE))
	tests/run.sh $(PARTS)

# Runs `cargo test` as an ordinary user, with the test programs that `make test` has built. The simulation and the model compute
# the same for any user, so only those of their tests that use files are repeated.
TEST_AS_USER = $(CARGO) test --locked --no-fail-fast --config 'target."cfg(all())".runner = "tests/as-user.sh"'
test-user: ## Run cargo's tests as an ordinary user (root)
	$(TEST_AS_USER) --lib --test conformance
	$(TEST_AS_USER) --test sim --test model -- traces:: words:: replayed_input
	$(TEST_AS_USER) --doc

test-long: sim stories model vm-kernel ## Run large sizes and long random runs (root)
	tests/run.sh --long
	tests/run.sh --long --vm

# Takes hours, and continues where it was interrupted. TARGETS: only these, even if they have a result.
check-release: ## Run all tests and benchmarks that this machine can run (root)
	@exec tests/check-release.sh $(TARGETS)

reference: ## Rewrite the generated pages of docs/reference
	WRITE_REFERENCE=1 $(CARGO) test --workspace --exclude haclusterd-benches --locked --lib ::reference::

# Clippy's --all-targets would leave out `lab` and `integration`, even beside --test.
lint: ## Check the formatting, scripts, dependencies and links, and run clippy
	$(CARGO) fmt --all --check
	tests/shellcheck.sh
	tests/deny.sh
	tests/ruff.sh
	tests/cloud-init.sh
	tests/package-files.sh
	bash -c '. tests/need.sh cc:gcc'
	$(CARGO) clippy --workspace --lib --bins --examples --benches --test '*' --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps --document-private-items --locked

# Parts of `make test` and `make test-more`. To run a single test: tests/run.sh PATTERN
unit: ## Run the tests of single files and adapters (root)
	tests/run.sh '^(haclusterd|haclusterd_engine|haclusterd_files|haclusterd_journal|haclusterd_proto|keepalived_conf|vipclient|conformance|integration) '

# Tests the engine with random sequences of events. SEEDS: their number. SIM_SEED: runs only this one, and prints its log.
sim: ## Simulate 1,000 random sequences of events
	SIM_SEEDS=$(or $(SEEDS),1000) tests/run.sh -v '^sim '

# SEEDS: the number of stories. STORY_SEED: tells only this one, and prints it.
stories: ## Tell 1,000 random stories about shared files
	STORIES=$(or $(SEEDS),1000) $(CARGO) test --locked -p haclusterd-files --test stories -- --nocapture

# Tests the ownership protocol with every sequence of events, up to MODEL_STATES states, and without each of its rules.
model: ## Check the ownership protocol with a model
	MODEL_STATES=$${MODEL_STATES:-2000000} tests/run.sh -v '^model '

# Breaks one rule of the ownership protocol after the other. RULE: only rules whose name matches.
mutants: ## Check that the tests notice each broken rule of the protocol
	bash -c '. tests/need.sh python3:python3 cc:gcc'
	tests/mutants/run.py '$(RULE)'

# tests/named.sh has the commands of these four.
lab: ## Test the whole program on several hosts; NAME: random faults, other kernels and more (root)
	@tests/named.sh lab '$(or $(NAME),all)'

recipe: ## Test the recipe or deployment NAME with the real programs (root)
	@tests/named.sh recipe '$(NAME)'

bench: ## Compare failovers with keepalived; NAME: another measurement (root)
	@tests/named.sh bench '$(or $(NAME),all)'

fuzz: ## Test the parsers with random input; NAME: another method
	@tests/named.sh fuzz '$(or $(NAME),parsers)'

# Builds it once, in 15 minutes on two cores. VM_KERNEL: use this one instead.
vm-kernel: ## Build the kernel for tests in virtual time
	$(if $(VM_KERNEL),,tests/vm/build.sh)

# NEMESIS_SECONDS (3600), NEMESIS_SEED, NEMESIS_FAULTS. AGAINST: the commit of the last release, to compare with that instead.
# Uses the debug build, which can choose the fence's layout.
lab-compare: ## Compare what clients suffer with keepalived, on random sites, for an hour (root)
	$(if $(AGAINST),tests/released/build.sh $(AGAINST))
	tests/run.sh '^lab sites::versus::known'
	bash -c '. tests/need.sh conntrackd:conntrackd dnsmasq:dnsmasq-base'
	NEMESIS_SEED=$${NEMESIS_SEED:-$$(shuf -i 0-999999 -n 1)} NEMESIS_SECONDS=$${NEMESIS_SECONDS:-3600} \
	$(CARGO) test --workspace --exclude haclusterd-benches --locked --test lab -- --exact sites::versus::random_rounds --ignored --nocapture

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

# DESTDIR: puts plain files below this directory. SUDO=sudo: builds as this user, and installs as root.
install: ## Build and install: the Debian package, or plain files without dpkg or with DESTDIR (root)
ifeq ($(if $(DESTDIR),,$(shell command -v dpkg >/dev/null && command -v apt-get)),)
	CARGO=$(firstword $(CARGO)) deploy/prerequisites.sh plain
	$(CARGO) build --release --locked --bin haclusterd
	deploy/packaging.sh "$(TARGET)/release/haclusterd"
	$(SUDO) env DESTDIR="$(DESTDIR)" deploy/install.sh "$(TARGET)/release/haclusterd"
else
	bash -c '. tests/need.sh python3:python3'
	CARGO=$(firstword $(CARGO)) deploy/prerequisites.sh install
	$(MAKE) deb
	$(SUDO) apt-get install --yes --reinstall --allow-downgrades ./target/dist/haclusterd_*.deb
endif

uninstall: ## Remove the plain files of make install; configuration and state stay (root)
	$(SUDO) env DESTDIR="$(DESTDIR)" deploy/install.sh --remove

# The top of the script lists its variables.
release: ## Build packages, static binaries and an APT repository, in target/dist
	deploy/release/build.sh
	deploy/release/sign.sh

# On hosts with systemd, while a client sends requests: upgrades from the last release and rolls back, installs from APT,
# and removes the packages. Also tests the drop-ins of docs/guide/install.md, and replaces keepalived.
TEST_PACKAGE = tests/package.sh $(TARGET)/release target/dist target/released/$(LAST_RELEASE)/haclusterd.deb
test-package: release ## Test the packages of a release under systemd (root)
	bash -c '. tests/need.sh lintian:lintian'
	lintian --allow-root --fail-on error target/dist/*.deb
	$(CARGO) build --release --locked -p vipclient
	tests/released/build.sh --deb $(LAST_RELEASE)
	$(TEST_PACKAGE)
	PACKAGE_CASE=drop-ins $(TEST_PACKAGE)
	PACKAGE_CASE=keepalived $(TEST_PACKAGE)
	for case in '' drop-ins keepalived; do PACKAGE_SUITE=trixie PACKAGE_CASE=$$case $(TEST_PACKAGE) || exit; done

# The hosts are with and without nginx and haclusterd-keepalived.
# With --examples, the dependencies have the same features as in the tests, so the program of `make test` is not compiled again.
test-units: ## Install the Debian packages on hosts with systemd, and reboot them (root)
	$(CARGO) build --locked --bin haclusterd --examples
	tests/units.sh $(TARGET)/debug/haclusterd
