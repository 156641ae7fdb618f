"""COPY TO in text and CSV sends a message for each row, whichever writer makes it."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import running_node
from tests.wire import TRUSTING, Wire, query

node = async_fixture(lambda: running_node(TRUSTING))
pytestmark = pytest.mark.both_builds

LARGE = b"x" * 1_100_000


@pytest.mark.parametrize(
    ("options", "lines"),
    [
        ("FORMAT csv, HEADER", [b"id,v\n", b'1,"a\nb"\n', b'2,"%b,"\n' % LARGE, b"3,\n", '4,"é\r"\n'.encode()]),
        ("ENCODING latin1", [b"1\ta\\nb\n", b"2\t%b,\n" % LARGE, b"3\t\\N\n", b"4\t\xe9\\r\n"]),
    ],
    ids=["csv", "text"],
)
async def test_a_row_is_one_message(node: Node, options: str, lines: list[bytes]) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (id int PRIMARY KEY, v text)"))
        rows = f"(1, E'a\\nb'), (2, repeat('x', {len(LARGE)}) || ','), (3, NULL), (4, E'é\\r')"
        await client.ask(query(f"INSERT INTO t VALUES {rows}"))
        client.send(query(f"COPY t TO STDOUT ({options})"))
        assert await client.take(1) == ["H"]
        assert [await client.read() for _ in lines] == [(b"d", line) for line in lines]
        assert await client.until(b"Z") == ["c", "C COPY 4", "Z I"]
