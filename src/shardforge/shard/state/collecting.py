"""Computes the writes of a `Collect`, which removes garbage and retains the keys of deleted rows for backups.

Such a key is stored as a *deletion record*, with the timestamp of its last deletion. A leader lists garbage while other
commands are in flight, so a record may be newer than the command that reaches it. If the command removed or replaced
that record, the next backup would miss a deletion.

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from shardforge.shard.state.command import Collect
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Reader, Write


def collect(command: Collect, reader: Reader, batch: list[Write | Versions]) -> Sequence[bytes]:
    """Add the command's writes to `batch`, and return the removed keys."""
    keys, since = command.engine_keys, command.deletions_since
    if command.is_checked and keys and keys[0].startswith(b"t"):
        keys = mvcc.expired_deletions(_stored(keys, reader, batch).items(), since)
    batch += [(key, None) for key in keys]
    if since:
        # A key's newest tombstone is listed first, and must replace the others.
        records = dict(filter(None, [mvcc.deletion_record_write(key, since) for key in reversed(keys)]))
        stored = _stored(records, reader, batch) if command.is_checked and records else {}
        batch += [(key, time) for key, time in records.items() if time > stored.get(key, b"")]
    return keys


def _stored(keys: Iterable[bytes], reader: Reader, batch: list[Write | Versions]) -> dict[bytes, bytes]:
    """Return the records with these keys, as they will be once the batch is written."""
    unwritten = {part[0]: part[1] for part in batch if not isinstance(part, Versions)}
    found = [(key, unwritten[key] if key in unwritten else reader.get(key)) for key in keys]
    return {key: value for key, value in found if value is not None}
