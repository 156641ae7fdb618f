"""Tracks the intents, or uncommitted writes, that a large transaction stores in its shards before COMMIT.

    buffer in memory -> exceed `sql.transaction_stream_size` -> Stream to each shard -> COMMIT prewrites them all

Other transactions ignore these intents until they are prewritten, and the row locks exclude other writers. The
transaction itself reads them back from the leaders. The intents survive a change of leader as the locks do: the new
leader asks every process which of its transactions are using the shard (a *lock reclaim*).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, takes_long
from shardforge.shard.calls.commits import Stream
from shardforge.shard.calls.locks import NO_LOCKS
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Intents, IntentsIn, IntentsOn
from shardforge.shard.client.client import Shard, ShardClient, ask_all
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.state.command import KeyValue
from shardforge.shard.state.weights import chunks
from shardforge.txn.bulk.loaded import UNREAD, Source

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

WRITES_A_CALL: Final = limits.declare(__name__, "WRITES_A_CALL", 1_000, small=5)
"""Maximum writes in one `Stream` call. Applying this many takes a few milliseconds."""
CALLS_IN_FLIGHT: Final = 2
"""Maximum calls in flight, which limits how long other commands queue behind one transaction in a shard's log."""
UNWRITTEN_MAX: Final = limits.declare(__name__, "UNWRITTEN_MAX", 20_000, small=5)


class Streamed:
    """The streamed intents and bulk-loaded keys of one transaction."""

    def __init__(self, client: ShardClient, anchor: bytes) -> None:
        self.anchor = anchor
        """The key next to which the commit record will be stored."""
        self.keys: KeyTable[bool] = KeyTable()
        """Maps each streamed key to True if it has a row, or to False if it was deleted."""
        self.spans = KeySpans()
        """Spans that cover the intents that escalation removed from `keys`.

        Only the leaders know which keys in these spans have an intent.
        """
        self._without_intent: set[bytes] = set()
        """A cache of keys within `spans` that are known to have no intent."""
        self.loaded: KeyTable[None] = KeyTable()
        """The keys of the rows that are written as files at commit (`loaded`)."""
        self.source: Source | None = None
        """The component that holds the loaded rows, or None if no rows were loaded."""
        self.stagings = 0
        """The number of times that the files of the loaded rows have been written."""
        self.shards: dict[Shard, Timestamp] = {}
        """The shards that have intents or loaded keys, in the same form as `RowLocks.shards`."""
        self.replicated: set[int] = set()
        """The replicated tables that were written. COMMIT needs them even if escalation has dropped the keys."""
        self._client = client

    def may_have(self, key: bytes) -> bool:
        """Whether the key may have a write that is no longer buffered. `values` gives the exact answer."""
        return key in self.keys or key in self.loaded or (key not in self._without_intent and self.spans.covers(key))

    def may_have_any(self, keys: Sequence[bytes]) -> bool:
        """Whether `may_have` might be true for any of the keys."""
        if self.keys.has_any(keys) or self.loaded.has_any(keys):
            return True
        return self.spans.first_in(min(keys), max(keys) + b"\x00") is not None and any(map(self.may_have, keys))

    def forget_keys(self) -> None:
        """Replace the keys of the intents with covering spans. May yield."""
        self.spans.add(self.keys)
        self.keys.clear()
        self._without_intent.clear()

    async def add(self, transaction: Transaction, writes: Sequence[KeyValue]) -> None:
        """Stream the writes as intents. May yield. Raises 57P03, 53100 and 40001.

        The writes must be in key order. The engine applies them fastest that way, and each shard's writes are
        contiguous.
        """
        sent = 0
        while sent < len(writes):
            upcoming = writes[sent : sent + CALLS_IN_FLIGHT * WRITES_A_CALL]
            shard, _, end = self._client.router.part(upcoming[0][0], upcoming[-1][0] + b"\x00")
            in_shard = upcoming[: bisect_left(upcoming, end, key=itemgetter(0))]
            batches = (in_shard[start : start + WRITES_A_CALL] for start in range(0, len(in_shard), WRITES_A_CALL))
            pieces = list(islice(chain.from_iterable(map(chunks, batches)), CALLS_IN_FLIGHT))
            self.replicated.update(transaction.coordinator.replicated.tables_of(map(itemgetter(0), chain(*pieces))))
            if await self.send(transaction, shard, pieces):
                sent += sum(map(len, pieces))

    async def retract(self, transaction: Transaction, keys: Sequence[bytes]) -> None:
        """Remove any intents of the transaction on a few keys. Raises the same errors as `add`."""
        remaining = keys
        while remaining:
            shard = self._client.router.shard_of(remaining[0])
            span = shard.descriptor.span
            if await self.send(transaction, shard, [()], retracted=[key for key in remaining if key in span]):
                remaining = [key for key in remaining if key not in span]
        for key in keys:
            self.keys.pop(key)

    async def send(
        self,
        transaction: Transaction,
        shard: Shard,
        pieces: Sequence[Sequence[KeyValue]],
        loaded: Sequence[bytes] = (),
        retracted: Sequence[bytes] = (),
    ) -> bool:
        """Stream batches of writes to a shard in parallel. Return False if its leader has changed."""
        locks = transaction.row_locks
        await locks.returned()
        locks.enter(transaction, shard)
        self.shards[shard], step = NO_LOCKS, locks.next_step()
        locks.abandoned = True  # the statement may be cancelled during these calls
        calls = [(shard, Stream(transaction.id, step, self.anchor, piece, loaded, retracted)) for piece in pieces]
        responses = await ask_all(calls)
        for granted in responses:
            if granted is not None:
                locks.enter(transaction, shard, granted.lock_epoch)
        return None not in responses

    async def values_in(
        self, transaction: Transaction, shard: Shard, start: bytes, end: bytes, *, reverse: bool
    ) -> Intents:
        """Return the transaction's intents in the leading part of a span in one shard. Raises as `Shard.ask` does."""
        lock_epoch = transaction.row_locks.lock_epoch_in(shard.descriptor.span)
        found: Intents = await shard.ask(IntentsIn(transaction.id, lock_epoch, start, end, reverse))
        return found

    async def values(self, transaction: Transaction, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Return the values of those keys that the transaction has written.

        Raises 40001 if a leader has dropped them.
        """
        found: dict[bytes, bytes | None] = {}
        remaining: list[bytes] = []
        if len(self._without_intent) > UNWRITTEN_MAX:
            self._without_intent.clear()
        for key in each(keys):
            if key in self.loaded or self.keys.get(key) is False:
                found[key] = UNREAD if key in self.loaded else None
            elif self.may_have(key):
                remaining.append(key)
        while remaining:
            takes_long()
            shard = self._client.router.shard_of(remaining[0])
            span = shard.descriptor.span
            in_shard = [key for key in remaining if key in span]
            lock_epoch = transaction.row_locks.lock_epoch_in(span) if self.spans.bounds else None
            with suppress(MovedError):
                response = await shard.ask(IntentsOn(transaction.id, in_shard, lock_epoch))
                found.update(response.values)
                checked = set(response.values if lock_epoch is None else in_shard[: in_shard.index(response.end) + 1])
                self._without_intent |= checked - response.values.keys()
                remaining = [key for key in remaining if key not in checked]
        return found


async def load(coordinator: Coordinator, transaction: Transaction, keys: Sequence[bytes], source: Source) -> None:
    """Register new rows held by `source`, for COMMIT to write. Raises the errors of `Streamed.add`, and 53200."""
    coordinator.check_disk_space()
    transaction.writes.keep(keys)
    streamed = transaction.streamed = transaction.streamed or Streamed(coordinator.client, keys[0])
    streamed.source = source
    streamed.replicated.update(coordinator.replicated.tables_of(keys))
    streamed.loaded.set_all(keys, None)
    router = coordinator.router
    is_single_shard = router.shard_of(min(keys)) is router.shard_of(max(keys))
    for shard in dict.fromkeys(map(router.shard_of, keys[:1] if is_single_shard else keys)):
        if shard not in streamed.shards:
            await streamed.send(transaction, shard, [()])  # this keeps the shard from being split
