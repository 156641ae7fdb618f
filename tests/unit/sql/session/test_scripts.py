"""Scripts of several statements: their transaction, and what a client is told about the one that fails."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import QueryError
from shardforge.sql.session.preparing.scripts import statements
from shardforge.sql.session.session import Session
from tests.inprocess import running_node, session_of
from tests.wire import SYNC, TRUSTING, Wire, bind, execute, parse, query


async def _run(session: Session, script: str) -> None:
    session.begin_statement(script)
    async for prepared in statements(session, script):
        await session.fetch_all(await session.run(prepared))


async def _position(script: str) -> int:
    async with running_node() as node:
        session = session_of(node)
        with pytest.raises(QueryError) as raised:
            await _run(session, script)
        await session.fail()
        return raised.value.position


@pytest.mark.parametrize(
    "script",
    [
        "SELECT nothing",
        "SELECT 1; SELECT nothing",
        "SELECT 'äöü';\n\n  SELECT 1 + nothing; SELECT 2",
        "SELECT 1; SELECT 2; INSERT INTO nothing VALUES (1)",
    ],
)
def test_an_error_position_counts_from_the_start_of_the_script(script: str) -> None:
    assert asyncio.run(_position(script)) == script.index("nothing") + 1


READ_ONLY, SERIALIZABLE = "SET TRANSACTION READ ONLY", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"
WRITE, LEVEL = "INSERT INTO t VALUES (NULL)", "SHOW transaction_isolation"
TWINS = "INSERT INTO t VALUES (1), (1); DELETE FROM t"


@pytest.mark.parametrize(
    "answers",
    [
        {f"{READ_ONLY}; {WRITE}": "25006", WRITE: ""},
        {READ_ONLY: "25P01", WRITE: ""},
        {f"{READ_ONLY}; SET work_mem = '8MB'; RESET ALL; DROP TABLE t": "25006"},
        {f"{READ_ONLY}; COMMIT; {WRITE}": "25P01"},
        {f"{READ_ONLY}; BEGIN": "", f"RESET ALL; {WRITE}": "25006"},
        {f"SET LOCAL transaction_read_only = on; {WRITE}": "25006", "SET transaction_read_only = on": "", WRITE: ""},
        {"SET default_transaction_read_only = on": "", f"SET TRANSACTION READ WRITE; {WRITE}": "", WRITE: "25006"},
        {f"{SERIALIZABLE}; {WRITE}; {LEVEL}": "serializable", LEVEL: "read"},
        {f"{WRITE}; {SERIALIZABLE}": "25001"},
        {f"LOCK t; {WRITE}": "", "LOCK t": "25P01"},
        {"DECLARE c CURSOR FOR SELECT 7; FETCH c": "7", "FETCH c": "34000"},
        {f"SET CONSTRAINTS ALL DEFERRED; {TWINS}": "", "SET CONSTRAINTS ALL DEFERRED": "25P01", TWINS: "23505"},
    ],
    ids=" | ".join,
)
async def test_a_script_without_begin_is_a_transaction_block(answers: dict[str, str]) -> None:
    """An answer is the SQLSTATE of an error or a warning, or the first word of a row."""
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (a int UNIQUE DEFERRABLE)"))
        for script, wanted in answers.items():
            told = [line.split() for line in await client.ask(query(script))]
            assert [words[1] for words in told if words[0] in ("ERROR", "WARNING", "D")] == wanted.split(), script


async def test_the_modes_of_a_pipeline_hold_until_its_sync() -> None:
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (a int)"))
        write = (parse(WRITE), bind(), execute(), SYNC)
        assert (await client.ask(parse(READ_ONLY), bind(), execute(), *write))[-2].startswith("ERROR 25006")
        assert (await client.ask(*write))[-2] == "C INSERT 0 1"
