# `make run` starts a node, and `make test` runs the quick test suite. Both install what they need.
# `make help` lists the other targets.
# CONTRIBUTING.md lists which tests run on which build. For all other targets, set BUILD=plain or BUILD=compiled.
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
# uv takes a fifth of pip's time. It does not read pip's settings, so pip is the fallback where only a mirror is reachable.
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
# `make test-ci` runs the expensive tests and the mutants of code that differs from this commit.
SINCE   ?= $(shell git merge-base HEAD '@{upstream}' 2> /dev/null || echo HEAD)
T       ?= tests/unit tests/property tests/golden
# Without cached bytecode for the source and the test libraries, each test process would take two seconds longer.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: run cluster help setup compiled wheel test test-ci test-all test-lowest costs queues source-queue compiled-queue upgrade-test \
  kubernetes-test check lint types layers unit search reach soak bench docs reference proto lock clean

run: $(PLAIN)/.runs  ## start a node and its web console, with SQL on 127.0.0.1:5432 and data in ./data
	@SHARDFORGE_MONITORING_METRICS_PORT=$${SHARDFORGE_MONITORING_METRICS_PORT:-auto} exec $(START) start

cluster: $(PLAIN)/.runs  ## run three nodes with sample data on this machine, until Ctrl-C
	@exec $(START) demo

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-17s%s\n", $$1, $$2 }' Makefile

setup: $(READY)  ## create the virtual environment, with pinned dependencies and an editable install

# The dependencies for running and building a node. The tests need twice as many.
$(PLAIN)/.runs: requirements-run.lock pyproject.toml
	@echo "Installing the libraries into $(PLAIN)."
	@$(PYTHON) --version | grep -qF ' $(VERSION).' || \
	  { echo 'Python $(VERSION) is needed. Put python$(VERSION) on the PATH, as `uv python install $(VERSION)` does.' >&2; exit 1; }
	@test -x $(BIN)/pip$(VERSION) || $(PYTHON) -m venv --clear $(PLAIN)  # pip comes last, so this also replaces an interrupted one
	@sed -n '/^uv==/,/# via/p' requirements-run.lock > $(PLAIN)/uv.lock
	@$(PIP) --require-hashes -r $(PLAIN)/uv.lock
	@$(call install,requirements-run.lock,--compile-bytecode)  # otherwise a lazy import would block the event loop
	@$(UV) --python $(PLAIN) --no-deps --no-build-isolation --editable .
	@$(BIN)/python -m compileall -q -j 0 src
	@touch $@

$(READY): $(PLAIN)/.runs requirements.lock
	$(call install,requirements.lock)
	-$(BIN)/python -m pytest --collect-only > /dev/null  # compiles the tests once, instead of in each worker
	touch $@

compiled: $(FAST)/.ready  ## install the compiled build into a second environment, which shares the first one's libraries
	$(FAST)/bin/shardforge version

# The script checks for itself whether the environment is up to date.
.PHONY: $(FAST)/.ready
$(FAST)/.ready: $(PLAIN)/.runs
	@$(BIN)/python -m scripts.compiled_environment

wheel: $(PLAIN)/.runs  ## build a wheel in dist/: compiled for this platform and Python if there is a C compiler, otherwise plain
	$(BIN)/python -m build_backend
	$(BIN)/hatchling build --target wheel

test: lint layers  ## run the quick suite on the source; takes a few minutes, and needs only Python
	$(call quick,$(PLAIN))

test-ci: ## run the remaining pre-merge checks: types, the compiled build, and the expensive tests of changed code
	$(MAKE) queues CHOSEN='not slow' ON_SOURCE='interpreted or both_builds' \
	  SOURCE_SUITE='--suite=rest --since=$(SINCE)' COMPILED_SUITE='--suite=changed --since=$(SINCE)'

test-all: lint layers  ## run every test, including slow ones, all mutants and more seeds; most run on both builds
	$(MAKE) queues CHOSEN='(slow or not slow)' ON_SOURCE='interpreted or not simulation' SIM_SEEDS=40

test-lowest: $(PLAIN)/.runs  ## run the quick suite with the lowest library versions that pyproject.toml allows
	$(PYTHON) -m venv --clear --without-pip $(LOWEST)
	$(UV) --python $(LOWEST) --require-hashes -r requirements.lock
	$(UV) --python $(LOWEST) --no-deps --no-build-isolation --editable .
	$(UV) --python $(LOWEST) --resolution lowest-direct --upgrade -r pyproject.toml
	$(call quick,$(LOWEST))

# The compiled queue comes first, because its real processes and long simulations fail most often.
queues: $(READY)
	mkdir -p build && rm -f $(COSTS)
	$(MAKE) --jobs=2 $(FAST)/.ready types
	$(MAKE) --keep-going compiled-queue source-queue

source-queue: $(READY)
	$(BIN)/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(SOURCE_SUITE) -m "$(CHOSEN) and ($(ON_SOURCE))" \
	  tests/sim tests/property tests/golden tests/unit

compiled-queue: $(READY) $(FAST)/.ready
	$(FAST)/bin/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(COMPILED_SUITE) -m "$(CHOSEN) and not interpreted" \
	  tests/sim tests/e2e tests/unit tests/golden tests/property

costs: $(READY)  ## time each test, and list those that are too slow for `make test`
	$(BIN)/python -m pytest -q --numprocesses=$(CORES) --record-costly -m "not slow and not mutant" \
	  tests/sim tests/property tests/golden tests/unit

upgrade-test: $(READY) $(RUNS)/.ready  ## test a rolling upgrade of three real nodes from the last release, under load
	$(RUNS)/bin/python -m pytest -q tests/e2e/operations/test_rolling_upgrade.py

KUBERNETES_PROGRAMS ?= build/kubernetes/bin
kubernetes-test: $(READY) $(RUNS)/.ready  ## test the Helm chart on a real control plane under write load (Linux, about 13 minutes); explains how to get etcd, Kubernetes and Helm
	rm -rf build/kubernetes-test
	PATH="$(abspath $(KUBERNETES_PROGRAMS)):$$PATH" $(RUNS)/bin/python -u -m tests.e2e.kubernetes build/kubernetes-test

check: lint types layers  ## run the linter, the type checker and the import rules

lint: $(READY)
	$(BIN)/ruff format --check src tests bench docs/site scripts *.py
	$(BIN)/ruff check src tests bench docs/site scripts *.py

types: $(READY)
	$(BIN)/mypy

layers: $(READY)
	$(BIN)/lint-imports

unit: $(READY) $(TESTED)/.ready  ## run selected tests: choose them with T=tests/e2e, and the build with BUILD=compiled
	$(PYTEST) $(T)

search: $(READY) $(RUNS)/.ready  ## run ten minutes of simulations that mix workloads, commands, faults and limits
	$(RUNS)/bin/shardforge sim --mixed --for 10m --jobs 2

reach: $(READY)  ## list the code that half an hour of those simulations does not cover
	$(BIN)/python -m scripts.reach --for 30m --jobs 2

# The simulator's tests of deliberately broken code must run on the source.
SOAKED := $(if $(filter sim fuzz,$(SOAK)),$(TESTED),$(RUNS))
soak: $(READY) $(SOAKED)/.ready  ## run a soak test under faults, such as SOAK='standby loads'; without SOAK, list them
	$(SOAKED)/bin/python -m tests.e2e.soaks $(SOAK)

bench: $(READY) $(RUNS)/.ready  ## run a benchmark, such as BENCH='tpcc --seconds 20'; without BENCH, list them
	$(RUNS)/bin/python -m bench $(BENCH)

docs: $(DOCS)/.ready  ## build the manual as a searchable site in build/site; fails on a broken link or anchor
	rm -rf build/site build/doctrees
	$(DOCS)/bin/sphinx-build --quiet --fail-on-warning --conf-dir docs/site --doctree-dir build/doctrees . build/site

$(DOCS)/.ready: requirements-docs.lock
	$(PYTHON) -m venv --clear $(DOCS)
	$(DOCS)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	touch $@

reference: $(READY)  ## regenerate the reference pages after changing a command or the Python API
	$(BIN)/python -m docs.site.reference

proto: $(READY)  ## regenerate the gRPC code after changing proto/database.proto
	$(BIN)/python -m grpc_tools.protoc --proto_path=shardforge/v1=proto --python_out=src --pyi_out=src \
	  --grpc_python_out=src shardforge/v1/database.proto

lock: $(READY)  ## regenerate the lock files after changing dependencies
	$(LOCK) pyproject.toml --extra build --extra dev --output-file requirements.lock
	cp requirements.lock requirements-run.lock  # so that both pin the same versions
	$(LOCK) pyproject.toml --extra build --output-file requirements-run.lock
	$(LOCK) docs/site/requirements.in --output-file requirements-docs.lock

clean:  ## remove the environments and all build output
	rm -rf $(PLAIN) $(FAST) $(DOCS) build .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
