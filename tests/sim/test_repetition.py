"""A statement that is alone in its transaction is run again when it has lost its row locks, in every protocol."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import DatabaseError
from shardforge.server.pgwire import frontend
from shardforge.shard.calls.commits import OnePhaseCommit
from shardforge.shard.leader.leader import lost_locks
from shardforge.sim.driver import message
from shardforge.sql.session.transaction.retry import RETRIES_MAX
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.transaction import Transaction
from tests.asynchronous import given_by
from tests.sim.commit_scenes import CLIENT, Stage, add, play
from tests.sim.scenes import run_scene
from tests.sim.test_ddl import clients_with_table, waiting

ADD = "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n"
SYNC, FLUSH = message(b"S", b""), message(b"H", b"")


def executed(text: str, portal: bytes = b"", rows_max: int = 0) -> bytes:
    parse, bind = message(b"P", frontend.parse_body("", text, ())), message(b"B", portal + bytes(8))
    execute = message(b"E", portal + b"\0" + rows_max.to_bytes(4))
    return parse + bind + message(b"D", b"P" + portal + b"\0") + execute


def query(text: str) -> bytes:
    return message(b"Q", text.encode() + b"\0")


@pytest.mark.parametrize("way", ["simple", "extended", "direct"])
@given_by(play)
async def test_a_lock_that_a_reclaim_has_lost_costs_the_client_nothing(s: Stage, *, way: str) -> None:
    text, node, commit = f"{add(s.a)} RETURNING n", s.cluster[CLIENT], s.hold(OnePhaseCommit)
    if way == "direct":
        answer = node.begin(node.session().execute(text))
    else:
        sent = query(text) if way == "simple" else executed(text) + SYNC
        answer = asyncio.create_task(s.client.driver._answer(sent))
    await commit.caught()
    await s.miss_reclaim(1)
    await s.other.run(add(s.a, 10))
    commit.drop()
    assert await answer == ([(11,)], "UPDATE 1")
    await s.expect(11, s.a)


CASES = [
    (executed(ADD, b"named") + SYNC, 2, [(2,)]),
    (executed(ADD, rows_max=1) + SYNC, 1, [(2,)]),
    (query(ADD), RETRIES_MAX, [(2,)]),
    (query(ADD), RETRIES_MAX + 1, "40001"),
    (query(f"{ADD}; {ADD}"), 1, "40001"),
    (executed(ADD) + executed(ADD) + SYNC, 1, "40001"),
    (executed(ADD) + FLUSH + SYNC, 1, "40001"),
    (executed(ADD) + message(b"C", b"P\0") + SYNC, 1, "40001"),
    (query(f"BEGIN; {ADD}; COMMIT"), 1, "40001"),
    (query(f"{ADD}, pg_advisory_lock(1)"), 1, "40001"),
    (query("DO 'BEGIN UPDATE t SET n = 5; RAISE NOTICE ''said''; END'"), 1, "40001"),
    (query("DO 'BEGIN PERFORM FROM t; COMMIT; UPDATE t SET n = 5; END'"), 1, "40001"),
    (query("SET default_transaction_isolation = serializable"), 0, []),
    (query(ADD), 1, "40001"),
]
"""What a client sends, how many commits fail, and what it gets."""


@pytest.mark.interpreted
def test_only_a_lone_statement_that_nobody_has_heard_of_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    commit, failures = Coordinator.commit, [0]

    def failing(coordinator: Coordinator, transaction: Transaction, reply):
        if transaction.definitions is not None and failures[0]:
            failures[0] -= 1
            return reply(lost_locks())
        return commit(coordinator, transaction, reply)

    async def scene(cluster) -> None:
        one, two, _ = await clients_with_table(cluster)
        for sent, failures[0], expected in CASES:
            try:
                found = (await two.driver._answer(sent))[0]
            except DatabaseError as error:
                found = error.sqlstate
            assert (found, failures) == (expected, [0]), sent
            assert await one.value("SELECT n FROM t") == (2 if expected == [(2,)] else 1), sent
            await one.run("UPDATE t SET n = 1")

    monkeypatch.setattr(Coordinator, "commit", failing)
    monkeypatch.setattr(Coordinator, "lone_shard", lambda *_: None)  # a routed change has no locks to lose
    run_scene(scene)


@pytest.mark.parametrize("statement", ["CREATE MATERIALIZED VIEW m AS TABLE v", "CREATE TABLE m AS TABLE v"])
@given_by(run_scene)
async def test_a_query_is_stored_beside_other_ddl_also_in_a_block(cluster, *, statement: str) -> None:
    _, two, three = await clients_with_table(cluster)
    await two.run("CREATE VIEW v AS SELECT n FROM t", "BEGIN", "CREATE OR REPLACE VIEW v AS SELECT n, id FROM t")
    made = await waiting(three.start("BEGIN", statement, "COMMIT"))
    await two.run("COMMIT")
    assert await made == "ok"
    assert await three.rows("TABLE m") == [(1, 1)]
