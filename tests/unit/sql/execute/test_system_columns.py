"""`xmin` as a token of the version that a client has read, as Npgsql and SQLAlchemy use it."""

from __future__ import annotations

import asyncio

import pytest

from tests.inprocess import failure, run, run_script, running_node, session_of

CHANGE = "UPDATE t SET v = v + 1 WHERE id = $1 AND xmin = $2 RETURNING xmin"


def test_a_change_by_an_old_version_changes_nothing() -> None:
    async def main() -> None:
        async with running_node() as node:
            one, two = session_of(node), session_of(node)
            await run(one, "CREATE TABLE t (id int PRIMARY KEY, v int)")
            [(first,)] = await run(one, "INSERT INTO t VALUES (1, 0) RETURNING xmin")
            assert await run(two, "SELECT xmin FROM t WHERE id = 1") == [(first,)]
            assert await run(two, "SELECT xmin FROM t") == [(first,)]
            [(second,)] = await run(one, CHANGE, (1, first))
            assert second != first
            assert await run(two, CHANGE, (1, first)) == []
            await run(one, "ALTER TABLE t ADD COLUMN w int DEFAULT 5")
            assert await run(two, "SELECT xmin, v FROM t WHERE id = 1") == [(second, 1)]

    asyncio.run(main())


@pytest.mark.parametrize("column", ["xmin", "ctid", "tableoid"])
async def test_system_columns_need_the_right_to_read_the_whole_table(column: str) -> None:
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            "CREATE ROLE clerk; CREATE TABLE wage (id int PRIMARY KEY, pay int); INSERT INTO wage VALUES (1, 5150);"
            "GRANT SELECT (id), UPDATE ON wage TO clerk; SET ROLE clerk",
        )
        for sql in (f"SELECT {column} FROM wage", f"UPDATE wage SET pay = 0 RETURNING {column}"):
            assert (await failure(session, sql)).sqlstate == "42501"
        await run_script(session, "RESET ROLE; GRANT SELECT ON wage TO clerk; SET ROLE clerk")
        assert len(await run(session, f"SELECT {column} FROM wage")) == 1
