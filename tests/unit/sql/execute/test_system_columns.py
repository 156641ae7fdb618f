"""`xmin` as a token of the version that a client has read, as Npgsql and SQLAlchemy use it."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script

CHANGE = "UPDATE t SET v = v + 1 WHERE id = $1 AND xmin = $2 RETURNING xmin"


async def test_a_change_by_an_old_version_changes_nothing(one: Session, two: Session) -> None:
    await run(one, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    [(first,)] = await run(one, "INSERT INTO t VALUES (1, 0) RETURNING xmin")
    assert await run(two, "SELECT xmin FROM t WHERE id = 1") == [(first,)]
    assert await run(two, "SELECT xmin FROM t") == [(first,)]
    [(second,)] = await run(one, CHANGE, (1, first))
    assert second != first
    assert await run(two, CHANGE, (1, first)) == []
    await run(one, "ALTER TABLE t ADD COLUMN w int DEFAULT 5")
    assert await run(two, "SELECT xmin, v FROM t WHERE id = 1") == [(second, 1)]


@pytest.mark.parametrize("column", ["xmin", "ctid", "tableoid"])
async def test_system_columns_need_the_right_to_read_the_whole_table(session: Session, column: str) -> None:
    await run_script(
        session,
        "CREATE ROLE clerk; CREATE TABLE wage (id int PRIMARY KEY, pay int); INSERT INTO wage VALUES (1, 5150);"
        "GRANT SELECT (id), UPDATE ON wage TO clerk; SET ROLE clerk",
    )
    for sql in (f"SELECT {column} FROM wage", f"UPDATE wage SET pay = 0 RETURNING {column}"):
        assert (await failure(session, sql)).sqlstate == "42501"
    await run_script(session, "RESET ROLE; GRANT SELECT ON wage TO clerk; SET ROLE clerk")
    assert len(await run(session, f"SELECT {column} FROM wage")) == 1
