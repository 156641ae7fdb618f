"""The beginning of a leader term in a shard: what older ones still send is refused, and what they prepared is known.

A pending commit of an older leader term is gone with its leading node; its intents are in the shard. They become
pending commits with nobody to settle them (orphans), which the resolver does. Until then readers wait for them (rules
R2 and R5).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from itertools import chain

from shardforge.errors import ConsensusError
from shardforge.ports import Blocking
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import distinct
from shardforge.scheduler.yielding import each, preemptible, yield_now
from shardforge.shard.command import Begin, Collect, Intent, Outcome, Seal, decode_intent, file_name
from shardforge.shard.pending import Pending, PendingCommit
from shardforge.shard.replica import Replica
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.files import failure
from shardforge.storage.past_damage import read_past
from shardforge.storage.sst.writer import read_pairs
from shardforge.txn.participant import Participant
from shardforge.txn.reads import intents_in

INTENTS_A_TURN = 5_000

log = logging.getLogger("shardforge.store")


async def new_serving_term(meta: Replica) -> int:
    """The number of a leader term that begins now: the index of an entry of the meta shard's log, so each has its own.

    Raises: ConsensusError when the meta shard is not led here any more.
    """
    number: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def done(outcome: Outcome) -> None:
        if not number.done():
            number.set_result(meta.applied if outcome is Outcome.APPLIED else 0)

    meta.propose(Collect(()), done)
    if not await number:
        raise ConsensusError("the meta shard is not led here any more")
    return number.result()


async def begin_here(replica: Replica, serving_term: int) -> None:
    """Let a leader term begin in a shard that is led here. Raises ConsensusError when that is not so any more."""
    outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    replica.propose(Begin(serving_term), lambda found: None if outcome.done() else outcome.set_result(found))
    if await outcome is not Outcome.APPLIED:
        raise ConsensusError(f"shard {replica.id} is not led here any more")


async def unseal(participant: Participant, serving_term: int) -> None:
    """Let a shard be changed again that is not to become a part of another. Raises ConsensusError."""
    if await participant.ordered(Seal(serving_term, sealed=False)) is not Outcome.APPLIED:
        raise ConsensusError(f"shard {participant.replica.id} is not led as it was any more")


async def _intents(participant: Participant) -> AsyncGenerator[tuple[bytes, Intent], None]:
    """The intents of a shard; of a damaged one that no other node has, those that can be read."""
    span, members = participant.descriptor.span, participant.replica.members
    at = span.start
    try:
        async for key, intent in intents_in(participant, at, span.end):
            yield key, intent
            at = key + b"\x00"
    except DamageError as error:
        if len(members.voters) + len(members.learners) > 1:
            raise
        log.error("shard %d: intents may be lost: %s", participant.replica.id, error)
    else:
        return
    engine = participant.replica.engine
    while at < span.end:
        pairs, _, at = read_past(lambda start: mvcc.intents(engine, start, span.end), at, span.end, INTENTS_A_TURN)
        for key, data in pairs:
            yield key, decode_intent(data)


async def _keys_of_file(participant: Participant, blocking: Blocking, first: bytes, intent: Intent) -> list[bytes]:
    """The keys in a transaction's file. None unless it is whole: it is not committed then, and never will be.

    Raises: StorageError when there is no room to look into it.
    """
    name, pieces = file_name(first, intent.txn), []
    if participant.remote is None:
        engine = participant.replica.engine
        found = [mvcc.piece(engine, name, number) for number in range(intent.pieces)]
        pieces = [piece for piece in found if piece is not None]
    else:
        async for page in participant.remote.pages(*mvcc.pieces_named(name), 1):
            pieces += [piece for _, piece in page]
    if len(pieces) < intent.pieces:
        return []
    try:
        pairs = await blocking.run(lambda: read_pairs(b"".join(pieces)))
    except OSError as error:
        raise failure(error, "read a file of new rows") from error
    return [key[1:-8] for key, _ in pairs]


async def recover_commits(participant: Participant, blocking: Blocking) -> None:
    """Remember the transactions whose intents the shard holds. Nobody else writes any meanwhile.

    Of intents that were streamed the timestamp is not known here: it is above their floor.
    """
    await preemptible(_recover_commits(participant, blocking))


async def _recover_commits(participant: Participant, blocking: Blocking) -> None:
    participant.pending.clear()
    by_txn: dict[int, PendingCommit] = {}
    in_files: dict[int, list[bytes]] = {}
    seen = 0
    async for key, intent in _intents(participant):
        commit = by_txn.get(intent.txn)
        if commit is None:
            commit = by_txn[intent.txn] = PendingCommit(intent.txn, intent.floor, [])
            commit.anchor, commit.orphan = intent.anchor, True
        assert isinstance(commit.keys, list)
        commit.keys.append(key)
        if intent.pieces:
            commit.files = (*commit.files, key)
            in_files.setdefault(intent.txn, []).extend(await _keys_of_file(participant, blocking, key, intent))
        commit.timestamp = max(commit.timestamp, intent.timestamp)
        seen += 1
        if seen % INTENTS_A_TURN == 0:
            await yield_now()
    for txn, keys in in_files.items():
        by_txn[txn].keys = _with_files(by_txn[txn].keys, keys)
    for commit in by_txn.values():
        await _add(participant.pending, commit)


def _with_files(intents: Sequence[bytes], in_files: Sequence[bytes]) -> list[bytes]:
    return distinct(Pile(chain(each(intents), each(in_files))))


async def _add(pending: Pending, commit: PendingCommit) -> None:
    pending.open(commit)
    for start in range(0, len(commit.keys), INTENTS_A_TURN):
        if start:
            await yield_now()
        added = pending.extend(commit, commit.keys[start : start + INTENTS_A_TURN])
        assert added or pending.commits.get(commit.txn) is not commit, "a key has one intent"
