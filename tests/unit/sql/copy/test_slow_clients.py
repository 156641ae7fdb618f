"""A client goes on sending while a large COPY changes from its worker to single rows. No byte is lost or overtaken."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.bulk import choice, lines
from shardforge.sql.copy import bulk
from shardforge.sql.copy.from_stdin import CopyIn
from tests.inprocess import run
from tests.unit.sql.bulk.test_copy import copying

PLAIN = b"a" * 60 + b"\n"
DOUBTED = b'a"b"c' + PLAIN
UNENDED = b"a" * 200


@pytest.fixture
def by_rows(monkeypatch: pytest.MonkeyPatch) -> tuple[asyncio.Event, asyncio.Event]:
    """The first bytes that go row by row set one event, and wait for the other."""
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 50)
    monkeypatch.setattr(bulk, "LOCK_MS", 1)
    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 100)
    reached, released, feed = asyncio.Event(), asyncio.Event(), CopyIn.feed

    async def held(self: CopyIn, data: bytes) -> None:
        if not reached.is_set():
            reached.set()
            await released.wait()
        await feed(self, data)

    monkeypatch.setattr(CopyIn, "feed", held)
    return reached, released


@pytest.mark.parametrize(
    ("why", "block", "late"),
    [("table in use", DOUBTED, b"z\n"), ("long line", UNENDED, b"z\n"), ("no worker", DOUBTED, b"")],
    ids=["table in use", "long line", "no worker"],
)
async def test_all_lines_are_stored_in_their_order(
    session,
    other,
    by_rows: tuple[asyncio.Event, asyncio.Event],
    monkeypatch: pytest.MonkeyPatch,
    why: str,
    block: bytes,
    late: bytes,
) -> None:
    reached, released = by_rows
    await run(session, "CREATE TABLE t (n serial, v text)")
    if why == "table in use":
        await run(other, "BEGIN")
        await run(other, "LOCK t IN ACCESS SHARE MODE")
    async with copying(session, "COPY t (v) FROM STDIN CSV") as copy:
        await copy.feed(PLAIN)
        if why == "no worker":
            monkeypatch.setattr(type(session.instance.workers), "available", False)
        await copy.feed(block)
        await reached.wait()
        released.set()
        if late:
            await copy.feed(late)
        tag = await copy.finish()
    await session.finish_implicit()
    expected = [(line,) for line in (PLAIN + block + late).decode().replace('"', "").splitlines()]
    assert (tag, await run(session, "SELECT v FROM t ORDER BY n")) == (f"COPY {len(expected)}", expected)
