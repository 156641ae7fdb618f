"""Rebuilds a new leader's in-memory state from the shard's engine, before it serves (`reclaim`).

An *intent* is a stored provisional write. Each transaction with intents gets a pending commit again, so that readers
wait for its outcome (rules R2, R5). The *receipts*, which are the stored results of single-row transactions, are loaded
too.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain

from shardforge import limits
from shardforge.ids import META_SHARD
from shardforge.ports import Blocking
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import distinct
from shardforge.scheduler.yielding import each, yield_now
from shardforge.shard.leader.receipts import Receipts
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.pending import Pending, PendingCommit
from shardforge.shard.replica.reader import ShardReader
from shardforge.shard.state.command import Intent, decode_intent, file_name
from shardforge.shard.state.parcels import parcels_in, readable_parcels
from shardforge.shard.state.weights import DENSE
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Sparse
from shardforge.storage.files import failure
from shardforge.storage.past_damage import read_past
from shardforge.storage.sst.writer import read_pairs

INTENTS_A_TURN = limits.declare(__name__, "INTENTS_A_TURN", 2_000, small=2)
LISTED_MAX = DENSE
"""Beyond this many intents per transaction, only their spans are kept. Only streaming transactions exceed it."""

log = logging.getLogger("shardforge.store")


def readable_intents(shard: ShardReader, at: bytes, end: bytes) -> Iterator[tuple[bytes, Intent]]:
    """Yield the intents in a span. If the shard is corrupt and has no other replica, skip the unreadable ones."""
    members, end = shard.replica.group.members, min(end, shard.descriptor.span.end)
    at = max(at, shard.descriptor.span.start)
    try:
        for key, intent in shard.intents(at, end):
            yield key, intent
            at = key + b"\x00"
    except DamageError as error:
        if len(members.voters) + len(members.learners) > 1:
            raise
        _note_lost_intents(shard, error)
    else:
        return
    engine = shard.machine.engine
    while at < end:
        pairs, _, at = read_past(lambda start: mvcc.intents(engine, start, end), at, end, INTENTS_A_TURN)
        for key, data in pairs:
            yield key, decode_intent(data)


def _note_lost_intents(shard: ShardReader, damage: DamageError) -> None:
    """Quarantine the shard, because a lost intent raises no read error, yet may belong to a committed transaction."""
    replica, read_only = shard.replica, shard.replica.files.kept
    log.error("shard %d: intents may be lost: %s", replica.id, damage)
    if replica.id == META_SHARD or replica.files.quarantine or (read_only is not None and read_only.is_accepted):
        return  # the catalog is rebuilt from its backup copy
    replica.files.set_quarantine(f"it may have lost parts of multi-shard transactions: {damage.message}")


def recover_receipts(shard: ShardReader, receipts: Receipts) -> None:
    """Load the receipts of earlier leaders. A corrupt shard with no other replica continues without them. May yield."""
    try:
        receipts.inherit(mvcc.receipts(Sparse(shard.engine)))
    except DamageError:
        if not shard.replica.group.only_copy:
            raise
        receipts.whole = False


async def _keys_of_file(shard: ShardReader, blocking: Blocking, first: bytes, intent: Intent) -> list[bytes]:
    """Return the keys in a transaction's file, or [] if the file is incomplete and so can never commit.

    Raises: StorageError if there is no disk space to inspect the file.
    """
    found = [mvcc.piece(shard.engine, file_name(first, intent.txn), number) for number in range(intent.pieces)]
    pieces = [piece for piece in found if piece is not None]
    if len(pieces) < intent.pieces:
        return []
    try:
        pairs = await blocking.run(lambda: read_pairs(b"".join(pieces)))
    except OSError as error:
        raise failure(error, "read a file of new rows") from error
    return [key[1:-8] for key, _ in pairs]


async def recover_pending(shard: ShardReader, blocking: Blocking) -> None:
    """Create pending commits from the shard's intents. No intents are written concurrently. May yield."""
    shard.pending.clear()
    by_txn: dict[int, PendingCommit] = {}
    in_files: dict[int, list[bytes]] = {}
    for seen, (key, intent) in enumerate(readable_intents(shard, *shard.descriptor.span.bounds), 1):
        commit = by_txn.get(intent.txn)
        if commit is None:
            commit = by_txn[intent.txn] = PendingCommit(intent.txn, intent.floor, [])
            commit.prepare(intent.anchor)
        assert isinstance(commit.keys, list)
        commit.keys.append(key)
        if len(commit.keys) > LISTED_MAX:
            _keep_only_spans(commit)
        if intent.pieces:
            commit.files = (*commit.files, key)
            in_files.setdefault(intent.txn, []).extend(await _keys_of_file(shard, blocking, key, intent))
        commit.timestamp = max(commit.timestamp, intent.timestamp)
        if seen % INTENTS_A_TURN == 0:
            await yield_now()
    for commit in by_txn.values():
        if commit.spans is not None:
            _keep_only_spans(commit)
    for txn, keys in in_files.items():
        by_txn[txn].keys = _with_files(by_txn[txn].keys, keys)
    for commit in [*by_txn.values(), *_commits_of_parcels(shard)]:
        await add_in_steps(shard.pending, commit)
    if shard.replica.files.has_unstored_quarantine:
        with suppress(OSError):  # the next start detects the corruption again
            await blocking.run(shard.replica.files.store_quarantine)


def _commits_of_parcels(shard: ShardReader) -> list[PendingCommit]:
    try:
        parcels = parcels_in(Sparse(shard.engine))
    except DamageError as error:
        if not shard.replica.group.only_copy:
            raise
        _note_lost_intents(shard, error)
        parcels = readable_parcels(shard.engine)
    commits = [PendingCommit(one.txn, one.floor, [key for key, _ in one.writes]) for one in parcels]
    for commit, parcel in zip(commits, parcels, strict=True):
        commit.prepare(parcel.anchor)
        commit.values = dict(parcel.writes)
    return commits


def _keep_only_spans(commit: PendingCommit) -> None:
    commit.spans = commit.spans or KeySpans()
    commit.spans.add(commit.keys)
    commit.keys = commit.intents = []


def _with_files(intents: Sequence[bytes], in_files: Sequence[bytes]) -> list[bytes]:
    return distinct(Pile(chain(each(intents), each(in_files))))


async def add_in_steps(pending: Pending, commit: PendingCommit) -> bool:
    """Add a pending commit with many keys, yielding as needed. Return False if another undecided commit has a key."""
    pending.open(commit)
    for start in range(0, len(commit.keys), INTENTS_A_TURN):
        if start:
            await yield_now()
        if not pending.extend(commit, commit.keys[start : start + INTENTS_A_TURN]):
            return False
    return True
