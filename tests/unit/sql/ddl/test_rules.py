"""Rules of tables and views where several sessions, many rows or other nodes have a part in them."""

from __future__ import annotations

from typing import Any

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run
from tests.pairs import Pair


async def test_a_long_list_of_values_passes_a_rule(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
    await run(session, "CREATE TABLE odd (id int)")
    await run(
        session, "CREATE RULE r AS ON INSERT TO t WHERE new.id % 2 = 1 DO INSTEAD INSERT INTO odd VALUES (new.id)"
    )
    rows = ", ".join(f"({number}, 'a value')" for number in range(3000))
    await run(session, f"INSERT INTO t VALUES {rows}")
    assert await run(session, "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM odd)") == [(1500, 1500)]


async def test_a_prepared_statement_follows_the_rules_of_now(session: Session, other: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(session, "PREPARE fill(int) AS INSERT INTO t VALUES ($1)")
    await run(session, "EXECUTE fill(1)")
    await run(other, "CREATE RULE r AS ON INSERT TO t DO INSTEAD NOTHING")
    await run(session, "EXECUTE fill(2)")
    await run(other, "ALTER TABLE t DISABLE RULE r")
    await run(session, "EXECUTE fill(3)")
    await run(other, "DROP RULE r ON t")
    await run(session, "EXECUTE fill(4)")
    assert await run(session, "SELECT id FROM t ORDER BY id") == [(1,), (3,), (4,)]


async def test_an_action_that_fails_takes_its_statement_back(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int)")
    await run(session, "CREATE TABLE once (id int PRIMARY KEY)")
    await run(session, "CREATE RULE r AS ON INSERT TO t DO ALSO INSERT INTO once VALUES (new.id)")
    await run(session, "INSERT INTO t VALUES (1)")
    assert (await failure(session, "INSERT INTO t VALUES (2), (1)")).sqlstate == "23505"
    assert await run(session, "SELECT id FROM t") == [(1,)]


async def test_rows_of_an_action_go_to_who_asks_with_a_plain_text(both: Pair) -> None:
    client: Any = await both.connect()
    await client.execute("CREATE TABLE t (id int)")
    await client.execute("CREATE RULE r AS ON INSERT TO t DO ALSO SELECT new.id AS given")
    assert await client.execute("INSERT INTO t VALUES (1)") == "INSERT 0 1"
    assert await client.fetch("INSERT INTO t VALUES ($1)", 2) == []
    assert await client.fetch("INSERT INTO t VALUES ($1) RETURNING id", 3) == [(3,)]


async def test_rules_hold_on_every_node(both: Pair) -> None:
    client: Any = await both.connect()
    await client.execute("CREATE TABLE t (id int PRIMARY KEY, gone bool DEFAULT false)")
    await client.execute("CREATE RULE r AS ON DELETE TO t DO INSTEAD UPDATE t SET gone = true WHERE id = old.id")
    await client.execute("INSERT INTO t VALUES (1), (2)")
    await client.execute("DELETE FROM t WHERE id = $1", 1)
    assert await client.fetch("SELECT id, gone FROM t ORDER BY id") == [(1, True), (2, False)]
