"""Builds that each lack one rule about the order of a commit's steps, and the workload that notices it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.errors import TransactionError
from shardforge.ids import INFINITY
from shardforge.sql.execute import foreign_keys
from shardforge.sql.session.instance import Instance
from shardforge.txn import commit
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Coordinator
from tests.sim.seeds import assert_noticed

LATE_SECONDS = 0.02
RUN, EXTEND, PUBLISH = CommitProcess.run, CommitProcess._extend_commit, Instance.publish


def _whatever_is_applied(coordinator: Coordinator, key: bytes) -> Any:
    participant = coordinator.router.shard_of(key)
    return participant.newest(key) if participant.replica.leader_term and coordinator._lease_held() else None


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
    "children are looked for in the snapshot": (
        6,
        {"workload": "families", "faults": ()},
        [patch.object(foreign_keys._Incoming, "_newest", _none)],
    ),
    "DDL unlocks before it publishes": (
        0,
        {"workload": "ddl", "faults": ()},
        [patch.object(Instance, "publish", _published_late)],
    ),
}
"""By name: the first seed to try, the run, and what is broken."""


@pytest.mark.parametrize("name", BROKEN)
def test_a_build_without_the_rule_is_noticed(name: str) -> None:
    first, how, patches = BROKEN[name]
    with ExitStack() as stack:
        for broken in patches:
            stack.enter_context(broken)
        assert_noticed(first, **how)
