"""A *mirror* is another process's replica, read through that replica's files and its board.

Catching up with the files costs as much as a call, and far more where they are many. So the notes bring the new
versions, reads lay these over the engine's, and the engine catches up by the clock. The note of a large batch has only
keys. In those the mirror is *behind*, and catches up when somebody reads one of them.

Invariant: the owner posts a batch before it writes it, and the mirror reads the notes after each catch-up. So
the mirror knows every key in which its engine has changed, or has yet to. Its cache and gaps describe its engine.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Sequence
from typing import Final

from shardforge import limits
from shardforge.ids import INFINITY, NodeId
from shardforge.ports import Clock
from shardforge.shard.calls.copies import Lent
from shardforge.shard.copies.boards import PREWRITTEN, PREWRITTEN_MANY, REMOVED, WRITING, Board, Note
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
"""Each catch-up is repeated if the owner has flushed or compacted meanwhile."""
BEHIND_KEYS_MAX: Final = limits.declare(__name__, "BEHIND_KEYS_MAX", 8_000, small=8)
"""Beyond this many keys and recent versions, the mirror counts as behind in all keys."""
LOOKED_MIN: Final = limits.declare(__name__, "LOOKED_MIN", 200, small=6)
LOOKED_A_FILE: Final = 4
"""A catch-up takes as long as scans do for `LOOKED_MIN` recent keys, and for this many more for each file."""
BEHIND_BYTES_MAX: Final = limits.declare(__name__, "BEHIND_BYTES_MAX", 4 << 20, small=50_000)
"""Catching up with more would keep the event loop, so the mirror is given up."""
DUE_BYTES: Final = BEHIND_BYTES_MAX // 16
"""A mirror that is this far behind catches up before a statement has to."""


class Mirror(Copy):
    """A follower in another process."""

    def __init__(self, owner: NodeId, lent: Lent, board: Board, engine: MirrorEngine, cache: NewestCache) -> None:
        super().__init__(owner, engine, cache, Gaps())
        self.engine = engine
        self.cache = cache
        self.generation: int = lent.generation
        self.keys_noted = 0
        """The number of versions that the owner has written. The mirror pays for each of them.

        The steps of a large commit do not count. They come to an end, and meanwhile the leader has no time for calls.
        """
        self._recent = self.recent = RecentVersions()
        self._looked_max = LOOKED_MIN
        self._behind_bytes = 0
        self._board = board
        self._position: int = lent.position
        self._noted: int = lent.applied
        """The last entry that the notes have told of."""
        self._behind: dict[bytes, int] = {}
        """The keys with a version that neither the engine nor `recent` may have, each with the entry that brings it."""
        self._behind_in_order: list[bytes] = []
        self._all_behind: int = lent.applied
        """Until the engine has this entry, it may lack a version of any key. It is 0 afterwards."""
        self._collected_until = 0
        self._is_lost = False

    @property
    def is_usable(self) -> bool:
        return not self._is_lost and self.engine.damage is None

    @property
    def is_due(self) -> bool:
        """Whether it should catch up though nobody needs that yet."""
        return self._behind_bytes > DUE_BYTES or 2 * self._noted_keys() > BEHIND_KEYS_MAX

    def _noted_keys(self) -> int:
        return len(self._behind) + self._recent.count

    def give_up(self) -> None:
        """Let nobody read the mirror any more."""
        self._is_lost = True

    def _applied(self) -> int:
        self.read_notes()
        return self._noted

    def _collected(self) -> int:
        return self._collected_until

    # ---- notes -----------------------------------------------------------------------------------

    def read_notes(self) -> None:
        """Take what the owner has posted since the last call. If some of that is gone, the mirror is given up."""
        board = self._board
        end = board.end
        if self._is_lost or (end == self._position and board.generation == self.generation):
            return
        notes = board.notes(self.generation, self._position, end)
        if notes is None:
            self.give_up()
            return
        self._position = end
        try:
            self._take(notes)
        except BaseException:  # a note is lost
            self.give_up()
            raise

    def _take(self, notes: list[Note]) -> None:
        for kind, first, second, items in notes:
            if kind == PREWRITTEN:
                self._note_pending(first, second, items, None)
            elif kind == PREWRITTEN_MANY:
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
        """An owner that has begun to lead tells of its commits. This mirror still goes by its read indexes."""

    def _note_removed(self, txn: int) -> None:
        """As `_note_pending`."""

    def _note_versions(self, index: int, size: int, commits: Commits) -> None:
        count = sum([len(commit[1]) for commit in commits])
        if self._has_room_for(index, size, count) and count:
            self._recent.add(index, commits)

    def _note_keys(self, index: int, size: int, keys: Sequence[bytes] | None) -> None:
        if self._has_room_for(index, size, BEHIND_KEYS_MAX + 1 if keys is None else len(keys)):
            for key in keys or ():
                if key not in self._behind:
                    insort(self._behind_in_order, key)
                self._behind[key] = index

    def _has_room_for(self, index: int, size: int, count: int) -> bool:
        """Count a batch of `count` versions. If they are too many to remember, the mirror is behind in all keys."""
        self._noted = index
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
        return not needed or self._reaches(needed, timestamp)

    def try_version(self, key: bytes, timestamp: int) -> Entry:
        return self._recent.version(key, timestamp) or super().try_version(key, timestamp)

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if self._pending.hides_span(start, end, timestamp):
            return False
        if self._all_behind > 0 or has_key_in(self._behind_in_order, start, end):
            return self._reaches(self._noted, timestamp)
        return self._recent.looked <= self._looked_max or self._reaches(1, timestamp)

    def stores_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if not self.knows_span(start, end, timestamp):
            return False
        return not has_key_in(self._recent.keys, start, end) or self._reaches(self._noted, timestamp)

    def _reaches(self, index: int, timestamp: int) -> bool:
        """Catch up, and return whether the engine has an entry, and still has the versions of a timestamp."""
        return self.catch_up() >= index and timestamp >= self._collected_until

    def catch_up(self) -> int:
        """Bring the engine up to the owner's, and return the last entry that it has. 0 means that it is given up."""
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
        # The owner may be amid its last batch.
        self._recent.drop(applied)
        self._behind = {key: index for key, index in self._behind.items() if index > applied}
        self._behind_in_order = sorted(self._behind)
        if self._all_behind <= applied:
            self._all_behind = 0
        self._behind_bytes, self._looked_max = 0, LOOKED_MIN + LOOKED_A_FILE * self.engine.files
        return applied

    def _follow_files(self) -> int:
        """Let the engine catch up, and return its last entry. Return 0 if its state may be none that the owner had."""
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
    """A leader in another process. Its board has its lease and its pending commits, so it is read without a message."""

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
        """Return the transactions of the small commits that hide keys at a timestamp, as of the last notes read."""
        return self._pending.below(timestamp)

    def has_pending(self, txns: Sequence[int]) -> bool:
        """Read the notes, and return whether they have yet to tell the end of one of these commits."""
        self.read_notes()
        return self.is_usable and self._pending.has_any(txns)

    def knows(self, key: bytes, timestamp: int) -> bool:
        if not self._pending.is_empty:
            self.read_notes()  # a commit may have ended since
        return self.is_usable and super().knows(key, timestamp)

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        if not self._pending.is_empty:
            self.read_notes()
        return self.is_usable and super().knows_span(start, end, timestamp)

    def _prove(self) -> None:
        """A commit was prewritten before its timestamp was allocated (rule R1). So the timestamp comes first here."""
        allocated = self._last_heard()
        if allocated > self._proven and self._is_up_to_date():
            self._proven = allocated

    def _is_up_to_date(self) -> bool:
        """Read the notes, and return whether they tell of every commit that was prewritten before this call."""
        leased = self._clock.monotonic_ns() // 1000 < self._board.lease_until_us
        self.read_notes()  # afterwards, because it checks that the lease was of this generation
        return leased and self.is_usable

    def try_newest(self, key: bytes) -> Entry | None:
        if not self._is_up_to_date() or not self.knows(key, INFINITY):
            return None
        self.reads += 1
        try:
            return self.try_version(key, INFINITY)
        except DamageError, LargeRowError:
            return None
