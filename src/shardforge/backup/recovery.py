"""Restores a backup into a running cluster: everything, one database, or one table.

    the backup's catalog  ->  the cluster makes a plan  ->  rows, in key order  ->  everything becomes visible

This is the side that reads the backup and calls the `Cluster` interface. It sends the rows in pages, several at a time.
Before that, it fails if the plan has a *loss* (something that cannot be restored) that the user has not accepted.

An interrupted restore resumes where it stopped if the same restore is started again within an hour.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import deque
from collections.abc import Collection
from contextlib import aclosing
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple

import msgspec

from shardforge import limits
from shardforge.backup.archive import Archive
from shardforge.backup.cluster import NO_WORKER, Cluster
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import CATALOG_SPANS, Contents, Selection
from shardforge.backup.retries import BACKOFF, patient
from shardforge.backup.state import State
from shardforge.encoding.keys import prefix_end
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.losses import Losses
from shardforge.rpc.retry import retry
from shardforge.scheduler.waiting import spawn
from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.replication import slots

BLOCKS_BYTES: Final = limits.declare(__name__, "BLOCKS_BYTES", 6 << 20, small=600)
"""The size at which a page of backup blocks ends. The node writes each page as one sorted file."""
UNDER_WAY: Final = 3
"""The number of pages in flight to the cluster."""

_STALE_PLAN_SQLSTATES: Final = ("42704", "3D000", "0A000", "42710")
"""The SQLSTATEs that invalidate the plan: an object that it needs is gone or changed, or a name is now taken."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

EVERYTHING: Final = Selection()

_encode = msgspec.msgpack.Encoder().encode

log = logging.getLogger("shardforge.backup")


class Restored(NamedTuple):
    """The result of a restore."""

    at: int
    """The time of the state, in microseconds since 1970."""
    rows: int
    """The number of rows that were written, including index entries."""
    notices: list[str]
    """The notices for the user, including those of accepted losses."""
    catalog: list[tuple[bytes, bytes]]
    """The rows of the backup's catalog."""

    def table_oids(self, database: str) -> dict[str, int]:
        """Return the oids that the database's tables had in the backup, by their qualified, quoted names."""
        contents = Contents(self.catalog)
        objects = contents.objects.get(contents.database(database).id, [])
        schemas = {one.id: one.name for one in objects if isinstance(one, Schema)}
        return {
            quote_qualified(schemas.get(one.schema_id), one.name): one.id for one in objects if isinstance(one, Table)
        }


async def restore(
    cluster: Cluster,
    archive: Archive,
    at: Timestamp | None = None,
    within_us: int = 0,
    wanted: Selection = EVERYTHING,
    progress: Progress = silent,
    accept: Collection[str] = (),
) -> Restored:
    """Restore the state that `State.find` selects. Nothing is visible until the restore is complete.

    Raises LossError, before any row is sent, for a loss whose kind is not in `accept`.
    """
    state, losses = await State.find(archive, at, within_us), Losses(accept)
    to_option = f"--to {(_EPOCH + timedelta(microseconds=state.time_us)).isoformat()}"
    notices = await _lost_backups(archive, state) if at is None else []
    for notice in notices:
        losses.add(Omitted.BACKUPS, notice, to_option)
    for notice in await _lost_slots(state) if wanted.is_everything else ():
        losses.add(Omitted.SLOTS, notice)
        notices.append(notice)
    catalog = []
    async with aclosing(state.rows(CATALOG_SPANS)) as parts:
        async for rows in parts:
            catalog += rows
    name = _name(archive, state, wanted)
    landing = await patient(lambda: cluster.begin_restore(name, _encode(catalog), wanted))
    for notice in landing.notices:
        if notice in landing.losses:
            losses.add(landing.losses[notice], notice)
    if losses.refused and not landing.position:  # the user may fix the cause, so the next attempt must plan again
        await patient(lambda: cluster.cancel_restore(name))
    losses.check("Nothing was restored.")
    total = 0
    gauge = Gauge(progress, state.size_bytes)
    position = landing.position
    in_flight: deque[tuple[bytes, asyncio.Task[int]]] = deque()

    async def next_taken() -> bytes:
        """Wait for the oldest page in flight, and return its last key. All earlier pages are already stored."""
        nonlocal total
        last, task = in_flight[0]
        total += await task
        in_flight.popleft()
        return last

    try:
        async with aclosing(state.blocks(landing.spans, landing.position, BLOCKS_BYTES)) as pages:
            async for page, last in pages:
                data = _encode(page)
                if len(in_flight) == UNDER_WAY:
                    position = await next_taken()
                call = partial(cluster.write, name, data, position)
                in_flight.append((last, spawn(retry(partial(patient, call), BACKOFF, when=_is_no_worker_error))))
                gauge.tell(len(data), state.passed)
        while in_flight:
            await next_taken()
        gauge.end()
    except BaseException:  # also Ctrl-C
        if at is None:
            log.warning("to resume this restore after a newer backup, add %s", to_option)
        raise
    finally:
        for _, task in in_flight:
            task.cancel()
    try:
        await patient(lambda: cluster.finish_restore(name))
    except DatabaseError as error:
        if error.sqlstate in _STALE_PLAN_SQLSTATES:  # the next attempt needs a new plan
            await patient(lambda: cluster.cancel_restore(name))
        raise
    return Restored(state.time_us, total, [*notices, *landing.notices], catalog)


async def _lost_backups(archive: Archive, state: State) -> list[str]:
    """Return a notice for each backup that is newer than the state and cannot be restored."""
    survey, last = await archive.survey(), state.backups[-1].id
    lost = {name: why for name, why in survey.unusable.items() if name > last}
    for name in survey.without_manifest(last):
        if await archive.folder(name) == survey.folders[name]:  # list again, in case the backup was just being finished
            lost.setdefault(name, "it has lost its manifest")
    return [f"the newer backup {name} cannot be restored: {why}" for name, why in lost.items()]


async def _lost_slots(state: State) -> list[str]:
    """Return a notice for each replication slot, since slots are not restored.

    Without the notice, a consumer might recreate its slot and miss the changes in between.
    """
    found: list[slots.Slot] = []
    async with aclosing(state.rows([(slots.PREFIX, prefix_end(slots.PREFIX))])) as parts:
        async for rows in parts:
            found += [slots.decode_slot(row) for _, row in rows]
    return [
        f'replication slot "{slot.name}" is left out: its consumer needs a new copy of the data'
        for slot in found
        if not slot.temporary and not slot.lost
    ]


def _is_no_worker_error(error: DatabaseError) -> bool:
    """Whether the node had no free worker. This is retried without a deadline, as other jobs may take hours."""
    return error.sqlstate == NO_WORKER


def _name(archive: Archive, state: State, selection: Selection) -> str:
    """Return a deterministic name for a restore, so it can be resumed even if other backups cover its timestamp."""
    what = (archive.header.place, state.at, selection)
    return hashlib.sha256(_encode(what)).hexdigest()[:24]
