# Plinth's commands: `make` alone lists them. This file builds the program; the included files have the rest.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Targets run one after another: cargo and the clusters use all cores as it is.
.NOTPARALLEL:

# Outside the clone, so that a fresh clone compiles only what differs from the last one (deploy/build/clones.py).
export CARGO_TARGET_DIR ?= $(HOME)/.cache/plinth/target
# RocksDB's C++ compiles once, into a static library in that folder.
export ROCKSDB_LIB_DIR := $(shell CARGO_TARGET_DIR='$(CARGO_TARGET_DIR)' deploy/build/rocksdb-library where)
export ROCKSDB_STATIC := 1
export RUSTC_WRAPPER ?= $(CURDIR)/deploy/build/rustc
# What ships keeps AWS-LC's jitter entropy, whatever the caller's shell says. deploy/build/rustc leaves it out of the test build.
unexport AWS_LC_SYS_NO_JITTER_ENTROPY

# ARGS: more arguments for the program that the target runs. JOBS: how many compilers at a time. WORKERS: how many tests
# with real processes at a time; they mostly wait.
ARGS ?=
JOBS ?= $(shell nproc)
WORKERS ?= 4
CARGO ?= cargo

BUILD_PACKAGES := clang libclang-dev g++ make
PLINTH := $(CARGO_TARGET_DIR)/release/plinth
# The tests with real processes run these: built with debug assertions, as the Rust tests are, and together with them.
# With RELEASE=1 their clusters run the program that ships instead.
TESTED := $(if $(RELEASE),$(PLINTH),$(CARGO_TARGET_DIR)/debug/plinth)
PROGRAMS := --bin plinth --bin plinth-chaos --bin plinth-history --bin plinth-sim --bin plinth-swarm

# The targets that `make help` shows first. The others follow under the "##@" heading above their rule.
EVERYDAY := demo test unit clients faults sim fmt lint test-full plinth

##@ Building

help: ## List every target
	@echo "Usage: make TARGET [ARGS='...']. Builds go to $(CARGO_TARGET_DIR) (CARGO_TARGET_DIR)."
	@{ echo '##@ Start here'; for target in $(EVERYDAY); do grep -h "^$$target:.*## " $(MAKEFILE_LIST); done; \
		grep -hE '^(##@|[a-z0-9-]+:.*##) ' $(MAKEFILE_LIST) | grep -v $(EVERYDAY:%=-e ^%:); } \
		| sed -E 's/^##@ /\n/; s/^([a-z0-9-]+):.*## /  \1\t/' | expand -t 18

demo: this-machine build-packages ## Build, start a whole cluster in one process, test it, print lines to paste (ARGS=--exit-after-selftest)
	@[ -e $(CARGO_TARGET_DIR)/debug/plinth ] || echo "Compiling Plinth and its libraries (about 11 minutes on 2 cores the first time)"
	$(CARGO) build --workspace --bin plinth -j $(JOBS)
	@$(CARGO_TARGET_DIR)/debug/plinth demo $(ARGS)

plinth: build-packages ## Build what ships: the fastest program, without injected faults
	@[ -e $(PLINTH) ] || echo "Compiling the release build (about an hour of CPU time the first time)"
	@# Only here: with the commit in them, the programs of the tests would be built anew after each one.
	PLINTH_COMMIT=$${PLINTH_COMMIT:-$$(git rev-parse --short=8 HEAD 2>/dev/null || echo unknown)} \
		$(CARGO) build --release -p plinth -j $(JOBS)

build: build-packages ## Build every crate
	$(CARGO) build --workspace --lib --bins -j $(JOBS)

programs: build-packages $(if $(RELEASE),plinth)
	@[ -e $(CARGO_TARGET_DIR)/debug/plinth ] || echo "Compiling Plinth and its libraries (about 11 minutes on 2 cores the first time)"
	@$(CARGO) build --workspace $(PROGRAMS) -j $(JOBS)
	$(if $(RELEASE),$(CARGO) build --release -p plinth-history -j $(JOBS))

env: this-clone ## Give plain cargo and editors the settings of make's build, and print them for a shell
	@echo 'export CARGO_TARGET_DIR=$(CARGO_TARGET_DIR) ROCKSDB_LIB_DIR=$(ROCKSDB_LIB_DIR) ROCKSDB_STATIC=$(ROCKSDB_STATIC) RUSTC_WRAPPER=$(RUSTC_WRAPPER)'

# The comparison with the last clone is left out where Python 3.11 or git is missing: `make demo` needs neither.
this-clone:
	@if $(PYTHON3) -c 'import tomllib' 2>/dev/null && command -v git >/dev/null; then $(PYTHON3) deploy/build/clones.py $(CARGO_TARGET_DIR); fi
	@deploy/build/cargo-settings

# For targets that run Plinth: what would stop them is said before the long build.
this-machine:
	@deploy/build/debian-packages $(BUILD_PACKAGES)
	@deploy/build/check-machine $(JOBS)

build-packages: this-clone
	@deploy/build/debian-packages $(BUILD_PACKAGES)
	@CXX=clang++ JOBS=$(JOBS) deploy/build/rocksdb-library build

include tests/tiers/tools.mk tests/tiers/tiers.mk tests/tiers/lints.mk tests/tiers/suites.mk crates/sim/sim.mk chaos/chaos.mk bench/bench.mk deploy/deploy.mk

# A target with a plain name is a command, also where a folder has that name.
.PHONY: $(shell sed -nE 's/^([a-z0-9-]+):.*/\1/p' $(MAKEFILE_LIST))
