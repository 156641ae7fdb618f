"""Computes the bytes per account (table or index) in RocksDB's files, for size statistics.

Files are immutable, so each is read only once. If a file holds a single account, its size comes from the file's
properties. Otherwise it comes from the file's block index. Only blocks that cross an account boundary are read, and at
most `MIXED_MAX` of them per file.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from threading import Lock
from typing import Any, Final, NamedTuple

from shardforge.encoding.accounts import account_of, is_one_account
from shardforge.ids import Bounds
from shardforge.storage.tally import count_pair, user_key_at

MIXED_MAX: Final = 256

log = logging.getLogger("shardforge.storage")


class Sizes(NamedTuple):
    """The bytes per account in a set of files."""

    by_account: Counter[bytes]
    complete: bool


class FileTally:
    """Caches the bytes per account in the files of one instance. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._span: Bounds = (b"", b"")
        self._files: dict[str, Sizes] = {}
        self._sum = Sizes(Counter(), True)

    def of(self, folder: Path, files: Sequence[Mapping[str, Any]], span: Bounds) -> Sizes:
        """Return the sizes within a span of user keys. After a split, the files also hold keys of the other half."""
        with self._lock:
            cached = self._files if span == self._span else {}
            if span == self._span and cached.keys() == {file["name"] for file in files}:
                return self._sum
            found = {file["name"]: cached.get(file["name"]) or _sizes(folder, file, span) for file in files}
            total: Counter[bytes] = Counter()
            for sizes in found.values():
                total.update(sizes.by_account)
            self._span, self._files = span, found
            self._sum = Sizes(total, all(sizes.complete for sizes in found.values()))
            return self._sum


def _sizes(folder: Path, file: Mapping[str, Any], span: Bounds) -> Sizes:
    try:
        return _read(folder / file["name"].lstrip("/"), file["start_key"], file["end_key"], span)
    except Exception as error:  # noqa: BLE001 - it was compacted meanwhile, or only RocksDB can read it
        log.debug("could not read the index of %s: %r", file["name"], error)
        sizes: Counter[bytes] = Counter()
        for key in (file["start_key"], file["end_key"]):
            count_pair(sizes, key, file["size"] // 2)
        return Sizes(sizes, False)


def _read(path: Path, first: bytes, last: bytes, span: Bounds) -> Sizes:
    from shardforge.storage.sst.reader import Table  # loads pyarrow, which a node without files does not need

    table = Table(path)
    raw, stored = table.data_bytes()
    sizes: Counter[bytes] = Counter()
    account = _account_between(first, last, span)
    if account is not None:
        sizes[account] = raw
        return Sizes(sizes, True)
    mixed, low = [], first
    for high, handle in table.blocks():
        account = _account_between(low, high, span)
        if account is None:
            mixed.append(handle)
        else:
            sizes[account] += handle.size * raw // stored
        low = high
    sampled = mixed if len(mixed) <= MIXED_MAX else [mixed[n * len(mixed) // MIXED_MAX] for n in range(MIXED_MAX)]
    found: dict[bytes, int] = {}
    for key, size in table.pair_sizes(sampled):
        if span[0] <= key[user_key_at(key) :] < span[1]:
            count_pair(found, key, size)
    sizes.update({account: size * len(mixed) // len(sampled) for account, size in found.items()})
    return Sizes(sizes, len(sampled) == len(mixed))


def _account_between(low: bytes, high: bytes, span: Bounds) -> bytes | None:
    """Return the account of all engine keys from `low` to `high`, or None if they may belong to several."""
    at = user_key_at(low)
    if at != user_key_at(high):
        return None
    if not at:
        return b"" if high < b"v" else None
    low, high = low[at:], high[at:]
    if high < span[0] or low >= span[1]:
        return b""
    return account_of(low) if span[0] <= low and high < span[1] and is_one_account(low, high) else None
