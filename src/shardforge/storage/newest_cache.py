"""Caches the newest version of hot keys in memory, so that a point read needs no seek in the engine.

Each replica has a bounded cache next to its engine. The cache is notified of every version that the replica applies, so
an entry is always the newest applied version of its key. A miss is read from the engine.

Two generations approximate LRU eviction. A hit in the old generation moves the entry to the young one. When the young
generations of all caches that share a `CacheMemory` fill half of it, they become the old generations. The evicted
entries are freed incrementally, because freeing them all at once would block the event loop.

Most written keys are index entries, which are not read individually and would only waste space. A written key is
therefore cached only if the cache already has a key of the same table or index (the key's *account*). The first key of
an account enters the cache through a read.

Invariant: every entry for one of the shard's keys equals `mvcc.newest_entry`. The exception is a tombstone that was
garbage collected from the engine, where both answers still mean "no row". Each generation's set of accounts includes
the accounts of all its keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from shardforge.encoding.accounts import account_of
from shardforge.scheduler.keytables import KeyTable
from shardforge.storage.batches import Versions

Entry = tuple[int, bytes | None]
"""(version timestamp, value). (0, None) means that the key has no version."""

_FREED_PER_CALL: Final = 4
ABSENT: Final[Entry] = (0, None)
_ENTRY_OVERHEAD: Final = 200
"""Bytes of two dictionary slots, a tuple and two bytes objects."""


def _size(key: bytes, entry: Entry) -> int:
    return _ENTRY_OVERHEAD + len(key) + (0 if entry[1] is None else len(entry[1]))


class CacheMemory:
    """The memory that several caches share. Busy caches use whatever the others do not."""

    __slots__ = ("_caches", "_doomed", "budget", "filled")

    def __init__(self, capacity_bytes: int) -> None:
        self.budget = capacity_bytes // 2
        """The bytes that one generation may hold."""
        self.filled = 0
        """The total size of the young generations, in bytes."""
        self._caches: list[NewestCache] = []
        self._doomed: list[dict[bytes, Entry]] = []

    def share(self, cache: NewestCache) -> None:
        """Register a cache."""
        self._caches.append(cache)

    def turn(self) -> None:
        """Rotate the generations of all caches, evicting the old ones. Called when the young ones are full."""
        self.filled = 0
        for cache in self._caches:
            self._queue_for_free(cache.old)
            cache.old, cache.young = cache.young, KeyTable()
            cache.old_accounts, cache.young_accounts = cache.young_accounts, set()

    def forget(self, cache: NewestCache) -> None:
        """Evict all entries of a cache. The size of its young entries is estimated from the average over all caches."""
        if cache.young:
            self.filled -= self.filled * len(cache.young) // sum([len(each.young) for each in self._caches])
        self._queue_for_free(cache.young)
        self._queue_for_free(cache.old)

    def _queue_for_free(self, entries: KeyTable[Entry]) -> None:
        self._doomed += [part for part in entries.parts() if part]

    def free_later(self) -> None:
        """Free a few evicted entries. This frees them faster than new entries are added."""
        evicted = self._doomed
        if evicted:
            last = evicted[-1]
            for _ in range(_FREED_PER_CALL):
                if not last:
                    evicted.pop()
                    break
                last.popitem()

    def leave(self, cache: NewestCache) -> None:
        """Clear and unregister a cache."""
        cache.clear()
        self._caches.remove(cache)


class NewestCache:
    """Maps user keys to their newest versions. Not thread-safe."""

    __slots__ = ("_memory", "is_paused", "old", "old_accounts", "writes", "young", "young_accounts")

    def __init__(self, memory: CacheMemory) -> None:
        self.young: KeyTable[Entry] = KeyTable()
        self.old: KeyTable[Entry] = KeyTable()
        self.young_accounts: set[bytes] = set()
        self.old_accounts: set[bytes] = set()
        self._memory = memory
        self.writes = 0
        """Incremented for each applied commit. It identifies the state from which a `fill` was read."""
        self.is_paused = False
        """Whether a thread is writing to the engine. Reads from the engine are not cached meanwhile."""
        memory.share(self)

    def get(self, key: bytes) -> Entry | None:
        """Return the newest version of `key`, or None on a cache miss."""
        entry = self.young.get(key)
        if entry is None:
            entry = self.old.pop(key)
            if entry is not None:
                self._add(key, entry)
        return entry

    def wrote(self, versions: Versions, *, adds: bool) -> None:
        """Update the cache with applied versions. Each replaces its key's entry, unless that entry is newer.

        If `adds` is false, only keys that are already cached are updated.
        """
        self.writes += 1
        timestamp = versions.timestamp
        for key, value in versions.writes:
            account = account_of(key)
            if account not in self.young_accounts and account not in self.old_accounts:
                continue
            cached = self.young.get(key) or self.old.pop(key)
            if cached is not None and timestamp < cached[0]:
                self._add(key, cached)
            elif cached is not None or adds:
                self._add(key, (timestamp, value))

    def fill(self, key: bytes, entry: Entry, as_of: int) -> None:
        """Cache an entry that was read when `writes` was `as_of`. It is ignored if versions were applied since."""
        if as_of == self.writes and not self.is_paused and key not in self.young:
            self.old.pop(key)
            self._add(key, entry)

    def forget(self, keys: Iterable[bytes]) -> None:
        """Invalidate keys that have newer versions than the cached ones."""
        self.writes += 1
        for key in keys:
            entry = self.young.pop(key)
            if entry is not None:
                self._memory.filled -= _size(key, entry)
            self.old.pop(key)

    def forget_account(self, account: bytes) -> None:
        """Invalidate the keys of an emptied index. Finding them would be too slow, so this clears the whole cache."""
        if account in self.young_accounts or account in self.old_accounts:
            self.clear()

    def share_with(self, other: NewestCache) -> None:
        """Share the tables with the new shard's cache after a split. Each cache looks up only its own shard's keys."""
        assert other._memory is self._memory, "caches of one node"
        other.young, other.old = self.young, self.old
        other.young_accounts, other.old_accounts = self.young_accounts, self.old_accounts
        self.writes += 1

    def clear(self) -> None:
        """Invalidate everything, because the engine was replaced or its span was reduced."""
        self._memory.forget(self)
        self.young = KeyTable()
        self.old = KeyTable()
        self.young_accounts, self.old_accounts = set(), set()
        self.writes += 1

    def __len__(self) -> int:
        return len(self.young) + len(self.old)

    def _add(self, key: bytes, entry: Entry) -> None:
        memory, young = self._memory, self.young
        replaced = young.get(key)
        filled = memory.filled
        if replaced is None:
            filled += _ENTRY_OVERHEAD + len(key)
            self.young_accounts.add(account_of(key))
        elif replaced[1] is not None:
            filled -= len(replaced[1])
        if entry[1] is not None:
            filled += len(entry[1])
        memory.filled = filled
        young[key] = entry
        if replaced is None:
            memory.free_later()
        if filled > memory.budget:
            memory.turn()
