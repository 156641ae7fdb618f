"""Tracks a shard's pending commits: the leader's in-memory state for each commit until it is in the engine.

Readers consult it so that they do not miss a commit that is still in flight. A `PendingCommit` covers all keys that one
transaction is committing in this shard. A key moves through these states:

    free --> locked --> PREWRITTEN -----------------------------------------> free
                          |       the deciding entry is applied, or refused     ^
                          v                                                     | Resolve
                       PREPARED --Finish--> ENDING --+--> COMMITTED ------------+
                                                     +--- aborted --------------+

Readers wait while the key is PREWRITTEN, PREPARED or ENDING. Once it is COMMITTED they get the new value, and the next
writer may lock and prewrite the key.

A very large commit does not list its keys. It has *spans* instead, and its keys are those with one of its intents
(provisional writes) in these spans.

Invariant: a key has at most one undecided pending commit, because row locks exclude other writers (rule R1). So a
reader that finds no pending commit can rely on the engine alone, and that check costs one dictionary lookup (rule R2).

PURE: waiters register callbacks.
"""

from __future__ import annotations

import enum
from abc import abstractmethod
from bisect import bisect_left
from collections.abc import Callable, Collection, Sequence
from typing import Final

from shardforge.encoding.colocated_indexes import ColocatedIndex
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler import chunks
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.locks.footprint import footprint_of
from shardforge.shard.locks.key_spans import KeySpans

SEEKS_MAX: Final = 256
"""`touches` cannot yield. After this many runs of other indexes' keys, it assumes that a wanted key follows."""
_NOTHING_BELOW: dict[bytes, PendingCommit] = {}


class Phase(enum.Enum):
    """The state of a pending commit."""

    PREWRITTEN = enum.auto()
    """The writes exist only in this leader's memory. They are logged together with the decision."""
    PREPARED = enum.auto()
    """The writes are stored or proposed as intents. The commit record, at the key `anchor`, decides the outcome."""
    ENDING = enum.auto()
    """The outcome is known. The commit's files are being ingested, or its aborted intents are being removed."""
    COMMITTED = enum.auto()
    """The intents are visible as the newest versions, and are being resolved."""


class PendingCommit:
    """The keys that one transaction is committing in one shard."""

    def __init__(self, txn: TxnId, floor: Timestamp, keys: Sequence[bytes], ordered: list[bytes] | None = None) -> None:
        """A caller that has already sorted the keys passes them as `ordered`."""
        self.txn = txn
        self.floor = floor
        """An exclusive lower bound on the commit timestamp."""
        self.keys = keys
        self.intents = keys
        """The keys that have an intent. That is all of them, unless some arrive in files."""
        self.files: Sequence[bytes] = ()
        """The first key of each file. Each of these keys has an intent for its file (`command.PrepareFile`)."""
        self.timestamp = Timestamp(0)
        """The commit timestamp, 0 while unknown."""
        self.values: dict[bytes, bytes | None] | None = None
        """The prepared writes that have not been resolved into versions yet."""
        self.anchor = b""
        """The key at which the commit record is stored. Set when the commit is prepared."""
        self.below: dict[bytes, PendingCommit] = _NOTHING_BELOW
        """For each key, the older pending commit on it, which is committed but not yet resolved."""
        self.phase = Phase.PREWRITTEN
        self.resolve_first: Callable[[Collection[bytes]], None] | None = None
        """Set during intent resolution. It resolves the given keys ahead of any later command."""
        self.places: Collection[bytes] = ()
        """The prefixes of the keys, if the keys are too many to sort."""
        self.spans: KeySpans | None = None
        """The spans that contain the unresolved intents, if `intents` does not list them."""
        self.is_scanned = False
        """Whether a long scan has read the intents since the last resolution step."""
        self._sorted = ordered
        self._has_index: dict[bytes, bool] | None = None
        """Whether the commit has keys of a colocated index, by the numbers of those that were scanned."""
        self._footprint: list[bytes] | None = None
        self._resolved = 0
        """The length of the prefix of the sorted keys that is already resolved in the engine."""
        self._waiters: list[Callable[[], None]] = []

    @property
    def committed(self) -> bool:
        """Whether readers and writers may use the commit's values."""
        return self.phase is Phase.COMMITTED

    @property
    def ending(self) -> bool:
        """Whether the outcome is known and is being applied."""
        return self.phase is Phase.ENDING or self.phase is Phase.COMMITTED

    def prepare(self, anchor: bytes) -> None:
        """Move to PREPARED: the commit's writes become intents that refer to `anchor`."""
        assert self.phase is Phase.PREWRITTEN, "it is prepared once"
        self.phase, self.anchor = Phase.PREPARED, anchor

    def end(self) -> bool:
        """Move to ENDING, because the outcome is known. Return whether there are intents to resolve."""
        assert not self.ending, "it ends once"
        before, self.phase = self.phase, Phase.ENDING
        return before is Phase.PREPARED

    def show(self) -> None:
        """Move to COMMITTED, which makes the intents visible as the newest versions."""
        assert self.phase is Phase.ENDING, "the verdict comes first"
        self.phase = Phase.COMMITTED

    def hides_from(self, timestamp: Timestamp) -> bool:
        """Whether a reader at `timestamp` depends on this commit's outcome (rule R2)."""
        if self.timestamp:
            return self.timestamp <= timestamp
        return self.floor < timestamp

    def touches(self, start: bytes, end: bytes, index: ColocatedIndex | None = None) -> bool:
        """Whether any of the keys is, or might be, in [start, end), and belongs to `index` if that is given."""
        if self.spans is not None and self.spans.first_in(start, end) is not None:
            return True
        if self.places:
            return any(place < end and start[: len(place)] <= place for place in self.places)
        keys = self.sorted_keys()
        at = bisect_left(keys, start, self._resolved)
        if index is not None:
            for _ in range(SEEKS_MAX):
                bound = index.onward(keys[at]) if at < len(keys) and keys[at] < end else None
                if bound is None:
                    break
                at = bisect_left(keys, bound, at + 1)
        return at < len(keys) and keys[at] < end

    def may_write(self, index: bytes, onward: Callable[[bytes, bool], bytes | None]) -> bool:
        """Whether the commit may have a key of the colocated index with these numbers. The first call may yield.

        `onward` skips the keys of other indexes. The answer is kept, because the keys are final once committed.
        """
        if not self.committed or self.spans is not None or self.places or self.files:
            return True
        known = self._has_index
        if known is None:
            known = {}
            self._has_index = known
        if index not in known:
            known[index] = _has_wanted(self.sorted_keys(), onward)
        return known[index]

    def keys_in(self, start: bytes, end: bytes) -> list[bytes]:
        """The keys in [start, end), in order."""
        keys = self.sorted_keys()
        return keys[bisect_left(keys, start) : bisect_left(keys, end)]

    def narrowed(self, start: bytes, end: bytes, count: int, *, reverse: bool) -> tuple[bytes, bytes]:
        """Return the first part of [start, end), or the last if `reverse`, that has at most `count` listed keys."""
        edge = None if self.spans is None else self.spans.first_in(start, end)
        if edge is not None and edge > start:  # a scan must not step over the tombstones of resolved intents
            return (edge, end) if reverse else (start, edge)
        if self.places:
            return start, end
        keys = self.sorted_keys()
        first, stop = bisect_left(keys, start), bisect_left(keys, end)
        if first < self._resolved < stop:
            if not reverse:
                return start, keys[self._resolved]
            start, first = keys[self._resolved], self._resolved
        if stop - first <= count:
            return start, end
        return (keys[stop - count], end) if reverse else (start, keys[first + count])

    def note_resolved(self, keys: Sequence[bytes], count: int) -> None:
        """Record that the first `count` of `keys` are resolved. If they are sorted, scans skip them from now on."""
        if keys is self._sorted:
            self._resolved = min(count, len(keys))

    def footprint(self) -> list[bytes]:
        """Return the spans that other processes get instead of the keys.

        The first call computes them, and may yield.
        """
        if self._footprint is None:
            keys = chunks.sorted_keys(self.places) if self.places else self.sorted_keys()
            self._footprint = footprint_of(keys, () if self.spans is None else self.spans.bounds)
        return self._footprint

    def sorted_keys(self) -> list[bytes]:
        """Return the keys in order, sorting them on first use."""
        if self._sorted is None:
            self._sorted = sorted(self.keys)
        return self._sorted

    def when_decided(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when the commit's values become readable or the pending commit is removed."""
        self._waiters.append(callback)

    @property
    def is_awaited(self) -> bool:
        """Whether the commit has waiters."""
        return bool(self._waiters)

    def wake_waiters(self) -> None:
        """Run the callbacks that were registered with `when_decided`."""
        waiters = self._waiters
        if waiters:
            self._waiters = []
            for callback in waiters:
                callback()


def _has_wanted(keys: list[bytes], onward: Callable[[bytes, bool], bytes | None]) -> bool:
    at, stop = bisect_left(keys, b"g"), bisect_left(keys, b"h")
    while at < stop:
        bound = onward(keys[at], False)
        if bound is None:
            return True
        at = bisect_left(keys, bound, at + 1)
        yield_point()
    return False


class PendingWatcher:
    """An observer that publishes a leader's pending commits to other processes."""

    @abstractmethod
    def prewritten(self, commit: PendingCommit) -> None:
        """Called when a pending commit is added or gains keys, before its timestamp is allocated (rule R1)."""

    @abstractmethod
    def removed(self, txn: TxnId) -> None:
        """Called when a pending commit is removed. Its outcome is in the engine."""

    @abstractmethod
    def end(self) -> None:
        """Called when the leader steps down. The pending commits are about to be dropped, even if undecided."""


class Pending:
    """The pending commits of one shard's leader, by key."""

    def __init__(self, writer_of: Callable[[bytes], TxnId | None]) -> None:
        """`writer_of` returns the transaction with an intent on a key.

        It may fail with DamageError, which then propagates from any lookup.
        """
        self._writer_of = writer_of
        self.with_spans: list[PendingCommit] = []
        self.by_key: KeyTable[PendingCommit] = KeyTable()
        """The newest pending commit on each key. Older, committed ones are chained through `below`."""
        self.commits: dict[TxnId, PendingCommit] = {}
        self.watcher: PendingWatcher | None = None

    def on(self, key: bytes) -> PendingCommit | None:
        """The newest pending commit of a key."""
        commit = self.by_key.get(key)
        if commit is None:
            for one in self.with_spans:
                if one.spans is not None and one.spans.covers(key) and self._writer_of(key) == one.txn:
                    return one
        return commit

    def has_any(self, keys: Collection[bytes]) -> bool:
        """Whether one of the keys has a pending commit."""
        return any(self.on(key) is not None for key in keys) if self.with_spans else self.by_key.has_any(keys)

    def add(self, commit: PendingCommit) -> bool:
        """Add a pending commit on all its keys. If any key has another undecided commit, add nothing and return False.

        A COMMITTED pending commit is not a conflict. Its resolution precedes any later command in the log, and it stays
        chained below the new commit for readers at earlier timestamps.
        """
        self.open(commit)
        if self.extend(commit, commit.keys):
            return True
        self.close(commit)
        return False

    def open(self, commit: PendingCommit) -> None:
        """Register a pending commit with many keys, which `extend` then adds in batches.

        Scans wait for all of its keys from now on.
        """
        assert commit.txn not in self.commits, "one pending commit a transaction and shard"
        self.commits[commit.txn] = commit
        if commit.spans is not None:
            self.with_spans.append(commit)
        if self.watcher is not None:
            self.watcher.prewritten(commit)

    def extend(self, commit: PendingCommit, keys: Collection[bytes]) -> bool:
        """Add a pending commit on some of its keys. If any has another undecided commit, add nothing and return False.

        Also return False if the leader has stepped down since `open`. After False, `remove` clears the earlier batches.
        """
        if self.commits.get(commit.txn) is not commit:
            return False
        if self.has_any(keys):
            below: dict[bytes, PendingCommit] = {}
            for key in keys:
                older = self.on(key)
                if older is not None and older is not commit:
                    below[key] = older
            others = {other.txn: other for other in below.values()}
            if not all(other.committed for other in others.values()):
                return False
            for other in others.values():
                if other.resolve_first is not None:
                    other.resolve_first([key for key, commit_of_key in below.items() if commit_of_key is other])
            if commit.below:
                commit.below.update(below)
            else:
                commit.below = below
        self.by_key.set_all(keys, commit)
        return True

    def widen(self, commit: PendingCommit, keys: list[bytes]) -> None:
        """Add more keys to a pending commit. No other undecided commit may have them."""
        commit.keys = commit.intents = commit._sorted = sorted([*commit.keys, *keys])
        commit._footprint = None
        self.extend(commit, keys)
        if self.watcher is not None:
            self.watcher.prewritten(commit)

    def remove(self, commit: PendingCommit) -> None:
        """Remove a pending commit once the engine contains its outcome and the outcomes of the commits below it."""
        if self.commits.get(commit.txn) is not commit:
            return
        self.release(commit, commit.keys)
        self.close(commit)

    def close(self, commit: PendingCommit) -> None:
        """Remove a pending commit that has been released from all its keys, and wake its waiters."""
        if self.commits.get(commit.txn) is commit:
            del self.commits[commit.txn]
            if commit.spans is not None:
                self.with_spans.remove(commit)
            if self.watcher is not None:
                self.watcher.removed(commit.txn)
            commit.wake_waiters()

    def release(self, commit: PendingCommit, keys: Collection[bytes]) -> None:
        """Detach the commit from keys whose outcome is in the engine. Call `close` once all keys are released.

        Other transactions may write these keys from now on, so scans must no longer find this commit's values there.
        """
        if self.commits.get(commit.txn) is not commit:
            return
        if commit.values is not None:
            for key in keys:
                commit.values.pop(key, None)
        by_key, below = self.by_key, commit.below
        for key in keys:
            above = by_key.get(key)
            if above is commit:
                if key in below:
                    by_key[key] = below[key]
                else:
                    del by_key[key]
                continue
            while above is not None:
                under = above.below.get(key)
                if under is commit:
                    if key in below:
                        above.below[key] = below[key]
                    else:
                        del above.below[key]
                above = under if under is not commit else None

    def clear(self) -> None:
        """Remove all pending commits when the leader steps down. Their waiters are woken and retry."""
        if self.watcher is not None:
            self.watcher.end()
        commits = list(self.commits.values())
        self.commits.clear()
        self.by_key.clear()
        self.with_spans.clear()
        for commit in commits:
            commit.wake_waiters()

    def visible(self, key: bytes, timestamp: Timestamp) -> PendingCommit | None:
        """Return the newest pending commit that affects a reader of `key` at `timestamp` (rule R2)."""
        commit = self.on(key)
        while commit is not None and not commit.hides_from(timestamp):
            commit = commit.below.get(key)
        return commit

    def visible_in(self, start: bytes, end: bytes, timestamp: Timestamp) -> list[PendingCommit]:
        """Return the pending commits that affect a reader of [start, end) at `timestamp`, oldest first."""
        found = [
            commit for commit in self.commits.values() if commit.hides_from(timestamp) and commit.touches(start, end)
        ]
        found.sort(key=lambda commit: commit.timestamp)
        return found
