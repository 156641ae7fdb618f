"""A large transaction writes intents in its shards, long before its COMMIT.

    written in memory -> more than `sql.transaction_stream_size` -> Prepare in each shard, without a timestamp ->
        COMMIT: pending commits on all keys, timestamp, validation, CommitRecord, Resolve          (`commit`)
        or not: Resolve them away                                                        (`take_back`)

Nobody sees them before COMMIT sets pending commits: readers heed pending commits, writers the row locks, which are held
all along. The transaction itself reads them back from the engine. What a lost coordinator leaves is an orphan as any
other: the resolver writes ABORTED at the anchor first (rule R5), so it cannot be committed any more.

They are named with the term in which they were ordered, and are good for nothing in another (rule R1): COMMIT refuses,
40001. So that this happens for failures only, a shard that holds such intents is not split, merged or handed over while
their transaction lives. With a savepoint set nothing is streamed, as it may be wanted back.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from shardforge.errors import serialization_failure
from shardforge.ids import META_SHARD, Timestamp, TxnId
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, parts
from shardforge.shard.command import KeyValue, Outcome, Prepare
from shardforge.shard.weights import chunks, size_of
from shardforge.txn.bulk.loaded import UNREAD, Source
from shardforge.txn.participant import Participant
from shardforge.txn.reads import intent_on
from shardforge.txn.resolution import resolved, unresolved_gone

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

PIECES_UNDER_WAY: Final = 2
"""More commands of one transaction than that do not stand before others' in a shard's log."""
KEYS_A_TURN: Final = 2_000
"""This many keys are taken back between two yields."""
WRITES_A_CUT: Final = 1_000
"""This many writes are cut into commands at a time. Applying them takes a few milliseconds."""


class Streamed:
    """The intents of one transaction that is not committing yet."""

    __slots__ = ("_under_way", "anchor", "files", "keys", "loaded", "order", "size", "source", "terms")

    def __init__(self, anchor: bytes) -> None:
        self.anchor = anchor
        """Where the transaction's record will be."""
        self.keys: KeyTable[bool] = KeyTable()
        """Whether the row is there after the transaction; false: deleted."""
        self.order: list[bytes] = Pile()
        """The same keys as they came, which is mostly as they lie in the engine."""
        self.size = 0
        """About how many bytes the intents have."""
        self.loaded: KeyTable[None] = KeyTable()
        """The keys of rows that come in files, made when it commits (`loaded`)."""
        self.source: Source | None = None
        """The holder of the loaded rows."""
        self.files: dict[Participant, list[bytes]] = {}
        """The first keys of the files that are intents by now."""
        self.terms: dict[Participant, int] = {}
        """The shards that hold intents, and the term in which each is led."""
        self._under_way: set[asyncio.Future[Outcome]] = set()

    async def add(self, coordinator: Coordinator, transaction: Transaction, writes: Sequence[KeyValue]) -> None:
        """Make the writes intents. Raises: 57P03; where that is refused, 53100 or 40001."""
        if coordinator.fences.up or coordinator.load_fences.up:
            await _unfenced(coordinator, keys_of(writes))
        shards = by_shard(coordinator, writes)
        self._enter(shards, transaction)
        for participant, found in shards.items():
            await unresolved_gone(participant, keys_of(found))
            term = self.terms[participant]
            for start in range(0, len(found), WRITES_A_CUT):
                for piece in chunks(found[start : start + WRITES_A_CUT]):
                    self.size += size_of(piece)
                    command = Prepare(transaction.id, Timestamp(0), transaction.floor, term, self.anchor, piece)
                    self._under_way.add(participant.ordered(command))
                    await self._at_most(coordinator, PIECES_UNDER_WAY - 1)
        await self._at_most(coordinator, 0)

    def _enter(self, shards: Collection[Participant], transaction: Transaction) -> None:
        """Keep the shards from being split from now on. To be called before anything is waited for."""
        for participant in shards:
            participant.check_serving()
            if self.terms.setdefault(participant, participant.term) != participant.term:
                raise serialization_failure()
            participant.streams.add(transaction.id)

    async def load(self, coordinator: Coordinator, transaction: Transaction, keys: Sequence[bytes]) -> None:
        """Take the keys of rows that `source` has. Raises as `add`."""
        await _unfenced(coordinator, keys)
        router = coordinator.router
        if router.shard_of(min(keys)) is router.shard_of(max(keys)):
            shards = {router.shard_of(keys[0]): keys}
        else:
            found = by_shard(coordinator, [(key, None) for key in keys])
            shards = {participant: [key for key, _ in writes] for participant, writes in found.items()}
        self._enter(shards.keys(), transaction)
        for participant, some in shards.items():
            await unresolved_gone(participant, some)
        self.loaded.set_all(keys, None)

    async def _at_most(self, coordinator: Coordinator, count: int) -> None:
        """Return when no more pieces than that are under way; who gives up waiting leaves them so. Raises 40001."""
        while len(self._under_way) > count:
            done, _ = await asyncio.wait(self._under_way, return_when=asyncio.FIRST_COMPLETED)
            self._under_way -= done
            if any(outcome.result() is not Outcome.APPLIED for outcome in done):
                coordinator.check_room()
                raise serialization_failure()

    def wrote(self, key: bytes) -> bool:
        """Whether the key is written by what is not in memory any more."""
        return key in self.keys or key in self.loaded

    def written(self, later: Collection[bytes]) -> Iterator[tuple[bytes, object]]:
        """The keys of all that, with None where one is deleted; without those that were written `later`."""
        for key in self.order:
            if key not in later:
                yield key, self.keys[key] or None
        for key in self.loaded:
            yield key, True

    async def value(self, coordinator: Coordinator, txn: TxnId, key: bytes) -> bytes | None:
        """The value that was written to a key."""
        if key in self.loaded:
            return UNREAD
        if not self.keys[key]:
            return None
        found = await intent_on(coordinator.router, key)
        if found is None or found.txn != txn:
            raise serialization_failure()  # a leader that was lost meanwhile had them
        return found.value

    async def take_back(self, coordinator: Coordinator, transaction: Transaction) -> None:
        """Remove the intents: no record that commits them can be written any more.

        A shard that refuses has another leader, or will have: its intents are found when it is served again.
        """
        if self._under_way:
            await asyncio.wait(self._under_way)
        txn = transaction.id
        await asyncio.gather(*(resolved(shard, txn, Timestamp(0), found) for shard, found in self.files.items()))
        left = iter(self.order)
        while portion := list(islice(left, KEYS_A_TURN)):
            shards = by_shard(coordinator, [(key, None) for key in portion]).items()
            going = [resolved(shard, txn, Timestamp(0), [key for key, _ in found]) for shard, found in shards]
            await asyncio.gather(*going)
        for participant in coordinator.router.shards:
            commit = participant.pending.commits.get(txn)
            if commit is not None:  # found again by a leader since
                await resolved(participant, txn, Timestamp(0), commit.intents)


async def _unfenced(coordinator: Coordinator, keys: Sequence[bytes]) -> None:
    """Return when no shard of these keys is about to be split."""
    await coordinator.load_fences.passed(keys)
    await coordinator.fences.passed(keys)


def keys_of(writes: Sequence[KeyValue]) -> list[bytes]:
    """Their keys. Others run meanwhile, where they are many."""
    return Pile(map(itemgetter(0), each(writes)))


def by_shard(coordinator: Coordinator, writes: Sequence[KeyValue]) -> dict[Participant, list[KeyValue]]:
    """Each write to its shard, by the map of the moment when this returns."""
    router = coordinator.router
    while True:
        found: defaultdict[Participant, list[KeyValue]] = defaultdict(Pile)
        generation, shard_of = router.generation, router.shard_of
        for part in parts(writes):
            for write in part:
                found[shard_of(write[0])].append(write)
        if router.generation == generation:  # others may have run meanwhile
            return found


async def load(coordinator: Coordinator, transaction: Transaction, keys: Sequence[bytes], source: Source) -> None:
    """Let rows with new keys, which `source` has, be written by COMMIT. Raises as `Streamed.add`, and 53100, 53200."""
    coordinator.check_room()
    transaction.writes.keep(keys)
    if transaction.streamed is None:
        transaction.streamed = Streamed(keys[0])
        coordinator.streaming.add(transaction.id)
    transaction.streamed.source = source
    await transaction.streamed.load(coordinator, transaction, keys)


async def stream(coordinator: Coordinator, transaction: Transaction) -> None:
    """Let what the transaction has written so far be intents.

    Raises as `Streamed.add`: the transaction is to be rolled back then.
    """
    router = coordinator.router
    writes: list[KeyValue] = Pile()
    for some in transaction.writes.values.parts():
        writes.extend(write for write in each(some.items()) if router.shard_of(write[0]).replica.id != META_SHARD)
    if not writes:
        return
    streamed = transaction.streamed
    if streamed is None:
        streamed = transaction.streamed = Streamed(writes[0][0])
        coordinator.streaming.add(transaction.id)
    for hidden in transaction.writes.all_hidden():
        # Statements under way go on seeing what they saw: the intent that is about to be replaced, or none.
        for part in parts(writes):
            for key, _ in part:
                if key in hidden and hidden[key][0] is None:
                    earlier = streamed.wrote(key)
                    hidden[key] = earlier, await streamed.value(coordinator, transaction.id, key) if earlier else None
    known = streamed.keys
    new: list[bytes] = Pile()
    for part in parts(writes):
        for key, value in part:
            if key not in known:
                new.append(key)
                streamed.order.append(key)
            known[key] = value is not None
    await streamed.add(coordinator, transaction, writes)
    transaction.writes.became_intents(writes, new)
