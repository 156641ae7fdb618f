"""Computes the writes of a `Collect`, which removes garbage and retains the keys of deleted rows for backups.

Such a key is stored as a *deletion record*, with the timestamp of its last deletion. PURE.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.shard.state.command import Collect
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Reader, Write


def collect(command: Collect, reader: Reader, batch: list[Write | Versions]) -> Sequence[bytes]:
    """Add the command's writes to `batch`, and return the removed keys."""
    keys, since = command.engine_keys, command.deletions_since
    if since and keys and keys[0].startswith(b"t"):
        keys = _still_expired(keys, since, reader, batch)
    batch += [(key, None) for key in keys]
    if since:
        # A key's newest tombstone is listed first, and must be written last.
        for key in reversed(keys):
            remembered = mvcc.deletion_record_write(key, since)
            if remembered is not None:
                batch.append(remembered)
    return keys


def _still_expired(keys: Sequence[bytes], since: int, reader: Reader, batch: list[Write | Versions]) -> list[bytes]:
    """Omit the records that were renewed after the leader listed them, or the next backup would miss a deletion."""
    unwritten = {part[0]: part[1] for part in batch if not isinstance(part, Versions)}
    found = [(key, unwritten[key] if key in unwritten else reader.get(key)) for key in keys]
    return mvcc.expired_deletions([(key, value) for key, value in found if value is not None], since)
