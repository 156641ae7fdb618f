"""The node's side of a job that reads stored rows: the shards that hold them, and copies of their engines.

A copy costs no more than some links. A worker can read only the shards that this node leads.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage.damage import DamageError
from shardforge.storage.estimation import amount_of
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.participant import Participant
from shardforge.txn.reads import wait_for

Span = tuple[bytes, bytes]


def local_shards(coordinator: Coordinator, spans: Sequence[Span]) -> list[Participant] | None:
    """The shards that hold the spans; None unless all of them are led here."""
    router = coordinator.router
    found = list(dict.fromkeys(shard for start, end in spans for shard, _, _ in router.shards_of(start, end)))
    return found if all(shard.remote is None and shard.term for shard in found) else None


async def estimated_rows(coordinator: Coordinator, table: Table, *, enough: int = INFINITY) -> int | None:
    """About how many rows a table has, or at least `enough`. None: not all of it can be read here."""
    space = IndexSpace(table, table.indexes[0])
    spans, owns, found = space.whole(), space.owner(), 0
    for shard in local_shards(coordinator, spans) or ():
        for start, end in spans:
            try:
                found += amount_of([(shard.replica.engine, start, end, owns)], rough=True).rows
            except DamageError:  # a reader of the rows waits for the repair; an estimate need not
                return None
            if found >= enough:
                return found
            await yield_now()  # a look takes some milliseconds
    return None if local_shards(coordinator, spans) is None else found


async def applied(shard: Participant, spans: Sequence[Span], timestamp: Timestamp) -> None:
    """Return when every commit up to a timestamp, drawn by now, is in the shard's engine."""
    for start, end in spans:
        for commit in shard.pending.visible_in(start, end, timestamp):  # those that begin from now on are later
            while shard.pending.commits.get(commit.txn) is commit and commit.hides_from(timestamp):
                await wait_for(commit)


async def engine_copies(
    coordinator: Coordinator, table: Table, spans: Sequence[Span], timestamp: Timestamp, work: Work
) -> tuple[str, ...] | None:
    """Copies of the engines that have some rows of a table, with every commit on the table up to a timestamp."""
    # Who reads a span of an engine also finds the row before it, so a commit on that one counts as well.
    rows = IndexSpace(table, table.indexes[0]).whole()
    shards = local_shards(coordinator, spans)
    generation = coordinator.router.generation
    copies = []
    for number, shard in enumerate(shards or ()):
        await applied(shard, rows, timestamp)
        folder = work.folder / f"copy.{number}"
        await work.blocking.run(partial(shard.replica.engine.checkpoint, folder))
        copies.append(str(folder))
    # A shard that was split meanwhile has let go of rows.
    if shards is None or generation != coordinator.router.generation or local_shards(coordinator, spans) != shards:
        return None
    return tuple(copies)
