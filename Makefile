# Two commands for a newcomer: `make demo` and `make test`. Everything else is below.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
PIP := -m pip --quiet --disable-pip-version-check
ARGS ?=

DEPLOY := tests/integration/cli/test_demo.py::test_the_demo_answers_a_request_and_leaves_nothing_behind
RESOLVE := UV_CUSTOM_COMPILE_COMMAND="make lock" build/lock/bin/uv pip compile --quiet --upgrade --universal \
  --python-version 3.11 --generate-hashes --no-emit-index-url --no-emit-find-links pyproject.toml

# $(call environment,FOLDER,REQUIREMENTS): exactly these releases, checked by their hashes, and stackd out of this checkout.
define environment
	$(PYTHON) -m venv $(1)
	$(1)/bin/python $(PIP) install --require-hashes --requirement packaging/$(2)
	$(1)/bin/python $(PIP) install --no-deps --no-build-isolation --config-settings editable_mode=compat --editable .
	@$(1)/bin/python -m compileall -q stackd || true  # a command would do it at each start where it can't keep the result
	@$(1)/bin/python $(PIP) check || { echo "packaging/$(2) is older than pyproject.toml: make lock"; exit 1; }
endef

.PHONY: help env demo test test-lowest check lock enter bench corpus fuzz soak-raft chaos-raft chaos churn attack soak commits mutants release-record clean

help:            ## list the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:[^#]*##/\t/' | expand -t 16

env: $(STAMP)    ## make the environment in .venv

$(STAMP): pyproject.toml packaging/requirements-dev.txt
	$(call environment,$(VENV),requirements-dev.txt)
	@touch $@

demo: $(STAMP)   ## one node, the hello stack, a URL; Ctrl-C takes everything down (ARGS=--once: check and exit)
	@$(BIN)/python -m stackd.cli.demo $(ARGS)

check: $(STAMP)  ## lint, types, import contracts, unit and property tests: under a minute
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/pytest -q tests/unit tests/property

test: $(STAMP)   ## everything this machine can run; says what it did not run and why
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	tests/all.sh $(BIN)/pytest

test-lowest:     ## the oldest releases that pyproject.toml allows: unit tests and one real deploy (Python 3.11 or 3.12)
	$(call environment,build/lowest,requirements-lowest.txt)
	build/lowest/bin/pytest -q -p no:cacheprovider tests/unit $(DEPLOY)

enter:           ## build the program that containers begin with, for each processor, with Zig's compiler from PyPI
	$(PYTHON) -m venv build/zig
	build/zig/bin/python -m pip install -q ziglang
	cd stackd/agent/executor/docker/gate_binaries && for cpu in x86_64 aarch64; do $(CURDIR)/build/zig/bin/python -m ziglang cc \
	  -target $$cpu-linux-none -Os -nostdlib -static -ffreestanding -fno-stack-protector -fno-asynchronous-unwind-tables \
	  -Wl,--build-id=none -s enter.c -o enter-$$cpu || exit 1; done

lock:            ## write packaging/requirements*.txt anew: the newest releases that pyproject.toml allows, and the oldest
	$(PYTHON) -m venv build/lock
	build/lock/bin/python $(PIP) install uv
	$(RESOLVE) --output-file packaging/requirements.txt
	$(RESOLVE) --output-file packaging/requirements-dev.txt --extra dev
	$(RESOLVE) --output-file packaging/requirements-lowest.txt --extra test --resolution lowest-direct

bench: $(STAMP)  ## NAME=single-node: figures as JSON lines
	$(BIN)/python -m benchmarks.run $(NAME) $(ARGS)

corpus: $(STAMP) ## CORPUS=FOLDER: real stack files mean the same here as to the official client
	CORPUS=$(abspath $(or $(CORPUS),../shared/corpus/dev)) $(BIN)/pytest -q -s tests/corpus

fuzz: $(STAMP)   ## N=200000 SEED=1: mutated stack files; nothing but errors with places may come of them
	$(BIN)/python -m tests.fuzz.stack_files --count $(or $(N),20000) --seed $(or $(SEED),1)

soak-raft: $(STAMP)  ## SEED=1 COUNT=1000 JOBS=1: that many histories of consensus, each from its seed
	$(BIN)/python -m tests.simulation.raft.soak --seed $(or $(SEED),1) --count $(or $(COUNT),1000) --jobs $(or $(JOBS),1)

chaos-raft: $(STAMP)  ## SEED=7 DURATION=120: kill, cut off and starve a real cluster; needs root
	$(BIN)/python -m tests.chaos.raft --seed $(or $(SEED),1) --duration $(or $(DURATION),60)

chaos: $(STAMP)  ## SEED=7 DURATION=120: the same for a whole cluster that is worked with; needs root, and dockerd for one node
	$(BIN)/python -m tests.chaos.cluster.run --seed $(or $(SEED),1) --duration $(or $(DURATION),60) $(ARGS)

churn: $(STAMP)  ## EXECUTOR=docker CYCLES=500 SEED=7: tasks on networks come and go while daemons and engines are killed; nothing may be left; needs root
	@place=$$(mktemp -d) && unshare --net $(BIN)/python -m tests.chaos.network_churn $(or $(EXECUTOR),process) $$place/state \
	  $(or $(CYCLES),500) $(or $(SEED),7); \
	  code=$$?; rm -r $$place; exit $$code

attack: $(STAMP) ## CONNECTIONS=10000: silent connections against a manager's ports; needs root
	$(BIN)/python -m tests.chaos.connection_flood --connections $(or $(CONNECTIONS),10000)

soak: $(STAMP)   ## SEED=1 COUNT=1000: random histories of a simulated cluster, on all cores; prints the seeds that fail
	$(BIN)/python -m stackd.simulation --seed $(or $(SEED),1) --count $(or $(COUNT),1000) $(ARGS)

commits: $(STAMP) ## SEED=1 COUNT=10: histories of 200 commits with faults; the cluster is the last one, and what is said of each is true
	$(BIN)/python -m stackd.simulation.commits --seed $(or $(SEED),1) --count $(or $(COUNT),10) $(ARGS)

mutants: $(STAMP) ## SEED=1 COUNT=60: plant bugs, by hand (each has to be found) and by program
	$(BIN)/python -m tests.mutants.planted $(ARGS)
	$(BIN)/python -m tests.mutants.generated --seed $(or $(SEED),1) --count $(or $(COUNT),60)

release-record: $(STAMP)  ## COMMIT=1234567: keep what that release offers, so that no later one takes it away; needs root
	$(BIN)/python -m tests.released.record $(COMMIT)

clean:           ## remove the environment and caches
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis build *.egg-info
