"""How many calls a statement makes for its locks at a node that does not lead, and that saving them changes nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from random import Random
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.server.pgwire.conversation import Conversation
from shardforge.shard.calls.locks import LockEach, LockRow, Unlock, Withdraw
from shardforge.shard.leader import locking
from shardforge.txn.row_locks import RowLocks
from tests.asynchronous import given_by
from tests.sim.remote.mutants import noticing
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

SCHEMA = (
    "CREATE TABLE parent (id int PRIMARY KEY, name text UNIQUE, n int DEFAULT 0)",
    "CREATE TABLE child (id int PRIMARY KEY, a int REFERENCES parent, b text REFERENCES parent (name),"
    " code text UNIQUE, n int DEFAULT 0 CHECK (n >= 0))",
    "CREATE TABLE tag (name text UNIQUE, n int)",
    "INSERT INTO parent SELECT i, 'n' || i FROM generate_series(1, 40) i",
    "INSERT INTO child VALUES (1, 1, 'n1', 'c1'), (2, 2, 'n2', 'c2')",
    "INSERT INTO tag VALUES ('old', 0)",
)
BY_CODE = "INSERT INTO child VALUES (9, 7, 'n8', 'c1') ON CONFLICT (code) DO"
NEW_CHILD = "INSERT INTO child (id, a, b, code, n) VALUES ($1, 7, 'n8', $2, $3)"


async def clients(cluster: Cluster) -> tuple[SceneClient, SceneClient]:
    """One at the node that leads everything and never waits long, and one at another node, inside a block."""
    near, far = await cluster.session(1), await cluster.session(2)
    await near.run(*SCHEMA, "SET lock_timeout = 100")
    await far.run("INSERT INTO tag VALUES ('first', 0)", "BEGIN")
    return near, far


async def calls(cluster: Cluster, work: Awaitable[object]) -> list[type]:
    """The kinds of the calls that lock and unlock during some work."""
    seen: list[type] = []
    for kind in (LockEach, LockRow, Unlock):
        cluster.hold(kind, when=lambda parcel: seen.append(type(parcel.call)))
    await work
    return seen[:]


async def many(client: SceneClient, executions: Sequence[Sequence[Any]], text: str = NEW_CHILD) -> str:
    try:
        await client.driver.execute_many(text, executions)
    except DatabaseError as error:
        return error.sqlstate
    return "ok"


def children(first: int, last: int) -> list[tuple[int, str, int]]:
    return [(n, f"c{n}", 0) for n in range(first, last + 1)]


def nowait(table: str, row: int, strength: str = "UPDATE") -> str:
    return f"SELECT FROM {table} WHERE id = {row} FOR {strength} NOWAIT"


# ---- counts --------------------------------------------------------------------------------------


async def a_statement_makes_one_call(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    rows = ", ".join(f"({n}, {n}, 'n{n + 1}', 'c{n}')" for n in range(10, 30))
    for statement in (
        "INSERT INTO child VALUES (9, 7, 'n8', 'x')",
        "INSERT INTO child VALUES (9, 7, 'n8', 'x') ON CONFLICT (code) DO NOTHING",
        "INSERT INTO child VALUES (9, 7, 'n8', 'x') ON CONFLICT (code) DO UPDATE SET n = 1",
        f"{BY_CODE} NOTHING",
        f"{BY_CODE} UPDATE SET n = 1",
        "INSERT INTO child VALUES (1, 7, 'n8', 'x') ON CONFLICT (id) DO UPDATE SET n = 1",
        f"INSERT INTO child VALUES {rows} ON CONFLICT DO NOTHING",
        f"INSERT INTO child VALUES {rows} ON CONFLICT (code) DO UPDATE SET n = 1",
        "INSERT INTO tag VALUES ('old', 1), ('new', 1) ON CONFLICT (name) DO UPDATE SET n = 2",
        "UPDATE child SET b = b WHERE id < 3",
        "DELETE FROM child WHERE n = 0",
        "DELETE FROM child WHERE code = 'c1' RETURNING id",
    ):
        assert await calls(cluster, far.run(statement)) == [LockEach], statement
        await far.run("ROLLBACK", "BEGIN")


async def an_upsert_of_old_and_new_rows_makes_two(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    rows = ", ".join(f"({n + 100}, 'n{n}')" for n in range(31, 51))
    upsert = f"INSERT INTO parent VALUES {rows} ON CONFLICT (name) DO UPDATE SET n = 1"
    assert await calls(cluster, far.run(upsert)) == [LockEach] * 2
    assert await far.rows("SELECT count(*), sum(n) FROM parent") == [(50, 10)]


async def rows_that_are_held_take_no_call(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    await far.run("SELECT FROM parent WHERE id < 10 FOR UPDATE")
    again = [f"UPDATE parent SET n = 1 WHERE id = {n}" for n in (3, 1, 2)]
    again += ["SELECT FROM parent WHERE id < 10 FOR SHARE", "UPDATE child SET n = 0 WHERE false"]
    again += ["INSERT INTO parent VALUES (4), (5), (1) ON CONFLICT (id) DO UPDATE SET n = parent.n + 1"]
    assert await calls(cluster, far.run(*again)) == []
    assert await far.value("SELECT sum(n) FROM parent") == 6


RENAME_ALL = "UPDATE parent SET name = reverse(name) WHERE id > 2"


@given_by(run_scene, shards=1)
async def test_rows_that_were_given_back_are_taken_again_together(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("BEGIN", "SELECT FROM parent FOR KEY SHARE")
    rename = far.start(RENAME_ALL)
    await until(lambda: cluster[1].instance.store.coordinator.waits)
    assert len(await calls(cluster, asyncio.gather(near.run("COMMIT"), rename))) < 5
    assert rename.result() == "ok"


@given_by(run_scene, shards=1)
async def test_an_upsert_locks_the_transactions_own_numbered_rows_together(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    upsert = "INSERT INTO tag SELECT generate_series(1, 40), 0 ON CONFLICT (name) DO UPDATE SET n = 1"
    await far.run(upsert)
    assert await calls(cluster, far.run(upsert)) == [LockEach]


@given_by(run_scene, shards=1)
async def test_a_rename_takes_no_call_for_streamed_keys_that_it_holds(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    cluster[2].instance.store.coordinator.memory.stream_size = 500
    await far.run(RENAME_ALL)
    assert await calls(cluster, far.run(RENAME_ALL)) == []
    assert await far.outcome("UPDATE parent SET name = 'n4' WHERE id + 0 = 3") == "23505"


@given_by(run_scene, shards=1)
async def test_a_rename_under_spans_does_not_ask_for_all_entries_at_each_row(cluster: Cluster) -> None:
    _, far = await clients(cluster)
    memory = cluster[2].instance.store.coordinator.memory
    memory.stream_size, memory._locks_max = 500, 20
    await far.run("UPDATE parent SET n = 1")
    assert (await calls(cluster, far.run(RENAME_ALL))).count(LockEach) < 5


async def a_series_makes_two_calls_at_most(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    assert len(await calls(cluster, many(far, children(10, 59)))) <= 2
    tags = many(far, [(n,) for n in range(50)], "INSERT INTO tag VALUES ($1, 0)")
    assert len(await calls(cluster, tags)) <= 2
    await far.run("COMMIT")
    assert await near.rows("SELECT (SELECT count(*) FROM child), count(*) FROM tag") == [(52, 52)]


# ---- what others see -----------------------------------------------------------------------------


async def an_upsert_holds_what_postgresql_holds(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    unused = (
        nowait("parent", 7),
        nowait("parent", 8),
        "INSERT INTO child VALUES (9)",
        "DELETE FROM child WHERE id = 9",
    )
    await far.run(f"{BY_CODE} NOTHING")
    assert await near.outcome(nowait("child", 1), *unused) == "ok"
    await far.run(f"{BY_CODE} UPDATE SET n = 1 WHERE false")
    assert await near.outcome(nowait("child", 1, "KEY SHARE"), *unused) == "ok"
    assert await near.outcome(nowait("child", 1, "SHARE")) == "55P03"


async def a_proposal_waits_for_whoever_deletes_its_row(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("BEGIN", "DELETE FROM child WHERE id = 1")
    upsert = far.start(f"{BY_CODE} NOTHING", "COMMIT")
    await asyncio.sleep(0.05)
    await near.run("COMMIT")
    assert await upsert == "ok"
    assert await near.rows("SELECT id FROM child WHERE code = 'c1'") == [(9,)]


async def a_key_locks_the_row_that_its_entry_names(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("BEGIN", nowait("parent", 8))
    insert = far.start("INSERT INTO child (id, b) VALUES (9, 'n8')")
    await asyncio.sleep(0.05)
    assert not insert.done()
    await near.run("COMMIT")
    assert await insert == "ok"
    assert await near.outcome(nowait("parent", 8)) == "55P03"


async def a_cancelled_call_leaves_no_named_row_locked(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await far.run(nowait("parent", 2), "SAVEPOINT s", "SET LOCAL statement_timeout = 50")
    cluster.hold(LockEach, answers=True)
    insert = "INSERT INTO child (id, b) VALUES (8, 'n2'), (9, 'n8')"
    assert Withdraw in await calls(cluster, far.outcome(insert))
    await far.run("ROLLBACK TO s")
    assert await near.outcome(nowait("parent", 8)) == "ok"
    assert await near.outcome(nowait("parent", 2, "KEY SHARE")) == "55P03"


async def a_row_is_forgotten_with_its_lock(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await far.run(nowait("parent", 7, "KEY SHARE"), "SAVEPOINT s", nowait("parent", 7), "ROLLBACK TO s")
    await near.run("UPDATE parent SET n = 1 WHERE id = 7")
    assert await far.value("SELECT n FROM parent WHERE id = 7 FOR KEY SHARE") == 1
    await far.run("INSERT INTO parent VALUES (7) ON CONFLICT DO NOTHING")
    await near.run("BEGIN", "UPDATE parent SET n = 2 WHERE id = 7", "COMMIT")
    await far.run("SAVEPOINT t")
    held = cluster.hold(LockRow)
    shared = far.start(nowait("parent", 7, "KEY SHARE"))
    await asyncio.sleep(0.05)
    assert not shared.done(), "only the leader knows the newest version"
    held.release()
    assert await shared == "ok"


async def a_delete_that_waits_holds_no_entry(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("BEGIN", nowait("child", 1))
    delete = far.start("DELETE FROM child WHERE n = 0", "COMMIT")
    await asyncio.sleep(0.05)
    assert await near.outcome("UPDATE child SET code = code || 'x', n = 1", "COMMIT") == "ok"
    assert await delete == "ok"
    assert await near.value("SELECT count(*) FROM child") == 2


async def a_series_fails_at_its_execution_and_frees_the_later_keys(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await far.run("SAVEPOINT s")
    for wrong, state in (
        ((15, "c1", 0), "23505"),
        ((11, "x", 0), "23505"),
        ((15, "x", -1), "23514"),
        (("z", "x", 0), "22P02"),
    ):
        assert await many(far, [*children(10, 14), wrong, *children(16, 20)]) == state
        assert await near.outcome("BEGIN", "INSERT INTO child (id, code) VALUES (20, 'c19')", "ROLLBACK") == "ok"
        await far.run("ROLLBACK TO s")


async def a_series_that_waits_holds_no_later_key(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    await near.run("BEGIN", "INSERT INTO child VALUES (15)")
    series = asyncio.create_task(many(far, children(10, 20)))
    await asyncio.sleep(0.05)
    assert await near.outcome("INSERT INTO child VALUES (20)", "ROLLBACK") == "ok"
    assert await series == "ok"
    assert await far.value("SELECT count(*) FROM child") == 13


async def a_series_outlives_its_leader(cluster: Cluster) -> None:
    near, far = await clients(cluster)
    held = cluster.hold(LockEach, answers=True, when=lambda parcel: len(parcel.body) > 300)
    series = asyncio.create_task(many(far, children(10, 40)))
    await held.caught()
    await cluster.lead(1, 3)
    assert await series == "ok"
    assert await near.outcome("INSERT INTO child VALUES (40)") == "55P03"
    assert await far.outcome("COMMIT") == "ok"


MUTANTS = {
    a_proposal_waits_for_whoever_deletes_its_row: (locking._Offers._take, "not _is_staying(leader, txn, key)", "False"),
    a_key_locks_the_row_that_its_entry_names: (
        locking._Offers._take_named,
        "self._take(key, strength, strength)",
        "(True, leader.try_newest(key))",
    ),
    a_cancelled_call_leaves_no_named_row_locked: (locking.withdraw, "key, before)", "key, None)"),
    a_row_is_forgotten_with_its_lock: (RowLocks.restore, "self._versions.pop(key, None)", "pass"),
    a_series_fails_at_its_execution_and_frees_the_later_keys: (Conversation._failed, "self._end_series()", "pass"),
    a_series_that_waits_holds_no_later_key: (RowLocks.take, "self.end_series()", "self.drop_ahead()"),
}


@pytest.mark.parametrize(
    "scene",
    [
        a_statement_makes_one_call,
        an_upsert_of_old_and_new_rows_makes_two,
        rows_that_are_held_take_no_call,
        a_series_makes_two_calls_at_most,
        an_upsert_holds_what_postgresql_holds,
        a_delete_that_waits_holds_no_entry,
        a_series_outlives_its_leader,
        *MUTANTS,
    ],
)
def test_a_scene_holds(scene) -> None:
    run_scene(scene, shards=1)


@pytest.mark.parametrize(
    "scene",
    [
        an_upsert_holds_what_postgresql_holds,
        a_key_locks_the_row_that_its_entry_names,
        a_delete_that_waits_holds_no_entry,
    ],
)
def test_it_holds_where_entries_and_rows_lie_in_different_shards(scene) -> None:
    run_scene(scene, shards=5)


test_a_broken_build_is_noticed = noticing(MUTANTS)


# ---- random transactions -------------------------------------------------------------------------

IDS = 6
STRENGTHS = ("KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE")


def random_step(chance: Random) -> str | list[tuple[int, str, int]]:
    """A statement, or the parameters of a series."""

    def number() -> int:
        return chance.randint(1, IDS)

    def row() -> str:
        return f"({number()}, {number()}, 'n{number()}', 'c{number()}')"

    rows, pick = ", ".join(row() for _ in range(chance.choice((1, 1, 2, 3)))), chance.choice
    action = pick(
        ("NOTHING", "UPDATE SET n = child.n + 1", "UPDATE SET b = excluded.b", "UPDATE SET n = 0 WHERE false")
    )
    upsert = f"INSERT INTO child VALUES {rows} ON CONFLICT ({pick(('id', 'code'))}) DO {action} RETURNING *"
    table, where = pick(("parent", "child")), pick((f"id = {number()}", f"id + 0 > {number()}"))
    return pick(
        (
            *[upsert] * 4,
            f"INSERT INTO child VALUES {rows} ON CONFLICT DO NOTHING RETURNING *",
            f"INSERT INTO child VALUES {row()}",
            f"INSERT INTO parent VALUES ({number()}, 'n{number()}') ON CONFLICT (name) DO UPDATE SET n = 5",
            f"INSERT INTO tag VALUES ('t{number()}', 0) ON CONFLICT (name) DO UPDATE SET n = tag.n + 1 RETURNING *",
            f"DELETE FROM {table} WHERE {where}",
            f"UPDATE {table} SET n = n + 1 WHERE {where}",
            f"SELECT * FROM {table} WHERE {where} ORDER BY id FOR {pick(STRENGTHS)}",
            [(number(), f"c{number()}", 0) for _ in range(3)],
            "SAVEPOINT s",
            "ROLLBACK TO s",
        )
    )


async def transcript(client: SceneClient, observer: SceneClient, seed: int) -> list[object]:
    """What a random transaction answers, and which rows it holds how strongly before it is rolled back."""
    chance, seen = Random(seed), list[object]()
    await client.run(f"BEGIN ISOLATION LEVEL {chance.choice(('READ COMMITTED', 'REPEATABLE READ'))}", "SAVEPOINT s")
    for step in [random_step(chance) for _ in range(6)]:
        try:
            if isinstance(step, str):
                rows, tag = await client.driver.execute(step)
            else:
                rows, tag = await client.driver.execute_many(NEW_CHILD.replace("7, 'n8'", "3, 'n4'"), step)
            seen.append((step, rows, tag))
        except DatabaseError as error:
            seen.append((step, error.message))
            await client.run("ROLLBACK TO s")
    for table in ("parent", "child"):
        seen.append(await client.rows(f"SELECT * FROM {table} ORDER BY id"))
        seen += [await observer.rows(f"SELECT id FROM {table} ORDER BY id FOR {one} SKIP LOCKED") for one in STRENGTHS]
    await client.run("ROLLBACK")
    return seen


@pytest.mark.parametrize(
    ("shards", "seeds"), [(1, range(6)), *[pytest.param(n, range(6, 150), marks=pytest.mark.slow) for n in (1, 4)]]
)
def test_a_transaction_answers_and_locks_as_it_does_at_the_leader(shards: int, seeds: range) -> None:
    async def scene(cluster: Cluster) -> None:
        for shard in range(1, shards + 1):
            await cluster.lead(shard, 1)
        near, observer, far = await cluster.session(1), await cluster.session(1), await cluster.session(2)
        await near.run(*SCHEMA, f"DELETE FROM parent WHERE id >= {IDS}")
        for seed in seeds:
            assert await transcript(far, observer, seed) == await transcript(near, observer, seed), seed

    run_scene(scene, shards=shards)
