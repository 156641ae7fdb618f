"""DROP CONSTRAINT of the primary key with ADD PRIMARY KEY is one rewrite, which does not block writers."""

from __future__ import annotations

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.beside_writers import after_the_copy, described, indexes_agree, play
from tests.inprocess import failure, run, run_each, session_of

TABLE = (
    "CREATE TABLE t (id int PRIMARY KEY, tenant int, n int)",
    "INSERT INTO t SELECT g, g % 3, 0 FROM generate_series(1, 20) g",
    "CREATE UNIQUE INDEX new_key ON t (tenant, id)",
)
DROP = "ALTER TABLE t DROP CONSTRAINT t_pkey"
SWAP = f"{DROP}, ADD CONSTRAINT t_pkey PRIMARY KEY USING INDEX new_key"
INDEXES = "SELECT indexrelid::regclass::text, indkey::text, indisprimary FROM pg_index WHERE indrelid = 't'::regclass"
OLD_INDEXES = [("new_key", "2 1", False), ("t_pkey", "1", True)]


@pytest.fixture(autouse=True)
def small_tables_online(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)


@pytest.mark.parametrize("layout", ["sharding = 'range'", "shard_key = 'tenant'"])
def test_writers_continue_during_the_only_rewrite(layout: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: Node, session: Session) -> None:
        before, writer = await described(session), session_of(node)
        await run(writer, "SET lock_timeout = '2s'")
        async with after_the_copy(monkeypatch).beside(session, SWAP) as swapping:
            await run(writer, "INSERT INTO t VALUES (21, 1, 5)")
            await run(writer, "UPDATE t SET tenant = 7, n = 1 WHERE id = 1")
            await run(writer, "DELETE FROM t WHERE id IN (2, 3)")
            assert (await failure(writer, "INSERT INTO t VALUES (4, 9)")).constraint == "t_pkey"
        await swapping
        assert (await described(session)).epoch == before.epoch + 1
        assert await run(session, INDEXES) == [("t_pkey", "2 1", True)]
        await run(writer, "INSERT INTO t VALUES (4, 9, 0)")
        assert await run(writer, "SELECT count(*), sum(n) FROM t") == [(20, 6)]
        await indexes_agree(node, session)

    play(scenario, (*TABLE, f"ALTER TABLE t SET ({layout})"))


@pytest.mark.parametrize(
    ("meanwhile", "sqlstate"),
    [("INSERT INTO t VALUES (21, NULL)", "23502"), ("CREATE VIEW v AS SELECT n FROM t GROUP BY id", "2BP01")],
)
def test_a_concurrent_obstacle_keeps_the_old_key(
    meanwhile: str, sqlstate: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(node: Node, session: Session) -> None:
        async with after_the_copy(monkeypatch).beside(session, SWAP) as swapping:
            await run(session_of(node), meanwhile)
        with pytest.raises(DatabaseError) as caught:
            await swapping
        assert caught.value.sqlstate == sqlstate
        assert sorted(await run(session, INDEXES)) == OLD_INDEXES
        await indexes_agree(node, session)

    play(scenario, TABLE)


@given_by(play, table=(*TABLE, "CREATE TABLE child (t int REFERENCES t)"))
async def test_a_foreign_key_needs_cascade(node: Node, session: Session) -> None:
    assert (await failure(session, SWAP)).sqlstate == "2BP01"
    await run(session, f"{DROP} CASCADE, ADD PRIMARY KEY USING INDEX new_key")
    assert await run(session, INDEXES) == [("new_key", "2 1", True)]
    await run(session, "INSERT INTO child VALUES (99)")


@given_by(play, table=(*TABLE, "CREATE VIEW v AS SELECT n FROM t GROUP BY id"))
async def test_a_dependent_that_the_block_has_dropped_is_no_obstacle(node: Node, session: Session) -> None:
    await run_each(session, "BEGIN", "DROP VIEW v", SWAP, "COMMIT")
    assert await run(session, INDEXES) == [("t_pkey", "2 1", True)]


@given_by(play, table=TABLE)
async def test_a_deferrable_key_leaves_nothing_of_the_old_one(node: Node, session: Session) -> None:
    await run(session, f"{DROP}, ADD PRIMARY KEY USING INDEX new_key DEFERRABLE")
    await run(session, "INSERT INTO t VALUES (4, 9)")
    await indexes_agree(node, session)


@pytest.mark.parametrize("kind", ["PRIMARY KEY", "UNIQUE"])
async def test_a_foreign_key_keeps_an_index_that_is_not_deferrable(kind: str, session: Session) -> None:
    await run_each(
        session,
        "CREATE TABLE t (id int, n int)",
        "CREATE UNIQUE INDEX u ON t (n)",
        "INSERT INTO t VALUES (1, 1)",
        "CREATE TABLE c (x int REFERENCES t (n))",
    )
    adopt = f"ALTER TABLE t ADD {kind} USING INDEX u DEFERRABLE"
    assert (await failure(session, adopt)).sqlstate == "0A000"
    await run_each(session, "CREATE UNIQUE INDEX ON t (n)", adopt, "INSERT INTO c VALUES (1)")
    assert (await failure(session, "INSERT INTO c VALUES (2)")).sqlstate == "23503"
