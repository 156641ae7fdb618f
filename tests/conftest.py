"""How tests run: asynchronous ones in an event loop of their own. Also what compiled builds leave out.

Hypothesis tries the same few examples each time, unless `HYPOTHESIS_PROFILE=soak`.
"""

from __future__ import annotations

import gc
import inspect
import os
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from shardforge.scheduler import yielding
from shardforge.telemetry import COMPILED
from tests.peers import run
from tests.yields import Counting

settings.register_profile("soak", max_examples=5000, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("quick", settings.get_profile("soak"), max_examples=60, derandomize=True)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "quick"))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out, in the compiled build, tests that put another function in the place of a compiled one."""
    if COMPILED:
        for item in items:
            if item.get_closest_marker("interpreted"):
                item.add_marker(pytest.mark.skip(reason="calls are bound in the compiled build"))


def pytest_collection_finish() -> None:
    """The collector need not look through thousands of tests and all modules again and again."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(5_000)


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that is a coroutine on uvloop, as nodes do, or on the loop that its parameter `loop` names."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    given = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    run(given.get("loop", "uvloop"), lambda: pyfuncitem.obj(**given))
    return True


@pytest.fixture
def pacer() -> Iterator[Counting]:
    if COMPILED:
        pytest.skip("no class of a test derives from a compiled one")
    found = Counting()
    yielding.use(found)
    yield found
    yielding.use(None)
