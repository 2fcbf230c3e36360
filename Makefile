# Start with `make demo` and `make test`. `make help` lists the other targets.
PYTHON_VERSION := $(file <.python-version)
PYTHON ?= $(shell packaging/find-python.sh)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
TOOLS := build/tools/bin/python
PIP := -m pip --quiet --disable-pip-version-check
BUILD_OPTIONS := --no-build-isolation
ARGS ?=
DIST ?= dist

# One process per core. A file's tests stay together, because they share fixtures.
PARALLEL := --numprocesses=auto --dist=loadfile
# Without cached bytecode, each pytest process spends half a minute on compiling the tests.
unexport PYTHONDONTWRITEBYTECODE

DEPLOY := tests/integration/node/test_deploy_and_roll_back.py
COMPILE := UV_CUSTOM_COMPILE_COMMAND="make lock" build/lock/bin/uv pip compile --quiet --python-version $(PYTHON_VERSION) \
  --generate-hashes --no-emit-index-url --no-emit-find-links
FOR_ALL_SYSTEMS := $(COMPILE) --universal --fork-strategy fewest
# This lock has no markers, because pip would evaluate them for the computer that assembles the package.
FOR_SERVERS := $(COMPILE) --python-platform x86_64-manylinux_2_28
UPGRADE ?= --upgrade

# The start gate's binaries are committed, so that installing stackd needs no compiler. Builds differ between Zig versions.
ZIG_VERSION := 0.17.1
GATE := stackd/agent/executor/docker/gate_binaries
GATE_BUILDS := build/enter/enter-x86_64 build/enter/enter-aarch64
INIT := stackd/agent/executor/process/init_binaries
INIT_BUILDS := build/enter/init-x86_64 build/enter/init-aarch64

# $(call environment,FOLDER,REQUIREMENTS): install the locked versions, verified by hash, and stackd from this checkout.
define environment
	@packaging/check-python.sh $(PYTHON)
	@packaging/check-python.sh $(1)/bin/python 2>/dev/null || rm -rf $(1)  # venv would keep the link to an older Python
	$(PYTHON) -m venv $(1)
	$(1)/bin/python $(PIP) install --require-hashes --requirement packaging/$(2)
	$(1)/bin/python $(PIP) install --no-deps $(BUILD_OPTIONS) --config-settings editable_mode=compat --editable .
	@$(1)/bin/python -m compileall -q stackd || true  # otherwise a user who can't write the cache compiles at every start
	@$(1)/bin/python $(PIP) check || { echo "packaging/$(2) doesn't match pyproject.toml: run make lock"; exit 1; }
endef

.PHONY: help env demo lint test test-system test-long test-current test-lowest test-targets test-untidy test-vm test-mirrors test-memory-pressure deb dist check lock enter check-enter bench corpus fuzz soak-raft chaos-raft chaos \
  churn attack replay-history soak explore age commits mutants release-record cli-reference key-reference transcripts docs clean $(GATE_BUILDS) $(INIT_BUILDS)

##@ Get started

help:            ## list the targets
	@sed -nE 's/^##@ (.*)/\n\1:/p; s/^([a-z-]+):[^#]*## /  \1\t/p' $(MAKEFILE_LIST) | expand -t 18 | tail -n +2

demo: build/demo/.installed  ## deploy a good and a bad commit on a temporary node (ARGS=--once: check and exit)
	@exec build/demo/bin/python -m stackd.cli.demo $(ARGS)

# The runtime dependencies don't include setuptools, so pip provides it for the build.
.SILENT: build/demo/.installed
build/demo/.installed: BUILD_OPTIONS :=
build/demo/.installed: PIP += --quiet
build/demo/.installed: pyproject.toml packaging/requirements.txt
	echo "Installing stackd in $(@D). This happens once."
	$(call environment,$(@D),requirements.txt)
	touch $@

test: lint       ## lint, and run the fast tests that need no privileges, with real deployments from git
	$(BIN)/pytest -q $(PARALLEL) --hypothesis-profile=ci -m basic $(ARGS)

env: $(STAMP)    ## create the virtual environment in .venv

$(STAMP): pyproject.toml packaging/requirements-dev.txt
	$(call environment,$(VENV),requirements-dev.txt)
	@touch $@

clean:           ## remove the virtual environment, the builds and the caches
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist *.egg-info stackd_*.deb

##@ Check a change

lint: $(STAMP)   ## check style, formatting, types and the import contracts
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

check: lint      ## lint, and run the unit and property tests with new random examples
	$(BIN)/pytest -q $(PARALLEL) tests/unit tests/property $(ARGS)

test-system: $(STAMP)  ## run the other tests that this machine supports, and list the skipped ones; most need root
	tests/all.sh $(BIN)/pytest

##@ Test before a release

test-long: $(STAMP)  ## run the tests with real applications and clients that are too slow for CI; needs root
	STACKD_LONG=1 $(if $(ARGS),$(BIN)/pytest -m long tests $(ARGS),tests/all.sh $(BIN)/pytest)

test-lowest:     ## run the unit tests and one deployment with the oldest allowed dependencies
	$(call environment,build/lowest,requirements-lowest.txt)
	build/lowest/bin/pytest -q $(PARALLEL) -p no:cacheprovider tests/unit $(DEPLOY)

# SAMPLE=1 leaves out most tests, and HAProxy and the engine, which come from Debian unstable and may change any day.
CURRENT := build/current
CURRENT_PYTHON := 3.15
CURRENT_TESTS := tests/unit tests/integration/security tests/integration/backup tests/integration/images \
  tests/integration/docker tests/integration/takeover tests/integration/ingress tests/integration/node/test_encrypted_secrets.py \
  tests/integration/node/test_host_shutdown.py tests/integration/cluster/test_volume_backups.py $(DEPLOY)
CURRENT_RENTED := tests/integration/first_hour/test_quickstart.py tests/integration/first_hour/test_rented_server.py
CURRENT_SAMPLE := tests/unit/util tests/integration/security tests/integration/backup/test_restic.py $(DEPLOY)
CURRENT_PYTEST = PATH="$(abspath $(CURRENT))/bin:$(abspath $(CURRENT))/engine/bin:$(abspath $(CURRENT))/haproxy/bin:$$PATH" \
  STACKD_CONTAINERD_STORE=1 STACKD_RENTED_SERVERS=1 STACKD_REQUIRE="$${STACKD_REQUIRE:+$$STACKD_REQUIRE,}sops,restic,root,docker" \
  $(CURRENT)/venv/bin/pytest -q -p no:cacheprovider

$(CURRENT)/.installed: override PYTHON := $(CURRENT)/conda/bin/python
$(CURRENT)/.installed: export PIP_COMPILE := false
$(CURRENT)/.installed: pyproject.toml packaging/requirements-dev.txt
	micromamba create --yes --quiet --prefix $(abspath $(CURRENT))/conda --channel conda-forge python=$(CURRENT_PYTHON) go-sops restic=0.18
	mkdir -p $(CURRENT)/bin && ln -sf ../conda/bin/sops ../conda/bin/restic $(CURRENT)/bin/
	$(call environment,$(CURRENT)/venv,requirements-dev.txt)
	@touch $@

$(CURRENT)/engine/bin/dockerd:
	tests/current-engine.sh $(CURRENT)/engine

$(CURRENT)/haproxy/bin/haproxy:
	tests/current-haproxy.sh $(CURRENT)/haproxy

test-current: $(CURRENT)/.installed $(if $(SAMPLE),,$(CURRENT)/engine/bin/dockerd $(CURRENT)/haproxy/bin/haproxy)  ## test with current Python, Docker, HAProxy, SOPS and restic, on hosts like rented ones (TESTS=PATHS); needs root and micromamba
	$(if $(TESTS),STACKD_LONG=1) $(CURRENT_PYTEST) $(or $(TESTS),$(if $(SAMPLE),$(CURRENT_SAMPLE),$(CURRENT_TESTS))) $(ARGS)
	$(if $(TESTS)$(SAMPLE),,STACKD_LONG=1 $(CURRENT_PYTEST) $(CURRENT_RENTED) $(ARGS))

test-vm: $(STAMP) deb  ## test the package on Debian 13 virtual machines (ARGS='-k apparmor', TESTS=PATHS); needs root and QEMU
	PATH="$$PATH:/usr/sbin:/sbin" STACKD_VM=1 STACKD_LONG=1 $(BIN)/pytest -v --timeout=0 --durations=10 $(or $(TESTS),tests/vm) $(ARGS)

test-mirrors: $(STAMP) deb  ## SEED=1 COUNT=50: inject faults into a mirrored database on virtual machines, or resume (ARGS=--help); needs root
	PATH="$$PATH:/usr/sbin:/sbin" $(BIN)/python -m tests.vm.mirrors --seed $(or $(SEED),1) --count $(or $(COUNT),50) $(ARGS)

test-memory-pressure: $(STAMP)  ## MINUTES=120: look for a deadlock of DRBD on virtual machines that are short of memory; needs root
	PATH="$$PATH:/usr/sbin:/sbin" $(BIN)/python -m tests.vm.mirrors.memory_pressure --minutes $(or $(MINUTES),120) $(ARGS)

test-untidy: $(STAMP)  ## compare stacks and applications with the previous release (ARGS=--help); applications need root
	PATH="$$PATH:/usr/sbin:/sbin" $(BIN)/python -m tests.released.untidy $(ARGS)

test-targets: $(STAMP)  ## run each of the other targets in its smallest form; needs root
	tests/targets.sh

check-enter: $(GATE_BUILDS) $(INIT_BUILDS)  ## check that the committed binaries match enter.c and init.c
	@for kept in $(GATE)/enter-* $(INIT)/init-*; do \
	  cmp build/enter/$${kept##*/} $$kept || { echo "the binaries are out of date: run make enter"; exit 1; }; done

##@ Search for faults

explore: $(STAMP) ## DEPTH=2: search all short sequences of operations for violations of the guarantees (ARGS=--help)
	$(BIN)/python -m tests.explore --depth $(or $(DEPTH),2) --seed $(or $(SEED),1) $(ARGS)

age: $(STAMP)    ## DAYS=1095: simulate years of use, and check that nothing keeps growing
	$(BIN)/python -m tests.age --days $(or $(DAYS),1095) --seed $(or $(SEED),1)

soak: $(STAMP)   ## SEED=1 COUNT=1000: run seeded simulations of a cluster on all cores, and print the seeds that fail
	$(BIN)/python -m tests.support.simulator --seed $(or $(SEED),1) --count $(or $(COUNT),1000) $(ARGS)

soak-raft: $(STAMP)  ## SEED=1 COUNT=1000 JOBS=1: run seeded simulations of Raft
	$(BIN)/python -m tests.simulation.raft.soak --seed $(or $(SEED),1) --count $(or $(COUNT),1000) --jobs $(or $(JOBS),1)

commits: $(STAMP) ## SEED=1 COUNT=10: simulate 200 commits with faults, and check the final state and each commit's status
	$(BIN)/python -m tests.support.simulator.commits --seed $(or $(SEED),1) --count $(or $(COUNT),10) $(ARGS)

fuzz: $(STAMP)   ## N=200000 SEED=1: send odd input to the stack file loader, the manager's entry points and the parsers
	$(BIN)/python -m tests.fuzz.stack_files --count $(or $(N),20000) --seed $(or $(SEED),1)
	$(BIN)/python -m tests.fuzz.parsers --count $(or $(N),20000) --seed $(or $(SEED),1)
	$(BIN)/python -m tests.fuzz.entry_points --count $(or $(N),20000) --seed $(or $(SEED),1)

replay-history: $(STAMP)  ## REPOSITORY=PATH: replay a repository's commits on a real cluster with stand-in images (ARGS=--help); needs root
	PATH="$$PATH:/usr/sbin:/sbin" $(BIN)/python -m tests.history \
	  "$(or $(REPOSITORY),$(error name a git repository: make replay-history REPOSITORY=PATH))" $(ARGS)

chaos: $(STAMP)  ## SEED=7 DURATION=120: inject faults into a real cluster during deployments; needs root and dockerd
	$(BIN)/python -m tests.chaos.cluster.run --seed $(or $(SEED),1) --duration $(or $(DURATION),60) $(ARGS)

chaos-raft: $(STAMP)  ## SEED=7 DURATION=120: inject crashes, partitions and disk faults into real Raft members; needs root
	$(BIN)/python -m tests.chaos.raft --seed $(or $(SEED),1) --duration $(or $(DURATION),60)

churn: $(STAMP)  ## EXECUTOR=docker CYCLES=500 SEED=7: start and stop tasks while daemons are killed, and check for leaks; needs root
	@scratch=$$(mktemp -d) && unshare --net $(BIN)/python -m tests.chaos.network_churn $(or $(EXECUTOR),process) $$scratch/state \
	  $(or $(CYCLES),500) $(or $(SEED),7); \
	  code=$$?; rm -r $$scratch; exit $$code

attack: $(STAMP) ## CONNECTIONS=10000: hold idle connections to the ports of a test manager; needs root
	$(BIN)/python -m tests.chaos.connection_flood --connections $(or $(CONNECTIONS),10000)

##@ Measure

bench: $(STAMP)  ## NAME=single-node: run a benchmark and print its figures as JSON lines
	$(BIN)/python -m benchmarks.run $(NAME) $(ARGS)

corpus: $(STAMP) ## CORPUS=FOLDER: compare how stackd, `docker stack deploy` and Compose read real stack files
	CORPUS=$(abspath $(or $(CORPUS),$(error name a folder of stack files: make corpus CORPUS=FOLDER))) $(BIN)/pytest -q -s tests/corpus $(ARGS)

# ARGS go to tests/mutants/planted.py, and GENERATED to tests/mutants/generated.py.
mutants: $(STAMP) ## SEED=1 COUNT=60: check that the tests detect planted bugs (ARGS='--only TEXT') and generated mutations
	$(BIN)/python -m tests.mutants.planted $(ARGS)
	$(BIN)/python -m tests.mutants.generated --seed $(or $(SEED),1) --count $(or $(COUNT),60) $(GENERATED)

##@ Build

build/tools/.installed: packaging/requirements-build.txt
	@packaging/check-python.sh $(PYTHON)
	$(PYTHON) -m venv $(@D)
	$(TOOLS) $(PIP) install --require-hashes --requirement $<
	@touch $@

deb:             ## assemble the Debian package for this machine's architecture (DEB_ARGS='--architectures arm64': for another)
	@packaging/check-python.sh $(PYTHON)
	$(PYTHON) -m stackd.packager $(DEB_ARGS)

# The wheel is built from the sdist, so that it holds nothing from earlier builds and proves the sdist complete.
dist: build/tools/.installed  ## DIST=dist: build the sdist, the wheel, the Debian packages and tar archives for amd64 and arm64, and their checksums
	rm -f "$(DIST)"/stackd-*.tar.gz "$(DIST)"/stackd-*.whl "$(DIST)/SHA256SUMS"
	$(TOOLS) -c 'import sys, setuptools.build_meta as backend; backend.build_sdist(sys.argv[1])' "$(DIST)" >/dev/null
	$(TOOLS) $(PIP) wheel --no-deps --no-build-isolation --no-cache-dir --wheel-dir "$(DIST)" "$(DIST)"/stackd-*.tar.gz
	$(TOOLS) -m stackd.packager --out "$(DIST)" --tar --architectures amd64 arm64 $(DEB_ARGS)
	cd "$(DIST)" && sha256sum stackd-*.tar.gz stackd-*.whl stackd_*.deb stackd_*.tar.zst >SHA256SUMS

build/docs/.installed: packaging/requirements-docs.txt
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/python $(PIP) install --no-compile --require-hashes --requirement $<
	@touch $@

docs: build/docs/.installed  ## build the manual into a searchable site in build/site; broken links fail the build
	build/docs/bin/mkdocs build
	@echo "To read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory build/site"

##@ Regenerate committed files

cli-reference: $(STAMP)  ## regenerate docs/reference/cli.md from the commands' help
	$(BIN)/python -m docs.cli_reference docs/reference/cli.md

key-reference: $(STAMP)  ## write the tables of keys into the JSON schema and docs/reference/stack-file.md
	$(BIN)/python -m docs.key_reference

transcripts: $(STAMP)  ## record the output of everyday commands again (as root, for the launch)
	STACKD_RECORD=1 STACKD_LONG=1 $(BIN)/pytest tests/explore/transcripts tests/integration/launch/test_transcript.py -k transcript_of $(ARGS)

lock:            ## regenerate packaging/requirements*.txt and python.lock (UPGRADE= keeps the locked versions where they still fit)
	$(PYTHON) -m venv build/lock
	build/lock/bin/python $(PIP) install uv
	$(FOR_SERVERS) $(UPGRADE) --output-file packaging/requirements.txt pyproject.toml --extra dns --extra notify
	$(FOR_ALL_SYSTEMS) $(UPGRADE) --output-file packaging/requirements-dev.txt pyproject.toml --extra dev
	$(FOR_ALL_SYSTEMS) $(UPGRADE) --output-file packaging/requirements-lowest.txt pyproject.toml --extra test --resolution lowest-direct
	$(FOR_ALL_SYSTEMS) $(UPGRADE) --output-file packaging/requirements-docs.txt packaging/requirements-docs.in
	$(FOR_ALL_SYSTEMS) $(UPGRADE) --output-file packaging/requirements-build.txt packaging/requirements-build.in
	build/lock/bin/python $(PIP) install --require-hashes --requirement packaging/requirements-build.txt
	PYTHONPATH=. build/lock/bin/python packaging/lock_python.py $(filter --upgrade,$(UPGRADE))

build/zig-$(ZIG_VERSION)/.installed:
	$(PYTHON) -m venv $(@D)
	$(@D)/bin/python $(PIP) install ziglang==$(ZIG_VERSION)
	@touch $@

# $(call static_binary,FOLDER,SOURCE): compile for the architecture that the target's name ends in.
define static_binary
	@mkdir -p $(@D)
	cd $(1) && $(CURDIR)/$(<D)/bin/python -m ziglang cc -target $*-linux-none -Os -nostdlib -static -ffreestanding \
	  -fno-stack-protector -fno-asynchronous-unwind-tables -Wl,--build-id=none -s $(2) -o $(CURDIR)/$@
endef

$(GATE_BUILDS): build/enter/enter-%: build/zig-$(ZIG_VERSION)/.installed
	$(call static_binary,$(GATE),enter.c)

$(INIT_BUILDS): build/enter/init-%: build/zig-$(ZIG_VERSION)/.installed
	$(call static_binary,$(INIT),init.c)

enter: $(GATE_BUILDS) $(INIT_BUILDS)  ## rebuild the binaries of the start gate and the init program after a change of their source
	cp $(GATE_BUILDS) $(GATE)/
	cp $(INIT_BUILDS) $(INIT)/

release-record: $(STAMP)  ## COMMIT=1234567: record a release's interfaces and data for the compatibility tests; needs root
	$(BIN)/python -m tests.released.record $(COMMIT) $(ARGS)
