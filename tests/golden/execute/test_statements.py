"""Scripts of statements with PostgreSQL 15's answers: rows as text, or SQLSTATE, message, detail, table, constraint.

Row order counts where a query orders. `WITH (sharding ...)` was left out when PostgreSQL was asked.
"""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from tests.golden.execute.record import agrees
from tests.inprocess import run_text, running_node, session_of

FILES = sorted(Path(__file__).parent.glob("*/*.jsonl"))
CHANGE = re.compile(r"\s*(with\b[^;]*\b)?(insert into|update|delete from|merge into)\b[^;]*$", re.IGNORECASE)


async def _differences(lines: list[str], *, explained: bool = False) -> list[str]:
    found = []
    async with running_node() as node:
        session = session_of(node)
        for line in lines:
            expected: dict[str, Any] = json.loads(line)
            sql = expected["sql"]
            got: dict[str, Any]
            try:
                if explained and CHANGE.match(sql):
                    await run_text(session, f"EXPLAIN ANALYZE {sql}")
                    got = {"rows": expected.get("rows")}
                else:
                    got = {"rows": (await run_text(session, sql))[0]}
            except DatabaseError as error:
                got = {"error": [error.sqlstate, error.message, error.detail, error.table, error.constraint]}
            if not agrees(expected, {"sql": sql} | got):
                found.append(f"{sql}\n  expected {expected}\n  got      {got}")
    return found


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
@pytest.mark.usefixtures("both_ways")
def test_every_statement_gives_what_postgresql_gives(path: Path) -> None:
    differences = asyncio.run(_differences(path.read_text().splitlines()))
    assert not differences, "\n".join(differences)


def _has_changes(path: Path) -> bool:
    return any(CHANGE.match(json.loads(line)["sql"]) for line in path.read_text().splitlines())


@pytest.mark.parametrize(
    "path",
    [
        pytest.param(path, marks=() if path.stem in ("foreign_keys", "own_writes", "rules") else pytest.mark.slow)
        for path in FILES
        if path.parent.name in ("dml", "views", "partitions", "routines") and _has_changes(path)
    ],
    ids=lambda path: path.stem,
)
def test_a_change_under_explain_analyze_does_the_same(path: Path) -> None:
    differences = asyncio.run(_differences(path.read_text().splitlines(), explained=True))
    assert not differences, "\n".join(differences)
