"""The workloads for cached sequences and replicated tables find nothing, in runs that really use the caches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.sim.run import Report
from shardforge.sql.catalog.sharing.sequence_cache import SequenceCache
from shardforge.sql.execute.constraints.foreign_keys import _Reference
from shardforge.txn.replicated.cache import TableCache
from tests.sim.seeds import assert_sound

pytestmark = pytest.mark.interpreted

HITS_MIN = 20
LOOKUPS = {
    "serials": (SequenceCache, "take"),
    "tariffs": (TableCache, "_page"),
    "regions": (_Reference, "_try_keep_cached"),
}
"""For each workload, the method that returns a true value if the cache has answered."""
UPGRADE = {"upgrading": True, "minutes": 0.25, "faults": ("crash", "partition", "weather")}


def has_hits(workloads: list[str], monkeypatch: pytest.MonkeyPatch) -> Callable[[Report], bool]:
    """Count the hits, and return a test of whether the last run had enough for each workload."""
    hits: Counter[str] = Counter()

    def counting(name: str, lookup: Callable[..., object]) -> Callable[..., object]:
        def counted(*arguments: object) -> object:
            found = lookup(*arguments)
            hits[name] += bool(found)
            return found

        return counted

    def is_enough(_report: Report) -> bool:
        return min([hits.pop(name, 0) for name in workloads]) >= HITS_MIN

    for name in workloads:
        monkeypatch.setattr(*LOOKUPS[name], counting(name, getattr(*LOOKUPS[name])))
    return is_enough


@pytest.mark.costly
@pytest.mark.parametrize("how", [{"minutes": 0.15}, UPGRADE], ids=["faults", "upgrade"])
@pytest.mark.parametrize("workload", LOOKUPS)
def test_nothing_is_wrong_in_a_run_that_hits_the_caches(
    workload: str, how: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_sound(until=has_hits([workload], monkeypatch), workload=workload, **how)


@pytest.mark.slow
@pytest.mark.parametrize("copy", ["backup", "recovery", "standby"])
def test_nothing_is_wrong_in_a_copy_of_their_tables(copy: str, monkeypatch: pytest.MonkeyPatch) -> None:
    workload = "+".join([*LOOKUPS, copy, "operator"])
    assert_sound(until=has_hits(list(LOOKUPS), monkeypatch), workload=workload, minutes=0.25, faults=("crash", "pause"))
