"""A large transaction writes intents in its shards, long before its COMMIT.

    written in memory -> more than `sql.transaction_stream_size` -> Stream to each shard -> COMMIT prewrites them all

Nobody sees them before they are prewritten, and the row locks keep writers away. The transaction itself reads them back
from the leaders. They outlive a leader as its locks do, by the reclaim. With a savepoint set nothing is streamed
before COMMIT, as it may be wanted back.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from shardforge.ids import Timestamp
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, parts
from shardforge.shard.client import Shard, ShardClient, ask_all
from shardforge.shard.command import KeyValue
from shardforge.shard.descriptor import META_START
from shardforge.shard.leader.messages import NO_LOCKS, Intents, IntentsIn, IntentsOn, MovedError, Stream
from shardforge.shard.weights import chunks
from shardforge.txn.bulk.loaded import UNREAD, Source

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

WRITES_A_CALL: Final = 1_000
"""Applying so many takes a few milliseconds."""
CALLS_UNDER_WAY: Final = 2
"""More commands of one transaction than that do not stand before others' in a shard's log."""


class Streamed:
    """The intents of one transaction."""

    def __init__(self, client: ShardClient, anchor: bytes) -> None:
        self.anchor = anchor
        """Where the transaction's record will be."""
        self.keys: KeyTable[bool] = KeyTable()
        """Whether the row is there after the transaction; false: deleted."""
        self.loaded: KeyTable[None] = KeyTable()
        """The keys of rows that come in files, made when it commits (`loaded`)."""
        self.source: Source | None = None
        """The holder of the loaded rows."""
        self.stagings = 0
        """How often their files have been made."""
        self.shards: dict[Shard, Timestamp] = {}
        """The shards that have some of either, as in `RowLocks`."""
        self._client = client

    def wrote(self, key: bytes) -> bool:
        """Whether the key is written by what is not in memory any more."""
        return key in self.keys or key in self.loaded

    async def add(self, transaction: Transaction, writes: Sequence[KeyValue]) -> None:
        """Make the writes intents. It yields. Raises 57P03, 53100, 40001."""
        while writes:
            shards: defaultdict[Shard, list[KeyValue]] = defaultdict(Pile)
            for write in each(writes):
                shards[self._client.router.shard_of(write[0])].append(write)
            writes = Pile()
            for shard, found in shards.items():
                cuts = (found[start : start + WRITES_A_CALL] for start in range(0, len(found), WRITES_A_CALL))
                pieces = chain.from_iterable(map(chunks, cuts))
                while some := list(islice(pieces, CALLS_UNDER_WAY)):
                    if not await self.send(transaction, shard, some):
                        writes.extend(chain.from_iterable(some))

    async def send(
        self, transaction: Transaction, shard: Shard, pieces: Sequence[Sequence[KeyValue]], loaded: Sequence[bytes] = ()
    ) -> bool:
        """Stream pieces to a shard at once. False: it has another leader by now."""
        locks = transaction.row_locks
        await locks.returned()
        locks.enter(transaction, shard)
        self.shards[shard], step = NO_LOCKS, locks.next_step()
        locks.abandoned = True  # the statement may be cancelled amid this
        answers = await ask_all([(shard, Stream(transaction.id, step, self.anchor, piece, loaded)) for piece in pieces])
        for granted in answers:
            if granted is not None:
                locks.enter(transaction, shard, granted.lock_epoch)
        return None not in answers

    async def values_in(
        self, transaction: Transaction, shard: Shard, start: bytes, end: bytes, *, reverse: bool
    ) -> Intents:
        """Its intents in the first part of a shard's span. Raises: as `Shard.ask`."""
        lock_epoch = transaction.row_locks.lock_epoch_in(shard.descriptor.span)
        found: Intents = await shard.ask(IntentsIn(transaction.id, lock_epoch, start, end, reverse))
        return found

    async def values(self, transaction: Transaction, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values that were written to keys. Raises 40001 where a leader has taken them back."""
        found: dict[bytes, bytes | None] = {key: UNREAD for key in keys if key in self.loaded}
        while left := [key for key in keys if key not in found and self.keys[key]]:
            shard = self._client.router.shard_of(left[0])
            some = [key for key in left if key in shard.descriptor.span]
            with suppress(MovedError):
                found.update((await shard.ask(IntentsOn(transaction.id, some))).values)
        return [found.get(key) for key in keys]


async def load(coordinator: Coordinator, transaction: Transaction, keys: Sequence[bytes], source: Source) -> None:
    """Let rows with new keys, which `source` has, be written by COMMIT. Raises as `Streamed.add`, and 53200."""
    coordinator.check_room()
    transaction.writes.keep(keys)
    streamed = transaction.streamed = transaction.streamed or Streamed(coordinator.client, keys[0])
    streamed.source = source
    streamed.loaded.set_all(keys, None)
    router = coordinator.router
    one = router.shard_of(min(keys)) is router.shard_of(max(keys))
    for shard in dict.fromkeys(map(router.shard_of, keys[:1] if one else keys)):
        if shard not in streamed.shards:
            await streamed.send(transaction, shard, [()])  # it is not split from now on


async def stream(coordinator: Coordinator, transaction: Transaction, *, everything: bool = False) -> None:
    """Let what the transaction has written so far be intents; its rows of the catalog only with `everything`.

    Raises as `Streamed.add`: the transaction is to be rolled back then.
    """
    writes: list[KeyValue] = Pile()
    for some in transaction.writes.values.parts():
        writes.extend(write for write in each(some.items()) if everything or write[0] < META_START)
    if not writes:
        return
    streamed = transaction.streamed = transaction.streamed or Streamed(coordinator.client, writes[0][0])
    if everything:  # nothing is read any more
        await streamed.add(transaction, writes)
        return
    for hidden in transaction.writes.all_hidden():
        # Statements under way go on seeing what they saw: the intent that is about to be replaced, or none.
        for part in parts(writes):
            keys = [key for key, _ in part if key in hidden and hidden[key][0] is None]
            earlier = [key for key in keys if streamed.wrote(key)]
            values = dict(zip(earlier, await streamed.values(transaction, earlier), strict=True))
            for key in keys:
                hidden[key] = key in values, values.get(key)
    new: list[bytes] = Pile()
    for key, value in each(writes):
        if key not in streamed.keys:
            new.append(key)
        streamed.keys[key] = value is not None
    await streamed.add(transaction, writes)
    transaction.writes.became_intents(writes, new)
