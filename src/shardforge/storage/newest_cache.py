"""The newest version of hot keys, in memory.

A bounded map beside each replica's engine. It is told of every version that the replica applies, so
an entry is always the newest applied version of its key; what is not there is simply read from the
engine. Two generations stand in for least-recently-used: a hit in the old one moves the entry to the
young one; when the young ones of all caches that share a `CacheMemory` have filled half of it, they become the
old ones. What was in those is freed little by little: all at once would hold up the event loop.

Most written keys are index entries, which nobody reads one by one. So a write is looked at only if the cache has a key
of the same index (its *account*), and an index gets its first key by a read.

Invariant: for every entry of the shard's keys, its version equals `mvcc.newest_entry`, unless that version
was collected (then it is a tombstone here and absent there: both read as "no row"). Each generation's set of
accounts has those of all its keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from shardforge.encoding.accounts import account_of
from shardforge.scheduler.keytables import KeyTable
from shardforge.storage.batches import Versions

Entry = tuple[int, bytes | None]
"""(version timestamp, value). Timestamp 0 with None: the key has no version."""

_FREED_AT_ONCE: Final = 4
ABSENT: Final[Entry] = (0, None)
_ENTRY_OVERHEAD: Final = 200
"""Bytes of two dictionary slots, a tuple and two bytes objects."""


def _size(key: bytes, entry: Entry) -> int:
    return _ENTRY_OVERHEAD + len(key) + (0 if entry[1] is None else len(entry[1]))


class CacheMemory:
    """The memory that several caches share: the busy ones take what the others leave."""

    __slots__ = ("_caches", "_doomed", "budget", "filled")

    def __init__(self, capacity_bytes: int) -> None:
        self.budget = capacity_bytes // 2
        """The bytes that one generation may hold."""
        self.filled = 0
        """Bytes of the young generations."""
        self._caches: list[NewestCache] = []
        self._doomed: list[dict[bytes, Entry]] = []

    def share(self, cache: NewestCache) -> None:
        """Count a cache in."""
        self._caches.append(cache)

    def turn(self) -> None:
        """The young generations are full."""
        self.filled = 0
        for cache in self._caches:
            self._doom(cache.old)
            cache.old, cache.young = cache.young, KeyTable()
            cache.old_accounts, cache.young_accounts = cache.young_accounts, set()

    def forget(self, cache: NewestCache) -> None:
        """Doom all that a cache holds. What its young entries have filled is taken for what as many others have."""
        if cache.young:
            self.filled -= self.filled * len(cache.young) // sum([len(each.young) for each in self._caches])
        self._doom(cache.young)
        self._doom(cache.old)

    def _doom(self, entries: KeyTable[Entry]) -> None:
        self._doomed += [part for part in entries.parts() if part]

    def free_later(self) -> None:
        """Free some of what is doomed, faster than entries are added."""
        doomed = self._doomed
        if doomed:
            last = doomed[-1]
            for _ in range(_FREED_AT_ONCE):
                if not last:
                    doomed.pop()
                    break
                last.popitem()

    def leave(self, cache: NewestCache) -> None:
        """The cache is used no more."""
        cache.clear()
        self._caches.remove(cache)


class NewestCache:
    """Newest versions by user key. Not for use by several threads."""

    __slots__ = ("_memory", "is_paused", "old", "old_accounts", "writes", "young", "young_accounts")

    def __init__(self, memory: CacheMemory) -> None:
        self.young: KeyTable[Entry] = KeyTable()
        self.old: KeyTable[Entry] = KeyTable()
        self.young_accounts: set[bytes] = set()
        self.old_accounts: set[bytes] = set()
        self._memory = memory
        self.writes = 0
        """It rises with each commit that is applied, and so names the state that a `fill` was read from."""
        self.is_paused = False
        """Whether a thread is writing the engine. What is read from it meanwhile is not remembered."""
        memory.share(self)

    def get(self, key: bytes) -> Entry | None:
        """The newest version of `key`; None if it must be read from the engine."""
        entry = self.young.get(key)
        if entry is None:
            entry = self.old.pop(key)
            if entry is not None:
                self._add(key, entry)
        return entry

    def wrote(self, versions: Versions, *, adds: bool) -> None:
        """Versions were applied. Each is the newest of its key, unless a newer one is known.

        Without `adds`, only keys that are here already get them.
        """
        self.writes += 1
        timestamp = versions.timestamp
        for key, value in versions.writes:
            account = account_of(key)
            if account not in self.young_accounts and account not in self.old_accounts:
                continue
            known = self.young.get(key) or self.old.pop(key)
            if known is not None and timestamp < known[0]:
                self._add(key, known)
            elif known is not None or adds:
                self._add(key, (timestamp, value))

    def fill(self, key: bytes, entry: Entry, as_of: int) -> None:
        """Remember what the engine had when `writes` was `as_of`; ignored if versions came since."""
        if as_of == self.writes and not self.is_paused and key not in self.young:
            self.old.pop(key)
            self._add(key, entry)

    def forget(self, keys: Iterable[bytes]) -> None:
        """Drop keys that have newer versions than are known here."""
        self.writes += 1
        for key in keys:
            entry = self.young.pop(key)
            if entry is not None:
                self._memory.filled -= _size(key, entry)
            self.old.pop(key)

    def forget_account(self, account: bytes) -> None:
        """Drop the keys of an index that was emptied. It would take too long to find them, so all others go too."""
        if account in self.young_accounts or account in self.old_accounts:
            self.clear()

    def share_with(self, other: NewestCache) -> None:
        """The shard was split: the new one's cache begins with the same tables, and each asks only for its own keys."""
        assert other._memory is self._memory, "caches of one node"
        other.young, other.old = self.young, self.old
        other.young_accounts, other.old_accounts = self.young_accounts, self.old_accounts
        self.writes += 1

    def clear(self) -> None:
        """Forget everything: the engine was replaced, or its span cut."""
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
