# Benchmarks, on release builds.

##@ Benchmarks

bench: plinth ## The bench table against a real cluster; writes bench/RESULTS.md (ARGS=--quick for a short one)
	$(CARGO) build --release -p plinth-bench -j $(JOBS)
	$(CARGO_TARGET_DIR)/release/plinth-bench table --plinth $(PLINTH) $(ARGS)

PEERS ?= $(CLIENT_TOOLS)/peers

bench-peers: plinth $(VENV)/ready ## Plinth in turn with MinIO and SeaweedFS (micromamba); writes bench/PEERS.md (ARGS='--compare PROGRAM': with another build)
	@deploy/build/debian-packages iproute2
	@$(call python-unpack,bench)
	@$(if $(findstring --compare,$(ARGS)),,[ -x $(PEERS)/bin/weed ] || micromamba create --quiet --yes --prefix $(PEERS) --channel conda-forge \
		minio-server=2025.01.20.14.49.07 seaweedfs=4.18)
	$(CARGO) build --release -p plinth-bench -j $(JOBS)
	PYTHONPATH=$(CLIENT_TOOLS)/bench PATH="$(CLIENT_TOOLS)/bench/bin:$$PATH" \
		bench/own-network $(CARGO_TARGET_DIR)/release/plinth-bench peers --plinth $(PLINTH) --programs $(PEERS)/bin --python $(PYTHON) $(ARGS)
