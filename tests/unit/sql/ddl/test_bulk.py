"""Indexes and rewritten tables of more rows than one batch: duplicates are found wherever they are."""

from __future__ import annotations

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.catalog.purge import Purger
from shardforge.sql.ddl.backfill.writer import BATCH
from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import run

ROWS = BATCH * 2 + 500


session = session_after(
    "CREATE TABLE t (a int, b int, c int)", f"INSERT INTO t SELECT i, i % 10, NULL FROM generate_series(1, {ROWS}) i"
)


async def refusal(session: Session, sql: str) -> tuple[str, str, str | None]:
    with pytest.raises(DatabaseError) as failed:
        await run(session, sql)
    return failed.value.sqlstate, failed.value.message, failed.value.detail


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("CREATE UNIQUE INDEX u ON t (a)", "u"),
        ("ALTER TABLE t ADD CONSTRAINT k PRIMARY KEY (a)", "k"),
        ("ALTER TABLE t ADD CONSTRAINT q UNIQUE (a)", "q"),
    ],
)
async def test_two_rows_with_one_key_in_different_batches(session: Session, statement: str, name: str) -> None:
    await run(session, f"UPDATE t SET a = 7 WHERE a = {ROWS}")
    expected = (
        "23505",
        f'could not create unique index "{name}"',
        "Key (a)=(7) is duplicated.",
    )
    assert await refusal(session, statement) == expected
    await run(session, f"UPDATE t SET a = {ROWS} WHERE a = 7 AND b = {ROWS % 10}")
    assert await run(session, "SELECT count(*), count(DISTINCT a) FROM t") == [(ROWS, ROWS)]
    await run(session, statement)
    assert await run(session, f"SELECT b FROM t WHERE a = {ROWS}") == [(ROWS % 10,)]


async def test_nulls_are_not_duplicates(session: Session) -> None:
    await run(session, "CREATE UNIQUE INDEX ON t (c)")
    await run(session, "ALTER TABLE t ADD PRIMARY KEY (a)")
    assert await run(session, "SELECT count(*) FROM t WHERE c IS NULL") == [(ROWS,)]


async def test_a_rewritten_table_has_all_its_rows_and_entries(session: Session) -> None:
    await run(session, "CREATE INDEX ON t (b)")
    await run(session, "ALTER TABLE t ALTER COLUMN a TYPE bigint, ADD PRIMARY KEY (a)")
    assert await run(session, "SELECT count(*), sum(a) FROM t") == [(ROWS, ROWS * (ROWS + 1) // 2)]
    assert await run(session, "SELECT count(*) FROM t WHERE b = 3") == [(ROWS // 10,)]
    assert (await refusal(session, "INSERT INTO t VALUES (5, 1, 1)"))[0] == "23505"


async def test_rows_that_numbers_name_can_be_changed_in_the_transaction_that_made_them(session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, "INSERT INTO t VALUES (-1, 1, 1), (-2, 2, 2)")
    await run(session, "SAVEPOINT s")
    await run(session, "UPDATE t SET b = 99 WHERE a < 0")
    await run(session, "INSERT INTO t VALUES (-3, 3, 3)")
    await run(session, "ROLLBACK TO s")
    await run(session, "DELETE FROM t WHERE a = -2")
    await run(session, "COMMIT")
    assert await run(session, "SELECT * FROM t WHERE a < 0") == [(-1, 1, 1)]


async def test_an_index_keeps_its_entries_when_what_a_failed_attempt_wrote_is_removed(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shardforge.sql.catalog.purge.PAUSE_SECONDS", 3600)  # removed when the test says so
    scanned = await run(session, "SELECT a FROM t")
    (first,), (last,) = scanned[0], scanned[-1]
    await run(session, f"UPDATE t SET a = {first}, c = 1 WHERE a = {last}")
    await refusal(session, "CREATE UNIQUE INDEX u ON t (a)")
    await run(session, f"UPDATE t SET a = {last} WHERE c = 1")
    await run(session, "CREATE UNIQUE INDEX u ON t (a)")
    await Purger(session.instance.catalog, session.instance.store).purge()
    assert await run(session, "SELECT count(*) FROM t WHERE a BETWEEN 1 AND 3") == [(3,)]
