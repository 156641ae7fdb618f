"""Bringing a state back into a cluster: everything, one database, or one table beside the living ones.

    catalog of that moment  ->  the cluster plans what it makes  ->  rows, in key order  ->  all of it is seen

An interrupted restore goes on where it was when the same one is begun again within an hour.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

import msgspec

from shardforge.backup.archive import Archive
from shardforge.backup.cluster import Cluster
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.patience import patient
from shardforge.backup.plan import CATALOG_SPANS, Selection
from shardforge.backup.state import State
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp

PAGE_ROWS: Final = 2000
"""A few milliseconds of the node that takes them."""
PAGE_BYTES: Final = 1 << 20
UNDER_WAY: Final = 6
"""This many pages are on their way to the cluster."""

_OUTDATED: Final = ("42704", "3D000", "0A000")
"""The errors of `borrowing`."""

EVERYTHING: Final = Selection()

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
        async with aclosing(state.rows(spans, position)) as parts:
            async for rows in parts:
                for start, end in _pages(rows):
                    page = rows[start:end]
                    if len(sending) == UNDER_WAY:
                        position = await next_taken()
                    data = _encode(page)
                    call = partial(cluster.write, name, data, position)
                    sending.append((page[-1][0], asyncio.ensure_future(patient(call))))
                    total += len(page)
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


def _pages(rows: list[tuple[bytes, bytes]]) -> list[tuple[int, int]]:
    """Where to cut the rows: by number, and by size where they are large."""
    size = sum([len(key) + len(value) for key, value in rows])
    step = max(1, min(PAGE_ROWS, len(rows) * PAGE_BYTES // (size + 1)))
    return [(start, start + step) for start in range(0, len(rows), step)]
