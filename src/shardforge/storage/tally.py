"""Counts the uncompressed bytes that an engine holds for each *account*, a table or index (`encoding.accounts`).

`RecentWrites` covers the data that is not flushed yet, and `rocksdb.file_tally` covers the files. Recent writes are
summed in *segments* of a few thousand, and a segment is dropped once all its writes have been flushed.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from shardforge.encoding.accounts import NOBODY, account_of

_VERSION: Final = 0x76
_LARGE: Final = b"\xff\x01v"
"""The key prefix of the pieces of a version's large value."""
_ALL_ACCOUNTS: Final = b"*"
"""A wildcard that is not the name of any account."""
SEGMENT_WRITES: Final = 4096


class Tally(NamedTuple):
    """The sizes of some accounts in bytes, in the order requested."""

    sizes: list[int]
    complete: bool
    """Whether a size of 0 means that the account is empty. Otherwise a small account may have been missed."""


def user_key_at(key: bytes) -> int:
    """Return the offset of the user key in the engine key of a version or of one of its pieces. Other keys return 0."""
    if len(key) > 0 and key[0] == _VERSION:
        return 1
    return len(_LARGE) if key.startswith(_LARGE) else 0


def count_pair(sizes: dict[bytes, int], key: bytes, size: int) -> None:
    """Add the size of an engine pair to its account."""
    at = user_key_at(key)
    account = account_of(key, at) if at else NOBODY
    sizes[account] = sizes.get(account, 0) + size


class RecentWrites:
    """Tracks the sizes of an engine's recent writes, which are not in any file yet. One thread writes; any may read.

    RocksDB flushes on its own schedule, but it reports how many entries its memtables hold. If it reports N, the newest
    N writes are taken to be unflushed, which is only an estimate. An account is known for certain to have nothing in
    memory only after an explicit flush.
    """

    def __init__(self) -> None:
        self._open: dict[bytes, int] = {}
        self._count = 0
        self._closed_segments: list[tuple[int, dict[bytes, int]]] = []
        """Earlier segments, each with its number of writes, newest first."""
        self._touched: list[set[bytes]] = [set()]
        """The accounts written in each interval between the starts of unfinished flushes, newest last."""

    def note(self, written: dict[bytes, int], count: int) -> bool:
        """Record a batch of `count` writes, given its bytes per account. Return whether to call `close_segment`."""
        sizes, touched = self._open, self._touched[-1]
        for account, size in written.items():
            touched.add(account)
            sizes[account] = sizes.get(account, 0) + size
        self._count += count
        return self._count >= SEGMENT_WRITES

    def note_removed_span(self) -> None:
        """Record a range deletion, which may affect any account."""
        self._touched[-1].add(_ALL_ACCOUNTS)

    def begin_flush(self) -> list[set[bytes]]:
        """Record the start of a flush, and return the sets of accounts that it covers, for `end_flush`.

        The caller must serialize its calls to `begin_flush` and `end_flush`.
        """
        covered = self._touched
        self._touched = [*covered, set()]
        return covered

    def end_flush(self, covered: list[set[bytes]]) -> None:
        """Record that a flush has succeeded."""
        done = set(map(id, covered))
        self._touched = [accounts for accounts in self._touched if id(accounts) not in done]

    def are_flushed(self, accounts: Collection[bytes]) -> bool:
        """Whether all writes and deletions of these accounts' versions have definitely been flushed."""
        return not any(account in touched for touched in self._touched for account in (_ALL_ACCOUNTS, *accounts))

    def close_segment(self, unflushed: int) -> None:
        """Start a new segment, and drop those that entirely precede the last `unflushed` writes."""
        retained: list[tuple[int, dict[bytes, int]]] = []
        for segment in [(self._count, self._open), *self._closed_segments]:
            if unflushed <= 0:
                break
            retained.append(segment)
            unflushed -= segment[0]
        self._open, self._count = {}, 0
        self._closed_segments = retained

    def sizes(self, unflushed: int) -> dict[bytes, int]:
        """Return the bytes per account of the last `unflushed` writes.

        A partly flushed segment counts proportionally.
        """
        found: dict[bytes, int] = {}
        for count, sizes in [(self._count, self._open), *self._closed_segments]:
            share = min(count, unflushed)
            if share > 0:
                for account, size in sizes.copy().items():
                    found[account] = found.get(account, 0) + -(-size * share // count)
            unflushed -= count
        return found
