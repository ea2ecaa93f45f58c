# The project's commands. `make test` changes nothing in the project; `make fix` does.

.PHONY: test test-quick test-components test-clients test-redis-more test-largest test-packages lint fix bench faults soak mutants \
	image pictures bench-large deny first-steps check-macos packages tools programs rust

# What the tests drive beside Quorate itself: the program, and the Debian package it comes in.
PROGRAMS = ip:iproute2 nft:nftables faketime:faketime strace:strace curl:curl \
	rsyslogd:rsyslog java:openjdk-17-jre-headless mvn:maven unzip:unzip \
	prometheus:prometheus promtool:prometheus chromium:chromium openssl:openssl \
	node:nodejs npm:npm dpkg-shlibdeps:dpkg-dev strip:binutils adduser:adduser \
	systemd-analyze:systemd man:man-db hostname:hostname php:php-cli sidekiq:ruby-sidekiq
# The same for what is no program, by a file of it.
FILES = /usr/lib/$(shell uname -m)-linux-gnu/rsyslog/omelasticsearch.so:rsyslog-elasticsearch \
	/etc/php/8.2/mods-available/redis.ini:php-redis \
	/usr/share/php/Illuminate/Cache/autoload.php:php-illuminate-cache \
	/usr/share/php/Illuminate/Redis/autoload.php:php-illuminate-redis

# What no package has. Elasticsearch is the server alone, as Maven has it for tests.
TOOLS = target/tools
ELASTICSEARCH = 8.19.21
ELASTICSEARCH_ZIP = org.elasticsearch.distribution.integ-test-zip:elasticsearch:$(ELASTICSEARCH):zip
PYTHON = logstash-pipeline-parser==0.0.3 PyYAML==6.0.2 kubernetes-validate==1.37.0

# The test programs with real components or a heavy load, which `cargo test` leaves out. Most tests
# of the first group wait, and those of the second keep the processor busy.
WAITING = balancer machine programs
BUSY = console docker elk load
# These tests need both cores. Beside another load the writes of the first miss their deadlines, and its
# clients' retries then keep the cluster overloaded. The nodes of the second get no time to clean up.
# The third runs an unoptimised 0.3.3, which gives up the writes that an overloaded node keeps waiting.
ALONE = a_small_replica_stays_within_its_memory p17_holds_while_sites_are_cut_off an_upgrade_from_the_latest_release

# Downloads wait for the network, and lints for the processor.
test:
	$(MAKE) --no-print-directory --jobs=2 tools lint
	cargo test
	$(MAKE) --no-print-directory test-components
	$(MAKE) --no-print-directory --jobs=2 --output-sync test-clients test-packages

test-components: tools
	cargo test $(WAITING:%=--test %) -- $(ALONE:%=--skip %)
	RUST_TEST_THREADS=2 cargo test $(BUSY:%=--test %) -- $(ALONE:%=--skip %)
	RUST_TEST_THREADS=1 cargo test --test balancer --test load -- $(ALONE)

# These two take the program that the tests before them have built.
test-clients: tools
	QUORATE_OLD=$(CURDIR)/$(TOOLS)/bin/quorate-7710563 \
		clients/test.sh target/debug/quorate $(TOOLS)/clients
	clients/redis/test.sh target/debug/quorate $(TOOLS)/clients

test-packages: tools
	PYTHON=$(CURDIR)/$(TOOLS)/elk-python/bin/python packaging/test.sh target/debug/quorate

# The programs for Redis that `make test` leaves out, in Go, Java and PHP. Needs Go 1.26 and a JDK.
test-redis-more: tools
	command -v javac >/dev/null || tests/packages.sh openjdk-17-jdk-headless
	cargo build
	clients/redis/test.sh target/debug/quorate $(TOOLS)/clients more.py

# A hash at its limits, on nodes with the least memory. Its reads need an optimised build to meet their deadline.
test-largest: rust
	cargo test --release --features extra --test load largest

# The loop of a developer: needs neither root nor any other program, and answers within three
# minutes after a small change.
test-quick: lint
	cargo quick --lib --test tidy --test bad_input
	cargo quick --test commands cli::
	cargo quick --test cluster quorums::

# `--all-targets` omits the test programs that `cargo test` omits.
lint: rust
	cargo fmt --check
	cargo clippy --features extra --all-targets -- -D warnings
	cargo clippy --features extra $(WAITING:%=--test %) $(BUSY:%=--test %) -- -D warnings

fix: rust
	cargo clippy --fix --allow-dirty --allow-staged --features extra --all-targets
	cargo clippy --fix --allow-dirty --allow-staged --features extra $(WAITING:%=--test %) $(BUSY:%=--test %)
	cargo fmt

# Instruction counts, then a cluster beside Redis, what the machine allows, a release, and etcd if it is installed;
# about fifteen minutes after the builds. Fails if a target is missed. RELEASE is any commit.
RELEASE = 7710563
bench: rust $(TOOLS)/release-$(RELEASE)
	{ command -v valgrind && command -v redis-server && command -v redis-benchmark; } >/dev/null || \
		tests/packages.sh valgrind redis-server redis-tools
	cargo build --release
	for bench in instructions redis entries channels; do benches/$$bench.sh target/release/quorate || failed=1; done; \
		cargo run --release --features extra --example limits -- --release $(TOOLS)/release-$(RELEASE)/bin/quorate && \
		[ -z "$$failed" ]

$(TOOLS)/release-%:
	cargo install --locked --git file://$(CURDIR) --rev $$(git rev-parse $*) --root $@.new quorate
	mv $@.new $@

# With more keys and more nodes; a million records on three nodes, and ten million on one; then each feature.
bench-large: rust
	cargo build --release
	cargo run --release --features extra --example limits -- growth --seconds 15
	benches/everyday.sh target/release/quorate
	benches/expiring.sh target/release/quorate
	for bench in large cores watch many changes transactions sites; do benches/$$bench.sh target/release/quorate || failed=1; done; \
		[ -z "$$failed" ]

# What faults cost, and how long repair takes; about six minutes after the build.
faults: rust
	cargo build --release
	cargo run --release --features extra --example faults

# Half an hour of mixed faults under all workloads, and ten minutes with three sites; SEED=n repeats a run.
MINUTES = 30
NEMESIS = kill,pause,partition,split,wipe,clock,join,leave,replace,forget,reshape,kill-during-write,kill-during-move,partition-during-move
soak: tools
	SOAK=1 ALL_SEEDS=1 cargo test -p quorate-core -p quorate-check -- --include-ignored
	cargo build --release
	./target/release/quorate verify --nodes 5 --minutes $(MINUTES) \
		--nemesis $(NEMESIS) $(if $(SEED),--seed $(SEED))
	./target/release/quorate verify --sites 3 --minutes 10 $(if $(SEED),--seed $(SEED))

# Do the tests notice? One fault of logic after the other, each with a build of its own.
mutants: tools
	tests/mutants.sh

# Whether docker/Dockerfile compiles Quorate, without network; some ten minutes.
image: tools
	command -v debootstrap >/dev/null || tests/packages.sh debootstrap
	cargo test --features extra --test docker compiling

# The pictures of docs/console.md; look at them before they are committed.
pictures: tools
	cargo test --release --features extra --test console pictures

# The README's way from a fresh clone to an application, as written and timed. Needs its ports, 8080 to 8102.
first-steps:
	packaging/first-steps.sh

# Type-checks the program for macOS on any system; it links and runs nothing. The three settings
# skip the build scripts that need a C compiler for macOS. Each is named by its crate's `links` key.
MACOS = aarch64-apple-darwin
RING = ring_core_$(subst .,_,$(lastword $(subst @, ,$(shell cargo pkgid ring))))_
check-macos:
	rustup target add $(MACOS)
	cargo check --locked --target $(MACOS) \
		--config 'target.$(MACOS).lua.rustc-cfg=[]' \
		--config 'target.$(MACOS).mimalloc.rustc-cfg=[]' \
		--config 'target.$(MACOS).$(RING).rustc-cfg=[]'

# Checks the licences and sources of all dependencies. Add `advisories` to CHECKS on a machine that
# can download the RustSec database.
CHECKS = bans licenses sources
deny:
	@cargo deny --version >/dev/null 2>&1 || cargo install --locked cargo-deny
	cargo deny --locked check --hide-inclusion-graph $(CHECKS)

# The Debian package, in target/packages.
packages: rust
	@command -v dpkg-shlibdeps >/dev/null || tests/packages.sh dpkg-dev
	cargo build --release
	packaging/debian/build.sh target/release/quorate target/packages

# What Rust needs to check itself; nothing where it is there already. A C compiler and make
# are assumed.
rust:
	@cargo --version >/dev/null || { echo "Rust is needed: see https://rustup.rs" >&2; exit 1; }
	@cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
	@cargo clippy --version >/dev/null 2>&1 || rustup component add clippy

# Installs what is missing; on Debian, and as root.
tools: programs $(TOOLS)/elasticsearch-$(ELASTICSEARCH) $(TOOLS)/elk-python

$(TOOLS)/elasticsearch-$(ELASTICSEARCH): | programs
	mvn -q org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy \
		-Dartifact=$(ELASTICSEARCH_ZIP) -DoutputDirectory=$(TOOLS)
	unzip -q -o $(TOOLS)/elasticsearch-$(ELASTICSEARCH).zip -d $(TOOLS)/new
	rm $(TOOLS)/elasticsearch-$(ELASTICSEARCH).zip
	mv $(TOOLS)/new/elasticsearch-$(ELASTICSEARCH) $@

$(TOOLS)/elk-python: Makefile | programs
	rm -rf $@
	python3 -m venv $@ && $@/bin/pip install -q $(PYTHON) || { rm -rf $@; exit 1; }

programs: rust
	@missing=; for it in $(PROGRAMS); do \
		command -v $${it%%:*} >/dev/null || missing="$$missing $${it##*:}"; done; \
	for it in $(FILES); do \
		[ -e $${it%%:*} ] || missing="$$missing $${it##*:}"; done; \
	python3 -c 'import ensurepip' 2>/dev/null || missing="$$missing python3-venv"; \
	[ -z "$$missing" ] || { echo "installing$$missing"; tests/packages.sh $$missing; } || \
		{ echo "the tests need, from your system's packages:$$missing" >&2; exit 1; }
	@tests/tools.sh
