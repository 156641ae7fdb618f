"""A row that changes its shard key keeps its identity for other sessions, and costs few round trips.

The scripts have the form that `test_lock_order` describes. Their results are those of PostgreSQL 15 without shard keys.
Only the waits of the last two differ, because a move locks its row as a change of its key does.
"""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from shardforge.sql.execute.dml.conflict import Conflict
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.operators import shared_keys
from shardforge.txn import entry_locks
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.remote.test_lock_order import Script, overtaken, play_scripts
from tests.sim.remote.test_round_trips import trips
from tests.sim.scenes import Cluster, run_scene

SHARDED = "WITH (shard_key = 'tenant')"
SCHEMA = (
    f"CREATE TABLE member (id int PRIMARY KEY, tenant int, nick text UNIQUE, n int DEFAULT 0) {SHARDED}",
    f"CREATE TABLE post (id int PRIMARY KEY, tenant int, member int REFERENCES member ON UPDATE SET NULL) {SHARDED}",
    "CREATE INDEX ON post (member)",
    f"CREATE TABLE stamped (id int PRIMARY KEY, tenant int) {SHARDED}",
    "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END'",
    "CREATE TRIGGER same BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION same()",
)
ROWS = (
    *(f"DELETE FROM {table}" for table in ("post", "member", "stamped")),
    "INSERT INTO member VALUES (1, 1, 'ann'), (2, 1, 'bob')",
    "INSERT INTO post VALUES (9, 1, 2)",
    "INSERT INTO stamped VALUES (1, 1)",
)
HOLD = "SELECT FROM member WHERE id = 1 FOR UPDATE"
MOVE = "UPDATE member SET tenant = 2 WHERE id = 1"
COUNT = "UPDATE member SET n = n + 1 WHERE id = 1"
DELETE = "DELETE FROM member WHERE id = 1"
REFER = "INSERT INTO post VALUES (1, 1, 1)"
SHARE = "SELECT FROM member WHERE id = 1 FOR KEY SHARE"
UPSERT = "INSERT INTO member VALUES (1, {}) ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant, n = member.n + 10"
FIRST = "member WHERE id = 1"
OLDER = ["B: SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "B: SELECT FROM member"]
MOVED = [*OLDER, f"A: {MOVE}", "A: COMMIT", "A: BEGIN"]

SCRIPTS: dict[str, Script] = {
    "an update finds the row": (overtaken(HOLD, COUNT, MOVE), FIRST, "(1,2,ann,1)"),
    "an update in the old tenant misses it": (overtaken(HOLD, f"{COUNT} AND tenant = 1", MOVE), FIRST, "(1,2,ann,0)"),
    "a deletion finds the row": (overtaken(HOLD, DELETE, MOVE), FIRST, ""),
    "a lock finds the row": (
        [*overtaken(MOVE, HOLD, COUNT), f"C: {HOLD} NOWAIT -> 55P03"],
        FIRST,
        "(1,2,ann,1)",
    ),
    "an upsert finds the row": (overtaken(HOLD, UPSERT.format(3), MOVE), FIRST, "(1,3,ann,10)"),
    "an insert in another tenant is a duplicate": (
        overtaken("INSERT INTO member VALUES (3, 1)", "INSERT INTO member VALUES (3, 2)", MOVE, ending="23505"),
        "member WHERE id = 3",
        "(3,1,,0)",
    ),
    "an insert that waits holds no row key": (
        overtaken(DELETE, "INSERT INTO member VALUES (1, 2)", "INSERT INTO member VALUES (1, 2, 'cy')", ending="23505"),
        FIRST,
        "(1,2,cy,0)",
    ),
    "a new id that waits holds no row key": (
        overtaken(
            "INSERT INTO member VALUES (3, 2)",
            "UPDATE member SET id = 3 WHERE id = 1",
            "UPDATE member SET tenant = 1 WHERE id = 3",
            ending="23505",
        ),
        "member WHERE id <> 2",
        "(1,1,ann,0) (3,1,,0)",
    ),
    "a foreign key keeps the row that it has followed": (
        [*overtaken(HOLD, REFER, MOVE), f"C waits: {DELETE}", "B: COMMIT", "C ends -> 23503"],
        "post",
        "(1,1,1) (9,1,2)",
    ),
    "a foreign key follows a row at an older snapshot": (
        [*OLDER, *overtaken(HOLD, REFER, MOVE)],
        "post",
        "(1,1,1) (9,1,2)",
    ),
    "a foreign key fails for a deleted row at an older snapshot": (
        [*OLDER, *overtaken(HOLD, REFER, DELETE, ending="40001")],
        "post",
        "(9,1,2)",
    ),
    "a parent finds a child that moves": (
        overtaken(
            "SELECT FROM post FOR UPDATE",
            "DELETE FROM member WHERE id = 2",
            "UPDATE post SET tenant = 2",
            ending="23503",
        ),
        "post",
        "(9,2,2)",
    ),
    "a parent finds a moved child at an older snapshot": (
        [*OLDER, "A: UPDATE post SET tenant = 2", "A: COMMIT", "B: DELETE FROM member WHERE id = 2 -> 23503"],
        "post",
        "(9,2,2)",
    ),
    "an older snapshot shares a moved row": (
        [*MOVED, f"B: {SHARE}", f"B: {SHARE} NOWAIT", f"A: {COUNT}", f"A waits: {DELETE}", "B: COMMIT", "A ends"],
        FIRST,
        "",
    ),
    "an older snapshot cannot share a moved row with another key": (
        [*MOVED, "A: UPDATE member SET nick = 'eve' WHERE id = 1", "A: COMMIT", f"B: {SHARE} -> 40001"],
        FIRST,
        "(1,2,eve,0)",
    ),
    "an older snapshot cannot share a deleted row": (
        [*MOVED, f"A: {DELETE}", "A: COMMIT", f"B: {SHARE} -> 40001"],
        FIRST,
        "",
    ),
    "an older snapshot cannot update a moved row": ([*MOVED, f"B: {COUNT} -> 40001"], FIRST, "(1,2,ann,0)"),
    "assigning the same tenant waits for no foreign key": (
        [
            f"A: {REFER}",
            "A: SELECT FROM stamped FOR KEY SHARE",
            "B: UPDATE member SET tenant = 1, n = 1 WHERE id = 1",
            "B: UPDATE member SET tenant = 1, n = n + 1 WHERE tenant = 1 AND id = 1",
            f"B: {UPSERT.format(1)}",
            "B: UPDATE stamped SET tenant = 1",
        ],
        FIRST,
        "(1,1,ann,12)",
    ),
    "an update that moves waits without the row": (overtaken(REFER, MOVE, COUNT), FIRST, "(1,2,ann,1)"),
    "an upsert that moves waits without the row": (overtaken(REFER, UPSERT.format(2), COUNT), FIRST, "(1,2,ann,11)"),
}


async def play(names: list[str], node: int, cluster: Cluster) -> None:
    await play_scripts(SCHEMA, ROWS, [(name, SCRIPTS[name]) for name in names], node, cluster)


@pytest.mark.costly
@pytest.mark.parametrize("node", [1, 2], ids=["at the leader", "at another node"])
def test_waits_end_as_in_postgresql(node: int) -> None:
    run_scene(partial(play, list(SCRIPTS) * 2, node), shards=1)  # a fast path needs a plan from the cache


@pytest.mark.costly
@given_by(run_scene, shards=4)
async def test_they_do_where_entries_and_rows_have_different_leaders(cluster: Cluster) -> None:
    for shard in (1, 3):
        await cluster.lead(shard, 2)
    await play(list(SCRIPTS), 2, cluster)


MUTANTS = {
    "an insert that waits holds no row key": (Target.claim, "self.writer.is_extended", "False"),
    "a new id that waits holds no row key": (Target._lock, "if self.writer.is_extended", "if False"),
    "a foreign key follows a row at an older snapshot": (
        entry_locks.follow_entry,
        "transaction.as_of_now()",
        "nullcontext()",
    ),
    "an older snapshot shares a moved row": (shared_keys.share_keys, "if not extended", "if True"),
    "an upsert that moves waits without the row": (
        Conflict._resolve_movable,
        "await transaction.rollback_to(savepoint)",
        "pass",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    with mutated(*MUTANTS[name]), pytest.raises(AssertionError, match=name):
        run_scene(partial(play, [name], 2), shards=1)


@pytest.mark.costly
@pytest.mark.parametrize("is_block", [False, True], ids=["autocommit", "in a block"])
def test_round_trips_are_those_of_a_composite_key_but_for_the_global_index(is_block: bool) -> None:
    async def scene(cluster: Cluster) -> None:
        near, far = await cluster.session(1), await cluster.session(2)
        statements = {
            "read": "SELECT n FROM {} WHERE tenant = 1 AND id = {}",
            "update": "UPDATE {} SET n = n + 1 WHERE tenant = 1 AND id = {}",
            "save": "UPDATE {} SET tenant = 1, n = 7 WHERE tenant = 1 AND id = {}",
            "insert": "INSERT INTO {} VALUES (100 + {}, 1, 0)",
        }
        counts: dict[str, dict[str, int]] = {"composite": {}, "declared": {}}
        for table, key in (("composite", "tenant, id"), ("declared", "id")):
            await near.run(f"CREATE TABLE {table} (id int, tenant int, n int, PRIMARY KEY ({key})) {SHARDED}")
            await near.run(f"INSERT INTO {table} SELECT g, 1, 0 FROM generate_series(1, 9) g")
            for name, statement in statements.items():
                for row in range(1, 7):  # the last execution has its plan at the leader
                    await asyncio.sleep(0.5)
                    text = statement.format(table, row)
                    counts[table][name] = await trips(
                        cluster, far, *(("BEGIN", text, "COMMIT") if is_block else (text,))
                    )
        # These include the leaders' round trips to their followers. A lone change also saves the call for its locks.
        assert (counts["composite"].pop("insert"), counts["declared"].pop("insert")) == (2 + is_block, 5)
        assert counts["declared"] == counts["composite"]

    run_scene(scene, shards=4)
