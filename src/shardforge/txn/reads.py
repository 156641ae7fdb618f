"""Reading a transaction's view: a snapshot of the shards, with its own writes on top.

`settled_part` waits for the commits that a scan has to know, and collects what is committed but not yet resolved.
`ReadSet` remembers what a serializable transaction has seen, absent keys included, for rule R3.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from shardforge.errors import ConsensusError
from shardforge.ids import INFINITY, Timestamp, TxnId
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import preemptible
from shardforge.shard.command import Intent, decode_intent, intent_at
from shardforge.shard.pending import PendingCommit
from shardforge.shard.remote.replica import StaleSpanError
from shardforge.shard.router import Router
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Sparse
from shardforge.storage.newest_cache import Entry
from shardforge.storage.rocksdb.large_values import is_stub
from shardforge.txn.participant import Participant

CHUNK_MIN = 64
CHUNK_MAX = 1024
INTENTS_MAX = 1024
"""A scan looks at so many intents together."""
INTENTS_A_PAGE = 2000

Chunk = list[tuple[bytes, bytes]]


class ReadSet:
    """Keys and spans that were read. A span's bounds grow as its scan goes on."""

    __slots__ = ("keys", "spans")

    def __init__(self) -> None:
        self.keys: KeyTable[None] = KeyTable()
        self.spans: list[list[bytes]] = []

    def open_span(self, start: bytes, end: bytes, *, reverse: bool) -> list[bytes]:
        """A span of which nothing has been read yet."""
        span = [end, end] if reverse else [start, start]
        self.spans.append(span)
        return span


async def settled(
    router: Router[Participant], key: bytes, timestamp: Timestamp
) -> tuple[Participant, PendingCommit | None]:
    """Wait until no open pending commit hides `key` from a reader at `timestamp`.

    The shard, and the committed pending commit, if any.
    """
    while True:
        participant = router.shard_of(key)
        if not participant.term:
            await begun(participant)
            continue
        commit = participant.visible(key, timestamp)
        if commit is None or commit.committed:
            return participant, commit
        await wait_for(commit)


async def begun(participant: Participant) -> None:
    """Return when the shard is served, or it is worth looking up again. Raises ConsensusError 57P03."""
    remote = participant.remote
    if remote is None or participant.closed:
        participant.check_serving()
    else:
        await remote.begun()


async def wait_for(commit: PendingCommit) -> None:
    """Return when the pending commit is settled one way or the other, or refuse if nobody can settle it."""
    if commit.stranded:
        raise ConsensusError(
            "the outcome of a transaction on this row is not known",
            hint="A shard of this node stopped after an error; see the system log.",
        )
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    commit.when_settled(lambda: None if future.done() else future.set_result(None))
    await future


async def newest_settled(router: Router[Participant], key: bytes) -> Entry:
    """The newest committed version of `key`, whatever it takes to know it."""
    while True:
        participant, commit = await settled(router, key, INFINITY)
        try:
            if commit is not None:
                found = await committed_by(participant, commit, key)
                if found is not None:
                    return found
            return await participant.newest_of(key)
        except StaleSpanError:
            await moved(participant)
        except DamageError as damage:
            await participant.replaced(damage)


async def read_settled(router: Router[Participant], key: bytes, timestamp: Timestamp) -> bytes | None:
    """The value of `key` at `timestamp`, whatever it takes to know it."""
    while True:
        participant, commit = await settled(router, key, timestamp)
        try:
            if commit is not None:
                found = await committed_by(participant, commit, key)
                if found is not None:
                    return found[1]
            return await participant.read(key, timestamp)
        except StaleSpanError:
            await moved(participant)
        except DamageError as damage:
            await participant.replaced(damage)


async def committed_by(participant: Participant, commit: PendingCommit, key: bytes) -> Entry | None:
    """A committed transaction's write that is not applied yet; None when the engine's versions include it by now."""
    if commit.values is not None:
        return commit.timestamp, commit.values[key]
    intent = await participant.intent(key)
    return None if intent is None or intent.txn != commit.txn else (commit.timestamp, intent.value)


async def intent_on(router: Router[Participant], key: bytes) -> Intent | None:
    """The intent on a key."""
    while True:
        participant = router.shard_of(key)
        try:
            return await participant.intent(key)
        except StaleSpanError:
            await moved(participant)
        except DamageError as damage:
            await participant.replaced(damage)


async def intents_in(
    participant: Participant, start: bytes, end: bytes, *, reverse: bool = False
) -> AsyncGenerator[tuple[bytes, Intent], None]:
    """The intents of a span in key order, or against it. Others may run meanwhile."""
    if participant.remote is None:
        engine = participant.replica.engine
        for key, data in mvcc.intents(Sparse(engine), start, end, reverse=reverse):
            intent = intent_at(engine, key) if is_stub(data) else decode_intent(data)
            if intent is not None:  # else it has just become a version
                yield key, intent
        return
    low, high = b"i" + start, b"i" + end
    if reverse:
        for key, data in reversed(await participant.remote.pairs(low, high)):
            yield key[1:], decode_intent(data)
        return
    async for page in participant.remote.pages(low, high, INTENTS_A_PAGE):
        for key, data in page:
            yield key[1:], decode_intent(data)


async def moved(participant: Participant) -> None:
    """Return when a remote shard, which is not what it was thought to be, is worth looking up again."""
    assert participant.remote is not None, "it is led by another node"
    await participant.remote.moved()


async def settled_part(
    router: Router[Participant],
    start: bytes,
    end: bytes,
    timestamp: Timestamp,
    *,
    reverse: bool,
    own: TxnId | None = None,
) -> tuple[Participant, bytes, bytes, dict[bytes, bytes | None]]:
    """Wait until no open pending commit hides anything of the first part of a span (the last one in reverse).

    The part's shard and bounds, and what is committed there and not in the engine yet. The intents of `own` count too.
    """
    while True:
        participant, low, high = router.part(start, end, reverse=reverse)
        overlay: dict[bytes, bytes | None] = {}
        if not participant.term:
            await begun(participant)
            continue
        if not participant.pending.commits and own is None:
            return participant, low, high, overlay
        commits = participant.pending.visible_in(low, high, timestamp)
        still_open = next((commit for commit in commits if not commit.committed), None)
        if still_open is not None:
            await wait_for(still_open)
            continue
        low, high = _cut_part(commits, low, high, reverse=reverse)
        owners = [commit.txn for commit in commits if commit.values is None]
        if own is not None:
            owners.append(own)
        intents: dict[TxnId, dict[bytes, bytes | None]] = {txn: {} for txn in owners}
        if owners:
            descriptor = participant.descriptor
            try:
                low, high = await preemptible(_add_intents(participant, low, high, intents, reverse=reverse))
            except StaleSpanError:
                await moved(participant)
                continue
            except DamageError as damage:
                await participant.replaced(damage)
                continue
            if participant.descriptor != descriptor or router.shard_of(low) is not participant:  # it moved meanwhile
                continue
        for commit in commits:
            values = commit.values
            if values is None:
                overlay.update(intents[commit.txn])
            else:
                overlay.update((key, values[key]) for key in commit.keys_in(low, high) if key in values)
        if own is not None:
            overlay.update(intents[own])
        return participant, low, high, overlay


def _cut_part(commits: Sequence[PendingCommit], low: bytes, high: bytes, *, reverse: bool) -> tuple[bytes, bytes]:
    """The bounds of the part in which none of the commits has more than so many keys."""
    for commit in commits:
        if not commit.places:
            low, high = commit.narrowed(low, high, INTENTS_MAX, reverse=reverse)
    return low, high


async def _add_intents(
    participant: Participant,
    low: bytes,
    high: bytes,
    found: dict[TxnId, dict[bytes, bytes | None]],
    *,
    reverse: bool,
) -> tuple[bytes, bytes]:
    """Add the intents of some transactions to `found`; the bounds of the part where these are all."""
    left = INTENTS_MAX  # those of other transactions count too: they take as long to read
    async with aclosing(intents_in(participant, low, high, reverse=reverse)) as intents:
        async for key, intent in intents:
            if intent.txn in found:
                found[intent.txn][key] = intent.value
            left -= 1
            if not left:
                return (key, high) if reverse else (low, key + b"\x00")
    return low, high
