"""Many small writes in one shard are one command, and no intents. A split or an old cluster still makes intents."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from shardforge.shard.calls.commits import Finish, OnePhaseCommit
from shardforge.shard.leader import recovery
from shardforge.shard.leader.leader import Leader
from shardforge.shard.state.command import Prepare
from shardforge.txn import commit
from tests.asynchronous import given_by
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

pytestmark = pytest.mark.interpreted

CLIENT, LEADER = 3, 2
ROWS, TERMS = 10, 20
WRITES = ROWS * (1 + TERMS)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    assert commit.DENSE <= recovery.LISTED_MAX
    monkeypatch.setattr(commit, "LARGE", WRITES // 2)
    monkeypatch.setattr(commit, "DENSE", WRITES)


def insert(rows: int = ROWS, text: str = "''") -> str:
    return (
        f"INSERT INTO t SELECT g, ARRAY(SELECT generate_series(1, {TERMS})), {text} FROM generate_series(1, {rows}) g"
    )


async def client_of(cluster: Cluster) -> SceneClient:
    await cluster.lead(1, LEADER)
    client = await cluster.session(CLIENT)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, terms int[], b text)", "CREATE INDEX ON t USING gin (terms)")
    return client


async def expect(client: SceneClient, rows: int) -> None:
    assert await client.value("SELECT count(*) FROM t") == rows
    await client.run("SET enable_seqscan = off")
    assert await client.value(f"SELECT count(*) FROM t WHERE terms @> ARRAY[1, {TERMS}]") == rows


@contextmanager
def counted_intents() -> Iterator[list[int]]:
    counts, propose = [], Leader.propose

    def counting(leader, command, *others):
        if isinstance(command, Prepare):
            counts.append(len(command.writes))
        propose(leader, command, *others)

    with patch.object(Leader, "propose", counting):
        yield counts


@pytest.mark.parametrize(
    ("rows", "text", "intents"),
    [
        (ROWS, "''", 0),
        (ROWS + 1, "''", WRITES + 1 + TERMS),
        (ROWS, "repeat('x', 110000)", WRITES),
    ],
    ids=["dense", "too many", "too large"],
)
@given_by(run_scene, shards=1)
async def test_only_a_dense_commit_needs_no_intents(cluster: Cluster, *, rows: int, text: str, intents: int) -> None:
    client = await client_of(cluster)
    with counted_intents() as counts:
        await client.run(insert(rows, text))
    assert sum(counts) == intents
    await expect(client, rows)


@given_by(run_scene, shards=1)
async def test_a_dense_commit_is_whole_after_a_split_and_a_new_leader(cluster: Cluster) -> None:
    client = await client_of(cluster)
    held = cluster.hold(OnePhaseCommit, sender=CLIENT)
    outcome = client.start(insert())
    await held.caught()
    finishes = cluster.hold(Finish, sender=CLIENT, count=None)
    with counted_intents() as counts:
        child = await cluster.split(1)
        held.release()
        await finishes.caught()
    assert 0 < sum(counts) < WRITES
    for shard in (1, child):
        await cluster.lead(shard, 1)
    finishes.release()
    assert await outcome == "ok"
    await expect(client, ROWS)
    await until(lambda: not any(one.pending.commits for one in cluster[1].services.leaders.led.values()))
