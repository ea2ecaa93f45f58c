# The project's commands. `make test` changes nothing in the project; `make fix` does.

.PHONY: test test-full test-quick test-components test-clients test-packages test-redis-more test-applications test-largest \
	lint fix bench bench-waits faults soak soak-simulation soak-nodes simulate mutants release-check image pictures bench-large bench-huge deny first-steps check-macos packages tools programs rust release drivers

# What the tests drive beside Quorate itself: the program, and the Debian package it comes in.
PROGRAMS = ip:iproute2 nft:nftables faketime:faketime strace:strace curl:curl \
	rsyslogd:rsyslog prometheus:prometheus promtool:prometheus chromium:chromium openssl:openssl \
	dpkg-shlibdeps:dpkg-dev strip:binutils adduser:adduser \
	systemd-analyze:systemd man:man-db hostname:hostname php:php-cli sidekiq:ruby-sidekiq \
	systemd-nspawn:systemd-container pgrep:procps jq:jq zstd:zstd sqlite3:sqlite3 haproxy:haproxy
# The same for what is no program, by a file of it.
FILES = /usr/lib/$(shell uname -m)-linux-gnu/rsyslog/omelasticsearch.so:rsyslog-elasticsearch \
	/usr/lib/python3/dist-packages/redis:python3-redis \
	/etc/php/8.2/mods-available/redis.ini:php-redis \
	/usr/share/php/Illuminate/Cache/autoload.php:php-illuminate-cache \
	/usr/share/php/Illuminate/Redis/autoload.php:php-illuminate-redis

TOOLS = target/tools
# Python, Node.js, Java, Maven and Go, where tests/tools.sh had to install them.
export PATH := $(CURDIR)/$(TOOLS)/languages:$(PATH)
TEST_RELEASE = PROGRAM_UNDER_TEST=$(CURDIR)/target/release/quorate cargo test --test processes -- --ignored

# The gate, and the gate with the tests that it leaves out. STAGES="lint alone" runs only these stages.
test test-full:
	@tests/gate.sh $@ $(STAGES)

test-components:
	@tests/gate.sh test-full tools waiting busy alone

test-clients:
	@tests/gate.sh test-full tools clients redis

test-packages:
	@tests/gate.sh test-full tools packages

# The programs for Redis that `make test-full` leaves out, in Go, Java and PHP.
test-redis-more: tools
	@tests/gate.sh test program
	tests/redis_programs/test.sh target/gate/quorate $(TOOLS)/clients more.py

# Gitea, n8n and Airflow, against Redis and against three nodes, with kills. Needs micromamba, and says how to get it.
test-applications: rust
	@tests/tools.sh redis-server
	@command -v haproxy >/dev/null || tests/packages.sh haproxy
	@tests/gate.sh test program
	tests/applications/test.sh target/gate/quorate $(TOOLS)/applications

# A hash at its limits, on nodes with the least memory. Its reads need an optimised build to meet their deadline.
test-largest: release
	$(TEST_RELEASE) load::largest

# The loop of a developer: needs neither root nor any other program.
test-quick: lint
	cargo quick

lint: rust
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings
	cargo clippy --workspace --test processes --test whole_nodes -- -D warnings

fix: rust
	cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	cargo clippy --fix --allow-dirty --allow-staged --workspace --test processes --test whole_nodes
	cargo fmt --all

# Ordinary and strong keys beside etcd, Valkey and Redis, on loopback and across zones; several minutes after the builds.
# Fails only if an operation fails. `target/release/report --help` has the flags for REPORT_FLAGS.
bench: drivers
	@benches/install.sh >&2
	target/release/report stores target/release/quorate $(REPORT_FLAGS)

# For how many round trips and syncs an operation waits, beside etcd; several minutes after the builds.
bench-waits: drivers
	@tests/tools.sh etcd >&2
	target/release/report waits target/release/quorate $(REPORT_FLAGS)

# With more keys and more nodes; a million records on three nodes, and ten million on one; then each feature.
bench-large: drivers
	{ command -v valgrind && command -v redis-server && command -v redis-benchmark; } >/dev/null || \
		tests/packages.sh valgrind redis-server redis-tools
	benches/growth.sh target/release/quorate
	benches/everyday.sh target/release/quorate
	benches/expiring.sh target/release/quorate
	for bench in large commands overload cores instructions entries channels watch many changes transactions scripts queues sites cache; do \
		benches/$$bench.sh target/release/quorate || failed=1; done; \
		[ -z "$$failed" ]

# Keys of ten million entries and of 8 GiB: speed, faults, and the ways in and out. Needs 25 GiB of disk in
# target/huge, or in WORK. RUNS="faults speed churn largest moves shard uuids rebuild rules upgrade" names some of them.
bench-huge: release
	tests/tools.sh quorate-0.7.0
	command -v redis-server >/dev/null || tests/packages.sh redis-server
	python3 -B benches/huge/main.py $(RUNS)

# What faults cost, and how long repair takes; about ten minutes after the build.
faults: drivers
	target/release/faults

soak: soak-simulation soak-nodes

soak-simulation: rust
	SOAK=1 ALL_SEEDS=1 cargo test --no-fail-fast --profile soak -p quorate-check --test simulation --test model -- --include-ignored --nocapture

# Half an hour of mixed faults under the usual workloads, five minutes of transfers, and ten with three sites; SEED=n repeats a run.
MINUTES = 30
NEMESIS = kill,pause,partition,split,wipe,clock,join,leave,replace,forget,reshape,kill-during-write,kill-during-move,partition-during-move
soak-nodes: programs release
	./target/release/quorate verify --nodes 5 --minutes $(MINUTES) \
		--nemesis $(NEMESIS) $(if $(SEED),--seed $(SEED))
	./target/release/quorate verify --nodes 5 --minutes 5 --workloads w17 --nemesis $(NEMESIS) $(if $(SEED),--seed $(SEED))
	./target/release/quorate verify --sites 3 --minutes 10 $(if $(SEED),--seed $(SEED))

# Whole nodes on virtual time, with new seeds for MINUTES. SEED=n repeats one seed, of TEST if that is given.
TEST = new_seeds
simulate: rust
	SIMULATED_SEED=$(SEED) MINUTES=$(MINUTES) cargo test --config .cargo/linted.toml --test whole_nodes -- --exact --include-ignored --nocapture $(TEST)

# Do the tests notice? One fault of logic after the other; most of them share one build.
# SINCE=COMMIT runs only the mutants whose files have changed since then.
mutants: tools
	CARGO_FLAGS="--config .cargo/optimised.toml" tests/mutants.sh $(if $(SINCE),--since $(SINCE))

# All checks of a release, unattended. A second call continues; STEPS="deny mutants" runs only these steps.
release-check:
	@tests/release.sh $(STEPS)

# Whether docker/Dockerfile compiles Quorate, without network; some ten minutes.
image: tools
	command -v debootstrap >/dev/null || tests/packages.sh debootstrap
	cargo test --test processes -- --ignored docker::compiling

# The pictures of docs/console.md; look at them before they are committed.
pictures: tools release
	$(TEST_RELEASE) console::pictures

# The README's way from a fresh clone to an application and the tests, as written and timed. Needs its ports,
# 8080 to 8103, and redis-cli.
first-steps:
	packaging/first-steps.sh

# Type-checks the program for macOS on any system; it links and runs nothing. The three settings
# skip the build scripts that need a C compiler for macOS. Each is named by its crate's `links` key.
MACOS = aarch64-apple-darwin
RING = ring_core_$(subst .,_,$(lastword $(subst @, ,$(shell cargo pkgid ring))))_
check-macos:
	rustup target add $(MACOS)
	cargo check --locked --target $(MACOS) \
		--config 'target.$(MACOS).quorate-lua.rustc-cfg=[]' \
		--config 'target.$(MACOS).mimalloc.rustc-cfg=[]' \
		--config 'target.$(MACOS).$(RING).rustc-cfg=[]'

# Checks the licences and sources of all dependencies, and their advisories. Those need the RustSec database: it is
# downloaded if possible, and otherwise an earlier copy is used. Without any, the advisories are not checked.
DENY = cargo deny --locked
ADVISORIES = $(or $(CARGO_HOME),$(HOME)/.cargo)/advisory-dbs
deny:
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	$(DENY) check --hide-inclusion-graph bans licenses sources
	@timeout 60 $(DENY) fetch db >/dev/null 2>&1 || echo "The RustSec database could not be downloaded." >&2
	@if ls -d $(ADVISORIES)/*/crates >/dev/null 2>&1; then \
		cargo fetch --locked --quiet && $(DENY) --offline check --hide-inclusion-graph advisories; \
	else echo "ADVISORIES WERE NOT CHECKED: this machine has no copy of the RustSec database." >&2; fi

# The Debian package and its program, in target/packages. That is profile-guided if the tools for it are installed.
PACKAGED = target/packages/quorate
packages: rust
	@command -v dpkg-shlibdeps >/dev/null || tests/packages.sh dpkg-dev
	if packaging/profiled.sh --check; then packaging/profiled.sh $(PACKAGED); \
		else cargo build --release && install -D target/release/quorate $(PACKAGED); fi
	packaging/debian/build.sh $(PACKAGED) target/packages

release: rust
	cargo build --release

# The same with the programs in benches/.
drivers: rust
	cargo build --release --workspace

# What Rust needs to check itself; nothing where it is there already. A C compiler and make
# are assumed.
rust:
	@cargo --version >/dev/null || { echo "Rust is needed: see https://rustup.rs" >&2; exit 1; }
	@cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
	@cargo clippy --version >/dev/null 2>&1 || rustup component add clippy

# Installs what is missing; on Debian, and as root.
tools: programs
	@tests/tools.sh
	@tests/tools.sh quorate-0.7.0

programs: rust
	@missing=; for it in $(PROGRAMS); do \
		command -v $${it%%:*} >/dev/null || missing="$$missing $${it##*:}"; done; \
	for it in $(FILES); do \
		[ -e $${it%%:*} ] || missing="$$missing $${it##*:}"; done; \
	[ -z "$$missing" ] || { echo "installing$$missing"; tests/packages.sh $$missing; } || \
		{ echo "the tests need, from your system's packages:$$missing" >&2; exit 1; }
