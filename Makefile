# Two commands matter: `make run` starts a node, `make test` proves the project. Both set up what they need.
# CONTRIBUTING.md says which tests run on which build. BUILD=plain or BUILD=compiled chooses one for all other targets.
PYTHON  ?= $(shell python3 scripts/fastest_python.py || echo python3)
PLAIN   := .venv
FAST    := .venv-compiled
DOCS    := .venv-docs
BIN     := $(PLAIN)/bin
READY   := $(PLAIN)/.ready
PIP     := $(BIN)/python -m pip install --quiet --disable-pip-version-check
UV      := $(BIN)/uv pip install --quiet
# uv takes a fifth of pip's time. It does not read pip's settings, so pip steps in where only a mirror can be reached.
install  = $(UV) --python $(PLAIN) $(2) --require-hashes -r $(1) || $(PIP) --require-hashes -r $(1)
LOCK    := $(BIN)/pip-compile --quiet --generate-hashes --allow-unsafe --strip-extras --no-header \
  --no-emit-index-url --no-emit-find-links --no-emit-trusted-host
RUNS    := $(if $(filter plain,$(BUILD)),$(PLAIN),$(FAST))
TESTED  := $(if $(filter compiled,$(BUILD)),$(FAST),$(PLAIN))
# Tests often wait, for a timeout or another process, so there are more workers than cores.
WORKERS ?= --numprocesses=$(shell expr $$(getconf _NPROCESSORS_ONLN) + 2)
PYTEST  := $(TESTED)/bin/python -m pytest -q $(WORKERS)
START   := $(if $(filter plain,$(BUILD)),$(BIN)/shardforge,$(BIN)/python -m scripts.quick_start)
COSTS   := build/test-costs.json
# `make test` runs the mutants of code that differs from this commit.
SINCE   ?= $(shell git merge-base HEAD '@{upstream}' 2> /dev/null || echo HEAD)
T       ?= tests/unit tests/property tests/golden
# Without bytecode of the source and of the tests' libraries, each process of a test would take two seconds more.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: run cluster setup compiled wheel test test-all queues source-queue compiled-queue upgrade-test kubernetes-test check lint types layers unit faults broken e2e bench bench-results bench-quick bench-steady bench-literals bench-size bench-tpcc bench-spread bench-application bench-applications bench-tenants kill-soak failover-soak standby-soak debezium-soak chaos-soak spread-soak disk-soak memory-soak size-soak combination-soak scene-soak collation-soak evaluation-soak plan-soak sim sim-soak cut-soak sick-soak clock-soak fuzz docs reference proto lock clean

run: $(PLAIN)/.runs  ## start a node on 127.0.0.1:5432 with data in ./data, and its console
	@SHARDFORGE_MONITORING_METRICS_PORT=$${SHARDFORGE_MONITORING_METRICS_PORT:-auto} exec $(START) start

cluster: $(PLAIN)/.runs  ## three nodes on this machine with sample data, until Ctrl-C
	@exec $(START) demo

setup: $(READY)  ## the virtual environment with everything pinned, and the package as its source stands

# What a node and its build need. The tests need twice as much.
$(PLAIN)/.runs: requirements-run.lock pyproject.toml
	@echo "Installing the libraries into $(PLAIN)."
	@$(PYTHON) -c 'import sys; sys.exit("Python 3.11 to 3.14 is needed") if not (3, 11) <= sys.version_info < (3, 15) else None'
	@test -x $(BIN)/pip || $(PYTHON) -m venv --clear $(PLAIN)  # pip comes last, so this also mends an interrupted one
	@sed -n '/^uv==/,/# via/p' requirements-run.lock > $(PLAIN)/uv.lock
	@$(PIP) --require-hashes -r $(PLAIN)/uv.lock
	@$(call install,requirements-run.lock,--compile-bytecode)  # or a late import would keep the event loop
	@$(UV) --python $(PLAIN) --no-deps --no-build-isolation --editable .
	@$(BIN)/python -m compileall -q -j 0 src
	@touch $@

$(READY): $(PLAIN)/.runs requirements.lock
	$(call install,requirements.lock)
	touch $@

compiled: $(FAST)/.ready  ## the package as people install it, in an environment that shares the libraries of the other
	$(FAST)/bin/shardforge version

# The script knows when it is up to date.
.PHONY: $(FAST)/.ready
$(FAST)/.ready: $(PLAIN)/.runs
	@$(BIN)/python -m scripts.compiled_environment

wheel: $(PLAIN)/.runs  ## a wheel in dist/: compiled for this platform and Python if there is a C compiler, else plain
	$(BIN)/hatchling build --target wheel

test: ## the quick suite: everything that must hold before a commit lands
	$(MAKE) queues CHOSEN='not slow' ON_SOURCE='interpreted or both_builds' MUTANTS='--mutants-since=$(SINCE)'

test-all: ## every test: the slow ones, all mutants and more seeds, and most of them on both builds
	$(MAKE) queues CHOSEN='(slow or not slow)' ON_SOURCE='interpreted or not simulation' SIM_SEEDS=40

# The compiled build's tests cannot begin before the compiler has ended, so the others run beside it.
queues: lint layers
	mkdir -p build && rm -f $(COSTS)
	$(MAKE) --jobs=2 $(FAST)/.ready source-queue types
	$(MAKE) compiled-queue

source-queue: $(READY)
	$(BIN)/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(MUTANTS) -m "$(CHOSEN) and ($(ON_SOURCE))" \
	  tests/sim tests/property tests/golden tests/unit

compiled-queue: $(READY) $(FAST)/.ready
	$(FAST)/bin/python -m pytest -q $(WORKERS) --costs=$(COSTS) $(MUTANTS) -m "$(CHOSEN) and not interpreted" \
	  tests/sim tests/e2e tests/unit tests/golden tests/property

upgrade-test: $(READY) $(RUNS)/.ready  ## three real nodes of the last release are upgraded one by one, under load
	$(RUNS)/bin/python -m pytest -q tests/e2e/operations/test_rolling_upgrade.py

KUBERNETES_PROGRAMS ?= build/kubernetes/bin
kubernetes-test: $(READY) $(RUNS)/.ready  ## the Helm chart on a real control plane, under writers; needs Linux, and says how to get etcd, Kubernetes and Helm; about 13 minutes
	rm -rf build/kubernetes-test
	PATH="$(abspath $(KUBERNETES_PROGRAMS)):$$PATH" $(RUNS)/bin/python -u -m tests.e2e.kubernetes build/kubernetes-test

check: lint types layers

lint: $(READY)
	$(BIN)/ruff format --check src tests bench docs/site scripts *.py
	$(BIN)/ruff check src tests bench docs/site scripts *.py

types: $(READY)
	$(BIN)/mypy

layers: $(READY)
	$(BIN)/lint-imports

unit: $(READY) $(TESTED)/.ready  ## T=path runs a part
	$(PYTEST) $(T)

faults: $(READY) $(RUNS)/.ready  ## simulated clusters of the compiled build under every fault, and while members and shards change
	$(RUNS)/bin/python -m pytest -q $(WORKERS) -m "not interpreted" tests/sim

broken: $(READY)  ## simulated clusters with a part replaced, which takes the source: broken builds must be noticed
	$(BIN)/python -m pytest -q $(WORKERS) -m interpreted tests/sim

e2e: $(READY) $(RUNS)/.ready  ## real processes of the compiled build, real drivers
	$(RUNS)/bin/python -m pytest -q $(WORKERS) tests/e2e tests/unit/project/test_compiled_build.py

bench: $(READY) $(RUNS)/.ready  ## one node beside PostgreSQL, three beside synchronous standbys and etcd; about 45 minutes
	$(RUNS)/bin/python -m bench.versus_postgres
	$(RUNS)/bin/python -m bench.cluster

bench-results: $(READY) $(FAST)/.ready  ## the run from which docs/benchmarks.md has its figures; about twenty minutes
	$(FAST)/bin/python -m bench.results

bench-quick: $(READY) $(RUNS)/.ready
	$(RUNS)/bin/python -m bench.versus_postgres --seconds 5
	$(RUNS)/bin/python -m bench.cluster --quick

bench-steady: $(READY) $(RUNS)/.ready  ## three nodes at rest, then ten minutes of full load: processor time, memory, elections
	$(RUNS)/bin/python -m bench.steady

bench-literals: $(READY) $(RUNS)/.ready  ## an hour of statements with ever new literals: a node's memory must level off
	$(RUNS)/bin/python -m bench.literals --small-caches

bench-size: $(READY) $(RUNS)/.ready  ## large loads beside a writer, a thousand waiters for a row, many versions; about 15 minutes
	$(RUNS)/bin/python -m bench.size

bench-tpcc: $(READY) $(RUNS)/.ready  ## TPC-C on one node, three nodes and PostgreSQL, with its consistency conditions; about 10 minutes
	$(RUNS)/bin/python -m bench.tpcc

bench-spread: $(READY) $(RUNS)/.ready  ## TPC-C without shard keys on eight processes, with each one's share of the processor time; about 6 minutes
	$(RUNS)/bin/python -m bench.tpcc --servers shardforge --processes 8 --no-shard-keys --items 20000 --customers 600 --seconds 300

bench-application: $(READY) $(RUNS)/.ready  ## the queries of ORMs, and job queues, beside PostgreSQL; about 3 minutes
	$(RUNS)/bin/python -m bench.application
	$(RUNS)/bin/python -m bench.queues

bench-applications: $(READY) $(RUNS)/.ready  ## Wagtail, Synapse, Prefect and Dagster beside PostgreSQL, with their answers compared; installs them; about 10 minutes
	$(RUNS)/bin/python -m bench.applications

bench-tenants: $(READY) $(RUNS)/.ready  ## django-tenants with 1,000 tenants on three nodes, migrated beside requests; installs it; about an hour
	$(RUNS)/bin/python -m bench.applications.tenants

kill-soak: $(READY) $(RUNS)/.ready  ## kill -9 two hundred times under writers; about 15 minutes
	$(RUNS)/bin/python -m tests.e2e.harnesses.kill --kills 200

chaos-soak: $(READY) $(RUNS)/.ready  ## random kills, pauses, cuts, ailments and restarts of real nodes and of single processes under load; about 45 minutes
	$(RUNS)/bin/python -m tests.e2e.harnesses.chaos --nodes 5 --rounds 100
	E2E_PROXIES=1 $(RUNS)/bin/python -m tests.e2e.harnesses.chaos --nodes 3 --rounds 10 --only links
	$(RUNS)/bin/python -m tests.e2e.harnesses.process_chaos --machines 3 --processes 2 --rounds 48
	$(RUNS)/bin/python -m tests.e2e.harnesses.process_chaos --machines 1 --processes 3 --rounds 24

spread-soak: $(READY) $(RUNS)/.ready  ## two million rows on three nodes, then two join, and nodes are killed while shards move; at most half an hour
	timeout 1800 $(RUNS)/bin/python -m tests.e2e.harnesses.spread --kills 2

disk-soak: $(READY) $(RUNS)/.ready  ## a small disk filled in twenty ways, beside reads and deletes; needs root to mount it; about 6 minutes
	$(RUNS)/bin/python -m tests.e2e.harnesses.full_disk

memory-soak: $(READY) $(RUNS)/.ready  ## a table of 3 GB on a node with 1 GB of memory; needs Linux, and a control group to enforce the limit
	$(RUNS)/bin/python -m tests.e2e.harnesses.memory_limit

SIZE_FOLDER ?= build/size-soak
size-soak: $(READY) $(RUNS)/.ready  ## every long job over 3 GB and then 30 GB, in a node with 4 GB of memory; needs Linux, 70 GB of disk and some hours
	$(RUNS)/bin/python -m tests.e2e.harnesses.size $(SIZE_FOLDER)/3 --gigabytes 3
	$(RUNS)/bin/python -m tests.e2e.harnesses.size $(SIZE_FOLDER)/30 --gigabytes 30 --beside $(SIZE_FOLDER)/3

combination-soak: $(READY) $(RUNS)/.ready  ## 20,000 random combinations of SQL's features beside PostgreSQL; about 10 minutes
	$(RUNS)/bin/python -m tests.combinations.compare --count 20000

scene-soak: $(READY) $(RUNS)/.ready  ## all scenes of two sessions at READ COMMITTED, and 20,000 random others, beside PostgreSQL; about half an hour
	$(RUNS)/bin/python -m tests.interleavings.search --all --random 20000

collation-soak: $(READY) $(RUNS)/.ready  ## 20,000 random queries that carry collated texts through routines, rows and aggregates, beside PostgreSQL
	$(RUNS)/bin/python -m tests.combinations.collations --count 20000

evaluation-soak: $(READY) $(RUNS)/.ready  ## 20,000 random statements whose functions count, write and fail, beside PostgreSQL; about 10 minutes
	$(RUNS)/bin/python -m tests.combinations.evaluation --count 20000

plan-soak: $(READY) $(RUNS)/.ready  ## 50,000 random queries with and without the planner's rules and paths, beside PostgreSQL; about half an hour
	$(RUNS)/bin/python -m tests.plans.compare --count 50000
	KEPT_PLAN_SEEDS=100 $(RUNS)/bin/python -m pytest -q $(WORKERS) tests/sim/test_kept_plans.py

failover-soak: $(READY) $(RUNS)/.ready  ## kill -9 the controller of three fifty times under writers; about 5 minutes
	$(RUNS)/bin/python -m tests.e2e.harnesses.failover --kills 50

# SOAK='--seconds 90 --seed 7' chooses the duration and the faults.
standby-soak: $(READY) $(RUNS)/.ready  ## a standby follows under kills and takes over, and an alert fires; needs weed and prometheus (conda-forge: seaweedfs, prometheus); about 20 minutes
	@$(RUNS)/bin/python -c 'from tests.e2e.services import require; require("weed", "prometheus")'
	$(RUNS)/bin/python -m tests.e2e.harnesses.standby $(SOAK)
	$(RUNS)/bin/python -m tests.e2e.harnesses.backup_alert

debezium-soak: $(READY) $(RUNS)/.ready  ## kill -9 Debezium and a node ten times amid large transactions; needs a JDK, and Debezium's jars in DEBEZIUM_LIBS; about 5 minutes
	$(RUNS)/bin/python -m tests.e2e.harnesses.debezium "$${DEBEZIUM_LIBS:?names the folder of the jars}"

sim: $(READY)  ## a simulated cluster under faults: every workload, ten seeds
	$(BIN)/shardforge sim --runs 10

sim-soak: $(READY) $(TESTED)/.ready  ## thousands of seeds; about an hour
	SIM_SEEDS=5000 $(PYTEST) tests/sim

cut-soak: $(READY)  ## simulated clusters that must make progress while single links are cut
	$(BIN)/shardforge sim --cuts --runs 100 --minutes 0.5 --workload bank --nodes 3
	$(BIN)/shardforge sim --cuts --runs 200 --minutes 0.5 --workload append --nodes 5
	$(BIN)/shardforge sim --cuts --runs 100 --minutes 0.5 --workload register --nodes 6 --observers 1

sick-soak: $(READY) $(RUNS)/.ready  ## simulated and real clusters must make progress beside a sick node; about half an hour
	$(RUNS)/bin/shardforge sim --sick --runs 60 --minutes 0.5 --workload bank --nodes 3
	$(RUNS)/bin/shardforge sim --sick --runs 20 --minutes 0.5 --workload loads --nodes 3
	$(RUNS)/bin/shardforge sim --sick --runs 20 --minutes 0.5 --workload backup --nodes 3
	$(RUNS)/bin/shardforge sim --sick --runs 50 --minutes 0.5 --workload append --nodes 5
	$(RUNS)/bin/python -m tests.e2e.harnesses.sickness

clock-soak: $(READY) $(TESTED)/.ready  ## a thousand seeds with clocks that jump
	CLOCK_SEEDS=1000 $(PYTEST) tests/sim/test_clocks.py -k clocks_jump_and

fuzz: $(READY) $(TESTED)/.ready  ## more examples for the parsers of bytes
	HYPOTHESIS_PROFILE=soak $(PYTEST) tests/property tests/e2e/clients/test_wire_fuzz.py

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

clean:
	rm -rf $(PLAIN) $(FAST) $(DOCS) build .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
