"""Beside a large commit, other tables are read on the reader's machine, and reads go before the resolution."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from shardforge.shard.calls.copies import ReadIndex
from shardforge.shard.copies import pending_keys
from shardforge.shard.leader import resolution
from shardforge.shard.leader.read_priority import PAUSE_SECONDS, STEP_DIVISOR
from shardforge.shard.sharing import mirrors
from shardforge.shard.state.command import Resolve
from shardforge.sim.network import RAFT
from tests.asynchronous import given_by
from tests.sim.copies.stage import BY_KEY, SCAN, Stage, play
from tests.sim.copies.test_sharing import PERIOD_SECONDS, count_reading_calls
from tests.sim.scenes import now, until

pytestmark = pytest.mark.interpreted

ROWS = 150
FILL = f"SELECT g, 1 FROM generate_series(1, {ROWS}) g"
STREAMED = {"transaction_stream_size": 1}
ESCALATED = {**STREAMED, "transaction_row_locks": 20}


@pytest.fixture(autouse=True)
def few_keys_are_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_keys, "KEYS_MAX", 20)
    monkeypatch.setattr(pending_keys, "CROWDED_KEYS", 40)
    monkeypatch.setattr(pending_keys, "CROWDED_KEYS_MAX", 2)
    monkeypatch.setattr(resolution, "KEYS_A_STEP", 6)


def play_with(scene, sql: dict[str, int]) -> None:
    """The hashed tables `a`, `b` and `c` lie between each other in every bucket."""

    async def with_tables(s: Stage) -> None:
        await s.writer.run(*[f"CREATE TABLE {name} (id int PRIMARY KEY, n int)" for name in "abc"])
        await s.writer.run("INSERT INTO b VALUES (1, 7)")
        await until(lambda: not leader_of(s).pending.commits)
        await scene(s)

    play(with_tables, configure=lambda config: replace(config, sql=replace(config.sql, **sql)))


def leader_of(s: Stage):
    return s.cluster[1].services.leaders.led[1]


@pytest.mark.parametrize("sql", [STREAMED, ESCALATED])
def test_only_the_written_tables_are_read_at_the_leader(sql: dict[str, int]) -> None:
    async def scene(s: Stage) -> None:
        leader, propose = leader_of(s), leader_of(s).propose
        readers = [await s.warm_reader(node) for node in (2, 4, 5)]
        with patch.object(leader, "propose", lambda one, *more: isinstance(one, Resolve) or propose(one, *more)):
            await s.writer.run("BEGIN", f"INSERT INTO a {FILL}", f"INSERT INTO c {FILL}", "COMMIT")
            for reader in readers:
                counts = count_reading_calls(s)
                assert (await reader.value(SCAN), await reader.value("SELECT sum(n) FROM b")) == (0, 7)
                assert {kind for kind, _ in counts} <= {"AskSnapshot", "AskReadIndex"}
                assert [await reader.value(f"SELECT sum(n) FROM {name}") for name in "ac"] == [ROWS, ROWS]
            assert leader.pending.commits

    play_with(scene, sql)


@given_by(play_with, {})
async def test_many_medium_commits_do_not_list_their_keys_and_hide_no_other_table(s: Stage) -> None:
    readers = [await s.warm_reader(node) for node in (2, 4)]
    writers = [await s.cluster.session(1) for _ in range(4)]
    for number, writer in enumerate(writers):
        await writer.run("BEGIN", f"INSERT INTO a SELECT {number} * 100 + g, 1 FROM generate_series(1, 15) g")
    held = s.cluster.hold(RAFT, to=1, count=None)
    commits = [writer.start("COMMIT") for writer in writers]
    await until(lambda: len(leader_of(s).pending.commits) == len(writers))
    counts = count_reading_calls(s)
    assert [await reader.value("SELECT sum(n) FROM b") for reader in readers] == [7, 7]
    assert {kind for kind, _ in counts} <= {"AskSnapshot", "AskReadIndex"}
    assert [keys for _, _, keys in s.copy_at(2).reached.running] == [None] * len(writers)
    held.release()
    assert set(await asyncio.gather(*commits)) == {"ok"}


def test_a_large_commit_at_a_leader_of_the_previous_release_hides_all_keys() -> None:
    index = ReadIndex(9, 1, [(1, 5, None)])
    assert pending_keys.PendingKeys(index.running, index.footprints).hides(b"r", 9)


def test_a_resolution_closes_no_mirror(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(s: Stage) -> None:
        await s.warm_reader(4)
        mirror = s.copy_at(4)
        await asyncio.sleep(PERIOD_SECONDS)
        await s.writer.run("INSERT INTO a SELECT generate_series(1, 40)")
        await asyncio.sleep(PERIOD_SECONDS)
        assert s.copy_at(4) is mirror

    monkeypatch.setattr(mirrors, "FREE_KEYS", 10)
    play_with(scene, STREAMED)


@pytest.mark.parametrize(("sql", "node"), [(STREAMED, 1), (ESCALATED, 3)])
def test_a_resolution_pauses_only_for_reads_and_ends_beside_them(sql: dict[str, int], node: int) -> None:
    async def scene(s: Stage) -> None:
        reader, pending = await s.cluster.session(node), leader_of(s).pending
        pauses = ROWS / resolution.KEYS_A_STEP * STEP_DIVISOR * PAUSE_SECONDS
        await s.writer.run(f"INSERT INTO a {FILL}")
        began = now()
        await until(lambda: not pending.commits)
        alone = now() - began
        await s.writer.run(f"INSERT INTO c {FILL}")
        began = now()
        while pending.commits:
            await reader.run(BY_KEY)
            await asyncio.sleep(0.02)  # a client pauses between its queries
        assert pauses / 2 < now() - began - alone < 2 * pauses

    play_with(scene, sql)
