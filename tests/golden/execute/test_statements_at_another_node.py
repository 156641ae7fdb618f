"""The same scripts over the wire: a client of a node that does not lead is told what a client of the leader is."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.inprocess import running_node
from tests.pairs import pair
from tests.wire import SYNC, Wire, bind, describe, execute, parse, query

QUICK = ("changes", "foreign_keys", "on_commit", "samples", "tablefunc")
SCRIPTS = [
    pytest.param(path.read_text().splitlines(), id=path.stem, marks=() if path.stem in QUICK else pytest.mark.slow)
    for path in sorted(Path(__file__).parent.glob("*/*.jsonl"))
]


async def told(client: Wire, sql: str, *, simple: bool) -> list[str]:
    """Without changes of settings and the description of rows, which may or may not come before an error.

    Sorted: nodes number the rows of a table without a primary key from blocks of their own.
    """
    messages = [query(sql)] if simple else [parse(sql), bind(), describe("P"), execute(), SYNC]
    return sorted(answer for answer in await client.ask(*messages) if answer not in ("T", "S"))


@pytest.mark.parametrize("lines", SCRIPTS)
@pytest.mark.usefixtures("both_ways")
async def test_every_statement_gives_what_it_gives_at_the_leader(lines: list[str]) -> None:
    async with (
        pair(replicas=True) as both,
        running_node() as node,
        await Wire.connect(both) as far,
        await Wire.connect(node) as near,
    ):
        for number, line in enumerate(lines):
            sql, simple = json.loads(line)["sql"], number % 2 == 0
            assert await told(far, sql, simple=simple) == await told(near, sql, simple=simple), sql


async def test_a_seed_holds_wherever_statements_run() -> None:
    async with pair(replicas=True) as both, await Wire.connect(both) as client:
        found = []
        for sql in ("SELECT random()", "SELECT random() FROM pg_class LIMIT 1"):
            await client.ask(query("SELECT setseed(0.25)"))
            found.append(await client.ask(query(sql)))
        assert found[0] == found[1]
