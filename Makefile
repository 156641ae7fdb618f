# Two commands matter: `make run` starts a node, `make test` proves the project. Both set up what they need.
# `make help` lists the others.
# CONTRIBUTING.md says which tests run on which build. BUILD=plain or BUILD=compiled chooses one for all other targets.
VERSION := $(shell cat .python-version)
PYTHON  ?= $(shell python$(VERSION) scripts/fastest_python.py 2> /dev/null || echo python3)
PLAIN   := .venv
FAST    := .venv-compiled
DOCS    := .venv-docs
LOWEST  := build/lowest
BIN     := $(PLAIN)/bin
READY   := $(PLAIN)/.ready
PIP     := $(BIN)/python -m pip install --quiet --disable-pip-version-check
UV      := $(BIN)/uv pip install --quiet
# uv takes a fifth of pip's time. It does not read pip's settings, so pip steps in where only a mirror can be reached.
install  = $(UV) --python $(PLAIN) $(2) --require-hashes -r $(1) || $(PIP) --require-hashes -r $(1)
LOCK    := $(BIN)/uv pip compile --quiet --python $(PLAIN) --generate-hashes --no-header
RUNS    := $(if $(filter plain,$(BUILD)),$(PLAIN),$(FAST))
TESTED  := $(if $(filter compiled,$(BUILD)),$(FAST),$(PLAIN))
CORES   := $(shell getconf _NPROCESSORS_ONLN)
# Tests often wait, for a timeout or another process, so there are more workers than cores.
WORKERS ?= --numprocesses=$(shell expr $(CORES) + 2)
PYTEST  := $(TESTED)/bin/python -m pytest -q $(WORKERS)
# The PATH has only the environment, so a test that starts a program without declaring it fails on every machine.
quick    = PATH="$(abspath $(1)/bin)" $(1)/bin/python -m pytest -q --numprocesses=$(CORES) --suite=quick
START   := $(if $(filter plain,$(BUILD)),$(BIN)/shardforge,$(BIN)/python -m scripts.quick_start)
COSTS   := build/test-costs.json
# `make test-ci` runs the mutants of code that differs from this commit.
SINCE   ?= $(shell git merge-base HEAD '@{upstream}' 2> /dev/null || echo HEAD)
T       ?= tests/unit tests/property tests/golden
# Without bytecode of the source and of the tests' libraries, each process of a test would take two seconds more.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: run cluster help setup compiled wheel test test-ci test-all test-lowest costs queues source-queue compiled-queue upgrade-test \
  kubernetes-test check lint types layers unit search reach soak bench docs reference proto lock clean

run: $(PLAIN)/.runs  ## start a node on 127.0.0.1:5432 with data in ./data, and its console
	@SHARDFORGE_MONITORING_METRICS_PORT=$${SHARDFORGE_MONITORING_METRICS_PORT:-auto} exec $(START) start

cluster: $(PLAIN)/.runs  ## three nodes on this machine with sample data, until Ctrl-C
	@exec $(START) demo

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-17s%s\n", $$1, $$2 }' Makefile

setup: $(READY)  ## the virtual environment with everything pinned, and the package as its source stands

# What a node and its build need. The tests need twice as much.
$(PLAIN)/.runs: requirements-run.lock pyproject.toml
	@echo "Installing the libraries into $(PLAIN)."
	@$(PYTHON) --version | grep -qF ' $(VERSION).' || \
	  { echo 'Python $(VERSION) is needed. Put python$(VERSION) on the PATH, as `uv python install $(VERSION)` does.' >&2; exit 1; }
	@test -x $(BIN)/pip$(VERSION) || $(PYTHON) -m venv --clear $(PLAIN)  # pip comes last, so this also replaces an interrupted one
	@sed -n '/^uv==/,/# via/p' requirements-run.lock > $(PLAIN)/uv.lock
	@$(PIP) --require-hashes -r $(PLAIN)/uv.lock
	@$(call install,requirements-run.lock,--compile-bytecode)  # or a late import would keep the event loop
	@$(UV) --python $(PLAIN) --no-deps --no-build-isolation --editable .
	@$(BIN)/python -m compileall -q -j 0 src
	@touch $@

$(READY): $(PLAIN)/.runs requirements.lock
	$(call install,requirements.lock)
	-$(BIN)/python -m pytest --collect-only > /dev/null  # compiles the tests once, instead of in each worker
	touch $@

compiled: $(FAST)/.ready  ## the package as people install it, in an environment that shares the libraries of the other
	$(FAST)/bin/shardforge version

# The script knows when it is up to date.
.PHONY: $(FAST)/.ready
$(FAST)/.ready: $(PLAIN)/.runs
	@$(BIN)/python -m scripts.compiled_environment

wheel: $(PLAIN)/.runs  ## a wheel in dist/: compiled for this platform and Python if there is a C compiler, else plain
	$(BIN)/python -m build_backend
	$(BIN)/hatchling build --target wheel

test: lint layers  ## the quick suite, on the source: a few minutes, and no program but Python
	$(call quick,$(PLAIN))

test-ci: ## the rest of what must hold before a commit lands: types, the compiled build, costly tests and real processes
	$(MAKE) queues CHOSEN='not slow' ON_SOURCE='interpreted or both_builds' SUITE=--suite=rest \
	  MUTANTS='--mutants-since=$(SINCE)'

test-all: lint layers  ## every test: the slow ones, all mutants and more seeds, and most of them on both builds
	$(MAKE) queues CHOSEN='(slow or not slow)' ON_SOURCE='interpreted or not simulation' SIM_SEEDS=40

test-lowest: $(PLAIN)/.runs  ## the quick suite with the lowest versions of the libraries that pyproject.toml admits
	$(PYTHON) -m venv --clear --without-pip $(LOWEST)
	$(UV) --python $(LOWEST) --require-hashes -r requirements.lock
	$(UV) --python $(LOWEST) --no-deps --no-build-isolation --editable .
	$(UV) --python $(LOWEST) --resolution lowest-direct --upgrade -r pyproject.toml
	$(call quick,$(LOWEST))

# The compiled build's tests cannot begin before the compiler has ended, so the others run beside it.
queues: $(READY)
	mkdir -p build && rm -f $(COSTS)
	$(MAKE) --jobs=2 $(FAST)/.ready source-queue types
	$(MAKE) compiled-queue

source-queue: $(READY)
	$(BIN)/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(SUITE) $(MUTANTS) -m "$(CHOSEN) and ($(ON_SOURCE))" \
	  tests/sim tests/property tests/golden tests/unit

compiled-queue: $(READY) $(FAST)/.ready
	$(FAST)/bin/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(MUTANTS) -m "$(CHOSEN) and not interpreted" \
	  tests/sim tests/e2e tests/unit tests/golden tests/property

costs: $(READY)  ## measure each test, and list those that are too costly for `make test`
	$(BIN)/python -m pytest -q --numprocesses=$(CORES) --record-costly -m "not slow and not mutant" \
	  tests/sim tests/property tests/golden tests/unit

upgrade-test: $(READY) $(RUNS)/.ready  ## three real nodes of the last release are upgraded one by one, under load
	$(RUNS)/bin/python -m pytest -q tests/e2e/operations/test_rolling_upgrade.py

KUBERNETES_PROGRAMS ?= build/kubernetes/bin
kubernetes-test: $(READY) $(RUNS)/.ready  ## the Helm chart on a real control plane, under writers; needs Linux, and says how to get etcd, Kubernetes and Helm; about 13 minutes
	rm -rf build/kubernetes-test
	PATH="$(abspath $(KUBERNETES_PROGRAMS)):$$PATH" $(RUNS)/bin/python -u -m tests.e2e.kubernetes build/kubernetes-test

check: lint types layers  ## the linter, the types and the rules of imports

lint: $(READY)
	$(BIN)/ruff format --check src tests bench docs/site scripts *.py
	$(BIN)/ruff check src tests bench docs/site scripts *.py

types: $(READY)
	$(BIN)/mypy

layers: $(READY)
	$(BIN)/lint-imports

unit: $(READY) $(TESTED)/.ready  ## some tests: T=tests/e2e chooses them, and BUILD=compiled the build
	$(PYTEST) $(T)

search: $(READY) $(RUNS)/.ready  ## ten minutes of simulations that mix workloads, commands, faults and limits
	$(RUNS)/bin/shardforge sim --mixed --for 10m --jobs 2

reach: $(READY)  ## the code that half an hour of those simulations does not reach
	$(BIN)/python -m scripts.reach --for 30m --jobs 2

# The broken builds among the simulator's tests need the source.
SOAKED := $(if $(filter sim fuzz,$(SOAK)),$(TESTED),$(RUNS))
soak: $(READY) $(SOAKED)/.ready  ## a long run under faults, such as SOAK='standby loads'; without SOAK, their list
	$(SOAKED)/bin/python -m tests.e2e.soaks $(SOAK)

bench: $(READY) $(RUNS)/.ready  ## a benchmark, such as BENCH='tpcc --seconds 20'; without BENCH, their list
	$(RUNS)/bin/python -m bench $(BENCH)

docs: $(DOCS)/.ready  ## the manual as a site with search, in build/site; fails on a broken link or anchor
	rm -rf build/site build/doctrees
	$(DOCS)/bin/sphinx-build --quiet --fail-on-warning --conf-dir docs/site --doctree-dir build/doctrees . build/site

$(DOCS)/.ready: requirements-docs.lock
	$(PYTHON) -m venv --clear $(DOCS)
	$(DOCS)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	touch $@

reference: $(READY)  ## after a change of a command, or of the Python API
	$(BIN)/python -m docs.site.reference

proto: $(READY)  ## after a change of proto/database.proto
	$(BIN)/python -m grpc_tools.protoc --proto_path=shardforge/v1=proto --python_out=src --pyi_out=src \
	  --grpc_python_out=src shardforge/v1/database.proto

lock: $(READY)  ## after a change of dependencies
	$(LOCK) pyproject.toml --extra build --extra dev --output-file requirements.lock
	cp requirements.lock requirements-run.lock  # so that both pin the same versions
	$(LOCK) pyproject.toml --extra build --output-file requirements-run.lock
	$(LOCK) docs/site/requirements.in --output-file requirements-docs.lock

clean:  ## remove the environments and all that was built
	rm -rf $(PLAIN) $(FAST) $(DOCS) build .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
