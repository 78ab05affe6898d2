# The tiers of tests, as lists of stages. tests/tiers/tiers.toml says which tests the quicker tiers sample.

##@ Tiers of tests

# Where stages leave their counts, and which suite caught which injected fault.
TOTALS ?= $(CARGO_TARGET_DIR)/totals/stages
CAUGHT = $(TOTALS)/$@.caught

# Each stage is a target, with its budget in minutes; one without a budget only compiles or downloads. A stage with a plus
# runs beside the one before it (tests/tiers/stages.py).
QUICK_STAGES := fmt-check=0.3 build-packages= tidy-program= quick-tools= tidy=1.3 ++interfaces test-programs= unit-quick=4.5 \
	clients-quick=2.6 ++faults-quick +sim-quick
LINT_STAGES := lint-scripts= build-packages= lint= deny-changed=
CI_STAGES := ci-tools= unit-ci=2.7 clients-ci=7.3 faults-ci=4.9 console-ci=1.2 ++tooling alone-ci=3.5 +sim-ci +sim-faults chaos-ci=1.7
USER_STAGES := fmt-check=0.2 lint-scripts= deny= lint= doc= build= test-programs= rust-clients= client-tools= unit=16 \
	clients-shared=15 faults-shared=35 ++interfaces ++tooling alone=14 +sim +sim-faults swarm=37 swarm-routine=3 swarm-sites=8
SYSTEM_STAGES := system-programs= console=14 ++monitoring-scrape +packaging +monitoring-rules clients-system=5 ++minio \
	faults-system=3 ++unit-root system-alone=5 vault=4 chaos=7

# Runs stages with the options and stages $(1). Each tier has its own counts.
stages = $(PYTHON3) tests/tiers/stages.py $(CARGO_TARGET_DIR)/totals/$@ $(1)

test: ## A sample of every layer in 10 minutes: Rust tests, simulator, real S3 clients, killed processes, a restore
	@deploy/build/debian-packages $(BUILD_PACKAGES) $(QUICK_PACKAGES)
	@deploy/build/check-machine $(JOBS)
	@$(call stages,$(QUICK_STAGES))

test-lints: quick-packages ## What CI runs before `make test`: clippy, the linters of scripts, and cargo-deny if its inputs have changed
	@$(call stages,$(LINT_STAGES))

test-ci: quick-packages ## As root: what CI runs after `make test`, with which it must catch every injected fault
	@$(call stages,$(CI_STAGES))

test-full: quick-packages ## As root, with micromamba: every test at full volume, about 190 minutes (STAGES='unit sim' for some stages)
	@$(call stages,--keep-going $(STAGES:%=--only %) $(USER_STAGES) $(SYSTEM_STAGES) warehouse=11 container=3 luks=10 commands=0.5)

test-system: quick-packages ## The stages of `make test-full` that need root or micromamba: chaos, browser, brokers, MinIO, Vault, packaging
	@$(call stages,$(SYSTEM_STAGES))

soak: fuzz terraform splitting chaos-tool chaos-bugs chaos-all ## What is too long for any tier: fuzzing, Terraform, splits, all of the chaos tool, then sim-soak
	@$(MAKE) --no-print-directory sim-soak

# Builds and downloads are stages of their own, so that the times of the others are those of the tests.
tidy-program: build-packages
	$(CARGO) test --workspace --test tidy --no-run -j $(JOBS)

quick-tools: programs $(VENV)/quick

test-programs: programs
	@compgen -G '$(CARGO_TARGET_DIR)/debug/build/plinth*/*/out/integration-*' >/dev/null || echo "Compiling the Rust tests (about 6 minutes on 2 cores the first time)"
	$(CARGO) test --workspace --tests --no-run -j $(JOBS)

ci-tools: build test-programs client-tools chaos-packages
	@$(call python-unpack,browser)

system-programs: test-programs rust-clients client-tools system-tools console-tools packaging-tools chaos-packages

unit-quick: build-packages quick-packages
	export PLINTH_DIVISOR=5 NEXTEST_PROFILE=quick; $(call rust-tests,$$($(PYTHON3) tests/tiers/tiers.py quick))

unit-ci: build-packages quick-packages
	$(call rust-tests,$$($(PYTHON3) tests/tiers/tiers.py ci))

clients-quick: quick-tools
	$(call clients-with,not system and not alone) --tier=quick

faults-quick: quick-tools
	$(call faults-with,not system and not alone) --tier=quick -n 2

clients-ci: programs client-tools
	$(call clients-with,not system and not alone) --tier=ci -n $(WORKERS)

faults-ci: programs client-tools
	$(call faults-with,not system and not alone) --tier=ci -n $(WORKERS)

alone-ci: programs $(VENV)/ready
	$(call faults-with,not system and alone) --tier=ci

console-ci: programs $(VENV)/ready
	@$(call python-unpack,browser)
	PYTHONPATH=$(CLIENT_TOOLS)/browser $(PYTEST) --tier=ci tests/console

sim-quick: programs
	@$(SIM) swarm --seeds 5
	@$(SWARM) seeds 2

sim-ci: programs
	@$(SIM) swarm --first 6 --seeds 5
	@$(SWARM) seeds 4 --first 3 --twice 0
	@$(SWARM) seeds 3 --first 2100000001 --twice 0

chaos-ci: programs chaos-packages
	$(CHAOS) run $(CHAOS_OPTIONS) --scenario power-cut-all --scenario partition-leader $(CHAOS_SHORT)

# Fails unless the last runs of the two quicker tiers have together caught every injected fault.
caught:
	@$(PYTHON3) tests/tiers/caught.py $(CARGO_TARGET_DIR)/totals/test $(CARGO_TARGET_DIR)/totals/test-ci

# Each stage's record of the commands that its last run has carried out.
RAN := $(CARGO_TARGET_DIR)/totals/commands
STAGES_WITH_COMMANDS := interfaces clients-shared clients-alone clients-system faults-shared faults-alone faults-system system-alone \
	console monitoring-scrape packaging minio vault $(if $(filter 0,$(shell id -u)),luks)

commands: $(STAGES_WITH_COMMANDS:%=$(RAN)/%.jsonl) ## Fail unless the full tier has carried out every command of the program; runs the stages that never ran
	@$(PYTHON3) tests/tiers/ran.py $(TESTED) $^

$(RAN)/%.jsonl:
	@$(MAKE) --no-print-directory $*
