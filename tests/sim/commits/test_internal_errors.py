"""A step that goes on from a reply has no caller to raise to. Its client must still hear of an internal error."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.txn.commit import CommitProcess
from shardforge.txn.lone_change import LoneChange
from shardforge.txn.row_locks import RowLocks
from tests.sim.commit_scenes import Stage, add, moment, play, read

pytestmark = pytest.mark.interpreted


@pytest.mark.parametrize(("step", "added"), [("_run_attempt", 0), ("_check", 0), ("_conclude", 1)])
def test_a_commit_is_answered_and_frees_its_rows(step: str, added: int) -> None:
    seen: list[object] = []

    async def scene(s: Stage) -> None:
        with patch.object(CommitProcess, step, side_effect=ZeroDivisionError):
            answered, _ = await asyncio.wait([s.client.start(*s.both)], timeout=1)
        seen.append(answered.pop().result())
        seen.extend([await s.other.value(f"{read(row)} FOR UPDATE") for row in (s.a, s.b)])

    with pytest.raises(RuntimeError, match="internal error"):
        play(scene)
    assert seen == ["40003", added, added]


@pytest.mark.parametrize(
    ("owner", "step", "before", "sqlstate"),
    [(LoneChange, "_decided", (), "40003"), (RowLocks, "accept", ("BEGIN",), "XX000")],
)
def test_a_statement_is_answered(owner: type, step: str, before: tuple[str, ...], sqlstate: str) -> None:
    seen: list[str] = []

    async def scene(s: Stage) -> None:
        for _ in range(8):  # the leader learns the plan, and the statement forgets its first declines
            await s.client.run(add(s.a))
            await moment()
        with patch.object(owner, step, side_effect=ZeroDivisionError):
            answered, _ = await asyncio.wait([s.client.start(*before, add(s.a))], timeout=1)
        seen.append(answered.pop().result())

    with pytest.raises(RuntimeError, match="internal error"):
        play(scene)
    assert seen == [sqlstate]
