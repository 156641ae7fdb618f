"""Implements *mirrors*: readers for a replica that another process on this machine (its *owner*) has open.

A mirror saves a call to the leader for each read. It opens the replica's files as a read-only engine, which sees the
owner's later writes only after a *catch-up*. A catch-up costs as much as a call, and far more if there are many files,
so it runs only periodically.

In between, the mirror reads the change records (*notes*) that the owner publishes in shared memory (`boards`). The
notes carry the new versions, and reads overlay them on the engine. The note for a large batch carries only keys. The
mirror is then *behind* on those keys, and catches up when one of them is read.

Invariant: the owner publishes a batch before writing it, and the mirror reads the notes after each catch-up. So the
mirror knows every key that has changed in its engine or is about to. Its row cache and its cache of deleted spans
(`gaps`) reflect the engine only.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Sequence
from typing import Final

from shardforge import limits
from shardforge.ids import INFINITY, NodeId
from shardforge.ports import Clock
from shardforge.shard.calls.copies import Lent
from shardforge.shard.copies.boards import PREWRITTEN, PREWRITTEN_FOOTPRINT, REMOVED, WRITING, Board, Note
from shardforge.shard.copies.copy import Copy
from shardforge.shard.copies.pending_keys import PendingKeys, has_key_in
from shardforge.shard.replica.reader import LargeRowError
from shardforge.shard.state.command import applied_of
from shardforge.shard.state.ledger import ledger_of
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import MirrorEngine
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import Entry, NewestCache
from shardforge.storage.recent_versions import Commits, RecentVersions

CATCH_UPS_MAX: Final = 3
"""The maximum number of attempts. A catch-up is retried if the owner flushed or compacted concurrently."""
BEHIND_KEYS_MAX: Final = limits.declare(__name__, "BEHIND_KEYS_MAX", 8_000, small=8)
"""If the mirror tracks more changed keys and recent versions than this, it is considered behind on all keys."""
LOOKED_MIN: Final = limits.declare(__name__, "LOOKED_MIN", 200, small=6)
SCANNED_KEYS_PER_FILE: Final = 4
"""A catch-up costs as much as scanning `LOOKED_MIN` recent keys, plus this many for each file."""
BEHIND_BYTES_MAX: Final = limits.declare(__name__, "BEHIND_BYTES_MAX", 4 << 20, small=50_000)
"""A mirror that is more bytes behind than this is abandoned, because catching up would block the event loop."""
DUE_BYTES: Final = BEHIND_BYTES_MAX // 16
"""A mirror that is this far behind catches up in the background, before a statement needs it to."""


class Mirror(Copy):
    """A mirror of a follower. Like any follower, it needs a read index from the leader to serve a timestamp."""

    def __init__(self, owner: NodeId, lent: Lent, board: Board, engine: MirrorEngine, cache: NewestCache) -> None:
        super().__init__(owner, engine, cache, Gaps())
        self.engine = engine
        self.cache = cache
        self.generation: int = lent.generation
        self.keys_noted = 0
        """The number of versions that the owner has written, as a measure of the mirror's maintenance cost.

        Steps of a large commit are excluded: that load is temporary, and the leader is too busy for calls meanwhile.
        """
        self._recent = self.recent = RecentVersions()
        self._scanned_max = LOOKED_MIN
        self._behind_bytes = 0
        self._board = board
        self._position: int = lent.position
        self._noted_index: int = lent.applied
        """The last entry reported by the notes."""
        self._behind: dict[bytes, int] = {}
        """Keys whose newest version may be missing from both the engine and `recent`, with the entry that writes it."""
        self._behind_in_order: list[bytes] = []
        self._all_behind: int = lent.applied
        """Until the engine has applied this entry, any key may be out of date. Reset to 0 afterwards."""
        self._collected_until = 0
        self._is_abandoned = False

    @property
    def is_usable(self) -> bool:
        return not self._is_abandoned and self.engine.damage is None

    @property
    def is_due(self) -> bool:
        """Whether the mirror should catch up even though no reader needs it to yet."""
        return self._behind_bytes > DUE_BYTES or 2 * self._noted_keys() > BEHIND_KEYS_MAX

    def _noted_keys(self) -> int:
        return len(self._behind) + self._recent.count

    def give_up(self) -> None:
        """Mark the mirror as permanently unusable."""
        self._is_abandoned = True

    def _applied(self) -> int:
        self.read_notes()
        return self._noted_index

    def _collected(self) -> int:
        return self._collected_until

    # ---- notes -----------------------------------------------------------------------------------

    def read_notes(self) -> None:
        """Process the notes published since the last call. If any were overwritten, abandon the mirror."""
        board = self._board
        end = board.end
        if self._is_abandoned or (end == self._position and board.generation == self.generation):
            return
        notes = board.notes(self.generation, self._position, end)
        if notes is None:
            self.give_up()
            return
        self._position = end
        try:
            self._take(notes)
        except BaseException:  # a note was not processed, so the mirror's state is incomplete
            self.give_up()
            raise

    def _take(self, notes: list[Note]) -> None:
        for kind, first, second, items in notes:
            if kind == PREWRITTEN:
                self._note_pending(first, second, items, None)
            elif kind == PREWRITTEN_FOOTPRINT:
                self._note_pending(first, second, None, items)
            elif kind == REMOVED:
                self._note_removed(first)
            elif kind == WRITING:
                self._note_versions(first, second, items)
            else:
                self._note_keys(first, second, items)

    def _note_pending(
        self, txn: int, floor: int, keys: Sequence[bytes] | None, footprint: Sequence[bytes] | None
    ) -> None:
        """Ignored. An owner that has become leader publishes its commits, but this mirror still uses read indexes."""

    def _note_removed(self, txn: int) -> None:
        """Ignored, like `_note_pending`."""

    def _note_versions(self, index: int, size: int, commits: Commits) -> None:
        count = sum([len(commit[1]) for commit in commits])
        if self._account_batch(index, size, count) and count:
            self._recent.add(index, commits)

    def _note_keys(self, index: int, size: int, keys: Sequence[bytes] | None) -> None:
        if self._account_batch(index, size, BEHIND_KEYS_MAX + 1 if keys is None else len(keys)):
            for key in keys or ():
                if key not in self._behind:
                    insort(self._behind_in_order, key)
                self._behind[key] = index

    def _account_batch(self, index: int, size: int, count: int) -> bool:
        """Account for a batch of `count` versions, and return whether they can be tracked individually.

        If they are too many, the mirror falls behind on all keys.
        """
        self._noted_index = index
        self._behind_bytes += size
        if count > BEHIND_KEYS_MAX or not self._pending.has_large:
            self.keys_noted += count
        if self._behind_bytes > BEHIND_BYTES_MAX:
            self.give_up()
        if self._noted_keys() + count <= BEHIND_KEYS_MAX:
            return True
        self._all_behind = index
        return False

    # ---- the engine ------------------------------------------------------------------------------

    @property
    def is_quiet(self) -> bool:
        return self._pending.is_empty and not self._noted_keys() and not self._all_behind

    def knows(self, key: bytes, timestamp: int) -> bool:
        if self._pending.hides(key, timestamp):
            return False
        needed = max(self._all_behind, self._behind.get(key, 0))
        return not needed or self._catch_up_to(needed, timestamp)

    def try_version(self, key: bytes, timestamp: int) -> Entry:
        return self._recent.version(key, timestamp) or super().try_version(key, timestamp)

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if self._pending.hides_span(start, end, timestamp):
            return False
        if self._all_behind > 0 or has_key_in(self._behind_in_order, start, end):
            return self._catch_up_to(self._noted_index, timestamp)
        return self._recent.looked <= self._scanned_max or self._catch_up_to(1, timestamp)

    def stores_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if not self.knows_span(start, end, timestamp):
            return False
        return not has_key_in(self._recent.keys, start, end) or self._catch_up_to(self._noted_index, timestamp)

    def _catch_up_to(self, index: int, timestamp: int) -> bool:
        """Catch up, and return whether the engine has entry `index` and still retains the versions for `timestamp`."""
        return self.catch_up() >= index and timestamp >= self._collected_until

    def catch_up(self) -> int:
        """Catch up with the owner's engine. Return the last applied entry, or 0 if the mirror was abandoned."""
        self.read_notes()
        applied = self._follow_files() if self.is_usable else 0
        self.read_notes()
        if not applied or not self.is_usable:
            self.give_up()
            return 0
        if self._all_behind:
            self.cache.clear()
            self.gaps.clear()
        changed = self._behind_in_order + self._recent.keys
        self.cache.forget(changed)
        self.gaps.wrote([(key, b"") for key in changed])
        # The owner may still be writing its last batch, so keep whatever is newer than `applied`.
        self._recent.drop(applied)
        self._behind = {key: index for key, index in self._behind.items() if index > applied}
        self._behind_in_order = sorted(self._behind)
        if self._all_behind <= applied:
            self._all_behind = 0
        self._behind_bytes, self._scanned_max = 0, LOOKED_MIN + SCANNED_KEYS_PER_FILE * self.engine.files
        return applied

    def _follow_files(self) -> int:
        """Catch the engine up and return its last entry, or 0 if its state may match none that the owner ever had."""
        try:
            for _ in range(CATCH_UPS_MAX):
                written = self._board.written
                if self.engine.catch_up():
                    self._collected_until = ledger_of(self.engine).collected
                    applied: int = applied_of(self.engine).index
                    return applied if applied >= written else 0
        except DamageError:
            return 0
        return 0


class LeaderMirror(Mirror):
    """A mirror of a leader. The owner publishes its lease and pending commits too, so reads need no message."""

    def __init__(
        self,
        owner: NodeId,
        lent: Lent,
        board: Board,
        engine: MirrorEngine,
        cache: NewestCache,
        clock: Clock,
        last_heard: Callable[[], int],
    ) -> None:
        """`last_heard` returns the newest timestamp that this process knows to be allocated."""
        super().__init__(owner, lent, board, engine, cache)
        self._pending = PendingKeys(lent.running, lent.footprints)
        self._clock = clock
        self._last_heard = last_heard

    @property
    def needs_read_index(self) -> bool:
        return False

    def _note_pending(
        self, txn: int, floor: int, keys: Sequence[bytes] | None, footprint: Sequence[bytes] | None
    ) -> None:
        self._pending.add(txn, floor, keys, footprint)

    def _note_removed(self, txn: int) -> None:
        self._pending.remove(txn)

    def pending_below(self, timestamp: int) -> list[int]:
        """Return the small pending commits that block reads at `timestamp`, as of the last notes read."""
        return self._pending.below(timestamp)

    def has_pending(self, txns: Sequence[int]) -> bool:
        """Read the notes, and return whether any of these commits is still pending."""
        self.read_notes()
        return self.is_usable and self._pending.has_any(txns)

    def knows(self, key: bytes, timestamp: int) -> bool:
        if not self._pending.is_empty:
            self.read_notes()  # a commit may have ended since the notes were last read
        return self.is_usable and super().knows(key, timestamp)

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if not self._pending.is_empty:
            self.read_notes()
        return self.is_usable and super().knows_span(start, end, timestamp)

    def _prove(self) -> None:
        """Advance `_proven` to the newest known timestamp, if the leader holds its lease.

        The timestamp is taken before the notes are read. Every commit up to it was prewritten before its own timestamp
        was allocated (rule R1), so the notes include that commit.
        """
        allocated = self._last_heard()
        if allocated > self._proven and self._is_up_to_date():
            self._proven = allocated

    def _is_up_to_date(self) -> bool:
        """Read the notes, and return whether they cover every commit that was prewritten before this call."""
        leased = self._clock.monotonic_ns() // 1000 < self._board.lease_until_us
        self.read_notes()  # must come second, because it verifies that the lease belonged to this generation
        return leased and self.is_usable

    def try_newest(self, key: bytes) -> Entry | None:
        if not self._is_up_to_date() or not self.knows(key, INFINITY):
            return None
        self.reads += 1
        try:
            return self.try_version(key, INFINITY)
        except DamageError, LargeRowError:
            return None
