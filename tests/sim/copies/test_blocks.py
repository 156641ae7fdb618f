"""A block above READ COMMITTED takes its snapshot at admission, and sees what another process has committed by then."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from shardforge.sql.catalog.sharing.publisher import PUBLISHED
from shardforge.sql.catalog.sharing.remote_locks import RELEASE
from shardforge.sql.session.transaction.admission import try_admit
from shardforge.txn.transaction import Transaction
from tests.asynchronous import given_by
from tests.sim.copies.stage import ADD, BY_KEY, SCAN, SNAPSHOT, TABLE, Stage, play
from tests.sim.mutation import mutated

BEGINNINGS = (SNAPSHOT, "BEGIN ISOLATION LEVEL SERIALIZABLE")


async def a_write_comes_just_before(s: Stage, node: int) -> None:
    reader, count = await s.warm_reader(node), 0
    for begin in BEGINNINGS:
        for query in (BY_KEY, SCAN):
            await s.writer.run(ADD)
            await reader.run(begin)
            assert await reader.value(query) == count + 1
            await s.writer.run(ADD)
            assert [await reader.value(one) for one in (BY_KEY, SCAN)] == [count + 1] * 2
            await reader.run("COMMIT")
            count += 2


async def ddl_comes_just_before(s: Stage, node: int) -> None:
    reader = await s.warm_reader(node)
    for n, (begin, query) in enumerate(zip(BEGINNINGS, (BY_KEY, SCAN), strict=True), 7):
        await s.writer.run("BEGIN", "DROP TABLE t", TABLE, f"INSERT INTO t VALUES (1, {n})", "COMMIT")
        await reader.run(begin)
        assert await reader.value(query) == n
        await reader.run(SCAN, BY_KEY, "COMMIT")


async def ddl_is_seen_elsewhere_and_not_announced_yet(s: Stage, node: int) -> None:
    """A new child takes no lock that would stop a reader of its parent."""
    reader, witness = await s.warm_reader(node), await s.cluster.session(1)
    await s.writer.run("BEGIN", "CREATE TABLE child () INHERITS (t)", "INSERT INTO child VALUES (4, 7)")
    announcement, release = [s.cluster.hold(method, to=node, count=None) for method in (PUBLISHED, RELEASE)]
    commit = s.writer.start("COMMIT")
    await announcement.caught()
    assert await witness.value(SCAN) == 7
    await reader.run(SNAPSHOT)
    assert await asyncio.wait_for(reader.value(SCAN), 0.5) == 7
    announcement.release()
    release.release()
    assert await commit == "ok"


@pytest.mark.parametrize("node", [4, 5], ids=["on the controller's machine", "on another machine"])
@given_by(play)
async def test_a_block_sees_all_that_was_committed_before_it(s: Stage, *, node: int) -> None:
    await a_write_comes_just_before(s, node)
    await ddl_comes_just_before(s, node)
    await s.writer.run("UPDATE t SET n = 0")
    await ddl_is_seen_elsewhere_and_not_announced_yet(s, node)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "mutation"),
    [
        (
            a_write_comes_just_before,
            (Transaction.try_snapshot, "coordinator.try_snapshot()", "coordinator.oracle.last"),
        ),
        (ddl_is_seen_elsewhere_and_not_announced_yet, (try_admit, "catalog.has_pending_ddl() or ", "")),
    ],
    ids=["an old snapshot", "an old catalog"],
)
def test_a_build_that_admits_too_much_is_noticed(scene, mutation) -> None:
    with mutated(*mutation), pytest.raises(AssertionError) as noticed:
        play(partial(scene, node=4))
    assert noticed.traceback[-1].path == Path(__file__), "a client notices it"
