# Packages and releases, and the tests of this folder.

##@ Packages and deployment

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
	&& deploy/release/moved-pages $(2)/build/release/moved-pages \
	&& CARGO_TARGET_DIR=$(2)/build $(CARGO_DEB) --package plinth --no-build --locked --strip --compress-system \
		--deb-revision $(DEB_REVISION) --output $(2)/ $(3) && rm -r $(2)/build

deb: plinth $(CARGO_DEB) ## Build the Debian package (docs/operations/installing.md)
	@deploy/build/debian-packages dpkg-dev xz-utils
	@$(call pack,$(PLINTH),$(CARGO_TARGET_DIR)/debian)

rpm: deb ## Build the RPM, with the same files
	@deploy/build/debian-packages rpm
	@deploy/rpm/pack $(CARGO_TARGET_DIR)/debian/*.deb $(CARGO_TARGET_DIR)/rpm

release: ## The package with its SBOM, sources and checksums (deploy/release/README.md)
	PLINTH_RELEASE=1 PLINTH_SKIP_DENY= $(MAKE) --no-print-directory deny release-files

RELEASED := $(CARGO_TARGET_DIR)/release-files

release-files: build-packages $(CARGO_DEB) ## The same without the check of advisories: to see that a second build gives the same files
	@deploy/build/debian-packages dpkg-dev rpm xz-utils zstd
	rm -rf $(RELEASED)
	deploy/release/gather $(RELEASED)
	deploy/release/build $(RELEASED)/plinth-sources.tar.zst $(RELEASED)/plinth
	@export SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct); $(call pack,$(RELEASED)/plinth,$(RELEASED)/debian)
	SOURCE_DATE_EPOCH=$$(git log -1 --format=%ct) deploy/rpm/pack $(RELEASED)/debian/*.deb $(RELEASED)/rpm
	@# Packing strips the program, and an upgrade checks the one that is installed.
	cd $(RELEASED) && mv debian/*.deb rpm/*.rpm . && rmdir debian rpm && set -o pipefail \
		&& dpkg-deb --fsys-tarfile plinth_*.deb | tar -xO ./usr/bin/plinth >plinth && sha256sum plinth* | tee SHA256SUMS

packaging: $(UNDER_TEST) packaging-tools ## Lint deploy/ and the package (PLINTH_FULL=1, as root: install and run it on booted Debian roots)
	$(if $(PLINTH_FULL),@deploy/build/debian-packages debootstrap iproute2 openssh-client procps)
	@$(call pack,$(or $(PROGRAM),$(TESTED)),$(PACKAGING)/debian,--fast --compress-type gz)
	PLINTH_PACKAGING=$(PACKAGING) $(PYTEST_OF_PROGRAM) tests/deploy/test_{packaging,pages,role_scripts}.py \
		tests/deploy/test_installing.py$(if $(PLINTH_FULL), tests/deploy/test_playbooks_with_roles.py,::TestPackage)

container: $(UNDER_TEST) $(VENV)/ready $(CARGO_DEB) ## As root: build the container image with podman, and run the self-test in it
	@deploy/build/debian-packages dpkg-dev debootstrap podman buildah crun
	@$(call pack,$(or $(PROGRAM),$(TESTED)),$(PACKAGING)/debian,--fast --compress-type gz)
	PLINTH_PACKAGING=$(PACKAGING) $(PYTEST_OF_PROGRAM) tests/deploy/test_container.py

luks: $(UNDER_TEST) ## As root: an encrypted drive in an emulated machine, over a reboot
	@deploy/build/debian-packages debootstrap e2fsprogs qemu-system-x86 swtpm
	tests/luks/run $(or $(PROGRAM),$(TESTED)) $(CARGO_TARGET_DIR)/luks
	@mkdir -p $(RAN); sed -n 's/^RAN //p' $(CARGO_TARGET_DIR)/luks/second.log >$(RAN)/$@.jsonl

monitoring: $(UNDER_TEST) monitoring-tools ## Alert rules, routes, dashboards and runbooks against a real Prometheus (PLINTH_FULL=1: provoke each alert)
	$(PYTEST_OF_PROGRAM) tests/deploy/test_monitoring*.py

# Its two parts, for `make test-system`: only the second depends on time.
monitoring-rules: programs monitoring-tools
	$(PYTEST) -k 'not TestScraped and not TestAlertmanager' tests/deploy/test_monitoring*.py

monitoring-scrape: programs monitoring-tools
	$(PYTEST) -k 'TestScraped or TestAlertmanager' tests/deploy/test_monitoring.py

packaging-tools: $(VENV)/ready $(PACKAGING)/venv/ready $(CARGO_DEB)
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/proxies nginx haproxy
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/compose docker-compose
	@deploy/build/debian-unpack $(CLIENT_TOOLS)/systemd systemd
	@deploy/build/debian-packages dpkg-dev lintian rpm rpmlint

$(PACKAGING)/venv/ready: tests/requirements/packaging.txt | test-packages
	@echo "Installing Ansible and linters into $(@D)"
	@$(PYTHON3) -m venv --clear $(@D)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check --no-deps --require-hashes --requirement $<
	@touch $@

$(CARGO_DEB):
	@echo "Building cargo-deb $(CARGO_DEB_VERSION), once (about a minute)"
	@CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install --quiet --locked --debug --no-default-features cargo-deb@$(CARGO_DEB_VERSION) \
		--root $(CARGO_DEB_ROOT) --target-dir $(CARGO_DEB_ROOT)/build -j $(JOBS) && rm -rf $(CARGO_DEB_ROOT)/build
