"""Converts a batch into a RocksDB `WriteBatch`, and counts its bytes per *account* (table or index) as it does so."""

from __future__ import annotations

from typing import Any, Final, final

import rocksdict

from shardforge.encoding.accounts import NOBODY, account_of
from shardforge.storage.batches import Batch, Versions
from shardforge.storage.tally import user_key_at

_VERSION_BYTES: Final = 9
"""The bytes that a version's engine key adds to the user key: a prefix byte and the timestamp suffix."""


@final
class NativeBatch:
    """A batch in RocksDB's native form."""

    def __init__(self, batch: Batch) -> None:
        self.writes: Any = rocksdict.WriteBatch(raw_mode=True)
        self.sizes: dict[bytes, int] = {}
        """The bytes added to each account. An account with only deletions has 0."""
        self.count = 0
        """The number of puts and deletions."""
        self._account = NOBODY
        self._size = 0
        put: Any = self.writes.put
        for part in batch:
            if isinstance(part, Versions):
                self._put_versions(put, part)
                continue
            key, value = part
            at = user_key_at(key)
            if value is None:
                self.writes.delete(key)
            else:
                put(key, value)
            self._count(account_of(key, at) if at else NOBODY, 0 if value is None else len(key) + len(value))
        self._end_run()

    def _put_versions(self, put: Any, versions: Versions) -> None:
        row, tombstone = versions.row_suffix, versions.tombstone_suffix
        for key, value in versions.writes:
            size = len(key) + _VERSION_BYTES
            if value is None:
                put(b"v" + key + tombstone, b"")
            else:
                put(b"v" + key + row, value)
                size += len(value)
            self._count(account_of(key), size)

    def _count(self, account: bytes, size: int) -> None:
        """Count one write. Keys of one index are usually adjacent, so `sizes` is updated only once per run."""
        if account != self._account:
            self._end_run()
            self._account = account
        self._size += size
        self.count += 1

    def _end_run(self) -> None:
        self.sizes[self._account] = self.sizes.get(self._account, 0) + self._size
        self._size = 0
