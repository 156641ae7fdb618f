"""Programs that tell errors apart by PostgreSQL's routine names find them."""

from __future__ import annotations

import asyncpg

from shardforge.node import Node
from tests.asynchronous import given_by
from tests.wire import Wire, fields_of, query, with_node

ROUTINES = {
    "INSERT INTO a VALUES (1, 1)": "_bt_check_unique",
    "INSERT INTO b VALUES (7)": "ri_ReportViolation",
    "INSERT INTO a VALUES (2, null)": "ExecConstraints",
    "INSERT INTO a VALUES (2, -1)": "ExecConstraints",
    "SELECT * FROM nosuch": "parserOpenTable",
    "SELECT nosuch FROM a": "errorMissingColumn",
    "SELECT 'x'::uuid": "string_to_uuid",
    "INSERT INTO a VALUES ('x', 1)": "pg_strtoint32",
    "SELEC": "scanner_yyerror",
    "SELECT nosuch(1)": "ParseFuncOrColumn",
    "SELECT 1/0": None,
}
"""As PostgreSQL 15 names them."""


@given_by(with_node)
async def test_errors_name_the_routines_that_programs_look_for(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE a (id int PRIMARY KEY, n int NOT NULL CHECK (n > 0))"))
        await client.ask(query("CREATE TABLE b (a int REFERENCES a); INSERT INTO a VALUES (1, 1)"))
        found = {}
        for sql in ROUTINES:
            client.send(query(sql))
            while (read := await client.read())[0] != b"Z":
                if read[0] == b"E":
                    found[sql] = fields_of(read[1]).get("R")
        assert found == ROUTINES


@given_by(with_node)
async def test_what_raise_sends_names_its_place(node: Node) -> None:
    async with await Wire.connect(node) as client:
        for level, sqlstate in (("NOTICE", "00000"), ("EXCEPTION", "P0001")):
            client.send(query(f"DO $$BEGIN RAISE {level} 'told'; END$$"))
            _, told = await client.read()
            fields = fields_of(told)
            assert (fields["C"], fields["M"]) == (sqlstate, "told")
            assert (fields["F"], fields["R"], fields["L"].isdigit()) == ("pl_exec.c", "exec_stmt_raise", True)
            while (await client.read())[0] != b"Z":
                pass


@given_by(with_node)
async def test_asyncpg_prepares_again_after_a_change_of_the_table(node: Node) -> None:
    host, port = node.address
    client, other = [
        await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge") for _ in range(2)
    ]
    await other.execute("CREATE TABLE t (a int); INSERT INTO t VALUES (1)")
    assert [tuple(row) for row in await client.fetch("SELECT * FROM t")] == [(1,)]
    await other.execute("ALTER TABLE t ADD COLUMN b int")
    assert [tuple(row) for row in await client.fetch("SELECT * FROM t")] == [(1, None)]
    await client.close()
    await other.close()
