# Plinth's commands. `make` alone lists them. Targets are words for people; the work is done by cargo and tests/.

SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help demo plinth build test test-system unit unit-root sim sim-faults sim-shrink programs soak sim-soak fuzz \
	clients clients-shared clients-alone clients-system clients-ipv6 warehouse rust-clients interfaces \
	faults faults-shared faults-alone faults-system faults-long splitting alone system-alone commands vault terraform minio bench bench-peers \
	chaos chaos-all chaos-bugs chaos-tool chaos-packages plinth-chaos monitoring monitoring-rules monitoring-scrape console deb release release-files luks packaging \
	fmt fmt-check lint lint-scripts deny doc env this-clone tooling build-packages test-packages test-programs system-programs \
	client-tools system-tools monitoring-tools console-tools packaging-tools
# The stages of `make test` follow one another; cargo and the clusters use both cores as it is.
.NOTPARALLEL:

# Outside the clone, so that a fresh clone compiles only what differs from the last one (tests/clones.py).
export CARGO_TARGET_DIR ?= $(HOME)/.cache/plinth/target

# RocksDB's C++ compiles once into a static library there, which cargo is told of. Cargo by hand: eval "$$(make -s env)" first,
# else RocksDB compiles again, the slow way.
export ROCKSDB_LIB_DIR := $(shell tests/rocksdb-library where)
export ROCKSDB_STATIC := 1
export RUSTC_WRAPPER ?= $(CURDIR)/tests/rustc
# AWS-LC gathers entropy from the processor's jitter in each process, about a ninth of the fault tests' processor time.
# The build of the tests takes its seed from the kernel and the processor's generator instead. What ships keeps the jitter.
export AWS_LC_SYS_NO_JITTER_ENTROPY := 1
WITH_JITTER := env --unset=AWS_LC_SYS_NO_JITTER_ENTROPY

# ARGS: more arguments for the program that the target runs. JOBS: how many compilers at a time. WORKERS: how many tests
# with real processes at a time; they mostly wait.
ARGS ?=
JOBS ?= $(shell nproc)
WORKERS ?= 4
CARGO ?= cargo

BUILD_PACKAGES := clang libclang-dev g++ make
TEST_PACKAGES := awscli git jq openssh-client openssl restic s3cmd shellcheck softhsm2 python3-venv xz-utils zstd
SYSTEM_PACKAGES := fuse3 s3fs skopeo sqlite3 strace
DENY_VERSION := 0.20.2

TOOLS := $(CARGO_TARGET_DIR)/tools-$(DENY_VERSION)
DENY := $(TOOLS)/bin/cargo-deny
PLINTH := $(CARGO_TARGET_DIR)/release/plinth
TOTALS ?= $(CARGO_TARGET_DIR)/totals
SIM := $(CARGO_TARGET_DIR)/debug/plinth-sim
# The chaos tool's verdicts don't depend on times, so its scenarios can share the processors.
CHAOS := tests/as-root $(CARGO_TARGET_DIR)/debug/plinth-chaos
CHAOS_OPTIONS = --binary $(TESTED) --report $(CARGO_TARGET_DIR)/chaos-reports
SEEDS ?= 300
HOURS ?= 1
FUZZ_SECONDS ?= 300
# Which suite caught which injected fault.
CAUGHT := $(TOTALS)/caught.tsv
# Which commands of the program the tests have carried out.
RAN := $(CARGO_TARGET_DIR)/totals/commands.jsonl
RUST_CLIENTS_TARGET := $(CARGO_TARGET_DIR)/rust-clients
RUST_CLIENTS := $(RUST_CLIENTS_TARGET)/debug/plinth-rust-clients
# One virtual environment per content of requirements.txt: a changed pin makes a new one.
VENV := $(CARGO_TARGET_DIR)/python-$(shell sha256sum tests/requirements.txt | cut -c1-12)
PYTHON := $(VENV)/bin/python
# Other people's servers, engines and models that tests use, each in a folder of its own. Nothing of it is installed.
CLIENT_TOOLS := $(CARGO_TARGET_DIR)/client-tools
PIP_UNPACK := $(VENV)/bin/pip install --quiet --disable-pip-version-check --no-deps --no-compile --use-pep517 --require-hashes
# Clusters of `make clients` have several object shards, those of `make faults` one: so `make test` sees both.
SHARDS_OF_CLIENTS := 4
# The tests with real processes run these: built with debug assertions, as the Rust tests are, and together with them.
# With RELEASE=1 their clusters run the program that ships instead.
TESTED := $(if $(RELEASE),$(PLINTH),$(CARGO_TARGET_DIR)/debug/plinth)
# With a test among the targets, cargo gives the dependencies the same features as for all tests, and builds them once.
AS_FOR_TESTS := --workspace --test tidy
PROGRAMS := --bin plinth --bin plinth-chaos --bin plinth-history --bin plinth-sim
# For pytest, ARGS are parts of tests' names; what begins with a dash is an option of its own.
EMPTY :=
PARTS = $(subst $(EMPTY) $(EMPTY), or ,$(strip $(filter-out -%,$(ARGS))))
PYTEST = $(PYTHON) -m pytest --plinth=$(TESTED) --tools=$(CLIENT_TOOLS) --ran=$(RAN) $(if $(PARTS),-k '$(PARTS)') $(filter -%,$(ARGS))
# Runs the tests that have the markers $(1) (tests/pytest.ini).
clients-with = PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} $(PYTEST) --rust-clients=$(RUST_CLIENTS) --totals=$(TOTALS)/$@.json \
	-m '($(1)) and not warehouse' tests/s3
faults-with = $(PYTEST) --totals=$(TOTALS)/$@.json -m '$(1)' tests/faults

help: ## List every target
	@echo "Plinth. Targets of this Makefile (make TARGET, optionally ARGS='...'):"
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## (.*)/  \1\t\2/' | expand -t 18
	@echo "Builds go to $(CARGO_TARGET_DIR) (set CARGO_TARGET_DIR to change it)."

demo: build-packages ## Build, start a whole cluster in one process, prove it, print lines to paste (ARGS=--exit-after-selftest)
	$(CARGO) build $(AS_FOR_TESTS) --bin plinth -j $(JOBS)
	@$(CARGO_TARGET_DIR)/debug/plinth demo $(ARGS)

plinth: build-packages ## Build what ships: the fastest program, without injected faults
	@# Only here: with the commit in them, the programs of the tests would be built anew after each one.
	PLINTH_COMMIT=$${PLINTH_COMMIT:-$$(git rev-parse --short=8 HEAD 2>/dev/null || echo unknown)} \
		$(WITH_JITTER) $(CARGO) build --release -p plinth -j $(JOBS)

build: build-packages ## Build every crate
	$(CARGO) build $(AS_FOR_TESTS) --lib --bins -j $(JOBS)

# Each stage with its budget in minutes; one without a budget only compiles or downloads. A stage with a plus runs beside the
# one before it (tests/stages.py). `make -k` goes on after a stage has failed.
STAGES := fmt-check=0.1 lint-scripts= deny= lint= doc= test-programs= unit=9 \
	clients-shared=7 faults-shared=11 ++interfaces ++tooling alone=14 +sim +sim-faults
SYSTEM_STAGES := system-programs= console=5 ++monitoring-scrape +packaging +monitoring-rules clients-system=1.5 ++minio \
	faults-system=1.5 ++unit-root system-alone=3.5 vault=1.5 chaos=7

test: ## All that needs no root: lints, Rust tests, simulator, real S3 clients, killed processes; what each took
	@tests/debian-packages $(BUILD_PACKAGES) $(TEST_PACKAGES)
	@python3 tests/stages.py $(TOTALS) $(STAGES)

test-system: ## As root, with micromamba: chaos, the console in a browser, brokers, MinIO, Vault, packaging, monitoring
	@tests/debian-packages $(TEST_PACKAGES)
	@TOTALS=$(TOTALS)/system python3 tests/stages.py $(TOTALS)/system $(SYSTEM_STAGES)

# Stages of their own, so that the times of the others are those of the tests.
test-programs: build-packages rust-clients client-tools
	$(CARGO) test --workspace --tests --no-run -j $(JOBS)
	@$(MAKE) --no-print-directory programs

system-programs: test-programs system-tools console-tools packaging-tools chaos-packages

# cargo-nextest runs the tests of all crates side by side, and ends one that hangs. It does not run those in doc comments.
# Some tests wait, so one more runs than there are processors.
RUST_TESTS = $(if $(shell command -v cargo-nextest),$(CARGO) nextest run --workspace --tests --config-file tests/nextest.toml \
	--build-jobs $(JOBS) --test-threads $$(($(JOBS) + 1)) && $(CARGO) test --workspace --doc --quiet,$(CARGO) test --workspace --no-fail-fast) -j $(JOBS)

unit: build-packages ## The Rust tests of all crates, tests/tidy.rs among them
	@tests/debian-packages softhsm2
	@mkdir -p $(TOTALS)
	@rm -f $(CAUGHT)
	set -o pipefail; export PLINTH_CAUGHT=$(CAUGHT); { $(RUST_TESTS); } 2>&1 | tee $(TOTALS)/rust.log

AS_ROOT := --config "target.'cfg(unix)'.runner = '$(CURDIR)/tests/as-root'"

unit-root: build-packages ## As root: the Rust tests that fill a file system of their own
	@mkdir -p $(TOTALS)
	set -o pipefail; $(CARGO) test --workspace --test cluster -j $(JOBS) $(AS_ROOT) -- --ignored room:: 2>&1 | tee $(TOTALS)/rust.log

sim: programs ## Simulate 300 clusters under faults (SEEDS=n), or replay the run of one seed (SEED=7, ARGS=--trace)
	@$(SIM) $(if $(SEED),run $(SEED) $(ARGS),swarm --seeds $(SEEDS) $(ARGS))

sim-faults: programs ## See whether the simulator notices bugs of ours that it injects
	@mkdir -p $(TOTALS)
	@PLINTH_CAUGHT=$(CAUGHT) $(SIM) faults

rotating: programs ## Measure the engine and the read path on the model of a rotating drive (docs/operations/hardware.md)
	@$(CARGO) test $(AS_FOR_TESTS) --test integration -j $(JOBS) -- rotating:: --include-ignored --nocapture --test-threads 1

sim-shrink: programs ## Find the smallest part of a failing run that still fails (SEED=7)
	@$(SIM) shrink $(or $(SEED),$(error say which run: make sim-shrink SEED=7)) $(ARGS)

soak: fuzz terraform splitting chaos-tool chaos-bugs chaos-all ## What is too long for `make test`: fuzzing, Terraform, splits, all of the chaos tool, then sim-soak
	@$(MAKE) --no-print-directory sim-soak

fuzz: build-packages ## Coverage-guided fuzzing of our parsers, FUZZ_SECONDS for each (ARGS: some of the targets)
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/tests/fuzz/rustc $(CARGO) build --workspace --example fuzz --features plinth-gateway/fuzzer -j $(JOBS)
	@tests/fuzz/run $(CARGO_TARGET_DIR)/debug/examples/fuzz $(CARGO_TARGET_DIR)/fuzz $(FUZZ_SECONDS) $(ARGS)

sim-soak: programs ## Simulate clusters with new seeds for HOURS=n, and add the totals to those of earlier runs
	@$(SIM) swarm --first $$(date +%s%N) --hours $(HOURS) --results $(CARGO_TARGET_DIR)/soak.jsonl

programs: build-packages $(if $(RELEASE),plinth)
	@$(CARGO) build $(AS_FOR_TESTS) $(PROGRAMS) -j $(JOBS)
	$(if $(RELEASE),$(WITH_JITTER) $(CARGO) build --release -p plinth-history -j $(JOBS))

# With ARGS, the chosen tests run one after another.
clients: $(if $(ARGS),programs client-tools system-tools rust-clients,clients-shared clients-alone clients-system) ## Real S3 clients against a cluster of separate processes (PLINTH_FULL=1: full sizes)
	$(if $(ARGS),$(call clients-with,alone or not alone))

clients-shared: programs client-tools rust-clients
	$(call clients-with,not system and not alone) -n $(WORKERS)

clients-alone: programs client-tools rust-clients
	$(call clients-with,not system and alone)

clients-system: programs client-tools system-tools rust-clients
	$(call clients-with,system and not alone) -n $(WORKERS)

interfaces: programs $(VENV)/ready ## Released commands, settings, metrics and JSON fields are still there (PLINTH_BLESS=1 lists new ones)
	$(PYTEST) --totals=$(TOTALS)/$@.json tests/interfaces

tooling: build-packages $(VENV)/ready
	$(PYTEST) --totals=$(TOTALS)/$@.json tests/tooling

clients-ipv6: programs client-tools system-tools rust-clients ## As root: the same on ::1, in a network namespace without IPv4 (not part of `make test`)
	@tests/debian-packages iproute2
	tests/as-root tests/ipv6-only env PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} PLINTH_FULL=$(PLINTH_FULL) \
		$(PYTEST) --rust-clients=$(RUST_CLIENTS) -m 'not warehouse' tests/s3

client-tools: $(VENV)/ready
	@tests/debian-unpack $(CLIENT_TOOLS)/proxies nginx haproxy
	@tests/debian-unpack $(CLIENT_TOOLS)/rsyslog rsyslog rsyslog-openssl
	@$(call python-unpack,model)

system-tools: monitoring-tools
	@tests/debian-packages $(SYSTEM_PACKAGES)
	@tests/debian-unpack $(CLIENT_TOOLS)/registry docker-registry
	@tests/debian-unpack $(CLIENT_TOOLS)/xfs xfsprogs
	@tests/debian-unpack $(CLIENT_TOOLS)/brokers nats-server rabbitmq-server
	@tests/debian-unpack $(CLIENT_TOOLS)/postgresql postgresql pgbackrest

warehouse: programs client-tools ## ClickHouse, Iceberg, Spark and Trino through a proxy (downloads 1.5 GB; not part of `make test`)
	@tests/debian-packages default-jdk-headless
	@$(call python-unpack,engines)
	@# Trino's server is in conda-forge only. Without it, its test is skipped.
	@if [ ! -d $(CLIENT_TOOLS)/trino/opt ] && command -v micromamba >/dev/null; then \
		micromamba create --quiet --yes --no-deps --prefix $(CLIENT_TOOLS)/trino --channel conda-forge trino-server=434; fi
	PYTHONPATH=$(CLIENT_TOOLS)/engines PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} $(PYTEST) -m warehouse tests/s3

# Puts the packages of tests/requirements-NAME.txt into a folder, unless they are there.
python-unpack = cmp --quiet tests/requirements-$(1).txt $(CLIENT_TOOLS)/$(1)/requirements.txt || { \
	echo "Unpacking tests/requirements-$(1).txt into $(CLIENT_TOOLS)/$(1)" && rm -rf $(CLIENT_TOOLS)/$(1) \
	&& $(PIP_UNPACK) --target $(CLIENT_TOOLS)/$(1) --requirement tests/requirements-$(1).txt \
	&& cp tests/requirements-$(1).txt $(CLIENT_TOOLS)/$(1)/requirements.txt; }

# The heavy Rust SDKs are a package of their own, so that the product's lock file and builds never see them.
# The SDKs keep AWS-LC's jitter entropy, as in their users' builds.
rust-clients: build-packages ## Build the driver of the aws-sdk-s3 and object_store crates
	$(WITH_JITTER) $(CARGO) build --locked --manifest-path tests/s3/rust/Cargo.toml --target-dir $(RUST_CLIENTS_TARGET) -j $(JOBS)

faults: $(if $(ARGS),programs client-tools system-tools,faults-shared faults-alone faults-system system-alone) ## Kill processes of a real cluster under load, count what was acknowledged, trace the disk path
	$(if $(ARGS),$(call faults-with,alone or not alone))

faults-shared: programs client-tools
	$(call faults-with,not system and not alone) -n $(WORKERS)

# A cluster for each file: shards don't merge, and one cluster for all would reach its last split within minutes.
SPLITTING := awscli boto3 browsers bucket_access encryption events everyday inspecting mistakes model proxied quotas reports rust sts \
	tables tls tools
# Fewer splits in all would mean that most tests met none. The client tests have about 200, the kill tests 25.
splits-at-least = awk -v least=$(1) '{ print; fflush() } /^Shards were split/ { splits += $$4 } \
	END { print splits + 0, "splits in all, of at least", least; exit splits < least }'
splitting: programs client-tools rust-clients ## The S3 clients and the kill tests while a shard splits every two seconds (not part of `make test`)
	set -o pipefail; printf 'tests/s3/test_%s.py\n' $(SPLITTING) \
		| xargs -n 1 -P 3 $(PYTEST) --rust-clients=$(RUST_CLIENTS) --split-every=2 -m 'not system and not alone and not warehouse' \
		| $(call splits-at-least,50)
	set -o pipefail; $(PYTEST) --split-every=2 tests/faults/test_kill.py | $(call splits-at-least,4)

faults-alone: programs $(VENV)/ready
	$(call faults-with,not system and alone)

alone: clients-alone faults-alone

faults-system: programs system-tools
	$(call faults-with,system and not alone) -n $(WORKERS)

system-alone: programs client-tools system-tools
	$(call faults-with,system and alone) tests/s3

VAULT_VERSION := 2.0.1
VAULT := $(CLIENT_TOOLS)/vault-$(VAULT_VERSION)

vault: programs $(VENV)/ready ## Clusters whose keys are in a real Vault, from conda-forge (needs micromamba)
	@[ -x $(VAULT)/bin/vault ] || micromamba create --quiet --yes --prefix $(VAULT) --channel conda-forge vault=$(VAULT_VERSION)
	PATH=$(VAULT)/bin:$$PATH $(CARGO) test --workspace --lib -j $(JOBS) --quiet -- --ignored a_real_vault
	PATH=$(VAULT)/bin:$$PATH $(PYTEST) --totals=$(TOTALS)/$@.json tests/vault

TERRAFORM := $(CLIENT_TOOLS)/terraform

terraform: programs client-tools ## Terraform and its AWS provider manage buckets and identities (micromamba installs 1 GiB)
	@[ -x $(TERRAFORM)/bin/terraform ] || micromamba create --quiet --yes --prefix $(TERRAFORM) --channel conda-forge \
		terraform=1.15.5 terraform-provider-aws=6.46.0
	PLINTH_TERRAFORM=$(TERRAFORM)/bin/terraform PLINTH_TERRAFORM_PLUGINS=$(TERRAFORM)/plugins $(PYTEST) -k Terraform tests/s3

minio: programs $(VENV)/ready ## Replication and backups against a real MinIO, which micromamba installs
	@[ -x $(CLIENT_TOOLS)/minio/bin/minio ] || micromamba create --quiet --yes --prefix $(CLIENT_TOOLS)/minio --channel conda-forge \
		minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41
	$(PYTEST) --totals=$(TOTALS)/$@.json tests/minio

commands: ## After `make test` and `make test-system`: fail unless their tests have carried out every command of the program
	@python3 tests/ran.py $(TESTED) $(RAN)

bench: plinth ## The bench table against a real cluster; writes bench/RESULTS.md (ARGS=--quick for a short one)
	$(WITH_JITTER) $(CARGO) build --release -p plinth-bench -j $(JOBS)
	$(CARGO_TARGET_DIR)/release/plinth-bench table --plinth $(PLINTH) $(ARGS)

PEERS ?= $(CLIENT_TOOLS)/peers

bench-peers: plinth $(VENV)/ready ## Plinth in turn with MinIO and SeaweedFS (micromamba); writes bench/PEERS.md (ARGS='--compare PROGRAM': with another build)
	@tests/debian-packages iproute2
	@$(if $(findstring --compare,$(ARGS)),,[ -x $(PEERS)/bin/weed ] || micromamba create --quiet --yes --prefix $(PEERS) --channel conda-forge \
		minio-server=2025.01.20.14.49.07 seaweedfs=4.18)
	$(WITH_JITTER) $(CARGO) build --release -p plinth-bench -j $(JOBS)
	bench/own-network $(CARGO_TARGET_DIR)/release/plinth-bench peers --plinth $(PLINTH) --programs $(PEERS)/bin --python $(PYTHON) $(ARGS)

plinth-chaos: build-packages ## Build the chaos tool for use elsewhere (docs/chaos.md)
	$(WITH_JITTER) $(CARGO) build --release -p plinth-chaos -j $(JOBS)
	@echo "The programs are in $(CARGO_TARGET_DIR)/release."

chaos: programs chaos-packages ## As root: twelve scenarios with real partitions and power cuts (ARGS='--scenario NAME' for others)
	$(CHAOS) run $(CHAOS_OPTIONS) $(or $(ARGS),--tag ci --jobs 4 --duration 10s --patience 5m --rate-min 20)

chaos-all: programs chaos-packages ## As root: every scenario, and 300 restarts after power cuts (PLINTH_OLD=PROGRAM adds an upgrade)
	$(CHAOS) run $(CHAOS_OPTIONS) --tag release --jobs 2 --seed $$(date +%s) $(ARGS)
	$(CHAOS) run $(CHAOS_OPTIONS) --scenario power-cut-all --rounds 34 --seed $$(date +%s) $(ARGS)
	$(if $(PLINTH_OLD),$(CHAOS) run $(CHAOS_OPTIONS) --tag upgrade --binary-old $(PLINTH_OLD) $(ARGS),@echo 'PLINTH_OLD is not set: mixed versions are NOT run')

chaos-bugs: programs chaos-packages ## As root: see whether the scenarios notice bugs of ours that are switched on
	$(CHAOS) bugs $(CHAOS_OPTIONS) --jobs 3 --duration 10s --patience 60s $(ARGS)

chaos-tool: programs chaos-packages ## As root: the tests of the chaos tool itself, of its disks, its network and its drivers
	@tests/debian-packages openssh-client
	@tests/debian-unpack $(CLIENT_TOOLS)/ssh openssh-server
	PLINTH=$(TESTED) PLINTH_SSHD=$(CLIENT_TOOLS)/ssh/files/usr/sbin/sshd \
		$(CARGO) test --workspace --test integration -j $(JOBS) $(AS_ROOT) -- --ignored --test-threads 2 $(ARGS)

chaos-packages:
	@tests/debian-packages e2fsprogs iproute2 nftables

# With PROGRAM=FILE, `monitoring`, `console` and `packaging` test that program, and build none.
UNDER_TEST = $(if $(PROGRAM),,programs)
PYTEST_OF_PROGRAM = $(PYTEST) $(if $(PROGRAM),--plinth=$(PROGRAM))

monitoring: $(UNDER_TEST) monitoring-tools ## Alert rules, routes, dashboards and runbooks against a real Prometheus (PLINTH_FULL=1: provoke each alert)
	$(PYTEST_OF_PROGRAM) tests/deploy/test_monitoring*.py

# Its two parts, for `make test-system`: only the second depends on time.
monitoring-rules: programs monitoring-tools
	$(PYTEST) -k 'not TestScraped and not TestAlertmanager' tests/deploy/test_monitoring*.py

monitoring-scrape: programs monitoring-tools
	$(PYTEST) -k 'TestScraped or TestAlertmanager' tests/deploy/test_monitoring.py

monitoring-tools: $(VENV)/ready
	@tests/debian-unpack $(CLIENT_TOOLS)/prometheus prometheus prometheus-alertmanager

console: $(UNDER_TEST) console-tools ## The web console in a real browser, and its API, with real LDAP and OpenID Connect servers (PLINTH_FULL=1: 10,000 buckets, 300 nodes)
	PYTHONPATH=$(CLIENT_TOOLS)/browser $(PYTEST_OF_PROGRAM) tests/console

# dbconfig-no-thanks keeps Glewlwyd from pulling in a database client.
console-tools: monitoring-tools
	@tests/debian-unpack $(CLIENT_TOOLS)/chromium chromium-headless-shell fonts-dejavu-core
	@tests/debian-unpack $(CLIENT_TOOLS)/slapd slapd
	@tests/debian-unpack $(CLIENT_TOOLS)/glewlwyd glewlwyd dbconfig-no-thanks
	@# For the Node.js that Playwright brings.
	@tests/debian-packages libatomic1
	@$(call python-unpack,browser)

CARGO_DEB_VERSION := 3.8.0
CARGO_DEB_ROOT := $(CARGO_TARGET_DIR)/cargo-deb-$(CARGO_DEB_VERSION)
CARGO_DEB := $(CARGO_DEB_ROOT)/bin/cargo-deb
# The time of the commit, so that apt takes a later build for an upgrade.
DEB_REVISION ?= $(or $(shell TZ=UTC git log -1 --format=%cd --date=format-local:%Y%m%d.%H%M%S 2>/dev/null),1)
PACKAGING := $(CARGO_TARGET_DIR)/packaging
# Packs the program $(1) into the folder $(2). cargo-deb takes it from release/ of a build folder, so it gets one of its own.
pack = rm -rf $(2) && mkdir -p $(2)/build/release && cp $(1) $(2)/build/release/plinth \
	&& $(1) manual $(2)/build/release/man && gzip -9n $(2)/build/release/man/* \
	$(foreach name,bash zsh fish,&& $(1) completion $(name) >$(2)/build/release/completion.$(name)) \
	&& CARGO_TARGET_DIR=$(2)/build $(CARGO_DEB) --package plinth --no-build --locked --strip --compress-system \
		--deb-revision $(DEB_REVISION) --output $(2)/ $(3) && rm -r $(2)/build

deb: plinth $(CARGO_DEB) ## Build the Debian package (docs/operations/installing.md)
	@tests/debian-packages dpkg-dev xz-utils
	@$(call pack,$(PLINTH),$(CARGO_TARGET_DIR)/debian)

rpm: deb ## Build the RPM, with the same files
	@tests/debian-packages rpm
	@deploy/rpm/pack $(CARGO_TARGET_DIR)/debian/*.deb $(CARGO_TARGET_DIR)/rpm

release: ## The package with its SBOM, sources and checksums (deploy/release/README.md)
	PLINTH_RELEASE=1 PLINTH_SKIP_DENY= $(MAKE) --no-print-directory deny release-files

RELEASED := $(CARGO_TARGET_DIR)/release-files

release-files: build-packages $(CARGO_DEB) ## The same without the check of advisories: to see that a second build gives the same files
	@tests/debian-packages dpkg-dev rpm xz-utils zstd
	rm -rf $(RELEASED)
	deploy/release/gather $(RELEASED)
	deploy/release/build $(RELEASED)/plinth-sources.tar.zst $(RELEASED)/plinth
	@export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct); $(call pack,$(RELEASED)/plinth,$(RELEASED)/debian)
	SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct) deploy/rpm/pack $(RELEASED)/debian/*.deb $(RELEASED)/rpm
	@# Packing strips the program, and an upgrade checks the one that is installed.
	cd $(RELEASED) && mv debian/*.deb rpm/*.rpm . && rmdir debian rpm && set -o pipefail \
		&& dpkg-deb --fsys-tarfile plinth_*.deb | tar -xO ./usr/bin/plinth >plinth && sha256sum plinth* | tee SHA256SUMS

packaging: $(UNDER_TEST) packaging-tools ## Lint deploy/ and the package (PLINTH_FULL=1, as root: install and run it on booted Debian roots)
	$(if $(PLINTH_FULL),@tests/debian-packages debootstrap iproute2 openssh-client procps)
	@$(call pack,$(or $(PROGRAM),$(TESTED)),$(PACKAGING)/debian,--fast --compress-type gz)
	PLINTH_PACKAGING=$(PACKAGING) $(PYTEST_OF_PROGRAM) tests/deploy/test_{packaging,pages,role_scripts}.py \
		tests/deploy/test_installing.py$(if $(PLINTH_FULL),,::TestPackage)

luks: $(UNDER_TEST) ## As root: an encrypted drive in an emulated machine, over a reboot (not part of `make test-system`)
	@tests/debian-packages debootstrap e2fsprogs qemu-system-x86
	tests/luks/run $(or $(PROGRAM),$(TESTED)) $(CARGO_TARGET_DIR)/luks

packaging-tools: $(VENV)/ready $(PACKAGING)/venv/ready $(CARGO_DEB)
	@tests/debian-unpack $(CLIENT_TOOLS)/proxies nginx haproxy
	@tests/debian-unpack $(CLIENT_TOOLS)/compose docker-compose
	@tests/debian-unpack $(CLIENT_TOOLS)/systemd systemd
	@tests/debian-packages dpkg-dev lintian rpm rpmlint

$(PACKAGING)/venv/ready: tests/requirements-packaging.txt | test-packages
	@echo "Installing Ansible and linters into $(@D)"
	@python3 -m venv --clear $(@D)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check --no-deps --require-hashes --requirement $<
	@touch $@

$(CARGO_DEB):
	@echo "Building cargo-deb $(CARGO_DEB_VERSION), once (about a minute)"
	@CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install --quiet --locked --debug --no-default-features cargo-deb@$(CARGO_DEB_VERSION) \
		--root $(CARGO_DEB_ROOT) --target-dir $(CARGO_DEB_ROOT)/build -j $(JOBS) && rm -rf $(CARGO_DEB_ROOT)/build

faults-long: programs client-tools system-tools ## The fault tests for longer: PLINTH_FAULT_SECONDS for each fault, 120 unless told
	PLINTH_FAULT_SECONDS=$${PLINTH_FAULT_SECONDS:-120} $(PYTEST) tests/faults

fmt: ## Format the Rust code
	$(CARGO) fmt --all

fmt-check: ## Fail when the Rust code is not formatted
	$(CARGO) fmt --all --check

lint: build-packages ## clippy over all targets, every warning an error
	$(CARGO) clippy --workspace --all-targets -j $(JOBS) -- -D warnings
	@# The one crate with code of its own for builds without debug assertions (tests/tidy.rs).
	$(CARGO) check --quiet --release -p plinth-env -j $(JOBS)

lint-scripts: $(VENV)/ready ## shellcheck over all shell scripts, ruff over all Python files, mypy over those that mypy.ini names
	shellcheck $$(git grep --untracked -lE '^#!.*[ /](ba)?sh$$')
	$(VENV)/bin/ruff check --no-cache
	$(VENV)/bin/mypy --cache-dir $(CARGO_TARGET_DIR)/mypy

deny: $(DENY) ## Licences, banned crates, sources and advisories, by cargo-deny (built once, about 2 minutes; PLINTH_SKIP_DENY=1 leaves it out)
	@if [ -n "$$PLINTH_SKIP_DENY" ]; then echo "PLINTH_SKIP_DENY is set: licences, banned crates and advisories are NOT checked"; \
	else $(DENY) --locked check bans licenses sources && tests/advisories $(DENY); fi

# cargo needs a linker and a C compiler for it.
$(DENY): | build-packages
	@if [ -n "$$PLINTH_SKIP_DENY" ]; then exit 0; fi; \
	echo "Building cargo-deny $(DENY_VERSION), once (about 2 minutes on 2 cores)"; \
	CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install --quiet --locked --debug cargo-deny@$(DENY_VERSION) --root $(TOOLS) --target-dir $(TOOLS)/build -j $(JOBS) \
	&& rm -rf $(TOOLS)/build

doc: build-packages ## The API documentation of our crates, every warning an error
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps -j $(JOBS)

env: this-clone ## Print what cargo wants in its environment outside of make
	@echo 'export CARGO_TARGET_DIR=$(CARGO_TARGET_DIR) ROCKSDB_LIB_DIR=$(ROCKSDB_LIB_DIR) ROCKSDB_STATIC=$(ROCKSDB_STATIC) RUSTC_WRAPPER=$(RUSTC_WRAPPER)' \
		AWS_LC_SYS_NO_JITTER_ENTROPY=$(AWS_LC_SYS_NO_JITTER_ENTROPY)

# The comparison with the last clone is left out where Python or git is missing: `make demo` needs neither.
this-clone:
	@if command -v python3 >/dev/null && command -v git >/dev/null; then python3 tests/clones.py $(CARGO_TARGET_DIR); fi

build-packages: this-clone
	@tests/debian-packages $(BUILD_PACKAGES)
	@CXX=clang++ JOBS=$(JOBS) tests/rocksdb-library build

test-packages:
	@tests/debian-packages $(TEST_PACKAGES)

$(VENV)/ready: | test-packages
	@echo "Installing pytest, the linters and the pinned S3 clients into $(VENV)"
	@python3 -m venv --clear $(VENV)
	@$(VENV)/bin/pip install --quiet --disable-pip-version-check --no-deps --require-hashes --requirement tests/requirements.txt
	@touch $@
