# Checks that read the sources, and start no cluster.

##@ Linters

fmt: ## Format the Rust code
	$(CARGO) fmt --all

fmt-check: ## Fail when the Rust code is not formatted
	@$(CARGO) fmt --version >/dev/null 2>&1 || { echo "This needs rustfmt: run rustup component add rustfmt, or install the package rustfmt" >&2; exit 1; }
	$(CARGO) fmt --all --check

tidy: build-packages ## The house rules of tests/tidy.rs
	$(CARGO) test --workspace --test tidy --quiet -j $(JOBS)

lint: build-packages ## clippy over all targets, every warning an error
	@compgen -G '$(CARGO_TARGET_DIR)/debug/build/plinth-tests/*/out/libtidy-*' >/dev/null || echo "Running clippy (about 6 minutes on 2 cores the first time)"
	$(CARGO) clippy --workspace --all-targets -j $(JOBS) -- -D warnings
	@# The one crate with code of its own for builds without debug assertions (tests/tidy.rs).
	$(CARGO) check --quiet --release -p plinth-env -j $(JOBS)

lint-scripts: $(VENV)/ready script-linters ## shellcheck over all shell scripts, ruff over all Python files, mypy over those that mypy.ini names, Biome and tsc over the console's scripts
	shellcheck $$(git grep --untracked -lE '^#!.*[ /](ba)?sh$$')
	$(VENV)/bin/ruff check --no-cache
	$(VENV)/bin/mypy --cache-dir $(CARGO_TARGET_DIR)/mypy
	@# Biome takes a variable that only `||=` reads for unused. tsc checks that rule instead.
	cd crates/console && $(WITH_LINTERS) biome lint --error-on-warnings --skip=correctness/noUnusedVariables scripts
	$(WITH_LINTERS) tsc --project crates/console/jsconfig.json

doc: build-packages ## The API documentation of our crates, every warning an error
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps -j $(JOBS)

DENY_VERSION := 0.22.3
TOOLS := $(CARGO_TARGET_DIR)/tools-$(DENY_VERSION)
DENY := $(TOOLS)/bin/cargo-deny

deny: $(DENY) ## Licences, banned crates, sources and advisories, by cargo-deny (built once, about 2 minutes; PLINTH_SKIP_DENY=1 leaves it out)
	@if [ -n "$$PLINTH_SKIP_DENY" ]; then echo "PLINTH_SKIP_DENY is set: licences, banned crates and advisories are NOT checked"; \
	else $(DENY) --locked check bans licenses sources && tests/advisories $(DENY); fi

# cargo-deny judges only these files, so CI runs it once for each content of them.
DENY_PASSED = $(TOOLS)/passed-$(shell cat Cargo.lock deny.toml | sha256sum | cut -c1-12)

deny-changed:
	@[ -e $(DENY_PASSED) ] || { $(MAKE) --no-print-directory deny && { [ -n "$$PLINTH_SKIP_DENY" ] || touch $(DENY_PASSED); }; }

# cargo needs a linker and a C compiler for it.
$(DENY): | build-packages
	@if [ -n "$$PLINTH_SKIP_DENY" ]; then exit 0; fi; \
	echo "Building cargo-deny $(DENY_VERSION), once (about 2 minutes on 2 cores)"; \
	CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install --quiet --locked --debug cargo-deny@$(DENY_VERSION) --root $(TOOLS) --target-dir $(TOOLS)/build -j $(JOBS) \
	&& rm -rf $(TOOLS)/build
