"""IF NOT EXISTS beside a transaction that is taking the name: its outcome decides, and nobody gets an error."""

from __future__ import annotations

import asyncio

import pytest

from tests.inprocess import run
from tests.peers import until

STATEMENTS = {
    "CREATE TABLE IF NOT EXISTS n (b int)": "SELECT * FROM n",
    "CREATE TABLE IF NOT EXISTS n AS SELECT 1 AS b": "SELECT * FROM n",
    "CREATE SEQUENCE IF NOT EXISTS n": "SELECT nextval('n')",
}


@pytest.mark.parametrize("statement", STATEMENTS)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_the_outcome_of_who_takes_the_name_is_waited_for(one, other, statement: str, end: str) -> None:
    await run(one, "BEGIN")
    await run(one, "CREATE TABLE n (a int)")
    await run(one, "INSERT INTO n VALUES (7)")
    creating = asyncio.ensure_future(run(other, statement))
    await until(lambda: one.coordinator.waits)
    await run(one, end)
    await creating
    found = await run(other, "SELECT count(*) FROM pg_class WHERE relname = 'n'")
    assert found == [(1,)]
    if end == "COMMIT":
        assert await run(other, "SELECT a FROM n") == [(7,)]
    else:
        await run(other, STATEMENTS[statement])
