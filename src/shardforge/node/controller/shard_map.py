"""Executes splits and merges, and keeps the meta shard's rows consistent with the shards' actual state.

The shard map has one row per shard in the meta shard. The controller writes its intention there first, then commits
commands (capitalized below) in the shards' own logs, and finally records the outcome:

    split:  parent: BeginMerge  ->  row: "the child is being split off"  ->  parent: Split  ->  both rows
    merge:  both: BeginMerge  ->  row: "right is merging into left"  ->  left: Absorb, Absorb, ...
            ->  right: Seal  ->  left: Absorb what has changed, Merge  ->  rows

BeginMerge starts an attempt, for a split as well as for a merge. Absorb stores a page of the right shard's data in the
left shard, Seal blocks the right shard's reads and writes, and Merge makes the copied data visible.

Each attempt has a fencing number, and a shard accepts only the commands of the highest attempt that has begun in it. An
attempt with an unknown outcome is resolved by sending a higher BeginMerge to the parent or the left shard, after which
that shard's state shows the final outcome. This handles both a lost response and the unfinished work of a former
controller.

Invariant: every acknowledged write to a key of the right shard is applied either before its Seal or after the Merge.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from shardforge.encoding.keys import meta_key
from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.shard_leaders import ABSORB, COPY, CUT, ORDER, SEAL, ShardLeaders
from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.client.client import ShardClient
from shardforge.shard.host.idle import IdleSkipper
from shardforge.shard.replica.merge_copy import Page
from shardforge.shard.state.command import Absorb, BeginMerge, Merge, Seal
from shardforge.shard.state.descriptor import ShardDescriptor, Span, tiles
from shardforge.txn.shards import shardmap
from shardforge.txn.shards.controller_rows import ControllerRows
from shardforge.txn.shards.shardmap import NOBODY, ShardRow, row_of

SEALED_SECONDS = 5.0
"""A merge is aborted once the seal has blocked readers and writers for this long."""
PATIENCE_SECONDS = 5.0
"""After this long, a merge is aborted if either of its shards needs a repair or disk space."""
TICK_SECONDS = 1.0
RETRY_SECONDS = 0.1
NEXT_ID = meta_key("shard", "next")


class ShardMap:
    """The shard map during one controller's term. Methods that wait raise DatabaseError."""

    def __init__(
        self,
        stored: ControllerRows,
        client: ShardClient,
        clock: Clock,
        leaders: ShardLeaders,
        leader_of: Callable[[ShardId], NodeId | None],
    ) -> None:
        self.rows: dict[ShardId, ShardRow] = {}
        self._stored = stored
        self._client = client
        self._clock = clock
        self._leaders = leaders
        self._leader_of = leader_of
        self._next_id = 0
        self._write_lock = asyncio.Lock()
        self._operations: dict[ShardId, asyncio.Task[Any]] = {}
        self.tasks = Tasks()
        self._lull = IdleSkipper()
        self._listed: tuple[int, list[ShardDescriptor]] = (0, [])
        """A cache of the known shards, with the router generation that it is from."""

    # ---- the set of shards -----------------------------------------------------------------------

    @property
    def shards(self) -> list[ShardDescriptor]:
        """The known shards, in key order."""
        router = self._client.router
        if self._listed[0] != router.generation:
            self._listed = router.generation, [shard.descriptor for shard in router.shards if shard.descriptor.epoch]
        return self._listed[1]

    @property
    def whole(self) -> bool:
        """Whether every shard is known."""
        return tiles(self.shards)

    @property
    def busy(self) -> set[ShardId]:
        """The shards that are being split or merged."""
        return set(self._operations)

    def is_merging(self, shard: ShardId) -> bool:
        """Whether a shard is part of a merge in progress.

        A split would have to wait for it, perhaps for many minutes.
        """
        return shard in self._operations and any(row.merging and shard in _concerned(row) for row in self.rows.values())

    @property
    def heirs(self) -> dict[ShardId, ShardId]:
        """Maps each shard that was merged away to the shard that absorbed it."""
        return {row.id: row.heir for row in self.rows.values() if row.ended}

    def find(self, shard: ShardId) -> ShardDescriptor:
        """Return one shard. Raises QueryError 42704, or ConsensusError while not all shards are known."""
        for found in self.shards:
            if found.id == shard:
                return found
        if not self.whole:
            raise ConsensusError(f"nothing is known of shard {shard} yet", hint="Try again in a moment.")
        raise QueryError(f"there is no shard {shard}", "42704")

    def holding(self, key: bytes) -> ShardDescriptor:
        """Return the shard that contains a key. Raises ConsensusError if that shard is not known yet."""
        for found in self.shards:
            if key in found.span:
                return found
        raise ConsensusError("not every shard is known yet", hint="Try again in a moment.")

    async def load(self) -> None:
        """Read the rows."""
        [rows] = await self._stored.read(shardmap.SHARDS_START)
        self.rows = {row.id: row for row in map(shardmap.decode_row, rows)}
        [next_ids] = await self._stored.read(NEXT_ID)
        self._next_id = max(map(int.from_bytes, next_ids), default=0)
        self._seed()

    def _seed(self) -> None:
        self._client.seed(shardmap.existing(self.rows, self.shards))

    def job(self) -> Job:
        """The job that keeps the rows up to date."""
        backoff = RETRY_SECONDS, TICK_SECONDS
        return Job("shard map", Lifetime.CONTROLLER, self.reconcile_rows, self._wait, at_once=True, backoff=backoff)

    async def _wait(self) -> None:
        client, settled = self._client, self.whole and all(row.is_decided for row in self.rows.values())
        if self._operations or not settled:
            self._lull.end()
        await self._clock.sleep(TICK_SECONDS if settled else RETRY_SECONDS)
        while self._lull.skips(client.now(), (still := client.host.stillness) and (still, client.router.generation)):
            await self._clock.sleep(TICK_SECONDS)

    async def reconcile_rows(self) -> None:
        """Start resolving unfinished splits and merges, and write the rows that are missing or out of date."""
        unresolved = self.busy
        for row in [row for row in self.rows.values() if not row.is_decided]:
            if unresolved.isdisjoint(_concerned(row)):
                _ = self._begin(_concerned(row), partial(self._settle, row))
            unresolved.update(_concerned(row))
        for shard in self.shards:
            known = self.rows.get(shard.id)
            if known and not known.ended and known.epoch != shard.epoch and shard.id not in unresolved:
                _ = self._begin([shard.id], partial(self._refresh_row, shard.id))
        if not self.whole:
            self._seed()
            await self._client.locate()
        elif any(shard.id not in self.rows for shard in self.shards):
            await self.write([])

    async def _refresh_row(self, shard: ShardId) -> None:
        """Ask the shard for its descriptor, because either its row or the router is out of date."""
        await self.write([row_of(await self._order(shard, BeginMerge(await self._stored.attempt())))])
        await self._client.locate()

    async def write(self, rows: Sequence[ShardRow], gone: Sequence[ShardId] = ()) -> None:
        """Atomically write `rows` and any missing rows, and delete `gone`.

        A sticky boundary, which an operator created and automatic merges do not remove, stays sticky.
        """
        async with self._write_lock:
            new = {shard.id: row_of(shard) for shard in self.shards if shard.id not in self.rows}
            new |= {row.id: shardmap.carry_sticky(row, self.rows.get(row.id)) for row in rows}
            values = {shardmap.shard_key(row.id): shardmap.encode_row(row) for row in new.values()}
            deleted = dict.fromkeys(map(shardmap.shard_key, gone))
            self.rows |= {row.id: row for row in new.values() if not row.is_decided}  # the commit may fail yet apply
            await self._stored.write({NEXT_ID: self._next_id.to_bytes(8), **values, **deleted})
            self.rows = {shard: row for shard, row in (self.rows | new).items() if shard not in gone}

    # ---- one operation per shard at a time -------------------------------------------------------

    def _begin[T](self, shards: Sequence[ShardId], work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Start work whose lifetime is tied to the controller, not to the caller that waits for it."""

        def ended(_task: asyncio.Task[T]) -> None:
            for shard in shards:
                del self._operations[shard]

        task = self.tasks.spawn(work(), "shard map")
        task.add_done_callback(ended)
        self._operations |= dict.fromkeys(shards, task)
        return task

    async def _reshape[T](self, shards: Sequence[ShardId], work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        while earlier := [self._operations[shard] for shard in shards if shard in self._operations]:
            await asyncio.wait(earlier)
        if any(not row.is_decided and not {*shards}.isdisjoint(_concerned(row)) for row in self.rows.values()):
            raise ConsensusError(f"an earlier split or merge of shard {shards[0]} is unresolved", hint="Try again.")
        task = self._begin(shards, work)
        await asyncio.wait([task])
        if not task.cancelled():
            return task.result()
        raise ConsensusError("another node has become the controller", hint="See cluster shards, and try again.")

    async def ask[A, R](self, shard: ShardId, method: Method[A, R], argument: A) -> R:
        """Call the leader of a shard."""
        leader = self._leader_of(shard)
        if leader is None:  # a new shard is not in any report yet
            leader = next((one.node for one in self._client.router.shards if one.id == shard and one.tenure), None)
        if leader is None:
            raise ConsensusError(f"shard {shard} has no leader", hint="Try again.")
        return await self._leaders.ask(leader, method, argument)

    async def _order(self, shard: ShardId, command: BeginMerge | Seal | Absorb | Merge) -> ShardDescriptor:
        return await self.ask(shard, ORDER, (shard, command))

    async def _attempt(self, row: ShardRow, work: Callable[[], Awaitable[ShardDescriptor]]) -> None:
        """Record a planned split or merge, execute it, and record its outcome."""
        await self.write([row])
        try:
            after = await work()
        except DatabaseError:
            if not await self._settle(row):
                raise
        else:
            await self._conclude(row, after)

    async def _conclude(self, row: ShardRow, after: ShardDescriptor) -> None:
        await self.write([row_of(after), replace(row, parent=NOBODY, ended=row.merging)])
        until = self._clock.monotonic_ns() + TICK_SECONDS * 1e9
        while self._clock.monotonic_ns() < until and not self._routes(after):
            self._client.search()
            await self._clock.sleep(RETRY_SECONDS / 5)

    def _routes(self, shard: ShardDescriptor) -> bool:
        """Whether this node's router has learned of a finished split or merge.

        The operation waits briefly for that, because its requester expects to see the result.
        """
        return self.whole and self._client.router.shard_of(shard.span.start).descriptor.span == shard.span

    async def _settle(self, row: ShardRow) -> bool:
        """Determine the outcome of a split or merge, and roll it back if it failed. Returns whether it succeeded."""
        attempt = await self._stored.attempt()
        after = await self._order(row.heir if row.merging else row.parent, BeginMerge(attempt))
        if shardmap.ended(row, after) if row.merging else shardmap.born(row, after):
            await self._conclude(row, after)
            return True
        if row.merging:
            right = await self._unseal(row.id, attempt)
            await self._order(row.heir, Absorb(attempt, row.span, True, ()))
            await self.write([row_of(right)])
        else:
            await self.write([], [row.id])
        return False

    async def _unseal(self, shard: ShardId, attempt: int) -> ShardDescriptor:
        await self._order(shard, BeginMerge(attempt))
        return await self._order(shard, Seal(attempt, sealed=False))

    # ---- splits and merges -----------------------------------------------------------------------

    async def split(self, shard: ShardId, at: bytes, *, sticky: bool = False) -> ShardId:
        """Split a shard at a key, and return the new shard, which has the upper part. Raises QueryError 22023."""
        self.check_splittable(shard)
        return await self._reshape([shard], partial(self._split, shard, at, sticky=sticky))

    def check_splittable(self, shard: ShardId) -> None:
        """Raise QueryError 42704 for no such shard, 0A000 for the meta shard, or ConsensusError if it is too early."""
        if self.find(shard).id == META_SHARD:
            raise QueryError("the meta shard is never split", "0A000")
        if not (self.rows or self.whole):  # the child needs an id that no shard has
            raise ConsensusError("not every shard is known yet", hint="Try again in a moment.")

    async def _split(self, shard: ShardId, at: bytes, *, sticky: bool) -> ShardId:
        attempt = await self._stored.attempt()
        before = await self._order(shard, BeginMerge(attempt))
        if not before.span.start < at < before.span.end:
            raise QueryError(f"the key is not inside shard {shard}", "22023")
        child = ShardId(max(self._next_id, 1 + max([*self.rows, *(one.id for one in self.shards)])))
        self._next_id = child + 1
        row = ShardRow(child, Span(at, before.span.end), before.epoch + 1, shard, sticky=sticky)
        await self._attempt(row, lambda: self.ask(shard, CUT, (shard, attempt, at, child)))
        return child

    async def make_sticky(self, shard: ShardId) -> None:
        """Protect a shard's start from automatic merges. Raises ConsensusError if the shard has been merged away."""
        await self._reshape([shard], partial(self._make_sticky, shard))

    async def _make_sticky(self, shard: ShardId) -> None:
        row = self.rows.get(shard)
        if row is None or row.ended:
            raise ConsensusError(f"shard {shard} was split or merged meanwhile", hint="Try again.")
        if not row.sticky:
            await self.write([replace(row, sticky=True)])

    async def merge(self, left: ShardId, is_needed: Callable[[ShardId], bool] = lambda _: False) -> ShardId:
        """Merge the following shard into `left`, and return its id. Raises QueryError 42704, 0A000, 55000.

        `is_needed` returns whether a shard is waiting for a repair or for disk space. A long merge is then aborted,
        because the shard's replicas cannot move while the merge runs.
        """
        if left == META_SHARD:
            raise QueryError("the meta shard is never merged", "0A000")
        right = self._client.router.shard_of(self.find(left).span.end).descriptor
        if not right.epoch:
            raise ConsensusError(f"the shard after shard {left} is not known yet", hint="Try again in a moment.")
        if right.id == META_SHARD:
            raise QueryError(f"the shard after shard {left} is the meta shard, which is never merged", "0A000")
        await self._reshape([left, right.id], partial(self._merge, left, right.id, is_needed))
        return right.id

    async def _merge(self, left: ShardId, right: ShardId, should_abort: Callable[[ShardId], bool]) -> None:
        # Clear leftovers under a separate attempt number, or a duplicate call could clear part of the new copy.
        clearing, attempt = await self._stored.attempt(), await self._stored.attempt()
        low, high = await self._order(left, BeginMerge(clearing)), await self._order(right, BeginMerge(attempt))
        if low.span.end != high.span.start:
            raise ConsensusError(f"shard {left} was split or merged meanwhile", hint="Try again.")
        await self._order(left, Absorb(clearing, high.span, True, ()))
        await self._order(left, BeginMerge(attempt))
        await self._attempt(replace(row_of(high), heir=left), partial(self._absorb, low, high, attempt, should_abort))

    async def _absorb(
        self, left: ShardDescriptor, right: ShardDescriptor, attempt: int, should_abort: Callable[[ShardId], bool]
    ) -> ShardDescriptor:
        page, until = None, self._client.now() + PATIENCE_SECONDS
        try:
            while not (page := await self._copy(left.id, right.id, attempt, page, is_sealed=False)).is_complete:
                if self._client.now() > until and (should_abort(left.id) or should_abort(right.id)):
                    raise ConsensusError(f"shard {left.id} or {right.id} needs a repair or room", hint="Try again.")
            merge = await self.ask(right.id, SEAL, (right.id, attempt, left.epoch + 1))
            await self._copy_rest(left.id, right.id, attempt, page)
        except DatabaseError:  # no Merge was sent, so unseal without waiting for the left shard
            await self._unseal(right.id, await self._stored.attempt())
            raise
        return await self._order(left.id, merge)

    async def _copy_rest(self, left: ShardId, right: ShardId, attempt: int, page: Page) -> None:
        try:
            async with asyncio.timeout(SEALED_SECONDS):
                while not (page := await self._copy(left, right, attempt, page, is_sealed=True)).is_complete:
                    continue
        except TimeoutError:
            raise ConsensusError(f"copying shard {right} takes too long", hint="Try again in a moment.") from None

    async def _copy(self, left: ShardId, right: ShardId, attempt: int, last: Page | None, *, is_sealed: bool) -> Page:
        """Copy the page after `last` into the left shard, and return it."""
        page = await self.ask(right, COPY, (right, attempt, 1 if last is None else last.part.number + 1, is_sealed))
        if last is not None and page.since != last.since:
            raise ConsensusError(f"the copy of shard {right} has restarted", hint="Try again.")
        await self.ask(left, ABSORB, (left, page.part))
        return page


def _concerned(row: ShardRow) -> tuple[ShardId, ShardId]:
    """The two shards of an unresolved split or merge."""
    return row.id, row.heir if row.merging else row.parent
