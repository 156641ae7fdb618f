"""Handles the calls of large transactions and bulk loads, which send intents and files before COMMIT (`txn.bulk`).

A large transaction *streams* its writes to the shard as intents (provisional values) while it runs. Readers wait only
for keys that have a *pending commit*, the leader's in-memory entry for a commit in progress. Streamed intents have no
such entry, so readers neither see them nor wait for them. Row locks exclude other writers. At COMMIT, `prewrite_large`
adds the pending commit, and `order` proposes the commands that carry the files. Calls carry a *step*, a per-transaction
sequence number by which the leader rejects delayed calls.

Invariant: a key has at most one intent. An index entry has no lock of its own, so its next writer may arrive before the
previous writer's `Finish`. The next writer then waits in `way_cleared`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from shardforge import unpatched
from shardforge.errors import StorageError, serialization_failure
from shardforge.ids import INFINITY, Timestamp, TxnId
from shardforge.scheduler.chunks import Pile, sorted_keys
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.waiting import settle
from shardforge.scheduler.yielding import each, run_preemptible, yield_now
from shardforge.shard.calls.commits import Order, Prewrite, Stream, UndoPrewrite
from shardforge.shard.calls.locks import Granted
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.leader.endings import STEP
from shardforge.shard.leader.leader import Holder, Leader, lost_locks
from shardforge.shard.leader.pauses import POLL_SECONDS, wait_for_load_admission
from shardforge.shard.leader.recovery import add_in_steps
from shardforge.shard.locks.key_spans import INDEX_PREFIX_BYTES
from shardforge.shard.locks.pending import Pending, PendingCommit
from shardforge.shard.state.command import (
    Clear,
    Command,
    Commit,
    Ingest,
    Link,
    Outcome,
    Piece,
    Prepare,
    PrepareFile,
    Resolve,
    Soil,
)
from shardforge.shard.state.dirty_prefixes import common_prefix
from shardforge.shard.state.weights import size_of
from shardforge.storage import neighbours
from shardforge.storage.rocksdb.waits import rate_at

SAMPLED_VERSIONS: Final = 128
"""The number of versions sampled in a load's span to detect whether the load replaced any."""
CONFLICT_WAIT_SECONDS: Final = 10.0
"""How long a writer waits for another transaction's undecided commit. Only a commit that lost its locks is so slow."""


def are_keys_free(leader: Leader, holder: Holder, keys: Sequence[bytes], *, resolved: bool) -> bool:
    """Whether no other transaction can still commit the keys.

    With `resolved`, the keys must also be free of intents that are committed but not yet turned into versions.
    """
    return not leader.meets_stream(holder.txn, keys) and not _commit_in_way(leader.pending, holder.txn, keys, resolved)


def _commit_in_way(pending: Pending, txn: TxnId, keys: Sequence[bytes], resolved: bool) -> PendingCommit | None:
    commits = filter(None, map(pending.on, keys if pending.has_any(keys) else ()))
    return next((one for one in commits if one.txn != txn and (resolved or not one.committed)), None)


async def way_cleared(leader: Leader, holder: Holder, keys: Sequence[bytes], *, resolved: bool) -> None:
    """Wait until `are_keys_free` is true. Raises 40001 on timeout."""
    end = leader.now() + CONFLICT_WAIT_SECONDS
    while True:
        leader.check_holder(holder)
        if are_keys_free(leader, holder, keys, resolved=resolved):
            return
        other = _commit_in_way(leader.pending, holder.txn, keys, resolved)
        if leader.now() > end and (other is None or not other.ending):
            raise serialization_failure()
        leader.contended = True
        await (leader.clock.sleep(POLL_SECONDS) if other is None else leader.wait_for(other))


async def stream(leader: Leader, call: Stream) -> Granted:
    """Replicate intents once no other transaction can commit their keys. A late duplicate is rejected by its step."""
    txn, keys = call.txn, [key for key, _ in call.writes]
    holder = leader.holder(txn)
    holder.step = max(holder.step, call.step)
    await wait_for_load_admission(leader, txn)
    if holder.stream_step < call.step:  # a cancelled call may still be sending the fragments of a large value
        await leader.idle(txn)
    await way_cleared(leader, holder, [*keys, *call.loaded], resolved=True)
    if call.step < holder.step or txn in leader.pending.commits:
        raise lost_locks()
    holder.stream_step, leader.streams[txn], lock_epoch = call.step, holder, leader.lock_epoch
    if holder.streamed is None:
        holder.streamed = KeyTable()
    if call.loaded:
        holder.loaded = holder.loaded or KeyTable()
        holder.loaded.set_all(call.loaded, None)
    if keys:
        for key, value in call.writes:
            holder.streamed[key] = value is not None
        holder.streamed_bytes += size_of(call.writes)
        leader.counters.streamed_writes += len(keys)
        await _logged(
            leader, Prepare(txn, Timestamp(0), leader.oracle.last, leader.term, call.anchor, call.writes), holder
        )
    if call.retracted:
        await _logged(leader, Resolve(txn, Timestamp(0), call.retracted), holder)
        # Skip this for a duplicate call: a later step may have streamed the keys again, or `Finish` may be running.
        if holder.stream_step == call.step and leader.holders.get(txn) is holder:
            for key in call.retracted:
                holder.streamed.pop(key)
    return Granted(lock_epoch, ())


def _logged(leader: Leader, command: Command, holder: Holder) -> Awaitable[None]:
    """Like `Leader.log`, but safe to cancel."""
    holder.busy += 1
    applied: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def done(outcome: Outcome) -> None:
        holder.busy -= 1
        leader.changed.send()
        if outcome is Outcome.APPLIED:
            settle(applied, None)
        elif not applied.done():
            applied.set_exception(leader.failure(outcome))

    leader.propose(command, done)
    return applied


async def prewrite_large(leader: Leader, holder: Holder, call: Prewrite) -> Done:
    """Prewrite the streamed and loaded keys, yielding as needed.

    If there are none, the pending commit only holds back the closed timestamp.
    """
    await wait_for_load_admission(leader, holder.txn)
    await leader.idle(holder.txn)
    leader.check_holder(holder)
    existing = leader.pending.commits.get(holder.txn)
    if existing is not None:
        if existing.ending:
            raise lost_locks()
        return DONE
    leader.streams[holder.txn] = holder
    holder.busy += 1
    try:
        commit = await run_preemptible(_large_commit, holder)
        leader.check()
        commit.floor = max(call.floor, leader.oracle.last)
        if call.anchor:
            commit.prepare(call.anchor)
        if not await add_in_steps(leader.pending, commit):
            leader.check()
            raise serialization_failure()
    finally:
        holder.busy -= 1
        leader.changed.send()
    return DONE


def _large_commit(holder: Holder) -> PendingCommit:
    """Build the pending commit of a large transaction, presorted so that scans need not sort it. May yield."""
    if holder.written is not None:
        holder.written.add(holder.streamed or ())
    keys = sorted_keys((holder.streamed or ()) if holder.written is None else ())
    commit = PendingCommit(holder.txn, Timestamp(0), keys, keys if holder.loaded is None else None)
    commit.spans = holder.written
    if holder.loaded is not None:
        commit.keys = Pile(chain(each(keys), each(holder.loaded)))
        commit.places = {key[:INDEX_PREFIX_BYTES] for key in each(commit.keys)}
    commit.footprint()  # computed now, because later callers cannot yield
    return commit


async def undo_prewrite(leader: Leader, call: UndoPrewrite) -> Done:
    """Return a transaction to the streaming state once its commands are applied. Raises 40001 if it is ending."""
    holder = leader.holder(call.txn)
    await leader.idle(call.txn)
    leader.check_holder(holder)
    commit = leader.pending.commits.get(call.txn)
    if (
        call.step < holder.step
        or not leader.stands(call.txn, call.lock_epoch)
        or (commit is not None and commit.ending)
    ):
        raise lost_locks()
    holder.step = call.step
    if commit is not None:
        holder.busy += 1
        try:
            if commit.files:
                await leader.log(Link(call.txn, Timestamp(0), commit.files))
            await back_to_streaming(leader, holder, commit)
        finally:
            holder.busy -= 1
            leader.changed.send()
    return DONE


async def back_to_streaming(leader: Leader, holder: Holder, commit: PendingCommit) -> None:
    """Remove the pending commit of a transaction that has no timestamp yet, but keep its intents. May yield."""
    # A new leader knows the intents only through the pending commit.
    intents = commit.intents if holder.streamed is None else ()
    holder.written = commit.spans
    streamed = holder.streamed = holder.streamed or KeyTable()
    leader.streams[holder.txn] = holder
    for start in range(0, len(commit.keys), STEP):
        streamed.set_all([key for key in intents[start : start + STEP] if key not in commit.files], True)
        leader.pending.release(commit, commit.keys[start : start + STEP])
        await yield_now()
    leader.pending.close(commit)


def _sample_versions(leader: Leader, command: Ingest | Commit) -> dict[bytes, int]:
    """Sample the timestamps of keys that a load may overwrite: the first keys in its span, and its last key."""
    bounds = [command.first, command.last] if isinstance(command, Ingest) else [key for key, _ in command.writes]
    if not bounds:
        return {}
    found = neighbours.first_times(leader.engine, bounds[0], bounds[-1] + b"\x00", SAMPLED_VERSIONS)
    return found | neighbours.first_times(leader.engine, bounds[-1], bounds[-1] + b"\x00", 1)


async def _note_overwrites(leader: Leader, command: Ingest | Commit, before: dict[bytes, int]) -> None:
    """Schedule garbage collection if a load overwrote existing keys, as when it is retried after a leader change.

    Other loads overwrite nothing, even if their keys interleave with older ones, as the sorted runs of an index do. The
    span is marked dirty so that the garbage collector scans it. If the tenure ends before that, the call fails and the
    load is retried again.
    """
    leader.check()
    if any(leader.changed_at(key) > timestamp for key, timestamp in before.items()):
        leader.note_unqueued(leader.oracle.last)
        if isinstance(command, Ingest) and leader.machine.dirt.number:
            await leader.ordered(Soil([common_prefix(command.first, command.last)]))
            leader.check()


def _is_name_taken(leader: Leader, txn: TxnId, name: bytes) -> bool:
    """Whether another transaction is sending a file with this name, as when two nodes restore the same page."""
    return any(
        other.sending == name and other.txn != txn and name not in other.linked and other.txn in leader.pending.commits
        for other in leader.streams.values()
    )


async def order(leader: Leader, call: Order) -> Done:
    """Propose a command and wait until it is applied. A `Clear` first waits for the pending commits in its spans."""
    command: Any = call.command
    if isinstance(command, Clear):
        for start, end in command.spans:  # a commit that is resolved afterwards would leave rows behind
            while commits := leader.pending.visible_in(start, end, INFINITY):
                await leader.wait_for(commits[0])
    leader.check()
    present = _sample_versions(leader, command) if isinstance(command, Ingest | Commit) else {}
    holder = leader.holders.get(call.txn) or Holder(call.txn)
    if call.txn:
        commit = leader.pending.commits.get(call.txn)
        if commit is None or commit.ending or call.txn not in leader.holders or call.step < holder.step:
            raise lost_locks()
        if isinstance(command, (Piece, Ingest)) and command.first in holder.linked:
            return DONE  # a late duplicate piece would never be removed, and a second Ingest would find no pieces
        if isinstance(command, (Piece, Ingest)):
            if _is_name_taken(leader, call.txn, command.first):
                raise serialization_failure()  # the pieces of both would be ingested as one file
            holder.sending = command.first
        if isinstance(command, Ingest):
            holder.linked = (*holder.linked, command.first)
        if isinstance(command, PrepareFile) and command.first not in commit.files:
            commit.files = (*commit.files, command.first)
    try:
        await _logged(leader, replace(command, term=leader.term) if hasattr(command, "term") else command, holder)
    except StorageError:
        if isinstance(command, Ingest):
            holder.linked = ()
        raise
    if present:
        await _note_overwrites(leader, command, present)
    if isinstance(command, Piece):  # throttle only the load for compactions, not the shard's other writers
        await unpatched.sleep(len(command.data) / rate_at(leader.machine.figure("level0_files")))
    return DONE


HANDLERS: Final = [Stream.answered_by(stream), UndoPrewrite.answered_by(undo_prewrite), Order.answered_by(order)]
