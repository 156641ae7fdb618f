"""Stale reads: `shardforge.as_of_system_time`."""

from __future__ import annotations

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import run, running_node, session_of


@async_fixture
async def session(node: Node) -> Session:
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "CREATE INDEX ON t (v)")
    await run(session, "INSERT INTO t VALUES (1, 10), (2, 20)")
    return session


async def now(session: Session) -> str:
    """A moment after what has been committed, and before what is committed later."""
    [(text,)] = await run(session, "SELECT clock_timestamp()::text")
    while True:
        [(later,)] = await run(session, "SELECT (clock_timestamp() > %s)".replace("%s", f"'{text}'"))
        if later:
            return str(text)


async def refusal(session: Session, sql: str) -> tuple[str, str]:
    with pytest.raises(DatabaseError) as failed:
        await run(session, sql)
    return failed.value.sqlstate, failed.value.message


async def test_every_path_of_reading_sees_the_past(session: Session) -> None:
    before = await now(session)
    await run(session, "UPDATE t SET v = v + 1")
    await run(session, "DELETE FROM t WHERE id = 2")
    await run(session, "INSERT INTO t VALUES (3, 30)")
    reads = {
        "SELECT v FROM t WHERE id = 1": ([(10,)], [(11,)]),
        "SELECT id FROM t WHERE v = 20": ([(2,)], []),
        "SELECT * FROM t ORDER BY id": ([(1, 10), (2, 20)], [(1, 11), (3, 30)]),
        "SELECT count(*) FROM t a JOIN t b USING (id)": ([(2,)], [(2,)]),
        "SELECT id FROM t ORDER BY v DESC LIMIT 1": ([(2,)], [(3,)]),
    }
    for sql, (past, present) in reads.items():
        assert await run(session, sql) == present
        await run(session, f"SET shardforge.as_of_system_time = '{before}'")
        assert await run(session, sql) == past, sql
        await run(session, "RESET shardforge.as_of_system_time")
        assert await run(session, sql) == present


async def test_the_storage_of_a_column_does_not_redefine_its_table(session: Session) -> None:
    await run(session, "ALTER TABLE t ADD note text")
    before = await now(session)
    await run(session, "ALTER TABLE t ALTER note SET COMPRESSION lz4, ALTER note SET STORAGE MAIN")
    await run(session, "DELETE FROM t")
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    assert await run(session, "SELECT sum(v) FROM t") == [(30,)]


async def test_a_block_reads_one_moment_and_writes_nothing(node: Node, session: Session) -> None:
    before = await now(session)
    other = session_of(node)
    await run(session, "UPDATE t SET v = 0")
    await run(session, "BEGIN")
    await run(session, f"SET LOCAL shardforge.as_of_system_time = '{before}'")
    assert await run(session, "SELECT sum(v) FROM t") == [(30,)]
    await run(other, "UPDATE t SET v = 5")
    assert await run(session, "SELECT sum(v) FROM t") == [(30,)]
    await run(session, "COMMIT")
    assert await run(session, "SELECT sum(v) FROM t") == [(10,)]
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    for sql in (
        "INSERT INTO t VALUES (9, 9)",
        "UPDATE t SET v = 1 WHERE id = 1",
        "DELETE FROM t",
        "CREATE TABLE u (id int)",
        "SELECT * FROM t FOR UPDATE",
        "COPY t FROM STDIN",
        "TRUNCATE t",
    ):
        assert (await refusal(session, sql))[0] == "25006", sql


async def test_the_moment_is_chosen_before_the_first_query(session: Session) -> None:
    before = await now(session)
    await run(session, "BEGIN")
    await run(session, "SELECT v FROM t WHERE id = 1")
    await run(session, f"SET LOCAL shardforge.as_of_system_time = '{before}'")
    assert (await refusal(session, "SELECT * FROM t"))[0] == "25001"
    await run(session, "ROLLBACK")
    await run(session, "BEGIN")
    set_config = f"SELECT set_config('shardforge.as_of_system_time', '{before}', true)"
    await run(session, set_config)
    assert (await refusal(session, "SELECT * FROM t"))[0] == "25001"
    await run(session, "ROLLBACK")


async def test_what_cannot_be_read_is_refused(session: Session) -> None:
    before = await now(session)
    await run(session, "CREATE TABLE later (id int)")
    await run(session, "CREATE INDEX ON t (v, id)")
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    for table in ("t", "later"):
        sqlstate, message = await refusal(session, f"SELECT * FROM {table}")
        assert sqlstate == "0A000"
        assert f'"{table}"' in message
    await run(session, "SET shardforge.as_of_system_time = '2100-01-01'")
    assert (await refusal(session, "SELECT * FROM t")) == (
        "22023",
        "cannot read as of a time in the future",
    )
    for value in ("10s", "-0s", "now", "yesterday", "-1 fortnight", "0"):
        sqlstate, _ = await refusal(session, f"SET shardforge.as_of_system_time = '{value}'")
        assert sqlstate == "22023", value


async def test_versions_that_were_collected_are_not_guessed(node: Node, session: Session) -> None:
    before = await now(session)
    await run(session, "UPDATE t SET v = 0")
    assert node.instance is not None
    garbage = node.services.leaders.garbage
    garbage._retention_us = 0
    garbage._oracle.horizon = type(garbage._oracle.horizon)(oldest=1 << 62)  # no other process reads
    assert garbage.collect()
    await run(session, "UPDATE t SET v = 1")  # the removal waits for the next entry of the log
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    assert (await refusal(session, "SELECT * FROM t")) == ("72000", "snapshot too old")


async def test_a_reader_of_the_past_keeps_its_versions(node: Node, session: Session) -> None:
    before = await now(session)
    other = session_of(node)
    await run(session, "UPDATE t SET v = 0")
    await run(session, "BEGIN")
    await run(session, f"SET LOCAL shardforge.as_of_system_time = '{before}'")
    assert await run(session, "SELECT sum(v) FROM t") == [(30,)]
    assert node.instance is not None
    garbage = node.services.leaders.garbage
    garbage._retention_us = 0
    garbage._oracle.horizon = type(garbage._oracle.horizon)(oldest=1 << 62)  # no other process reads
    garbage.collect()
    await run(other, "UPDATE t SET v = 1")
    garbage.collect()
    assert await run(session, "SELECT sum(v) FROM t") == [(30,)]


async def test_cockroachdb_s_spelling_is_answered_with_the_setting(session: Session) -> None:
    with pytest.raises(DatabaseError) as failed:
        await run(session, "SELECT * FROM t AS OF SYSTEM TIME '-1s'")
    assert failed.value.sqlstate == "42601"
    assert "shardforge.as_of_system_time" in failed.value.hint
    assert (await refusal(session, "SET shardforge.as_of_time = '-1s'"))[0] == "42602"
    assert (await refusal(session, "SET shardforge.consistency_level = 'x'"))[0] == "22023"


@pytest.mark.interpreted
async def test_the_first_commit_after_a_quiet_while_has_the_time_of_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    skipped_us, wall_us = 0, SystemClock.wall_us
    monkeypatch.setattr(SystemClock, "wall_us", lambda clock: wall_us(clock) + skipped_us)
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
        await run(session, "INSERT INTO t VALUES (1)")
        skipped_us += 3 * WINDOW_US
        await run(session, "INSERT INTO t VALUES (2)")
        await run(session, "SET shardforge.as_of_system_time = '-5s'")
        assert await run(session, "SELECT id FROM t") == [(1,)]
        skipped_us += 3 * WINDOW_US
        assert await run(session, "SELECT id FROM t") == [(1,), (2,)]


@pytest.mark.parametrize("change", ["DETACH PARTITION leaf", "ATTACH PARTITION t FOR VALUES FROM (0) TO (5)"])
async def test_a_change_of_partitions_at_any_level_is_a_change_of_the_root(session: Session, change: str) -> None:
    await run(session, "CREATE TABLE root (id int NOT NULL, v int) PARTITION BY RANGE (id)")
    await run(session, "CREATE TABLE middle PARTITION OF root DEFAULT PARTITION BY RANGE (id)")
    await run(session, "CREATE TABLE leaf PARTITION OF middle FOR VALUES FROM (5) TO (9)")
    await run(session, "INSERT INTO root VALUES (6, 60)")
    before = await now(session)
    await run(session, f"ALTER TABLE middle {change}")
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    assert (await refusal(session, "SELECT * FROM root"))[0] == "0A000"


@pytest.mark.parametrize(
    "swap",
    [
        "ALTER TABLE live.t RENAME TO old; ALTER TABLE live.next RENAME TO t",
        "DROP TABLE live.t; ALTER TABLE staging.t SET SCHEMA live",
        "ALTER SCHEMA live RENAME TO old; ALTER SCHEMA staging RENAME TO live",
        "DROP TABLE live.t; CREATE VIEW live.t AS TABLE staging.t",
    ],
)
async def test_a_name_that_meant_another_table_is_refused(session: Session, swap: str) -> None:
    await run(session, "CREATE SCHEMA live CREATE TABLE t (v int) CREATE TABLE next (v int)")
    await run(session, "CREATE SCHEMA staging CREATE TABLE t (v int)")
    await run(session, "INSERT INTO live.t VALUES (1)")
    before = await now(session)
    for sql in (*swap.split("; "), "ALTER TABLE public.t RENAME TO renamed"):
        await run(session, sql)
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    for sql in ("SELECT * FROM live.t", "DO $$ BEGIN PERFORM FROM live.t; END $$"):
        assert await refusal(session, sql) == (
            "0A000",
            'reading "t" as of a time when that name meant another relation is not supported',
        )
    assert await run(session, "SELECT sum(v) FROM renamed") == [(30,)], "an unused name is not ambiguous"


async def test_a_name_that_a_dropped_table_shadowed_is_refused(session: Session) -> None:
    await run(session, "CREATE SCHEMA tenant CREATE TABLE t (id int)")
    await run(session, "SET search_path = tenant, public")
    before = await now(session)
    await run(session, "DROP TABLE t")
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    assert (await refusal(session, "SELECT * FROM t"))[0] == "0A000"
    assert await run(session, "SELECT sum(v) FROM public.t") == [(30,)]


@pytest.mark.parametrize(
    ("name", "change", "schema"),
    [
        ("t", "DROP SCHEMA tenant CASCADE", "public"),
        ("t", "ALTER SCHEMA tenant RENAME TO former", "public"),
        ("next", "ALTER TABLE next RENAME TO t", "tenant"),
    ],
)
async def test_a_name_that_the_search_path_found_elsewhere_is_refused(
    session: Session, name: str, change: str, schema: str
) -> None:
    await run(session, f"CREATE SCHEMA tenant CREATE TABLE {name} (id int)")
    await run(session, "SET search_path = tenant, public")
    before = await now(session)
    await run(session, change)
    await run(session, f"SET shardforge.as_of_system_time = '{before}'")
    assert (await refusal(session, "SELECT * FROM t"))[0] == "0A000"
    await run(session, f"SELECT count(*) FROM {schema}.t")
