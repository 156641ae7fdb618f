"""How tests run: from one queue, and asynchronous ones in an event loop of their own.

Hypothesis tries the same few examples each time, unless `HYPOTHESIS_PROFILE=soak`.
"""

from __future__ import annotations

import gc
import inspect
import logging
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadFileScheduling

from shardforge import limits
from shardforge.adapters import logs
from shardforge.scheduler import fast_paths, yielding
from shardforge.telemetry.counters import COMPILED
from tests.asynchronous import call_with_fixtures
from tests.e2e.servers import logged_fast_path_failures
from tests.inprocess import turn_fast_paths_off
from tests.paths import ROOT
from tests.peers import run
from tests.yields import Counting

pytest_plugins = (
    "tests.bound_names",
    "tests.costs",
    "tests.fixtures",
    "tests.mutants",
    "tests.programs",
    "tests.quick",
)

settings.register_profile("soak", max_examples=5000, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("quick", settings.get_profile("soak"), max_examples=60, derandomize=True)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "quick"))


SIMULATIONS = "tests/sim/"


class Queue(LoadFileScheduling):
    """Workers take whole files, whose tests may share a cluster. Simulations share nothing and are long: one each."""

    def _split_scope(self, nodeid: str) -> str:
        return nodeid if nodeid.startswith(SIMULATIONS) else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> Queue:
    return Queue(config, log)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the simulations. In the compiled build, skip tests that put another function in the place of one."""
    if item.nodeid.startswith(SIMULATIONS):
        item.add_marker("simulation")
    if "pacer" in item.fixturenames:  # no class of a test can derive from a compiled one
        item.add_marker("interpreted")
    if item.get_closest_marker("mutant"):
        item.add_marker("interpreted")
    if COMPILED and item.get_closest_marker("interpreted"):
        item.add_marker(pytest.mark.skip(reason="calls are bound in the compiled build"))


def spread_real_processes(items: list[pytest.Item]) -> None:
    """Tests of real processes mostly wait. Spread among the others, they leave no core idle, and do not come last."""
    paths = dict.fromkeys(item.path for item in items)
    waiting = [path for path in paths if path.is_relative_to(ROOT / "tests" / "e2e")]
    computing = [path for path in paths if path not in waiting]
    places = {path: at / len(computing) for at, path in enumerate(computing)}
    places |= {path: 0.8 * at / len(waiting) for at, path in enumerate(waiting)}
    items.sort(key=lambda item: (places[item.path], item.path))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """`TEST_ORDER=reversed` shows whether a test needs what an earlier one has left."""
    spread_real_processes(items)
    if os.environ.get("TEST_ORDER") == "reversed":
        files = {path: place for place, path in enumerate(dict.fromkeys(item.path for item in items))}
        items.reverse()
        items.sort(key=lambda item: files[item.path])


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """`TEST_REPEATS=500` runs each test that often, in search of a race."""
    if repeats := int(os.environ.get("TEST_REPEATS", "0")):
        metafunc.fixturenames.append("repetition")
        metafunc.parametrize("repetition", range(repeats))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """A failure shows the small limits, if there are any."""
    item.add_report_section("setup", "limits", limits.report())


def pytest_configure() -> None:
    gc.set_threshold(5_000)


@pytest.fixture(autouse=True, scope="module")
def old_objects_rest() -> None:
    """The collector need not look through all modules, and what earlier files have cached, again and again."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def loggers_as_in_a_new_process() -> None:
    """A node sets the levels of its process's loggers. Which file a worker has run before this one is chance."""
    for name in (logs.ROOT, *logs.FILES):
        logger = logging.getLogger(name)
        logger.setLevel(logging.NOTSET)
        logger.propagate = True


@pytest.fixture(scope="module")
def module_path(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A folder that the tests of a file share. Like `tmp_path`, it stays only after a failure."""
    folder, failed = tmp_path_factory.mktemp(request.path.stem), request.session.testsfailed
    yield folder
    if request.session.testsfailed == failed:
        shutil.rmtree(folder)


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that is a coroutine on uvloop, as nodes do, or on the loop that its parameter `loop` names."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    given = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    run(given.get("loop", "uvloop"), lambda: call_with_fixtures(pyfuncitem.obj, given))
    return True


@pytest.fixture(autouse=True)
def no_fast_path_fails(request: pytest.FixtureRequest) -> Iterator[None]:
    """The ordinary way gives the right answer after a fast path has failed, so no assertion of a test would notice."""
    if "tmp_path" in request.fixturenames:
        request.getfixturevalue("tmp_path")  # so that the servers' logs in it are removed only after this check
    failures = fast_paths.failures
    before = failures.count
    yield
    assert failures.count == before, "a fast path has failed: the captured log has the traceback"
    logged = logged_fast_path_failures()
    assert not logged, "\n".join(logged)


@pytest.fixture(params=["off", pytest.param("on", marks=pytest.mark.slow)], ids=["fast paths", "no fast paths"])
def both_ways(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test a second time, with the fast paths off in every session of this process."""
    turn_fast_paths_off(monkeypatch, request.param)


@pytest.fixture
def pacer() -> Iterator[Counting]:
    found = Counting()
    yielding.use(found)
    yield found
    yielding.use(None)
