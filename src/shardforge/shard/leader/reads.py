"""Handles the calls that read keys and spans at a shard's leader.

A *pending commit* is the leader's in-memory entry for a commit in progress. A reader waits for the pending commits on
its keys that may commit at or before its timestamp (rule R2). One check is enough, because a commit that becomes
pending after the call arrives gets a later timestamp. If a commit is decided but its writes are still stored as
provisional values (*intents*), the reader overlays them on the rows from the engine.

Small reads are answered synchronously. Large ones, and those that must wait, run in a task that yields.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, Bounds, Timestamp, TxnId
from shardforge.scheduler.fast_paths import failures
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import (
    ROWS,
    due,
    each,
    preemptible,
    run_or_decline,
    run_preemptible,
    yield_now,
    yield_point,
)
from shardforge.shard.calls.copies import AskReadIndex, ReadIndex
from shardforge.shard.calls.feeds import Changed, ReadChanges
from shardforge.shard.calls.lone_changes import DECLINED, ChangeDeclined, QueryRows, RunQuery
from shardforge.shard.calls.reads import (
    Close,
    ClosedAt,
    Found,
    Intents,
    IntentsIn,
    IntentsOn,
    ReadKeys,
    Salvaged,
    Scanned,
    ScanPastDamage,
    ScanSpans,
    Sieve,
)
from shardforge.shard.calls.stored import Describe, Description, Landmarks, LandmarksIn, Pairs, PairsIn
from shardforge.shard.copies.pending_keys import running
from shardforge.shard.leader.leader import Leader, lost_locks
from shardforge.shard.replica.reader import LargeRowError, ShardReader, overlaid, too_old
from shardforge.shard.state.command import KeyValue, intent_at
from shardforge.storage import mvcc, neighbours
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Pair, Walk
from shardforge.storage.files import off_loop
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap, read_past
from shardforge.storage.version_scan import Interleaved, VersionScan

ANSWER_BYTES: Final = limits.declare(__name__, "ANSWER_BYTES", 1 << 20, small=300)
"""A response is sent once its rows reach this size."""
RUN_KEYS_MIN: Final = limits.declare(__name__, "RUN_KEYS_MIN", 64, small=2)
"""With fewer keys than this, reads go through the cache of newest versions, where the next statement may find them."""
SMALL_PAGE_ROWS: Final = limits.declare(__name__, "SMALL_PAGE_ROWS", 256, small=3)
SIFTED_BYTES_MAX: Final = limits.declare(__name__, "SIFTED_BYTES_MAX", 4 << 20, small=500)
SIFTED_ROWS_MAX: Final = limits.declare(__name__, "SIFTED_ROWS_MAX", 2_048, small=6)
"""The maximum rows read for one response, which matters when a filter rejects most. That takes about 10 ms."""
INTENTS_MAX: Final = limits.declare(__name__, "INTENTS_MAX", 1024, small=2)
"""The maximum number of intents that a scan processes at a time."""

type Passes = Callable[[bytes, bytes], bool]
"""A filter that returns whether the row with this key and value should be sent. It never raises."""
type Query = Callable[[bytes], QueryRows | ChangeDeclined]
type RemoteFilters = Callable[[bytes], Passes]
"""Decodes a serialized filter. Raises DatabaseError."""
type Values = dict[bytes, bytes | None]

log = logging.getLogger("shardforge.shard")


def _admit(leader: Leader, timestamp: Timestamp) -> None:
    """Raise unless the shard retains all versions from `timestamp` on. Must be called again after yielding."""
    leader.check()
    leader.priority.reads += 1
    if timestamp < leader.machine.collected:
        raise too_old()
    if timestamp != INFINITY:
        leader.oracle.hear(timestamp)


def read_index(leader: Leader, call: AskReadIndex) -> ReadIndex:
    """Return the log index that a follower must apply to read at a timestamp, and send it the commit index.

    This does not wait for pending commits, but lists them in the response.
    """
    _admit(leader, call.timestamp)
    leader.replica.group.send_commit_index(call.owner)
    commits = [commit for commit in leader.pending.commits.values() if commit.hides_from(call.timestamp)]
    listed, footprints = running(commits, leader.pending)
    return ReadIndex(call.timestamp, leader.machine.applied, listed, footprints)


# ---- keys ----------------------------------------------------------------------------------------


async def version_of(leader: Leader, key: bytes, timestamp: Timestamp) -> Entry:
    """Return the committed version of a key at a timestamp, waiting for pending commits if necessary."""
    leader.check()
    commit = leader.pending.visible(key, timestamp)
    while commit is not None and not commit.committed:
        await leader.wait_for(commit)
        commit = leader.pending.visible(key, timestamp)
    if commit is not None:
        if commit.values is not None:
            return commit.timestamp, commit.values[key]
        intent = await run_preemptible(intent_at, leader.engine, key)
        leader.check()
        if intent is not None and intent.txn == commit.txn:  # otherwise it has been resolved into a version
            return commit.timestamp, intent.value
    return _small_version(leader, key, timestamp) or await leader.read_slowly(key, timestamp)


def _small_version(shard: ShardReader, key: bytes, timestamp: Timestamp) -> Entry | None:
    try:
        return shard.try_version(key, timestamp)
    except LargeRowError:
        return None


def newest_run(leader: Leader, keys: Sequence[bytes]) -> list[tuple[int, bytes]]:
    """Return the newest committed rows for the prefix of `keys` that can be read without waiting (rule R2)."""
    if leader.engine.has_large_values or leader.pending.has_any(keys):
        return []
    return neighbours.newest_rows(leader.engine, keys, ANSWER_BYTES)


def read_keys(leader: Leader, call: ReadKeys) -> Found | Coroutine[Any, Any, Found]:
    """Read a few keys, or a batch of newest rows, synchronously.

    Other large requests, large rows and keys with pending commits need a task.
    """
    _admit(leader, call.timestamp)
    if call.timestamp == INFINITY and len(call.keys) >= RUN_KEYS_MIN:
        rows = newest_run(leader, call.keys[:SIFTED_ROWS_MAX])
        if rows:
            leader.load.count_all(call.keys[: len(rows)])
            return Found(rows)
    found: list[Entry] = []
    if len(call.keys) > ROWS or leader.pending.has_any(call.keys):
        return _read_keys_slowly(leader, call)
    try:
        for key in call.keys:
            leader.count(key)
            found.append(leader.try_version(key, call.timestamp))
    except LargeRowError:
        return _read_keys_slowly(leader, call)
    return Found(found)


async def _read_keys_slowly(leader: Leader, call: ReadKeys) -> Found:
    found: list[Entry] = []
    size = 0
    for key in call.keys:
        leader.count(key)
        entry = None if leader.pending.on(key) else _small_version(leader, key, call.timestamp)
        found.append(entry or await version_of(leader, key, call.timestamp))
        size += len(found[-1][1] or b"")
        if size > ANSWER_BYTES:
            break
        if not len(found) % (4 * ROWS):
            await yield_now()
    _admit(leader, call.timestamp)
    return Found(found)


# ---- spans ---------------------------------------------------------------------------------------


def run_query(leader: Leader, call: RunQuery) -> QueryRows | ChangeDeclined:
    """Run a query synchronously, or decline it. It counts as one remote request, so its keys add no local load."""
    leader.load.count(call.prefix)
    requests = leader.load.requests
    try:
        return run_or_decline(leader.sql.query, call.query)
    except Exception as error:  # noqa: BLE001
        failures.note(error)
        return DECLINED
    finally:
        leader.load.requests = requests


def scan_spans(leader: Leader, call: ScanSpans) -> Scanned | Coroutine[Any, Any, Scanned]:
    """Read a small page synchronously. Fall back to a task if it hits a pending commit or takes too long."""
    _admit(leader, call.timestamp)
    if call.rows_max <= SMALL_PAGE_ROWS and not call.remote_filter:
        with suppress(DeclinedError):
            return run_or_decline(_small_page, leader, call)
    return preemptible(_scan_spans(leader, call))


def _small_page(leader: Leader, call: ScanSpans) -> Scanned:
    page = _Page(leader, call)
    parts: list[tuple[list[Pair], bytes]] = []
    try:
        for start, end in call.spans:
            if due() or (not page.quiet and leader.pending.visible_in(start, end, call.timestamp)):
                raise DeclinedError
            leader.count(start)
            parts.append(page.read(start, end))
            if page.is_full:
                break
    finally:
        page.close()
    return Scanned(parts)


async def _scan_spans(leader: Leader, call: ScanSpans) -> Scanned:
    page = _Page(leader, call)
    parts: list[tuple[list[Pair], bytes]] = []
    most = INTENTS_MAX if call.remote_filter else min(INTENTS_MAX, max(call.rows_max, SMALL_PAGE_ROWS))
    try:
        for start, end in call.spans:
            leader.count(start)
            low, high = start, end
            overlay: list[KeyValue] = []
            if not page.quiet and leader.pending.visible_in(start, end, call.timestamp):
                page.close()
                low, high, values = await _wait_and_overlay(
                    leader, start, end, call.timestamp, call.reverse, most, page.interleaved
                )
                overlay = sorted([page.sifted(write) for write in each(values.items())], reverse=not call.reverse)
                count = call.rows_max
                # Shrink the span to `count` intents. Otherwise a query with LIMIT would receive all of them.
                if 0 < count < len(overlay) and not call.remote_filter:
                    low, high = (overlay[-count][0], high) if call.reverse else (low, overlay[-count - 1][0])
            rows, reached = page.read(low, high)
            parts.append((overlaid(rows, overlay, reached, call.reverse) if overlay else rows, reached))
            if page.is_full:
                break
            yield_point()
    finally:
        page.close()
    _admit(leader, call.timestamp)
    return Scanned(parts, filtered=page.filtered)


class _Page:
    """Reads the rows of one response with a single iterator."""

    def __init__(self, leader: Leader, call: ScanSpans) -> None:
        self.quiet = leader.closed_below(call.timestamp) == call.timestamp
        """Whether no pending commit affects the reader, so that one view of the engine serves all spans."""
        self.filtered = 0
        self._leader = leader
        self._reverse: bool = call.reverse
        self._most: int = call.most
        self._passes = _filter_of(leader.sql.remote_filters, call.remote_filter)
        if self._passes is not None:
            leader.counters.remote_filter_pages += 1
        self.interleaved = self._passes.interleaved if isinstance(self._passes, Sieve) else None
        self._versions = VersionScan(call.timestamp, call.reverse, self.interleaved)
        self._walk: Walk | None = None
        self._rows_left: int = call.rows_max
        self._scan_rows_left = SIFTED_ROWS_MAX
        self._bytes_left = ANSWER_BYTES if self._passes is None else SIFTED_BYTES_MAX

    @property
    def is_full(self) -> bool:
        return self._rows_left <= 0 or self._scan_rows_left <= 0 or self._bytes_left <= 0

    def sifted(self, write: KeyValue) -> KeyValue:
        """Filter a committed write that is not in the engine yet.

        A rejected write becomes a deletion of the old row.
        """
        key, value = write
        if value is None or self._passes is None or self._passes(key, value):
            return write
        self.filtered += 1
        return key, None

    def read(self, low: bytes, high: bytes) -> tuple[list[Pair], bytes]:
        """Return the first rows of a span, and the bound up to which it was read."""
        versions, passes = self._versions, self._passes
        found: list[Pair] = []
        walk = self._walk
        if walk is not None and (walk.bound is not None or not (self.quiet or walk.is_current())):
            self.close()
        while low < high and len(found) < self._most and not self.is_full:
            self._leader.check()
            if self._walk is None:
                self._walk = self._leader.engine.walk(mvcc.history_span(low, high)[1], thorough=versions.stuck)
            versions.aim(low, high)
            rows = versions.read(
                self._walk, self._leader.gaps, min(self._most - len(found), self._rows_left, self._scan_rows_left)
            )
            low, high = (low, versions.end) if self._reverse else (versions.start, high)
            self._scan_rows_left -= len(rows) + versions.left_out
            versions.left_out = 0
            for key, value in rows:
                self._bytes_left -= len(key) + len(value)
            if passes is not None:
                read, rows = len(rows), [row for row in each(rows) if passes(row[0], row[1])]
                self.filtered += read - len(rows)
            self._rows_left -= len(rows)
            found += rows
            if versions.stuck or versions.is_due:
                self.close()  # only an iterator over the current state may record a gap of deleted rows
                versions.stuck = versions.stuck and low < high
                versions.looked = versions.size = 0
                yield_point()
        return found, high if self._reverse else low

    def close(self) -> None:
        if self._walk is not None:
            self._walk.close()
            self._walk = None


async def scan_past_damage(leader: Leader, call: ScanPastDamage) -> Salvaged:
    """Read the rows that are still readable in corrupt files, after waiting for pending commits like any reader."""
    _admit(leader, call.timestamp)
    high, lost = call.end, None
    values: Values = {}
    try:
        _, high, values = await preemptible(_wait_and_overlay(leader, call.start, high, call.timestamp, False))
    except DamageError:  # committed but unresolved intents in this span are lost
        lost = Gap(call.start, None, None)
    rows_from = partial(_rows, leader.engine, high, call.timestamp)
    rows, gap, reached = await run_preemptible(read_past, rows_from, call.start, high, INTENTS_MAX)
    leader.check()
    return Salvaged(overlaid(rows, sorted(values.items(), reverse=True), reached, False), gap or lost, reached)


def _rows(engine: Engine, end: bytes, timestamp: Timestamp, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    for key, _, value in mvcc.scan(engine, start, end, timestamp):
        yield key, value


def _filter_of(remote_filters: RemoteFilters, data: bytes) -> Passes | None:
    try:
        return remote_filters(data) if data else None
    except DatabaseError as error:  # safe, because the caller rechecks every row
        log.debug("a filter cannot be read, so all rows are sent: %s", error)
        return None


async def _wait_and_overlay(
    leader: Leader,
    low: bytes,
    high: bytes,
    timestamp: Timestamp,
    reverse: bool,
    intents_max: int = INTENTS_MAX,
    interleaved: Interleaved | None = None,
) -> tuple[bytes, bytes, Values]:
    """Wait for a span's undecided commits. Return its first part, and the committed but unresolved writes there."""
    while True:
        commits = leader.pending.visible_in(low, high, timestamp)
        undecided = [commit for commit in commits if not commit.committed]
        if not undecided:
            break
        await leader.wait_for(undecided[0])
    if interleaved is not None and interleaved.index is not None:  # a large commit in other tables is not read
        numbers, onward = interleaved.index.numbers, interleaved.onward
        commits = [commit for commit in commits if commit.may_write(numbers, onward)]
    for commit in commits:
        low, high = commit.narrowed(low, high, INTENTS_MAX, reverse=reverse)
    commits = [commit for commit in commits if commit.touches(low, high)]
    intents: dict[TxnId, Values] = {commit.txn: {} for commit in commits if commit.values is None}
    if intents:
        low, high = _add_intents(leader, low, high, intents, reverse, intents_max)
    overlay: Values = {}
    for commit in commits:
        values = commit.values
        if values is None:
            overlay.update(intents[commit.txn])
            commit.is_scanned |= len(intents[commit.txn]) >= SMALL_PAGE_ROWS
        else:
            overlay.update({key: values[key] for key in commit.keys_in(low, high) if key in values})
    return low, high, overlay


def _add_intents(
    shard: ShardReader, low: bytes, high: bytes, found: dict[TxnId, Values], reverse: bool, most: int = INTENTS_MAX
) -> Bounds:
    """Add intents to `found` for the transactions in it. Return the bounds that were fully scanned. May yield."""
    left, size = most, 0  # other transactions' intents count too, since they take as long to read
    some, reached = ([], low) if reverse else shard.try_intents(low, high, most, SIFTED_BYTES_MAX)
    if reached > low:
        high = reached
    for key, intent in some if reached > low else shard.intents(low, high, reverse=reverse):
        if intent.txn in found:
            found[intent.txn][key] = intent.value
        left, size = left - 1, size + len(intent.value or b"")
        if not left or size > SIFTED_BYTES_MAX:
            return (key, high) if reverse else (low, key + b"\x00")
    return low, high


async def intents_in(leader: Leader, call: IntentsIn) -> Intents:
    """Read a transaction's own intents in a span. Raises 40001 if they may have been rolled back."""
    found: dict[TxnId, Values] = {call.txn: {}}
    low, high = await run_preemptible(_add_intents, leader, call.start, call.end, found, call.reverse)
    leader.check()
    if not leader.stands(call.txn, call.lock_epoch):
        raise lost_locks()
    return Intents(low, high, found[call.txn])


async def intents_on(leader: Leader, call: IntentsOn) -> Intents:
    """Read a transaction's own intents by key. Raises 40001 if they were rolled back."""
    found: Intents = await run_preemptible(_own_intents, leader, call)
    leader.check()
    if call.lock_epoch is not None and not leader.stands(call.txn, call.lock_epoch):
        raise lost_locks()
    return found


def _own_intents(leader: Leader, call: IntentsOn) -> Intents:
    found: Values = {}
    size = 0
    for key in each(call.keys):
        leader.check()
        intent = intent_at(leader.engine, key)
        if intent is not None and intent.txn == call.txn:
            found[key] = intent.value
            size += len(intent.value or b"")
        elif call.lock_epoch is None:
            raise lost_locks()
        if size > ANSWER_BYTES:
            return Intents(b"", key, found)
    return Intents(b"", call.keys[-1], found)


# ---- versions by timestamp -----------------------------------------------------------------------


async def read_changes(leader: Leader, call: ReadChanges) -> Changed:
    """Read each row before and after a commit. Raises 72000 if the older version may have been collected."""
    values: list[tuple[bytes | None, bytes | None]] = []
    size = 0
    for timestamp, key in call.commits:
        leader.check()
        # Bypass the row cache, because a long backlog would evict the rows that are in use.
        before_after = None if leader.pending.on(key) else mvcc.change_at(leader.engine, key, timestamp)
        if before_after is None:
            _, after = await version_of(leader, key, timestamp)
            _, before = await version_of(leader, key, Timestamp(timestamp - 1))
            before_after = before, after
        _admit(leader, Timestamp(timestamp - 1))
        values.append(before_after)
        size += len(before_after[0] or b"") + len(before_after[1] or b"")
        if size > ANSWER_BYTES:
            break
    return Changed(values)


async def landmarks_in(leader: Leader, call: LandmarksIn) -> Landmarks:
    """Read the files' indexes on a thread. The answer is only an estimate, so it waits for no commit."""
    leader.check()
    start, end = max(call.start, leader.descriptor.span.start), min(call.end, leader.descriptor.span.end)
    if start >= end:
        return Landmarks([])
    slices = await off_loop(
        leader.blocking, partial(leader.engine.weights, *mvcc.versions_of(start, end)), "read a shard"
    )
    return Landmarks([mvcc.key_of(key) for key, _ in slices or []])


async def pairs_in(leader: Leader, call: PairsIn) -> Pairs:
    """Read raw engine contents, ignoring pending commits."""
    leader.check()
    pairs: list[Pair] = await run_preemptible(list, islice(leader.engine.scan(call.start, call.end), call.count_max))
    leader.check()
    return Pairs(pairs)


async def close(leader: Leader, call: Close) -> ClosedAt:
    """Close a timestamp: ensure that new commits get later ones.

    With `wait`, also wait for the pending commits that may commit at or below that timestamp.
    """
    leader.check()
    leader.oracle.hear(call.timestamp)
    if call.wait:
        for commit in list(leader.pending.commits.values()):
            if call.spans and not any(commit.touches(start, end) for start, end in call.spans):
                continue
            while leader.pending.commits.get(commit.txn) is commit and commit.hides_from(call.timestamp):
                await leader.wait_for(commit)
        leader.replica.group.send_commit_index()
    return ClosedAt(leader.closed_below(call.timestamp), leader.machine.applied)


def describe(leader: Leader, _call: Describe) -> Description:
    """Return the shard's members, size and GC threshold."""
    return Description(leader.replica.group.members, leader.machine.size_bytes, leader.machine.ledger.collected)


HANDLERS: Final = [
    ReadKeys.answered_by(read_keys),
    ScanSpans.answered_by(scan_spans),
    AskReadIndex.answered_by(read_index),
    RunQuery.answered_by(run_query),
    ScanPastDamage.answered_by(scan_past_damage),
    IntentsIn.answered_by(intents_in),
    IntentsOn.answered_by(intents_on),
    ReadChanges.answered_by(read_changes),
    LandmarksIn.answered_by(landmarks_in),
    PairsIn.answered_by(pairs_in),
    Close.answered_by(close),
    Describe.answered_by(describe),
]
