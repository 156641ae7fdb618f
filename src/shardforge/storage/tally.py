"""The bytes that an engine holds for each account (`encoding.accounts`), as they are before compression. PURE."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from shardforge.encoding.accounts import NOBODY, account_of

_VERSION: Final = 0x76
_LARGE: Final = b"\xff\x01v"
"""The pieces of the large value of a version begin so."""
_EVERYBODY: Final = b"*"
"""No account has this name."""
SEGMENT_WRITES: Final = 4096


class Tally(NamedTuple):
    """The bytes of some accounts, in the order in which they were asked for."""

    sizes: list[int]
    complete: bool
    """Whether 0 means that there is nothing. Otherwise a small account may have been overlooked."""


def user_key_at(key: bytes) -> int:
    """Where the user's key begins in an engine's key of a version or of a piece of one. Other keys give 0."""
    if len(key) > 0 and key[0] == _VERSION:
        return 1
    return len(_LARGE) if key.startswith(_LARGE) else 0


def count_pair(sizes: dict[bytes, int], key: bytes, size: int) -> None:
    """Add the bytes of an engine's pair to its account."""
    at = user_key_at(key)
    account = account_of(key, at) if at else NOBODY
    sizes[account] = sizes.get(account, 0) + size


class RecentWrites:
    """The bytes of an engine's last writes, which no file tells yet. One thread writes, and any may ask.

    RocksDB flushes when it likes, but it says how many entries its memory holds. Those are the newest ones.
    That gives an estimate. Which accounts have surely nothing in memory is known from the flushes that are asked for.
    """

    def __init__(self) -> None:
        self._open: dict[bytes, int] = {}
        self._count = 0
        self._closed: list[tuple[int, dict[bytes, int]]] = []
        """Earlier segments with their numbers of writes, the newest first."""
        self._touched: list[set[bytes]] = [set()]
        """The accounts that were written to between the beginnings of flushes that have not ended, the newest last."""

    def note(self, written: dict[bytes, int], count: int) -> bool:
        """Count a batch of `count` writes by its bytes for each account. Return whether to call `close_segment`."""
        sizes, touched = self._open, self._touched[-1]
        for account, size in written.items():
            touched.add(account)
            sizes[account] = sizes.get(account, 0) + size
        self._count += count
        return self._count >= SEGMENT_WRITES

    def note_removed_span(self) -> None:
        """A span has been removed, which may have versions of any account."""
        self._touched[-1].add(_EVERYBODY)

    def begin_flush(self) -> list[set[bytes]]:
        """A flush is about to begin. Return what it covers, for `end_flush`. One thread at a time calls these two."""
        covered = self._touched
        self._touched = [*covered, set()]
        return covered

    def end_flush(self, covered: list[set[bytes]]) -> None:
        """That flush has succeeded."""
        done = set(map(id, covered))
        self._touched = [accounts for accounts in self._touched if id(accounts) not in done]

    def are_flushed(self, accounts: Collection[bytes]) -> bool:
        """Whether files surely have all writes and removals of versions of these accounts."""
        return not any(account in touched for touched in self._touched for account in (_EVERYBODY, *accounts))

    def close_segment(self, unflushed: int) -> None:
        """Begin another segment, and forget those that lie wholly before the last `unflushed` writes."""
        kept: list[tuple[int, dict[bytes, int]]] = []
        for segment in [(self._count, self._open), *self._closed]:
            if unflushed <= 0:
                break
            kept.append(segment)
            unflushed -= segment[0]
        self._open, self._count = {}, 0
        self._closed = kept

    def sizes(self, unflushed: int) -> dict[bytes, int]:
        """The bytes of the last `unflushed` writes. A segment that is partly flushed counts in proportion."""
        found: dict[bytes, int] = {}
        for count, sizes in [(self._count, self._open), *self._closed]:
            share = min(count, unflushed)
            if share > 0:
                for account, size in sizes.copy().items():
                    found[account] = found.get(account, 0) + -(-size * share // count)
            unflushed -= count
        return found
