"""COPY FROM in text and CSV beside PostgreSQL 15's own answers: rows, errors and the lines that they name.

A line of the golden file is one stream (its bytes as Latin-1) into a table `t`. Where a quoted field spans lines the
number of the line is not compared: PostgreSQL does not count all of them.
The answers to DEFAULT and ON_ERROR are those of PostgreSQL 18.
"""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.scheduler import sliced
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_text, running_node, session_of
from tests.paths import ROOT
from tests.unit.sql.bulk.test_copy import copied

CASES = [
    json.loads(line)
    for line in (ROOT / "tests" / "golden" / "copy" / "lines.jsonl").read_text(encoding="utf-8").splitlines()
]


async def answer(session: Session, case: dict[str, Any], step: int) -> dict[str, Any]:
    """What we say, in the golden file's form."""
    data, command = case["data"].encode("latin-1"), f"COPY t {case['copy']}"
    await run(session, "BEGIN")
    await run(session, f"CREATE TABLE t {case['table']}")
    try:
        tag = await copied(session, command, data, step)
        return {"tag": tag, "rows": sorted((await run_text(session, "SELECT * FROM t"))[0], key=str)}
    except DatabaseError as error:
        found: dict[str, Any] = {"error": [error.sqlstate, error.message, error.detail, error.hint]}
        return found | ({"context": error.context} if "context" in case else {})
    finally:
        await run(session, "ROLLBACK")


@pytest.mark.interpreted
@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize("step", [3, 1000])
def test_streams_are_read_as_postgresql_reads_them(step: int, large: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """`large`: as if each line had many megabytes."""
    if large:
        monkeypatch.setattr(sliced, "PIECE", 5)

    async def differences() -> list[Any]:
        async with running_node() as node:
            session = session_of(node)
            found = []
            for case in CASES[step % 2 :: 2]:
                ours = await answer(session, case, step)
                expected = {key: case[key] for key in ("tag", "rows", "error", "context") if key in case}
                if "rows" in expected:
                    expected["rows"] = sorted(expected["rows"], key=str)
                if ours != expected:
                    found.append((case["copy"], case["data"], ours, expected))
            return found

    assert asyncio.run(differences()) == []
