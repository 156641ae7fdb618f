"""Bulk work at a process without a replica reads the files of another process of its machine."""

from __future__ import annotations

import pytest

from shardforge.shard.calls.stored import ReadPortion
from shardforge.shard.sharing.checkpoints import LINK
from shardforge.sim import truth
from shardforge.sim.network import RAFT
from tests.sim.copies.stage import Stage, play
from tests.sim.scenes import SceneClient

INDEXES = ("CREATE INDEX ON t (n)", "CREATE UNIQUE INDEX CONCURRENTLY ON t (n, id)")


async def builder(s: Stage, node: int) -> SceneClient:
    client = await s.cluster.session(node)
    await client.run("SET shardforge.bulk_work = 'workers'")
    await s.writer.run("INSERT INTO t SELECT id, id FROM generate_series(4, 50) id")
    return client


async def check_indexes(s: Stage) -> None:
    assert await s.writer.value("SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass AND indisvalid") == 3
    assert not await s.cluster[1].begin(truth.broken_constraints(s.cluster.direct(1)))


@pytest.mark.parametrize("node", [4, 5], ids=["beside the leader", "beside a follower"])
def test_no_row_is_fetched(node: int) -> None:
    async def scene(s: Stage) -> None:
        client = await builder(s, node)
        fetches = s.cluster.hold(ReadPortion, sender=node, count=None)
        await client.run(*INDEXES)
        assert not fetches.parcels
        await check_indexes(s)

    play(scene)


def test_rows_are_fetched_while_the_follower_lags() -> None:
    async def scene(s: Stage) -> None:
        lag = s.cluster.hold(RAFT, to=2, count=None)
        await (await builder(s, 5)).run(*INDEXES)
        lag.release()
        await check_indexes(s)

    play(scene)


def test_rows_are_fetched_when_the_other_process_does_not_answer() -> None:
    async def scene(s: Stage) -> None:
        client, lost = await builder(s, 5), s.cluster.hold(LINK)
        building = client.start(*INDEXES)
        await lost.caught()
        lost.time_out()
        assert await building == "ok"
        await check_indexes(s)

    play(scene)
