"""The pending commits of one shard: what its leader knows of each commit from its beginning until it is in the engine.

A `PendingCommit` stands for all keys that one transaction is committing in this shard. One key goes this way:

    free --> locked --> PREWRITTEN -----------------------------------------> free
                          |       the deciding entry is applied, or refused     ^
                          v                                                     | Resolve
                       PREPARED --Finish--> ENDING --+--> COMMITTED ------------+
                                                     +--- aborted --------------+

Readers wait while the key is PREWRITTEN, PREPARED or ENDING. Once it is COMMITTED they get the new value, and the next
writer may lock and prewrite the key.

A very large commit does not list its keys. It has *spans*, in which its intents in the engine tell its keys.

Invariant: a key has one open pending commit at most (row locks exclude writers; rule R1), so a reader that finds none
may trust the engine alone, and pays one dictionary look-up to know it (rule R2).
PURE: whoever waits gives a callback.
"""

from __future__ import annotations

import enum
from abc import abstractmethod
from bisect import bisect_left
from collections.abc import Callable, Collection, Sequence

from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler import chunks
from shardforge.scheduler.keytables import KeyTable
from shardforge.shard.locks.footprint import footprint_of
from shardforge.shard.locks.key_spans import KeySpans

_NOTHING_BELOW: dict[bytes, PendingCommit] = {}


class Phase(enum.Enum):
    """How far a pending commit has come."""

    PREWRITTEN = enum.auto()
    """Its writes are only in this tenure's memory. They go into the log with the decision."""
    PREPARED = enum.auto()
    """Its writes are intents, or are ordered as such. The record beside its anchor decides."""
    ENDING = enum.auto()
    """The verdict is known. Its files are being linked, or its aborted intents removed."""
    COMMITTED = enum.auto()
    """Its intents are the newest versions, and are being resolved."""


class PendingCommit:
    """The keys that one transaction is committing in one shard."""

    def __init__(self, txn: TxnId, floor: Timestamp, keys: Sequence[bytes], ordered: list[bytes] | None = None) -> None:
        """A caller that has sorted the keys already passes them as `ordered`."""
        self.txn = txn
        self.floor = floor
        """The commit's timestamp will be above this one."""
        self.keys = keys
        self.intents = keys
        """The keys that have an intent. These are all keys, unless some come in files."""
        self.files: Sequence[bytes] = ()
        """The first keys of the files, each of which has an intent (`command.PrepareFile`)."""
        self.timestamp = Timestamp(0)
        """The commit timestamp, 0 while unknown."""
        self.values: dict[bytes, bytes | None] | None = None
        """The prepared writes that are not versions yet."""
        self.anchor = b""
        """The key beside which the commit record lies. It is set when the commit is prepared."""
        self.below: dict[bytes, PendingCommit] = _NOTHING_BELOW
        """For each key, the older pending commit on it, which is committed but not yet resolved."""
        self.phase = Phase.PREWRITTEN
        self.resolve_first: Callable[[Collection[bytes]], None] | None = None
        """While the intents are being resolved, this has some keys resolved ahead of any later command."""
        self.places: Collection[bytes] = ()
        """The prefixes of its keys, where the keys are too many to sort."""
        self.spans: KeySpans | None = None
        """The spans in which the unresolved intents lie, if `intents` does not list them."""
        self.is_scanned = False
        """Whether a long scan has read its intents since the last step of their resolution."""
        self._sorted = ordered
        self._footprint: list[bytes] | None = None
        self._resolved = 0
        """The engine holds the outcome of this many of the sorted keys, from the first on."""
        self._waiters: list[Callable[[], None]] = []

    @property
    def committed(self) -> bool:
        """Whether readers and writers may use its values."""
        return self.phase is Phase.COMMITTED

    @property
    def ending(self) -> bool:
        """Whether its verdict is being carried out."""
        return self.phase is Phase.ENDING or self.phase is Phase.COMMITTED

    def prepare(self, anchor: bytes) -> None:
        """Note that the commit's writes become intents, which name the anchor."""
        assert self.phase is Phase.PREWRITTEN, "it is prepared once"
        self.phase, self.anchor = Phase.PREPARED, anchor

    def end(self) -> bool:
        """Note that the verdict is known. Return whether the commit has intents to resolve."""
        assert not self.ending, "it ends once"
        before, self.phase = self.phase, Phase.ENDING
        return before is Phase.PREPARED

    def show(self) -> None:
        """Let readers take the commit's intents as the newest versions."""
        assert self.phase is Phase.ENDING, "the verdict comes first"
        self.phase = Phase.COMMITTED

    def hides_from(self, timestamp: Timestamp) -> bool:
        """Whether a reader at `timestamp` needs the outcome (rule R2)."""
        if self.timestamp:
            return self.timestamp <= timestamp
        return self.floor < timestamp

    def touches(self, start: bytes, end: bytes) -> bool:
        """Whether one of the keys is in [start, end), or might be."""
        if self.spans is not None and self.spans.first_in(start, end) is not None:
            return True
        if self.places:
            return any(place < end and start[: len(place)] <= place for place in self.places)
        keys = self.sorted_keys()
        at = bisect_left(keys, start, self._resolved)
        return at < len(keys) and keys[at] < end

    def keys_in(self, start: bytes, end: bytes) -> list[bytes]:
        """The keys in [start, end), in order."""
        keys = self.sorted_keys()
        return keys[bisect_left(keys, start) : bisect_left(keys, end)]

    def narrowed(self, start: bytes, end: bytes, count: int, *, reverse: bool) -> tuple[bytes, bytes]:
        """Return the first part of [start, end), or the last if `reverse`, that has at most `count` listed keys."""
        edge = None if self.spans is None else self.spans.first_in(start, end)
        if edge is not None and edge > start:  # a scan must not step over the intents that are gone
            return (edge, end) if reverse else (start, edge)
        if self.places:
            return start, end
        keys = self.sorted_keys()
        first, behind = bisect_left(keys, start), bisect_left(keys, end)
        if first < self._resolved < behind:
            if not reverse:
                return start, keys[self._resolved]
            start, first = keys[self._resolved], self._resolved
        if behind - first <= count:
            return start, end
        return (keys[behind - count], end) if reverse else (start, keys[first + count])

    def note_resolved(self, keys: Sequence[bytes], count: int) -> None:
        """Note that the first `count` of these keys are resolved. If they are in order, scans pass them from now on."""
        if keys is self._sorted:
            self._resolved = min(count, len(keys))

    def footprint(self) -> list[bytes]:
        """The spans that other processes are told in place of its keys. The first call computes them, and yields."""
        if self._footprint is None:
            keys = chunks.sorted_keys(self.places) if self.places else self.sorted_keys()
            self._footprint = footprint_of(keys, () if self.spans is None else self.spans.bounds)
        return self._footprint

    def sorted_keys(self) -> list[bytes]:
        """The keys in order; sorted when first asked for."""
        if self._sorted is None:
            self._sorted = sorted(self.keys)
        return self._sorted

    def when_decided(self, callback: Callable[[], None]) -> None:
        """Have `callback` called once, when the commit's values can be read or the pending commit is removed."""
        self._waiters.append(callback)

    @property
    def is_awaited(self) -> bool:
        """Whether somebody waits for it."""
        return bool(self._waiters)

    def wake_waiters(self) -> None:
        """Call the callbacks that `when_decided` has got."""
        waiters = self._waiters
        if waiters:
            self._waiters = []
            for callback in waiters:
                callback()


class PendingWatcher:
    """Somebody who keeps other processes informed of a leader's pending commits."""

    @abstractmethod
    def prewritten(self, commit: PendingCommit) -> None:
        """A pending commit was added, or has further keys. No timestamp was allocated for that yet (rule R1)."""

    @abstractmethod
    def removed(self, txn: TxnId) -> None:
        """A pending commit is gone. The engine holds its outcome."""

    @abstractmethod
    def end(self) -> None:
        """The tenure is over. The pending commits are about to be forgotten, though their outcomes are open."""


class Pending:
    """The pending commits of one shard's leader, by key."""

    def __init__(self, writer_of: Callable[[bytes], TxnId | None]) -> None:
        """`writer_of` returns the transaction that has an intent on a key. Any lookup may raise its DamageError."""
        self._writer_of = writer_of
        self.with_spans: list[PendingCommit] = []
        self.by_key: KeyTable[PendingCommit] = KeyTable()
        """The newest pending commit of each key; older, committed ones hang below it."""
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
        """Set a pending commit on all of its keys. If another one on any key is undecided, set none and return False.

        A committed one is not in the way. Its resolution comes before any later command in the log, and it stays below
        the new one for readers at earlier timestamps.
        """
        self.open(commit)
        if self.extend(commit, commit.keys):
            return True
        self.close(commit)
        return False

    def open(self, commit: PendingCommit) -> None:
        """Register a pending commit of many keys, on which `extend` then sets it part by part.

        Scans already wait for all of its keys.
        """
        assert commit.txn not in self.commits, "one pending commit a transaction and shard"
        self.commits[commit.txn] = commit
        if commit.spans is not None:
            self.with_spans.append(commit)
        if self.watcher is not None:
            self.watcher.prewritten(commit)

    def extend(self, commit: PendingCommit, keys: Collection[bytes]) -> bool:
        """Set a pending commit on some of its keys. If another one on any is undecided, set none and return False.

        The result is also False if the tenure has ended since `open`. After False, `remove` clears the earlier parts.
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
        """Add further keys to a pending commit. No other undecided commit may have them."""
        commit.keys = commit.intents = commit._sorted = sorted([*commit.keys, *keys])
        commit._footprint = None
        self.extend(commit, keys)
        if self.watcher is not None:
            self.watcher.prewritten(commit)

    def remove(self, commit: PendingCommit) -> None:
        """Remove a pending commit, once the engine holds its outcome and that of those below it."""
        if self.commits.get(commit.txn) is not commit:
            return
        self.release(commit, commit.keys)
        self.close(commit)

    def close(self, commit: PendingCommit) -> None:
        """Remove a pending commit that was released from all of its keys, and wake its waiters."""
        if self.commits.get(commit.txn) is commit:
            del self.commits[commit.txn]
            if commit.spans is not None:
                self.with_spans.remove(commit)
            if self.watcher is not None:
                self.watcher.removed(commit.txn)
            commit.wake_waiters()

    def release(self, commit: PendingCommit, keys: Collection[bytes]) -> None:
        """Take the commit off these keys, whose outcome the engine holds; when it is off all of them, `close` it.

        Others may write them from now on, so scans must not find its values there any more.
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
        """Remove all pending commits, because the tenure is over. Their waiters are woken, and ask again."""
        if self.watcher is not None:
            self.watcher.end()
        commits = list(self.commits.values())
        self.commits.clear()
        self.by_key.clear()
        self.with_spans.clear()
        for commit in commits:
            commit.wake_waiters()

    def visible(self, key: bytes, timestamp: Timestamp) -> PendingCommit | None:
        """The newest pending commit that a reader of `key` at `timestamp` must heed (rule R2)."""
        commit = self.on(key)
        while commit is not None and not commit.hides_from(timestamp):
            commit = commit.below.get(key)
        return commit

    def visible_in(self, start: bytes, end: bytes, timestamp: Timestamp) -> list[PendingCommit]:
        """The pending commits that a reader of [start, end) at `timestamp` must heed, oldest first."""
        found = [
            commit for commit in self.commits.values() if commit.hides_from(timestamp) and commit.touches(start, end)
        ]
        found.sort(key=lambda commit: commit.timestamp)
        return found
