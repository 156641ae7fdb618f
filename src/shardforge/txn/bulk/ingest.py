"""Sorted files of new versions on their way into the shards.

The versions are of keys that nobody can name before a later commit: a new index, a rewritten table, a table that is
being loaded. So there is nothing to lock and nothing to validate. But whoever reads versions by their time (backups,
change feeds, readers on other nodes) must not pass the files' timestamp before they are linked: a pending commit
without keys stands for them.

    pending commit in each shard -> timestamp -> files are written -> pieces through the logs -> Ingest -> it goes

When a shard changes hands meanwhile its part is refused, and all is done again with another timestamp. What was linked
already stays: the same rows at two moments.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from shardforge.errors import ConsensusError
from shardforge.ids import Timestamp
from shardforge.ports import Blocking
from shardforge.shard.command import Ingest, Outcome
from shardforge.shard.pending import PendingCommit
from shardforge.txn.bulk.pieces import RefusedError, SortedFile, remove, send
from shardforge.txn.coordinator import Coordinator, Isolation
from shardforge.txn.participant import Participant
from shardforge.txn.reads import begun

ATTEMPTS_MAX: Final = 10
AGAIN_SECONDS: Final = 0.1


Span = tuple[bytes, bytes]
Write = Callable[[Timestamp, Sequence[bytes]], Awaitable[Sequence[SortedFile]]]
"""Writes the files for a timestamp, none of which has keys on both sides of a boundary."""


async def ingest(coordinator: Coordinator, blocking: Blocking, spans: Sequence[Span], write: Write) -> None:
    """Have files written whose keys are in `spans` (the last key included), and link them. They are removed then.

    Raises: ConsensusError 57P03, StorageError 53100.
    """
    for attempt in range(ATTEMPTS_MAX):
        coordinator.check_room()
        try:
            return await _attempt(coordinator, blocking, spans, write)
        except RefusedError:
            coordinator.check_room()  # before the pause, in which the files that are given up make room
            await asyncio.sleep(AGAIN_SECONDS * attempt)
    raise ConsensusError("the shards did not take the rows", hint="Try again in a moment.")


async def _attempt(coordinator: Coordinator, blocking: Blocking, spans: Sequence[Span], write: Write) -> None:
    async with moment(coordinator, spans) as now:
        await now.link(blocking, await write(now.timestamp, now.boundaries))


class Moment:
    """A timestamp that versions may still get, in some shards."""

    def __init__(self, coordinator: Coordinator, timestamp: Timestamp, terms: Mapping[Participant, int]) -> None:
        self.timestamp = timestamp
        self.boundaries = sorted(participant.descriptor.span.start for participant in terms)
        self._coordinator = coordinator
        self._terms = terms

    async def link(self, blocking: Blocking, files: Sequence[SortedFile]) -> None:
        """Link files of versions of that time, and remove them. Raises: RefusedError."""
        for file in files:
            participant = self._coordinator.router.shard_of(file.first)
            if participant.term != self._terms.get(participant, 0):
                raise RefusedError
            await _send(participant, blocking, file)
            await remove(blocking, file.path)


@asynccontextmanager
async def moment(coordinator: Coordinator, spans: Sequence[Span]) -> AsyncIterator[Moment]:
    """Draw a timestamp. As long as this lasts, nobody who reads versions by their time passes it in these spans."""
    transaction = coordinator.begin(Isolation.READ_COMMITTED)  # for its number
    commits: dict[Participant, PendingCommit] = {}
    try:
        for participant in await _unfenced(coordinator, spans):
            commits[participant] = PendingCommit(transaction.id, transaction.floor, ())
            participant.pending.open(commits[participant])
        terms = {participant: participant.term for participant in commits}
        timestamp = await coordinator.oracle.next()
        for commit in commits.values():
            commit.timestamp = timestamp
        yield Moment(coordinator, timestamp, terms)
    finally:
        for participant, commit in commits.items():
            participant.pending.remove(commit)
        await transaction.rollback()


async def _unfenced(coordinator: Coordinator, spans: Sequence[Span]) -> list[Participant]:
    """The shards that hold the spans, all of which are served, and none of which is about to be cut."""
    while True:
        parts = [part for start, last in spans for part in coordinator.router.shards_of(start, last + b"\x00")]
        shards = list(dict.fromkeys(participant for participant, _, _ in parts))
        absent = next((participant for participant in shards if not participant.term), None)
        starts = [participant.descriptor.span.start for participant in shards]
        if absent is not None:
            await begun(absent)
        elif any(start in fence for fence in coordinator.fences.up for start in starts):
            await coordinator.fences.passed(starts)
        elif any(start in fence for fence in coordinator.load_fences.up for start in starts):
            await coordinator.load_fences.passed(starts)
        else:
            return shards


async def _send(participant: Participant, blocking: Blocking, file: SortedFile) -> None:
    """Let a file go through the shard's log, and return when it is linked. Raises: RefusedError."""
    term = participant.term
    count = await send(participant, blocking, file.path, file.first)
    if await participant.ordered(Ingest(term, file.first, file.last, count)) is not Outcome.APPLIED:
        raise RefusedError
