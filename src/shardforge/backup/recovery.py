"""Bringing a state back into a cluster: everything, one database, or one table beside the living ones.

    catalog of that moment  ->  the cluster plans what it makes  ->  rows, in key order  ->  all of it is seen

An interrupted restore goes on where it was when the same one is begun again within an hour.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

import msgspec

from shardforge.backup.archive import Archive
from shardforge.backup.cluster import Cluster
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.patience import patient
from shardforge.backup.plan import CATALOG_SPANS, Selection
from shardforge.backup.state import Rows, State
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp

PAGE_ROWS: Final = 2000
PART_BYTES: Final = 1 << 20
"""Rows are encoded in parts within these two limits. The first page is one part."""
PAGE_BYTES: Final = 8 << 20
"""Pages double up to this size, because each one becomes a file."""
UNDER_WAY: Final = 3
"""This many pages are on their way to the cluster."""

_OUTDATED: Final = ("42704", "3D000", "0A000")
"""The errors of `borrowing`."""

EVERYTHING: Final = Selection()

_LONG_LIST: Final = 0xDD
_HEAD_BYTES: Final = {0xDC: 3, _LONG_LIST: 5}
"""The marks of lists in MessagePack, and the size of their heads. A short list has a head of one byte."""

_encode = msgspec.msgpack.Encoder().encode


class Restored(NamedTuple):
    """The result of a restore."""

    at: int
    """The time of the state, in microseconds since 1970."""
    rows: int
    """Index entries included."""
    notices: list[str]


async def restore(
    cluster: Cluster,
    archive: Archive,
    at: Timestamp | None = None,
    within_us: int = 0,
    wanted: Selection = EVERYTHING,
    progress: Progress = silent,
) -> Restored:
    """Bring back a moment, as `State.find` takes it, so that nothing is seen before all is there."""
    state = await State.find(archive, at, within_us)
    unusable = (await archive.survey()).unusable if at is None else {}
    notices = [
        f"the newer backup {name} cannot be restored: {why}"
        for name, why in unusable.items()
        if name > state.backups[-1].id
    ]
    catalog = []
    async with aclosing(state.rows(CATALOG_SPANS)) as parts:
        async for rows in parts:
            catalog += rows
    name = _name(archive, state, wanted)
    landing = await patient(lambda: cluster.begin_restore(name, _encode(catalog), wanted))
    spans = [(start, end) for start, end in landing.spans]
    total = 0
    gauge = Gauge(progress, 3 * state.size_bytes)
    position = landing.position
    sending: deque[tuple[bytes, asyncio.Task[None]]] = deque()

    async def next_taken() -> bytes:
        """The last key of the oldest page under way, once the cluster has it; as it has all before."""
        last, task = sending[0]
        await task
        sending.popleft()
        return last

    try:
        async with aclosing(_pages(state.rows(spans, position))) as pages:
            async for data, count, last in pages:
                if len(sending) == UNDER_WAY:
                    position = await next_taken()
                call = partial(cluster.write, name, data, position)
                sending.append((last, asyncio.ensure_future(patient(call))))
                total += count
                gauge.tell(len(data), state.passed)
        while sending:
            await next_taken()
        gauge.end()
    finally:
        for _, task in sending:
            task.cancel()
    try:
        await patient(lambda: cluster.finish_restore(name))
    except DatabaseError as error:
        if error.sqlstate in _OUTDATED:  # the next attempt needs a new plan
            await patient(lambda: cluster.cancel_restore(name))
        raise
    return Restored(state.time_us, total, [*notices, *landing.notices])


def _name(archive: Archive, state: State, wanted: Selection) -> str:
    """A name that is the same for the same restore, so that it is found again."""
    what = (archive.header.place, state.at, wanted, [backup.id for backup in state.backups])
    return hashlib.sha256(_encode(what)).hexdigest()[:24]


async def _pages(source: AsyncGenerator[Rows, None]) -> AsyncGenerator[tuple[bytes, int, bytes], None]:
    """Lists of rows in MessagePack, each with the number of its rows and its last key."""
    parts: list[memoryview] = []
    count = size = sent = 0
    last = b""
    async with aclosing(source):
        async for rows in source:
            for start, end in _parts(rows):
                part = rows[start:end]
                parts.append(_items(part))
                count, size, last = count + len(part), size + len(parts[-1]), part[-1][0]
                if size >= min(sent, PAGE_BYTES):
                    yield _joined(parts, count), count, last
                    parts, count, size, sent = [], 0, 0, sent + size
    if parts:
        yield _joined(parts, count), count, last


def _items(rows: Rows) -> memoryview:
    """A list in MessagePack, without the head that says its length."""
    data = _encode(rows)
    return memoryview(data)[_HEAD_BYTES.get(data[0], 1) :]


def _joined(parts: list[memoryview], count: int) -> bytes:
    return b"".join([bytes([_LONG_LIST]), count.to_bytes(4), *parts])


def _parts(rows: Rows) -> list[tuple[int, int]]:
    """Where to cut the rows: by number, and by size where they are large."""
    size = sum([len(key) + len(value) for key, value in rows])
    step = max(1, min(PAGE_ROWS, len(rows) * PART_BYTES // (size + 1)))
    return [(start, start + step) for start in range(0, len(rows), step)]
