"""Columns that stay in their stored rows, and conditions on those bytes, change no answer."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import product

import pytest

from shardforge.sql.execute import executable
from shardforge.sql.plan import nodes, stored_rows
from shardforge.sql.plan.stored_rows import CarryingScan, with_stored_rows
from shardforge.sql.session.session import Session
from shardforge.storage.rows.packing import packing_of
from tests.inprocess import run, running_node, session_of

pytestmark = pytest.mark.both_builds

SCHEMA = (
    "CREATE TABLE town (id int PRIMARY KEY, name text, area numeric, founded date, port bool)",
    "INSERT INTO town SELECT n, 'town ' || n, n * 1.5, date '1900-01-01' + n, n > 2 FROM generate_series(1, 6) n",
    "CREATE TABLE person (id bigint PRIMARY KEY, gone int, town int, name varchar(20), doc jsonb, story text)",
    "INSERT INTO person SELECT n, 0, nullif(n % 8, 0), 'p' || n % 7, jsonb_build_object('n', n % 3),"
    " repeat('s', n % 2 * 20000) FROM generate_series(1, 30) n",
    "ALTER TABLE person DROP gone, ALTER name TYPE text, ADD rank smallint DEFAULT 3, ADD active bool,"
    " ADD role text DEFAULT 'user'",
    "INSERT INTO person SELECT n, n % 5, nullif('p' || n % 7, 'p0'), '[]', 'short', nullif(n % 6, 0), n % 2 = 0, 'p1'"
    " FROM generate_series(31, 60) n",
    "CREATE INDEX ON person (town)",
)
QUERIES = (
    "SELECT * FROM person",
    "SELECT name, id, name, 1, rank + 1, doc, role FROM person WHERE doc ->> 'n' <> '1' OFFSET 2",
    "SELECT * FROM person p JOIN town t ON t.id = p.town ORDER BY t.area DESC, p.id LIMIT 7 OFFSET 2",
    "SELECT * FROM person p LEFT JOIN town t ON t.id = p.town WHERE p.id BETWEEN 5 AND 9",
    "SELECT * FROM person p FULL JOIN town t ON t.id = p.town + 3 ORDER BY p.id, t.id",
    "SELECT * FROM town a JOIN town b ON a.area < b.area",
    "SELECT * FROM town t WHERE NOT EXISTS (SELECT * FROM person WHERE town = t.id AND active)",
    "SELECT t.*, (SELECT max(id) FROM person WHERE town = t.id AND name < t.name) FROM town t",
    "SELECT * FROM town t LEFT JOIN LATERAL"
    " (SELECT * FROM person WHERE town = t.id AND rank = 3 ORDER BY name, id LIMIT 2) p ON true",
    "SELECT json_agg(p), count(doc), 1 FROM (SELECT * FROM person ORDER BY name, id LIMIT 5) p",
    "SELECT upper(name), doc, rank, role, id FROM (SELECT * FROM person ORDER BY -id LIMIT 40) p WHERE rank > 1",
    "SELECT * FROM person ORDER BY rank FETCH FIRST 3 ROWS WITH TIES",
    "WITH w AS MATERIALIZED (SELECT * FROM person ORDER BY -id LIMIT 9) SELECT * FROM w, town t WHERE t.id = town",
    "(SELECT * FROM town ORDER BY area LIMIT 2) UNION ALL SELECT * FROM town",
    "SELECT t.*, ctid, rank() OVER (ORDER BY area) FROM town t",
)


@asynccontextmanager
async def loaded() -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        for statement in SCHEMA:
            await run(session, statement)
        yield session


def carrying_scans(session: Session, query: str) -> list[CarryingScan]:
    root = with_stored_rows(session.prepare(query).executable.plan.root, packed=True)
    return [node for node in nodes.all_below(root) if isinstance(node, CarryingScan)]


@pytest.mark.interpreted
async def test_answers_are_those_of_rows_that_are_decoded_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async with loaded() as session:
        assert [query for query in QUERIES if not carrying_scans(session, query)] == [QUERIES[-1]]
        found = [await run(session, query) for query in QUERIES]
        monkeypatch.setattr(stored_rows, "CARRIED_MIN", 1)
        assert found == [await run(session, f"{query} -- with single columns") for query in QUERIES]
        monkeypatch.setattr(executable, "with_stored_rows", lambda root, packed: root)
        assert found == [await run(session, f"{query} -- without") for query in QUERIES]
        assert all(found)


async def test_a_scan_decodes_only_what_is_looked_at() -> None:
    async with loaded() as session:
        scans = carrying_scans(session, QUERIES[2])
        assert {scan.table.name: len(scan.columns) - 1 for scan in scans} == {"person": 1, "town": 2}
        assert not carrying_scans(session, "SELECT id, name, rank, town FROM person ORDER BY -id"), "all would be kept"


async def test_a_packed_row_holds_no_large_value_that_nobody_reads() -> None:
    async with loaded() as session:
        outcome = await session.run(session.prepare("SELECT id, name, doc, role FROM person"))
        rows = [row async for batch in outcome.packed_batches for row in batch]
        assert packing_of(rows) is not None
        assert max(len(row[1]) for row in rows) < 200
        await session.finish_implicit()


async def test_comparisons_of_bytes_agree_with_those_of_values() -> None:
    operands = ("3", "NULL::int", "-9223372036854775808", "9223372036854775807", "(SELECT 2)")
    conditions = [
        *(f"rank {test} {operand}" for test, operand in product(("=", "<>", "<", "<=", ">", ">="), operands)),
        *(f"40 {test} id + 0 AND 3 {test} rank" for test in ("<", "<=", ">", ">=")),
        *(f"{column} {test}" for column in ("name", "role") for test in ("= 'p1'", "<> 'p1'", "= 'user'", "< 'p3'")),
        *(f"{column} IS {test}" for column in ("rank", "active", "name") for test in ("NULL", "NOT NULL")),
        "active",
        "NOT active AND doc = '[]' AND rank > abs(-1)",
        "rank = town",
    ]
    async with loaded() as session:
        for condition in conditions:
            found = await run(session, f"SELECT id, rank, town, doc, role FROM person WHERE {condition} ORDER BY id")
            values = await run(session, f"SELECT {condition}, id, rank, town, doc, role FROM person ORDER BY id")
            assert found == [row[1:] for row in values if row[0]], condition
