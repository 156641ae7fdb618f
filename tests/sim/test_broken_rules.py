"""Builds that each lack one rule about the order of a commit's steps, and the workload that notices it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.cluster.key import ClusterKey
from shardforge.errors import TransactionError
from shardforge.ids import INFINITY
from shardforge.node.keyring import Keyring
from shardforge.shard import replica
from shardforge.shard.command import Forget, Outcome
from shardforge.shard.files import MemoryFiles
from shardforge.shard.split import Division
from shardforge.sim.cluster import SimNode
from shardforge.sim.faults import KINDS, Faults
from shardforge.sim.run import simulate
from shardforge.sql.execute.constraints.referring_rows import ReferringRows
from shardforge.sql.session.instance import Instance
from shardforge.storage.memory import MemoryEngine
from shardforge.txn import commit
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.participant import Participant
from tests.sim.seeds import assert_noticed

LATE_SECONDS = 0.02
INTENTS_SECONDS = 0.3
RUN, EXTEND, PUBLISH = CommitProcess.run, CommitProcess._extend_commit, Instance.publish
VALIDATE, RESOLVE = CommitProcess._validate_whole, CommitProcess._resolve
DECIDED, FORK = CommitProcess._decided, MemoryFiles.fork
GIVE = Keyring._give_to_all
DECISIONS: list[asyncio.Future[bytes]] = []
DRAWN: dict[CommitProcess, int] = {}


async def _given_to_nobody_first(keyring: Keyring, key: ClusterKey, *others: Any) -> None:
    if key.required:
        await GIVE(keyring, key, *others)


def _whatever_is_applied(coordinator: Coordinator, key: bytes) -> Any:
    participant = coordinator.router.shard_of(key)
    return participant.newest(key) if participant.replica.led_term and coordinator._lease_held() else None


def _marks_but_at_the_anchor(process: CommitProcess, part: Any, keys: Sequence[bytes]) -> None:
    if part is not process._parts[0] or len(process._parts) == 1:
        EXTEND(process, part, keys)


async def _checked_first(process: CommitProcess) -> None:
    transaction = process._transaction
    reads, transaction.reads = transaction.reads, None
    if reads is not None and transaction.snapshot:
        try:
            await commit.validate_reads(
                process._coordinator.router, reads, transaction.id, transaction.snapshot, INFINITY
            )
        except TransactionError:
            transaction.reads = reads  # it fails again, and ends as it should
        else:
            await asyncio.sleep(LATE_SECONDS)
    await RUN(process)


async def _timed_first(process: CommitProcess) -> None:
    DRAWN[process] = await process._coordinator.oracle.next()
    await asyncio.sleep(LATE_SECONDS)
    await RUN(process)


async def _with_the_first_time(process: CommitProcess) -> None:
    process._timestamp = DRAWN.pop(process)
    for part in process._parts:
        part.current_commit().timestamp = process._timestamp
    await VALIDATE(process)


async def _rows_that_are_there(*_: object) -> bool:
    return False


def _forgotten_at_once(process: CommitProcess) -> None:
    home = process._coordinator.router.shard_of(process._anchor)
    home.propose(Forget(process._transaction.id, process._anchor), lambda _: None)
    RESOLVE(process)


def _forked_without_records(files: MemoryFiles, division: Division, engine: Any) -> Any:
    return FORK(files, division, MemoryEngine({key: value for key, value in engine.pairs.items() if key[:1] != b"c"}))


async def _crash_amid_intents(faults: Faults, _node: SimNode, _seconds: float, *, split: bool = False) -> None:
    """The leader crashes just after it has decided a commit over two shards; `split`: and has moved its record."""
    decided: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    DECISIONS[:] = [decided]
    await asyncio.wait({decided}, timeout=1)
    for leader in [one for one in faults._nodes if one.controller is not None and decided.done()]:
        anchor = decided.result()
        shard = leader.instance.store.coordinator.router.shard_of(anchor).replica.id
        work = leader.begin(leader.controller.splitting.split(shard, anchor) if split else asyncio.sleep(0.005))
        await asyncio.wait({work}, timeout=1)
        await faults.crash(leader, 0.1)
        await asyncio.gather(work, return_exceptions=True)


def _watched(process: CommitProcess, outcome: Outcome) -> None:
    if DECISIONS:
        DECISIONS.pop().set_result(process._anchor)
    DECIDED(process, outcome)


def _amid_intents(*, split: bool) -> list[Any]:
    """Patches that break nothing."""
    return [
        patch.dict(KINDS, {"crash": partial(_crash_amid_intents, split=split)}),
        patch.object(CommitProcess, "_decided", _watched),
        patch.object(replica, "DEFER_SECONDS", INTENTS_SECONDS),
    ]


async def _none(*_: object) -> list[bytes]:
    return []


def _published_late(instance: Instance, changed: Any) -> None:
    asyncio.get_running_loop().call_later(LATE_SECONDS, PUBLISH, instance, changed)


BROKEN: dict[str, tuple[int, dict[str, Any], list[Any]]] = {
    "newest reads do not wait": (
        1,
        {"workload": "append", "faults": ("split", "weather")},
        [patch.object(Coordinator, "newest_now", _whatever_is_applied)],
    ),
    "the deciding shard is not marked": (
        0,
        {"workload": "append", "faults": ("split", "weather")},
        [patch.object(CommitProcess, "_extend_commit", _marks_but_at_the_anchor)],
    ),
    "checks before time": (
        0,
        {"workload": "append", "faults": ()},
        [patch.object(CommitProcess, "run", _checked_first)],
    ),
    "time before marks": (
        0,
        {"workload": "append", "faults": ()},
        [
            patch.object(CommitProcess, "run", _timed_first),
            patch.object(CommitProcess, "_validate_whole", _with_the_first_time),
        ],
    ),
    "absent rows are not checked": (
        0,
        {"workload": "seats", "faults": ()},
        [patch.object(Participant, "span_changed", _rows_that_are_there)],
    ),
    "records go at once": (
        0,
        {"workload": "bank", "faults": ("crash",)},
        [*_amid_intents(split=False), patch.object(CommitProcess, "_resolve", _forgotten_at_once)],
    ),
    "records do not follow their row": (
        0,
        {"workload": "bank", "faults": ("crash",)},
        [*_amid_intents(split=True), patch.object(MemoryFiles, "fork", _forked_without_records)],
    ),
    "children are looked for in the snapshot": (
        6,
        {"workload": "families", "faults": ()},
        [patch.object(ReferringRows, "_newest", _none)],
    ),
    "the cluster key is required before all members hold it": (
        0,
        {"workload": "bank", "faults": ()},
        [patch.object(Keyring, "_give_to_all", _given_to_nobody_first)],
    ),
    "DDL unlocks before it publishes": (
        0,
        {"workload": "ddl", "faults": ()},
        [patch.object(Instance, "publish", _published_late)],
    ),
}
"""By name: the first seed to try, the run, and what is broken."""


@pytest.mark.parametrize("name", BROKEN)
@pytest.mark.interpreted
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    first, how, patches = BROKEN[name]
    with ExitStack() as stack:
        for broken in patches:
            stack.enter_context(broken)
        assert_noticed(first, **how)


@pytest.mark.parametrize("split", [False, True])
def test_a_crash_amid_intents_loses_nothing(split: bool) -> None:
    with ExitStack() as stack:
        for harsh in _amid_intents(split=split):
            stack.enter_context(harsh)
        assert not simulate(0, minutes=0.25, workload="bank", faults=("crash",)).violations
