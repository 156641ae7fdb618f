"""Rule R11: a statement that waits holds what it would hold in PostgreSQL, and looks again afterwards.

In a script, "B waits: ..." begins a statement that must not end yet, and "B ends" awaits it. A statement succeeds
unless "->" names its SQLSTATE. Each session is in a block until it says otherwise. The outcomes are PostgreSQL 15's.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

import pytest

from shardforge.shard.leader.lone_waits import LoneWait
from shardforge.shard.locks.locks import LockStrength
from shardforge.sql.execute.dml import key_locks
from shardforge.txn import entry_locks, statement_locks
from shardforge.txn.rows import Isolation, WaitPolicy
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene

SCHEMA = (
    "CREATE TABLE member (id int PRIMARY KEY, nick text UNIQUE, n int DEFAULT 0)",
    "CREATE TABLE post (id int PRIMARY KEY, member int REFERENCES member, nick text REFERENCES member (nick))",
    "CREATE TABLE cart (id int PRIMARY KEY, owner int REFERENCES member ON DELETE SET NULL, open bool, n int)",
    "CREATE UNIQUE INDEX ON cart (owner) WHERE open",
    "CREATE TABLE seat (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)",
    "CREATE TABLE front PARTITION OF seat FOR VALUES FROM (0) TO (10)",
    "CREATE TABLE back PARTITION OF seat DEFAULT",
    "CREATE TABLE plain (id int PRIMARY KEY, code text UNIQUE, n int)",
    "CREATE TABLE stamped (id int PRIMARY KEY, code text UNIQUE, n int)",
    "CREATE TABLE login (id int PRIMARY KEY, mail text, code text)",
    "CREATE UNIQUE INDEX ON login (lower(mail))",
    "CREATE UNIQUE INDEX ON login (code)",
    "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END'",
    "CREATE TRIGGER same BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION same()",
)
ROWS = (
    *(f"DELETE FROM {table}" for table in ("post", "cart", "member", "seat", "plain", "stamped", "login")),
    "INSERT INTO member VALUES (1, 'ann'), (2, 'bob')",
    "INSERT INTO cart VALUES (1, 2, true, 0)",
    "INSERT INTO seat VALUES (1, 0), (11, 0)",
    "INSERT INTO plain VALUES (1, 'x', 0)",
    "INSERT INTO stamped VALUES (1, 'x', 0)",
    "INSERT INTO login VALUES (1, 'a', 'x')",
)
HOLD = "SELECT FROM member WHERE id = 1 FOR UPDATE"
REFER = "INSERT INTO post (id, member) VALUES (1, 1)"
COUNT = "UPDATE member SET n = n + 1 WHERE id = 1"
RENAME = "UPDATE member SET nick = 'eve' WHERE id = 1"
BY_NICK = "ON CONFLICT (nick) DO UPDATE SET n = member.n + 10"
UPSERT = f"INSERT INTO member VALUES (3, 'ann') {BY_NICK}"
CLOSE = "UPDATE cart SET open = false WHERE id = 1"
MERGE = "MERGE INTO member USING (VALUES (1)) s (k) ON id = k WHEN MATCHED THEN UPDATE SET"


def overtaken(first: str, waiting: str, then: str, *, ending: str = "ok", end: str = "COMMIT") -> list[str]:
    return [f"A: {first}", f"B waits: {waiting}", f"A: {then}", f"A: {end}", f"B ends -> {ending}"]


type Script = tuple[list[str], str, str]
"""The steps, the source of a query, and the rows that it returns afterwards."""
SCRIPTS: dict[str, Script] = {
    "a foreign key misses a renamed parent": (
        overtaken(HOLD, "INSERT INTO post VALUES (1, NULL, 'ann')", RENAME, ending="23503"),
        "post",
        "",
    ),
    "a foreign key does not wait for a parent that is being inserted": (
        ["A: INSERT INTO member VALUES (3, 'cy')", "B: INSERT INTO post VALUES (1, 3) -> 23503"],
        "post",
        "",
    ),
    "a missing parent is reported before a later one is waited for": (
        [f"A: {HOLD}", "B: INSERT INTO post VALUES (1, 3), (2, 1) -> 23503"],
        "post",
        "",
    ),
    "an older snapshot cannot share a key that has changed": (
        [
            "B: SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            "B: SELECT FROM member",
            f"A: {RENAME}",
            "A: UPDATE member SET n = 1",
            "A: UPDATE seat SET n = 1",
            "A: COMMIT",
            "B: SELECT FROM member, seat WHERE nick = 'bob' FOR KEY SHARE",
            "B: SELECT FROM member WHERE nick = 'ann' FOR KEY SHARE -> 40001",
        ],
        "member",
        "(1,eve,1) (2,bob,1)",
    ),
    "an upsert inserts after a rename": (overtaken(COUNT, UPSERT, RENAME), "member", "(1,eve,1) (2,bob,0) (3,ann,0)"),
    "an upsert inserts after a deletion": (
        overtaken(HOLD, UPSERT, "DELETE FROM member WHERE id = 1"),
        "member",
        "(2,bob,0) (3,ann,0)",
    ),
    "an upsert follows its key to another row": (
        overtaken(HOLD, UPSERT, "UPDATE member SET id = 7 WHERE id = 1"),
        "member",
        "(2,bob,0) (7,ann,10)",
    ),
    "two upserts take turns": (overtaken(HOLD, UPSERT, UPSERT), "member", "(1,ann,20) (2,bob,0)"),
    "an upsert of many rows looks again": (
        overtaken(
            HOLD,
            f"INSERT INTO member SELECT i, CASE i WHEN 3 THEN 'ann' ELSE 'm' || i END FROM generate_series(3, 99) i"
            f" {BY_NICK}",
            RENAME,
        ),
        "member WHERE id < 4",
        "(1,eve,0) (2,bob,0) (3,ann,0)",
    ),
    "an upsert leaves a row alone that has left its partial index": (
        overtaken(
            "UPDATE cart SET n = 1",
            "INSERT INTO cart VALUES (2, 2, true, 0) ON CONFLICT (owner) WHERE open DO UPDATE SET n = 9",
            CLOSE,
        ),
        "cart",
        "(1,2,f,1) (2,2,t,0)",
    ),
    "an upsert that waits holds no later row": (
        overtaken(
            "INSERT INTO member VALUES (3, 'cy')",
            f"INSERT INTO member VALUES (3, 'dan'), (4, 'ann') {BY_NICK}",
            COUNT,
            end="ROLLBACK",
        ),
        "member",
        "(1,ann,10) (2,bob,0) (3,dan,0)",
    ),
    "a proposal that waits holds none of its keys": (
        overtaken(
            RENAME, "INSERT INTO member VALUES (3, 'ann') ON CONFLICT DO NOTHING", "INSERT INTO member VALUES (3, 'cy')"
        ),
        "member",
        "(1,eve,0) (2,bob,0) (3,cy,0)",
    ),
    "skipped rows hold no keys": (
        [
            "B: INSERT INTO member VALUES (3, 'ann') ON CONFLICT DO NOTHING",
            "B: INSERT INTO member SELECT generate_series(4, 60), 'ann' ON CONFLICT DO NOTHING",
            "A: INSERT INTO member VALUES (3, 'cy'), (4, 'dan')",
        ],
        "member WHERE id > 2",
        "(3,cy,0) (4,dan,0)",
    ),
    "an insert that waits holds no key of a later row": (
        overtaken(
            RENAME,
            "INSERT INTO member VALUES (3, 'eve'), (4, 'dan')",
            "INSERT INTO member VALUES (4, 'x')",
            end="ROLLBACK",
        ),
        "member WHERE id > 2",
        "(3,eve,0) (4,dan,0)",
    ),
    "a duplicate is reported before a later key is waited for": (
        [f"A: {RENAME}", "B: INSERT INTO member VALUES (2, 'eve') -> 23505"],
        "member",
        "(1,eve,0) (2,bob,0)",
    ),
    "a duplicate of a shared row is reported at once": (
        [f"A: {REFER}", "B: INSERT INTO post VALUES (2, 1)", "B: INSERT INTO member VALUES (1) -> 23505"],
        "post",
        "(1,1,)",
    ),
    **{
        f"a rename {way} waits without the row": (overtaken(REFER, rename, COUNT), "member", "(1,eve,1) (2,bob,0)")
        for way, rename in {
            "by key": RENAME,
            "by search": "UPDATE member SET nick = 'eve' WHERE nick < 'b'",
            "in WITH": f"WITH renamed AS ({RENAME}) SELECT",
            "by MERGE": f"{MERGE} nick = 'eve'",
            "by an upsert": "INSERT INTO member VALUES (1) ON CONFLICT (id) DO UPDATE SET nick = 'eve'",
        }.items()
    },
    **{
        f"a rename {way} waits without the row after a first wait": (
            [
                "A: SELECT FROM plain FOR KEY SHARE",
                "C: UPDATE plain SET n = n + 1",
                f"B: {before}",
                f"B waits: UPDATE plain SET code = 'y' WHERE {condition}",
                "C: COMMIT",
                "A: UPDATE plain SET n = n + 1",
                "A: COMMIT",
                "B ends",
            ],
            "plain",
            "(1,y,2)",
        )
        for way, before, condition in [
            ("alone", "COMMIT", "id = 1"),
            ("by key", "SELECT", "id = 1"),
            ("by search", "SELECT", "n < 9"),
        ]
    },
    "a rename that a fast path has begun waits without the row": (
        overtaken(
            "SELECT FROM plain FOR KEY SHARE", "UPDATE plain SET code = 'y' WHERE id = 1", "UPDATE plain SET n = 1"
        ),
        "plain",
        "(1,y,1)",
    ),
    "a rename that a fast path has begun waits without the row's entries": (
        overtaken(
            "SELECT FROM login FOR KEY SHARE",
            "UPDATE login SET mail = 'b', code = 'y' WHERE id = 1",
            "UPDATE login SET mail = 'c'",
        ),
        "login",
        "(1,b,y)",
    ),
    "an update that waits keeps the new keys of its earlier rows": (
        [
            "C: INSERT INTO plain VALUES (2, 'y', 0)",
            "C: COMMIT",
            "A: SELECT FROM plain WHERE id = 2 FOR KEY SHARE",
            "B waits: UPDATE plain SET id = id + 2 WHERE id IN (1, 2, 3)",
            "C waits: INSERT INTO plain VALUES (3, 'z', 0)",
            "A: COMMIT",
            "B ends",
            "B: COMMIT",
            "C ends -> 23505",
        ],
        "plain",
        "(3,x,0) (4,y,0)",
    ),
    "a rename keeps the lock of an earlier statement": (
        [
            f"A: {REFER}",
            "B: SELECT FROM member WHERE id = 1 FOR NO KEY UPDATE",
            f"B waits: {RENAME}",
            "A: SELECT FROM member WHERE id = 1 FOR SHARE NOWAIT -> 55P03",
            "B ends",
        ],
        "member",
        "(1,eve,0) (2,bob,0)",
    ),
    "a rename under a trigger waits without the row": (
        overtaken(
            "SELECT FROM stamped FOR KEY SHARE",
            "UPDATE stamped SET code = 'y' WHERE id = 1",
            "UPDATE stamped SET n = 1",
        ),
        "stamped",
        "(1,y,1)",
    ),
    "a move to another partition waits without the row": (
        overtaken(
            "SELECT FROM back FOR KEY SHARE",
            "UPDATE seat SET id = (id + 1) / 2 + 1, n = n + 10",
            "UPDATE back SET n = 1",
        ),
        "seat",
        "(2,10) (7,11)",
    ),
    "changes that keep the referable keys pass a foreign key's lock": (
        [
            f"A: {REFER}",
            "A: SELECT FROM cart FOR KEY SHARE",
            f"B: {MERGE} n = 1",
            "B: UPDATE member SET nick = 'ann' WHERE id = 1",
            f"B: {CLOSE}",
            "B: DELETE FROM member WHERE id = 2",
        ],
        "cart",
        "(1,,f,0)",
    ),
    "a row that was deleted during the wait does not stay locked": (
        [
            *overtaken(HOLD, "UPDATE member SET n = 1 WHERE nick = 'ann'", "DELETE FROM member WHERE id = 1"),
            "A: INSERT INTO member VALUES (1, 'cy')",
        ],
        "member",
        "(1,cy,0) (2,bob,0)",
    ),
}


async def play(names: list[str], node: int, cluster: Cluster) -> None:
    await play_scripts(SCHEMA, ROWS, [(name, SCRIPTS[name]) for name in names], node, cluster)


async def play_scripts(
    schema: Sequence[str], first_rows: Sequence[str], scripts: list[tuple[str, Script]], node: int, cluster: Cluster
) -> None:
    """Play named scripts, with B at `node`."""
    clients = {"A": await cluster.session(1), "B": await cluster.session(node), "C": await cluster.session(3)}
    await clients["A"].run(*schema)
    for name, (steps, source, expected) in scripts:
        await clients["A"].run(*first_rows)
        for client in clients.values():
            await client.run("BEGIN")
        running: dict[str, asyncio.Task[str]] = {}
        for step in steps:
            action, _, outcome = step.partition(" -> ")
            who, _, statement = action.partition(": ")
            if statement:
                running[who[0]] = clients[who[0]].start(statement)
            await asyncio.sleep(0.1)
            found = running[who[0]].result() if running[who[0]].done() else "waits"
            assert found == ("waits" if who.endswith("waits") else outcome or "ok"), (name, step)
        for client in clients.values():
            await client.run("COMMIT")
        rows = await clients["A"].rows(f"SELECT t::text FROM (SELECT * FROM {source}) t ORDER BY id")
        assert " ".join(row for (row,) in rows) == expected, name


@pytest.mark.parametrize("node", [1, 2], ids=["at the leader", "at another node"])
def test_waits_end_as_in_postgresql(node: int) -> None:
    run_scene(partial(play, list(SCRIPTS) * 2, node), shards=1)  # a fast path needs a plan from the cache


@given_by(run_scene, shards=4)
async def test_they_do_where_entries_and_rows_have_different_leaders(cluster: Cluster) -> None:
    for shard in (1, 3):
        await cluster.lead(shard, 2)
    await play(list(SCRIPTS), 2, cluster)


@given_by(run_scene, shards=1)
async def test_a_unique_key_cannot_be_written_without_its_lock(cluster: Cluster) -> None:
    transaction = cluster[1].instance.store.coordinator.begin(Isolation.READ_COMMITTED)
    await transaction.lock([b"r key"], LockStrength.NO_KEY_UPDATE, WaitPolicy.BLOCK)
    with pytest.raises(AssertionError, match="R11"):
        transaction.put_all([(b"r key", None)], [b"r key"])
    assert not transaction.has_written
    await transaction.rollback()


MUTANTS = {
    "an upsert inserts after a rename": (
        entry_locks.follow_entry,
        "await newest_value(transaction, entry) == row",
        "True",
    ),
    "two upserts take turns": (entry_locks.follow_entry, "set_back(transaction, entry, before)", "pass"),
    "a foreign key misses a renamed parent": (
        statement_locks.keep_referenced,
        "set_back(transaction, key, before)",
        "pass",
    ),
    "a rename by key waits without the row": (key_locks._take_again, "raise Restart", "pass"),
    "a rename keeps the lock of an earlier statement": (key_locks.FirstLocks.give_back, "self._before[key])", "None)"),
    "a rename alone waits without the row after a first wait": (
        LoneWait.begin,
        "leader.locks.release(self._draft.key, txn)",
        "pass",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    with mutated(*MUTANTS[name]), pytest.raises(AssertionError, match=name):
        run_scene(partial(play, [name] * 3, 2), shards=1)  # by the third time, the leader has the plan
