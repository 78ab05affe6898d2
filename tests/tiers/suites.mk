# The suites of tests, each at its full volume.

##@ Rust tests

# cargo-nextest runs the tests of all crates side by side, and ends one that hangs. Many tests wait, so two more run than there
# are processors.
RUST_THREADS = $$(($(JOBS) + 2))
NEXTEST = $(CARGO) nextest run --config-file tests/tiers/nextest.toml --build-jobs $(JOBS) --test-threads $(RUST_THREADS)
CARGO_TEST = RUST_TEST_THREADS=$(RUST_THREADS) $(CARGO) test --no-fail-fast --quiet -j $(JOBS)
RUST_TESTS = $(if $(shell command -v cargo-nextest),$(NEXTEST),$(CARGO_TEST)) --workspace --tests
# Runs the Rust tests that the harness's arguments $(1) choose.
rust-tests = set -eo pipefail; mkdir -p $(TOTALS); rm -f $(CAUGHT); chosen="$(1)"; \
	PLINTH_CAUGHT=$(CAUGHT) $(RUST_TESTS) -- $$chosen 2>&1 | tee $(TOTALS)/$@.log

unit: build-packages ## The Rust tests of all crates (ARGS: parts of their names)
	@deploy/build/debian-packages softhsm2
	$(call rust-tests,$(ARGS))
	$(if $(ARGS),,set -o pipefail; $(CARGO) test --workspace --doc --quiet -j $(JOBS) 2>&1 | tee --append $(TOTALS)/$@.log)

AS_ROOT := --config "target.'cfg(unix)'.runner = '$(CURDIR)/tests/as-root'"

unit-root: build-packages ## As root: the Rust tests that fill a file system of their own
	@mkdir -p $(TOTALS)
	set -o pipefail; $(CARGO) test --workspace --test cluster -j $(JOBS) $(AS_ROOT) -- --ignored room:: 2>&1 | tee $(TOTALS)/$@.log

FUZZ_SECONDS ?= 300

fuzz: build-packages ## Coverage-guided fuzzing of our parsers, FUZZ_SECONDS for each (ARGS: some of the targets)
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/tests/fuzz/rustc $(CARGO) build --workspace --example fuzz --features plinth-gateway/fuzzer -j $(JOBS)
	@tests/fuzz/run $(CARGO_TARGET_DIR)/debug/examples/fuzz $(CARGO_TARGET_DIR)/fuzz $(FUZZ_SECONDS) $(ARGS)

##@ Tests with real processes

# Clusters of `make clients` have several object shards, those of `make faults` one: so each tier sees both.
SHARDS_OF_CLIENTS := 4
RUST_CLIENTS_TARGET := $(CARGO_TARGET_DIR)/rust-clients
RUST_CLIENTS := $(RUST_CLIENTS_TARGET)/debug/plinth-rust-clients
# For pytest, ARGS are parts of tests' names; what begins with a dash is an option of its own.
EMPTY :=
PARTS = $(subst $(EMPTY) $(EMPTY), or ,$(strip $(filter-out -%,$(ARGS))))
PYTEST = $(PYTHON) -m pytest --plinth=$(TESTED) --tools=$(CLIENT_TOOLS) --ran=$(RAN)/$@.jsonl --totals=$(TOTALS)/$@.json \
	$(if $(PARTS),-k '$(PARTS)') $(filter -%,$(ARGS))
# Runs the tests that have the markers $(1) (tests/pytest.ini).
clients-with = PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} $(PYTEST) --rust-clients=$(RUST_CLIENTS) \
	-m '($(1)) and not warehouse' tests/s3
faults-with = $(PYTEST) -m '$(1)' tests/faults
# With PROGRAM=FILE, `monitoring`, `console` and `packaging` test that program, and build none.
UNDER_TEST = $(if $(PROGRAM),,programs)
PYTEST_OF_PROGRAM = $(PYTEST) $(if $(PROGRAM),--plinth=$(PROGRAM))

# With ARGS, the chosen tests run one after another.
clients: $(if $(ARGS),programs client-tools system-tools rust-clients,clients-shared clients-alone clients-system) ## Real S3 clients against a cluster of separate processes (PLINTH_FULL=1: full sizes)
	$(if $(ARGS),$(call clients-with,alone or not alone))

clients-shared: programs client-tools rust-clients
	$(call clients-with,not system and not alone) -n $(WORKERS)

clients-alone: programs client-tools rust-clients
	$(call clients-with,not system and alone)

clients-system: programs client-tools system-tools rust-clients
	$(call clients-with,system and not alone) -n $(WORKERS)

clients-ipv6: programs client-tools system-tools rust-clients ## As root: the S3 clients on ::1, in a network namespace without IPv4
	@deploy/build/debian-packages iproute2
	tests/as-root tests/ipv6-only env PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} PLINTH_FULL=$(PLINTH_FULL) \
		$(PYTEST) --rust-clients=$(RUST_CLIENTS) -m 'not warehouse' tests/s3

# The heavy Rust SDKs are a package of their own, so that the product's lock file and builds never see them.
# The SDKs keep AWS-LC's jitter entropy, as in their users' builds.
rust-clients: build-packages ## Build the driver of the aws-sdk-s3 and object_store crates
	AWS_LC_SYS_NO_JITTER_ENTROPY=0 $(CARGO) build --locked --manifest-path tests/s3/rust/Cargo.toml --target-dir $(RUST_CLIENTS_TARGET) -j $(JOBS)

faults: $(if $(ARGS),programs client-tools lance-tools system-tools,faults-shared faults-alone faults-system system-alone) ## Kill processes of a real cluster under load, count what was acknowledged, trace the disk path
	$(if $(ARGS),$(call faults-with,alone or not alone))

faults-shared: programs client-tools lance-tools monitoring-tools
	$(call faults-with,not system and not alone) -n $(WORKERS)

faults-alone: programs $(VENV)/ready
	$(call faults-with,not system and alone)

faults-system: programs system-tools
	$(call faults-with,system and not alone) -n $(WORKERS)

alone: clients-alone faults-alone

system-alone: programs client-tools system-tools
	$(call faults-with,system and alone) tests/s3

faults-long: programs client-tools lance-tools system-tools ## The fault tests for longer: PLINTH_FAULT_SECONDS for each fault, 120 unless told
	PLINTH_FAULT_SECONDS=$${PLINTH_FAULT_SECONDS:-120} $(PYTEST) tests/faults

# A cluster for each file: shards don't merge, and one cluster for all would reach its last split within minutes.
SPLITTING := awscli boto3 browsers bucket_access encryption events everyday inspecting mistakes model proxied quotas reports rust sts \
	tables tls tools
# Fewer splits in all would mean that most tests met none. The client tests have about 200, the kill tests 25.
splits-at-least = awk -v least=$(1) '{ print; fflush() } /^Shards were split/ { splits += $$4 } \
	END { print splits + 0, "splits in all, of at least", least; exit splits < least }'
splitting: programs client-tools rust-clients ## The S3 clients and the kill tests while a shard splits every two seconds
	set -o pipefail; printf 'tests/s3/test_%s.py\n' $(SPLITTING) \
		| xargs -n 1 -P 3 $(PYTEST) --rust-clients=$(RUST_CLIENTS) --split-every=2 -m 'not system and not alone and not warehouse' \
		| $(call splits-at-least,50)
	set -o pipefail; $(PYTEST) --split-every=2 tests/faults/whole/test_kill.py | $(call splits-at-least,4)

interfaces: programs $(VENV)/quick ## Released commands, settings, metrics and JSON fields are still there (PLINTH_BLESS=1 lists new ones)
	$(PYTEST) tests/interfaces

# The sources are unpacked beside the build, so that the libraries whose versions are equal do not compile again.
KEPT_RELEASE = $(CARGO_TARGET_DIR)/released/$(COMMIT)

released-program: build-packages ## Build and keep the test build of a release, for comparisons and for PLINTH_OLD (COMMIT=2dff9f30)
	$(if $(COMMIT),,$(error say which release: make released-program COMMIT=2dff9f30))
	@set -eo pipefail; [ -e $(KEPT_RELEASE)/plinth ] || { \
		mkdir -p $(KEPT_RELEASE)/source; git archive $(COMMIT) | tar -x -C $(KEPT_RELEASE)/source; \
		$(CARGO) build --manifest-path $(KEPT_RELEASE)/source/Cargo.toml --workspace --bin plinth -j $(JOBS); \
		mv $(CARGO_TARGET_DIR)/debug/plinth $(KEPT_RELEASE)/plinth; rm -r $(KEPT_RELEASE)/source; }
	@echo $(KEPT_RELEASE)/plinth

tooling: build test-programs $(VENV)/ready ## The tests of the build, the tiers and the release's files
	$(PYTEST) tests/tooling

console: $(UNDER_TEST) console-tools ## The web console in a real browser, and its API, with real LDAP and OpenID Connect servers (PLINTH_FULL=1: 10,000 buckets, 300 nodes)
	PYTHONPATH=$(CLIENT_TOOLS)/browser $(PYTEST_OF_PROGRAM) tests/console

console-picture: $(UNDER_TEST) console-tools ## Renew the README's picture of the console, after five minutes of traffic (PLINTH_PICTURE_SECONDS)
	PYTHONPATH=$(CLIENT_TOOLS)/browser $(PYTEST_OF_PROGRAM) tests/console/picture.py

##@ Tests with other people's servers

warehouse: programs warehouse-tools ## ClickHouse, Iceberg, Spark and Trino through a proxy, and further SDKs (downloads 1.5 GB)
	PYTHONPATH=$(CLIENT_TOOLS)/engines PLINTH_SHARDS=$${PLINTH_SHARDS:-$(SHARDS_OF_CLIENTS)} $(PYTEST) -m warehouse tests/s3

minio: programs $(VENV)/ready ## Replication, backups and moving in against a real MinIO, which micromamba installs
	@[ -x $(CLIENT_TOOLS)/minio/bin/minio ] || micromamba create --quiet --yes --prefix $(CLIENT_TOOLS)/minio --channel conda-forge \
		minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/proxies nginx haproxy
	@$(CARGO) build --workspace --example small_packs -j $(JOBS)
	PLINTH_SMALL_PACKS=$(CARGO_TARGET_DIR)/debug/examples/small_packs $(PYTEST) tests/minio

VAULT_VERSION := 2.0.1
VAULT := $(CLIENT_TOOLS)/vault-$(VAULT_VERSION)

vault: programs $(VENV)/ready ## Clusters whose keys are in a real Vault, from conda-forge (needs micromamba)
	@[ -x $(VAULT)/bin/vault ] || micromamba create --quiet --yes --prefix $(VAULT) --channel conda-forge vault=$(VAULT_VERSION)
	PATH=$(VAULT)/bin:$$PATH $(CARGO) test --workspace --lib -j $(JOBS) --quiet -- --ignored a_real_vault
	PATH=$(VAULT)/bin:$$PATH $(PYTEST) tests/vault

TERRAFORM := $(CLIENT_TOOLS)/terraform

terraform: programs client-tools ## Terraform and its AWS provider manage buckets and identities (micromamba installs 1 GiB)
	@[ -x $(TERRAFORM)/bin/terraform ] || micromamba create --quiet --yes --prefix $(TERRAFORM) --channel conda-forge \
		terraform=1.15.5 terraform-provider-aws=6.46.0
	PLINTH_TERRAFORM=$(TERRAFORM)/bin/terraform PLINTH_TERRAFORM_PLUGINS=$(TERRAFORM)/plugins $(PYTEST) -k Terraform tests/s3
