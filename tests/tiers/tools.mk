# Other people's programs that the tests use, and how each is installed. `make test` needs only the "quick" ones.

QUICK_PACKAGES := git openssl python3-venv softhsm2
TEST_PACKAGES := awscli jq openssh-client restic s3cmd shellcheck xz-utils zstd
SYSTEM_PACKAGES := fuse3 s3fs skopeo sqlite3 strace

# The tests are written for Python 3.11. Where a system has it beside an older or a newer `python3`, it is preferred.
PYTHON3 = $(shell python3.11 -c '' 2>/dev/null && echo python3.11 || echo python3)

# One virtual environment for each content of the two lists: a changed pin makes a new one.
VENV := $(CARGO_TARGET_DIR)/python-$(shell cat tests/requirements/quick.txt tests/requirements/clients.txt | sha256sum | cut -c1-12)
PYTHON := $(VENV)/bin/python
PIP_INSTALL := $(VENV)/bin/pip install --quiet --disable-pip-version-check --no-deps --require-hashes
# Other people's servers, engines and models that tests use, each in a folder of its own. Nothing of it is installed.
CLIENT_TOOLS := $(CARGO_TARGET_DIR)/client-tools

quick-packages:
	@deploy/build/debian-packages $(QUICK_PACKAGES)

test-packages:
	@deploy/build/debian-packages $(TEST_PACKAGES)

$(VENV)/quick: | quick-packages
	@echo "Installing pytest, boto3, the AWS CLI and DuckDB into $(VENV)"
	@$(PYTHON3) -m venv --clear $(VENV)
	@$(PIP_INSTALL) --requirement tests/requirements/quick.txt
	@touch $@

$(VENV)/ready: $(VENV)/quick | test-packages
	@echo "Installing the linters and the other S3 clients into $(VENV)"
	@$(PIP_INSTALL) --requirement tests/requirements/clients.txt
	@touch $@

# Puts the packages of tests/requirements/NAME.txt into a folder, unless they are there.
python-unpack = cmp --quiet tests/requirements/$(1).txt $(CLIENT_TOOLS)/$(1)/requirements.txt || { \
	echo "Unpacking tests/requirements/$(1).txt into $(CLIENT_TOOLS)/$(1)" && rm -rf $(CLIENT_TOOLS)/$(1) \
	&& $(PIP_INSTALL) --no-compile --use-pep517 --target $(CLIENT_TOOLS)/$(1) --requirement tests/requirements/$(1).txt \
	&& cp tests/requirements/$(1).txt $(CLIENT_TOOLS)/$(1)/requirements.txt; }

DUCKDB := $(CLIENT_TOOLS)/duckdb

duckdb: $(VENV)/quick ## Put DuckDB's shell beside the program of `make demo`
	@$(call python-unpack,duckdb)
	@chmod +x $(DUCKDB)/duckdb_cli/duckdb
	@printf '#!/bin/sh\nexec "%s" -cmd "%s" "$$@"\n' $(DUCKDB)/duckdb_cli/duckdb \
		"$$(for name in httpfs avro iceberg; do find $(DUCKDB) -name $$name.duckdb_extension -printf "LOAD '%p';"; done)" \
		| install -D /dev/stdin $(CARGO_TARGET_DIR)/debug/duckdb

client-tools: $(VENV)/ready duckdb
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/proxies nginx haproxy
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/rsyslog rsyslog rsyslog-openssl
	@$(call python-unpack,model)

lance-tools: $(VENV)/ready
	@$(call python-unpack,lance)

system-tools: monitoring-tools
	@deploy/build/debian-packages $(SYSTEM_PACKAGES)
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/registry docker-registry
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/xfs xfsprogs
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/brokers nats-server rabbitmq-server
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/postgresql postgresql pgbackrest

monitoring-tools: $(VENV)/ready
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/prometheus prometheus prometheus-alertmanager

# dbconfig-no-thanks keeps Glewlwyd from pulling in a database client.
console-tools: monitoring-tools
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/chromium chromium-headless-shell fonts-dejavu-core
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/slapd slapd
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/glewlwyd glewlwyd dbconfig-no-thanks
	@# For the Node.js that Playwright brings.
	@deploy/build/debian-packages libatomic1
	@$(call python-unpack,browser)

# Installs the packages of $(1)/package-lock.json into the folder $(2), unless they are there. npm checks the version of Node.js.
npm-unpack = cmp --quiet $(1)/package-lock.json $(2)/installed.json || { \
	{ command -v npm >/dev/null || { echo "This needs Node.js 26 or later, with npm: see https://nodejs.org" >&2; exit 1; }; } \
	&& install -D --mode 644 --target-directory $(2) $(1)/package*.json \
	&& npm ci --prefix $(2) --engine-strict --loglevel error --prefer-offline --ignore-scripts --no-audit --no-fund --no-update-notifier \
	&& cp $(1)/package-lock.json $(2)/installed.json; }

# Biome and TypeScript.
SCRIPT_LINTERS := $(CLIENT_TOOLS)/script-linters
WITH_LINTERS := PATH="$(SCRIPT_LINTERS)/node_modules/.bin:$$PATH"

script-linters:
	@$(call npm-unpack,tests/console/lint,$(SCRIPT_LINTERS))

warehouse-tools: client-tools
	@deploy/build/debian-packages default-jdk-headless
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/libs3 libs3-2
	@$(call python-unpack,sdks)
	@$(call npm-unpack,tests/s3/javascript,$(CLIENT_TOOLS)/javascript)
	@$(call python-unpack,engines)
	@[ -f $(CLIENT_TOOLS)/pyiceberg/pyiceberg-0.12.0.tar.gz ] || $(VENV)/bin/pip download --quiet --disable-pip-version-check --no-deps \
		--require-hashes --dest $(CLIENT_TOOLS)/pyiceberg --requirement tests/requirements/pyiceberg.txt
	@# Trino's server is in conda-forge only. Without it, its test is skipped.
	@if [ ! -d $(CLIENT_TOOLS)/trino/opt ] && command -v micromamba >/dev/null; then \
		micromamba create --quiet --yes --no-deps --prefix $(CLIENT_TOOLS)/trino --channel conda-forge trino-server=434; fi
