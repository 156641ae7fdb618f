"""Merging two neighbours: the right one's pairs go through the left one's log, and then its keys are the left one's.

    map: "right is to be a part of left"  ->  fence around the right one, drained  ->  right: Seal
        ->  left: Absorb, Absorb, ...  ->  left: Merge, and at once the keys are routed there  ->  map: right has ended

What is sealed does not change, so the copy is whole whoever reads it, and from wherever. Nobody sees the copy before
the Merge, which is one command of one log: so the left one's state tells whether the right one is a part of it. Its
replicas are of no use from then on, wherever they are.

A leader term may end at each step. A younger one begins in the left shard first, after which no older Merge is taken
there, and then knows (`Store._know_fate`): the right one has ended, or it is unsealed.

Invariant: what is acknowledged for a key of the right one is applied before its Seal, or after the Merge.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from msgspec.structs import replace

from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import META_SHARD, ShardId, Timestamp
from shardforge.ports import Clock
from shardforge.shard.application import merged
from shardforge.shard.command import Absorb, Merge, Outcome, Seal
from shardforge.shard.weights import chunks, size_of
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.txn.history import pairs_in
from shardforge.txn.participant import Participant
from shardforge.txn.shards.attach import unseal
from shardforge.txn.shards.shardmap import NOBODY, ShardRow, row_of
from shardforge.txn.shards.split import drained
from shardforge.txn.store import Store

MERGED_BYTES_MAX = 8 << 20
"""The largest right shard that is merged. Its writers wait for as long as copying it takes."""
PAGE_PAIRS = 1_000
COPY_SECONDS = 5.0
RETRY_SECONDS = 0.1


def neighbours_of(store: Store, left: ShardId) -> tuple[Participant, Participant]:
    """A shard and the next one. Raises QueryError 42704 when there is none, 0A000 for the meta shard."""
    shards = store.participants
    for position, participant in enumerate(shards):
        if participant.replica.id == left:
            following = shards[position + 1 : position + 2]
            if left == META_SHARD or (following and following[0].replica.id == META_SHARD):
                raise QueryError(
                    f"the shard after shard {left} is the meta shard, which is never merged"
                    if left != META_SHARD
                    else "the meta shard is never merged",
                    "0A000",
                )
            return participant, following[0]
    raise QueryError(f"there is no shard {left}", "42704")


async def merge(store: Store, clock: Clock, left: ShardId) -> ShardId:
    """Make the shard after `left` a part of it; which one that was.

    Raises: QueryError 55000 when it holds too much; ConsensusError 57P03 when it could not be done now, or is done
    without anybody here knowing it.
    """
    async with store.reshaping:
        merging = _Merge(store, clock, *neighbours_of(store, left))
        await merging.run()
        return merging.right.replica.id


class _Merge:
    """One merge."""

    def __init__(self, store: Store, clock: Clock, left: Participant, right: Participant) -> None:
        self.left, self.right = left, right
        self._store = store
        self._clock = clock

    async def run(self) -> None:
        """Merge, or leave both as they were."""
        store, left, right = self._store, self.left, self.right
        for participant in (left, right):
            participant.check_serving()
            store.check_settled(participant.replica.id, splits=True)
        await self._check_size()
        before = right.descriptor
        row = ShardRow(before.id, before.span, before.epoch, NOBODY, left.replica.id)
        await store.write_rows([row])
        spared = store.garbage.spared
        outcome = Outcome.REFUSED
        with store.coordinator.fences.around(before.span):
            spared.add(before.id)
            try:
                async with asyncio.timeout(COPY_SECONDS):
                    await self._copy()
                outcome = await self._merge()
                self._check(left, outcome)
            except (DatabaseError, TimeoutError) as error:
                if outcome is not Outcome.UNKNOWN:
                    await self._undo()
                if isinstance(error, TimeoutError):
                    raise self._refusal(left) from error
                raise
            finally:
                spared.discard(before.id)
            await self._surely(lambda: store.write_rows([row_of(left.descriptor), replace(row, ended=True)]))

    async def _check_size(self) -> None:
        """Raise QueryError 55000 where a copy would hold up writers for long."""
        size = 0
        async for pairs in self._pages():
            size += size_of(pairs)
            if size > MERGED_BYTES_MAX:
                raise QueryError(
                    f"shard {self.right.replica.id} is too large to be merged with the one before it",
                    "55000",
                    detail=f"A merge copies it, at most {MERGED_BYTES_MAX >> 20} MB with old row versions.",
                )

    async def _copy(self) -> None:
        """Seal the right one, and have the left one absorb all of it."""
        left, right, term = self.left, self.right, self._store.serving_term
        await drained(self._store.coordinator, self._clock, right)
        self._check(right, await right.ordered(Seal(term, sealed=True)))
        span = right.descriptor.span
        if await pairs_in(right, b"i" + span.start, b"i" + span.end, 1):
            raise ConsensusError(f"shard {right.replica.id} has commits that are not resolved yet")
        copied = [left.ordered(Absorb(term, span, True, ()))]
        async for pairs in self._pages():
            copied += [left.ordered(Absorb(term, span, False, piece)) for piece in chunks(pairs)]  # type: ignore[arg-type]
        for outcome in copied:
            self._check(left, await outcome)

    async def _merge(self) -> Outcome:
        """The Merge, after which the right one is no more, for all that is known here.

        Unknown, it is not to be undone: the fence falls then, but the right one stays sealed in this leader term.
        """
        store, left, right = self._store, self.left, self.right
        before, was = right.descriptor, left.descriptor
        kept = await pairs_in(right, *mvcc.KEPT_SPAN, 1)
        kept_from = mvcc.as_kept_from(kept[0][1]) if kept else Timestamp(0)
        command = Merge(store.serving_term, before.id, before.span, was.epoch + 1, kept_from, before.absorbed)
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

        def done(found: Outcome) -> None:
            if not outcome.done():
                if found is Outcome.APPLIED:
                    if left.remote is not None:
                        left.remote.descriptor = merged(was, command)
                    store.merged(was.id, before.id)
                outcome.set_result(found)

        left.propose(command, done)
        found = await outcome
        return await self._find_out() if found is Outcome.UNKNOWN else found

    async def _find_out(self) -> Outcome:
        """The left one's leadership was lost here. Whoever leads next knows: this node, or a younger leader term."""
        replica = self.left.replica
        while not self.left.closed:
            if replica.led_term:
                if self.right.replica.id not in replica.descriptor.absorbed:
                    return Outcome.REFUSED
                self._store.merged(replica.id, self.right.replica.id)
                return Outcome.APPLIED
            await self._clock.sleep(RETRY_SECONDS)
        return Outcome.UNKNOWN

    async def _undo(self) -> None:
        """Undo a merge that has not happened and will not: the right shard is as before."""
        right = self.right
        await self._surely(lambda: unseal(right, self._store.serving_term))
        await self._surely(lambda: self._store.write_rows([row_of(right.descriptor)]))
        rest = Absorb(self._store.serving_term, right.descriptor.span, True, ())
        self.left.defer(rest, lambda _: None)

    # ---- steps -----------------------------------------------------------------------------------

    async def _surely(self, work: Callable[[], Awaitable[None]]) -> None:
        """Try until it is done, or the leader term has ended."""
        while True:
            try:
                await work()
            except DatabaseError:
                if self.left.closed:
                    raise
                await self._clock.sleep(RETRY_SECONDS)
            else:
                return

    def _check(self, participant: Participant, outcome: Outcome) -> None:
        if outcome is not Outcome.APPLIED:
            raise self._refusal(participant)

    @staticmethod
    def _refusal(participant: Participant) -> ConsensusError:
        return ConsensusError(f"shard {participant.replica.id} could not be merged now", hint="Try again in a moment.")

    async def _pages(self) -> AsyncIterator[Sequence[Pair]]:
        """The right shard's pairs, in pages. Once it is sealed, it does not matter when each page is read."""
        span = self.right.descriptor.span
        for start, end in mvcc.everything_of(span.start, span.end):
            at = start
            while pairs := await pairs_in(self.right, at, end, PAGE_PAIRS):
                yield pairs
                at = pairs[-1][0] + b"\x00"
