"""Sessions keep their advisory locks and temporary tables when the leader changes, or end; never do two have a lock."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.server.pgwire import succession
from shardforge.server.pgwire.greeting import SavedSession
from shardforge.sim.cluster import SimNode
from shardforge.sim.faults import KINDS, Faults
from shardforge.sim.run import simulate
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.session.advisory import SessionLocks
from shardforge.sql.session.claims import Claims
from tests.sim.seeds import assert_noticed

AWAY_SECONDS = 1.8
"""Longer than a roll call takes, and not so long that the node gives up on a leader."""
ADMITS, OPEN = Claims.admits, Claims.open.__func__


async def _exile(faults: Faults, node: SimNode, _seconds: float) -> None:
    """A node that does not lead is cut off. The leader may restart when that begins, and when it ends."""
    world, others = faults._world, [other for other in faults._nodes if other is not node]
    if world.cut or node.serves:
        return
    world.cut |= {pair for other in others for pair in ((node.id, other.id), (other.id, node.id))}
    for seconds in (AWAY_SECONDS, 0):
        for leader in [other for other in others if other.serves and world.random.random() < 0.7]:
            await faults.crash(leader, 0.01)
        await asyncio.sleep(seconds)
    world.cut.clear()


@pytest.fixture(autouse=True)
def _exiles() -> Iterator[None]:
    with patch.dict(KINDS, {"exile": _exile}):
        yield


@pytest.mark.interpreted
def test_sessions_get_back_what_they_had_at_a_leader_that_crashed() -> None:
    kept: list[bool] = []

    async def counted(session: RemoteSession, upstream: Any, saved: SavedSession) -> None:
        try:
            await resume(session, upstream, saved)
        finally:
            if saved.claim.restorable.has_claims:
                kept.append(session.restorable == saved.claim.restorable)

    resume = succession._resume
    with patch.object(succession, "_resume", counted):
        for seed in range(3):
            assert not simulate(seed, minutes=0.25, workload="holders", faults=("crash",)).violations
    assert kept.count(True) > 3 * kept.count(False) + 3


@pytest.mark.parametrize("seed", range(3))
def test_sessions_of_a_node_that_was_cut_off_get_no_lock_that_another_has_had(seed: int) -> None:
    assert not simulate(seed, minutes=0.25, workload="holders", faults=("exile",)).violations


async def _granting_at_once(cls: type[Claims], *args: Any, **how: Any) -> Claims:
    made = await OPEN(cls, *args, **how)
    made.grants = True
    return made


def _whenever(own: Claims, term: int, _process_id: int) -> bool:
    return term < own._term if own._earlier is None else ADMITS(own, term, _process_id)


def _however_old(own: Claims, term: int, process_id: int) -> bool:
    return ADMITS(own, max(term, own._earlier.term) if own._earlier else term, process_id)


async def _only_forfeits(own: Claims) -> None:
    await own._called.wait()
    own._earlier, own.grants = None, True


async def _at_once(locks: SessionLocks) -> None:
    await locks._close()


BROKEN: dict[str, tuple[int, AbstractContextManager[Any]]] = {
    "advisory locks before all have answered": (2, patch.object(Claims, "open", classmethod(_granting_at_once))),
    "late locks accepted": (49, patch.object(Claims, "admits", _whenever)),
    "older locks accepted": (0, patch.object(Claims, "admits", _however_old)),
    "roll calls are not logged": (0, patch.object(Claims, "settle", _only_forfeits)),
    "silence taken for death": (17, patch.object(SessionLocks, "_forfeit", _at_once)),
}
"""By name: the first seed to try, and what is broken."""


@pytest.mark.parametrize("name", BROKEN)
@pytest.mark.interpreted
def test_a_broken_build_is_noticed(name: str) -> None:
    first, broken = BROKEN[name]
    with broken:
        assert_noticed(first, workload="holders", faults=("exile",))
