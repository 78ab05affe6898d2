# The chaos tool (docs/chaos.md).

##@ Chaos

CHAOS := tests/as-root $(CARGO_TARGET_DIR)/debug/plinth-chaos
CHAOS_OPTIONS = --binary $(TESTED) --report $(CARGO_TARGET_DIR)/chaos-reports
# The verdicts don't depend on times, so scenarios can share the processors.
CHAOS_SHORT := --jobs 4 --duration 10s --patience 5m --rate-min 20

chaos: programs chaos-packages ## As root: twelve scenarios with real partitions and power cuts (ARGS='--scenario NAME' for others)
	$(CHAOS) run $(CHAOS_OPTIONS) $(or $(ARGS),--tag ci $(CHAOS_SHORT))

chaos-all: programs chaos-packages ## As root: every scenario, and 300 restarts after power cuts (PLINTH_OLD=PROGRAM adds an upgrade)
	$(CHAOS) run $(CHAOS_OPTIONS) --tag release --jobs 2 --seed $$(date +%s) $(ARGS)
	$(CHAOS) run $(CHAOS_OPTIONS) --scenario power-cut-all --rounds 34 --seed $$(date +%s) $(ARGS)
	$(if $(PLINTH_OLD),$(CHAOS) run $(CHAOS_OPTIONS) --tag upgrade --binary-old $(PLINTH_OLD) $(ARGS),@echo 'PLINTH_OLD is not set: mixed versions are NOT run')

chaos-bugs: programs chaos-packages ## As root: see whether the scenarios notice bugs of ours that are switched on
	$(CHAOS) bugs $(CHAOS_OPTIONS) --jobs 3 --duration 10s --patience 60s $(ARGS)

chaos-tool: programs chaos-packages ## As root: the tests of the chaos tool itself, of its disks, its network and its drivers
	@deploy/build/debian-packages openssh-client
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/ssh openssh-server
	PLINTH=$(TESTED) PLINTH_SSHD=$(CLIENT_TOOLS)/ssh/files/usr/sbin/sshd \
		$(CARGO) test --workspace --test integration -j $(JOBS) $(AS_ROOT) -- --ignored --test-threads 2 $(ARGS)

plinth-chaos: build-packages ## Build the chaos tool for use elsewhere (docs/chaos.md)
	$(CARGO) build --release -p plinth-chaos -j $(JOBS)
	@echo "The programs are in $(CARGO_TARGET_DIR)/release."

chaos-packages:
	@deploy/build/debian-packages e2fsprogs iproute2 nftables
