"""Handles the calls that read a shard's changes between two timestamps, for change feeds and incremental backups.

`storage/changes.py` finds the changed keys. Its readers are expensive to build, so the leader caches a few.

`VersionsIn` is rejected if deletions in its time range may have been garbage-collected. `ReadChangedPortion` has no
such check: a backup holds a protected timestamp, which retains the deletions that it needs (`txn/feeds/history.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from shardforge import limits
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import run_preemptible, yield_point
from shardforge.shard.calls.feeds import AskMark, CheckMark, Marked, Versions, VersionsIn
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.calls.reads import Close
from shardforge.shard.calls.stored import Portion, ReadChangedPortion
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.reads import close
from shardforge.shard.replica.reader import too_old
from shardforge.shard.state import terms
from shardforge.storage import mvcc
from shardforge.storage.changes import ChangeReader

READERS_MAX: Final = limits.declare(__name__, "READERS_MAX", 8, small=1)
READER_SECONDS: Final = limits.declare(__name__, "READER_SECONDS", 10.0, small=0.01)
"""How long an unused `ChangeReader` stays cached.

A reader holds the changed keys that it has loaded, which the reads of a hashed table need repeatedly.
"""
_SAMPLED_VERSIONS: Final = 4096
_RESERVED_US: Final = 60_000_000
"""No stored version is this far ahead of the oracle. A load reserves a timestamp only a few seconds ahead."""


async def versions_in(leader: Leader, call: VersionsIn) -> Versions:
    """List the applied versions in a span and time range. Raises 72000 if some may have been garbage-collected."""
    _check_kept(leader, call.after)
    found, resume = await _read(
        leader, call, lambda one: one.versions(call.start, call.end, call.until, call.count_max)
    )
    _check_kept(leader, call.after)
    return Versions(found, resume)


def _check_kept(leader: Leader, after: Timestamp) -> None:
    leader.check()
    if after < leader.machine.collected:
        raise too_old()


async def read_changed_portion(leader: Leader, call: ReadChangedPortion) -> Portion:
    """Read the key-value pairs of the keys that may have changed."""
    pairs, more = await _read(leader, call, lambda one: mvcc.portion(one.pairs(call.start, call.end), call.count_max))
    return Portion(pairs, more)


async def _read[T](leader: Leader, call: VersionsIn | ReadChangedPortion, read: Callable[[ChangeReader], T]) -> T:
    try:
        found = await run_preemptible(read, await _reader(leader, call.after, call.until))
    except StorageError:
        leader.check()  # if the replica was removed, the caller retries at the next leader
        raise
    leader.check()  # a split may have moved keys to another shard
    return found


async def _reader(leader: Leader, after: Timestamp, until: Timestamp) -> ChangeReader:
    """Return a reader that covers all applied commits up to `until`."""
    async with leader.reading_notes:
        leader.check()
        readers, notes = leader.change_readers, leader.machine.notes
        cache_key = after, until, leader.closed_below(until)  # after a merge, the caller may have closed only one half
        if cache_key not in readers:
            if notes.is_floor_unknown():  # the data was written by an earlier release
                notes.bound(await leader.oracle.next() + _RESERVED_US)
            if len(readers) >= READERS_MAX:
                del readers[next(iter(readers))]
            readers[cache_key] = await run_preemptible(ChangeReader, leader.engine, notes, after)
            leader.check()
            _ = leader.tasks.spawn(_forget(leader, cache_key))
        return readers[cache_key]


async def _forget(leader: Leader, cache_key: tuple[int, ...]) -> None:
    readers, uses = leader.change_readers, -1
    while cache_key in readers and readers[cache_key].uses != uses:
        uses = readers[cache_key].uses
        await leader.clock.sleep(READER_SECONDS)
    readers.pop(cache_key, None)


async def ask_mark(leader: Leader, call: AskMark) -> Marked:
    """Return a position in the log history (a *mark*) after all commits to the call's spans up to its timestamp."""
    await close(leader, Close(call.timestamp, wait=True, spans=call.spans))
    leader.check()
    return Marked(terms.mark_of(leader.engine, leader.machine.state))


async def check_mark(leader: Leader, call: CheckMark) -> Done:
    """Raise 72000 unless the shard's history includes the mark and all later changes to the spans are retained."""
    _check_kept(leader, call.timestamp)
    if not terms.has_passed(leader.engine, leader.machine.state, call.mark):
        raise too_old()
    # A purge leaves no tombstones, and a standby or a restore may reuse the same keys.
    if call.timestamp < leader.machine.gc_threshold and not await run_preemptible(_has_older_version, leader, call):
        raise too_old()
    return DONE


def _has_older_version(leader: Leader, call: CheckMark) -> bool:
    """Whether a version from before the timestamp exists, which proves that the spans were not purged. May yield."""
    for start, end in call.spans:
        leader.check()
        first = islice(leader.engine.keys(*mvcc.versions_of(start, end)), _SAMPLED_VERSIONS)
        if any(mvcc.seen_by(key, call.timestamp) for key in first):
            return True
        yield_point()
    return False


HANDLERS: Final = [
    VersionsIn.answered_by(versions_in),
    ReadChangedPortion.answered_by(read_changed_portion),
    AskMark.answered_by(ask_mark),
    CheckMark.answered_by(check_mark),
]
