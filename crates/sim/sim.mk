# The simulator (docs/testing.md).

##@ Simulator

SIM := $(CARGO_TARGET_DIR)/debug/plinth-sim
SWARM := $(CARGO_TARGET_DIR)/debug/plinth-swarm
SEEDS ?= 300
HOURS ?= 1

sim: programs ## Simulate 300 clusters under faults (SEEDS=n), or replay the run of one seed (SEED=7, ARGS=--trace)
	@$(SIM) $(if $(SEED),run $(SEED) $(ARGS),swarm --seeds $(SEEDS) $(ARGS))

sim-faults: programs ## See whether the simulator notices bugs of ours that it injects
	@mkdir -p $(TOTALS) && rm -f $(CAUGHT)
	@PLINTH_CAUGHT=$(CAUGHT) $(SIM) faults --last-seeds $(CARGO_TARGET_DIR)/sim-faults.json

sim-shrink: programs ## Find the smallest part of a failing run that still fails (SEED=7)
	@$(SIM) shrink $(or $(SEED),$(error say which run: make sim-shrink SEED=7)) $(ARGS)

sim-soak: programs ## Simulate clusters with new seeds for HOURS=n, and add the totals to those of earlier runs
	@$(SIM) swarm --first $$(date +%s%N) --hours $(HOURS) --results $(CARGO_TARGET_DIR)/soak.jsonl

swarm: programs ## Simulate 300 clusters with a few features each, operators and backups (SEEDS=n), or replay one (SEED=7, ARGS=--trace)
	@$(SWARM) $(if $(SEED),run $(SEED) $(ARGS),seeds $(SEEDS) $(ARGS))

swarm-routine: programs ## Simulate 40 short days of three backup agents' routine, 10 times (ARGS='--first 1000000100': other seeds)
	@$(SWARM) seeds $(if $(filter command line,$(origin SEEDS)),$(SEEDS),10) $(or $(ARGS),--first 1000000001)

swarm-sites: programs ## Simulate 100 pairs of sites with tables, failovers and returns (SEEDS=n; ARGS='--first 2100001000': other seeds)
	@$(SWARM) seeds $(if $(filter command line,$(origin SEEDS)),$(SEEDS),100) $(or $(ARGS),--first 2100400001)

swarm-shrink: programs ## Find the fewest features, steps and incidents with which such a run still fails (SEED=7)
	@$(SWARM) shrink $(or $(SEED),$(error say which run: make swarm-shrink SEED=7))

rotating: programs ## Measure the engine and the read path on the model of a rotating drive (docs/operations/hardware.md)
	@$(CARGO) test --workspace --test integration -j $(JOBS) -- rotating:: --include-ignored --nocapture --test-threads 1
