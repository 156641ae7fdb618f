"""Rebuilds a shard's metadata.toml on a single-node cluster when both the file and its backup copy are corrupt.

Everything in the file can be derived from other sources. The engine's directory is found by listing the shard's
directory. The shard's span is read from its engine if the shard was ever split or merged. Otherwise it comes from the
shard map in the meta shard or, failing that, from the initial partitioning of the key space. A node in a larger cluster
does not need this, because it copies a shard that it cannot open from the other nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from shardforge.encoding.keys import BUCKETS
from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.shard.disk.bootstrap import joined_shards
from shardforge.shard.state.command import applied_of
from shardforge.shard.state.description import described
from shardforge.shard.state.descriptor import ShardDescriptor, Span, initial_shards, tiles
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.engines import Engines
from shardforge.storage.files import matching
from shardforge.storage.layout import DataDirectory, ShardMetadata
from shardforge.storage.rocksdb.engine_folders import DATA
from shardforge.txn.shards.shardmap import ShardRow, descriptor_of, load_rows

NOWHERE: Final = ShardDescriptor(META_SHARD, Span(b"", b""))
"""Placeholder for a shard about which nothing is known."""


def rebuild_metadata(directory: DataDirectory, engines: Engines, node: NodeId) -> None:
    """Rebuild the metadata of each shard that needs it. Blocks. Raises DamageError if a shard's span is unknown."""
    if directory.identity.members != (node,):
        return
    known, lost = joined_shards(directory)
    if not lost:
        return
    folders = {shard: _newest_engine_folder(directory, engines, directory.shard(shard).path) for shard in lost}
    found = _shards(directory, engines, known, folders, node)
    for number, damage in lost.items():
        shard = found.get(number)
        if shard is None:
            raise DamageError(
                damage.message,
                detail=f"Its copy is corrupt too, and no other file records the key range of shard {number}.",
                hint="Restore a backup into a new data directory: shardforge restore",
            )
        span = shard.span
        metadata = ShardMetadata(number, span.start, span.end, shard.epoch, (node,), folders[number].name)
        directory.restore_metadata(metadata, damage.message)


def _shards(
    directory: DataDirectory,
    engines: Engines,
    known: Sequence[ShardDescriptor],
    folders: Mapping[ShardId, Path],
    node: NodeId,
) -> dict[ShardId, ShardDescriptor]:
    """Reconstruct the descriptors of the shards whose engines are in `folders`, as far as possible."""
    meta = folders.get(META_SHARD) or directory.shard(META_SHARD).path / directory.read_metadata(META_SHARD).data
    rows: Mapping[ShardId, ShardRow] = {}
    with suppress(DamageError):
        rows = _read(directory, engines, meta, load_rows) or {}
    found: dict[ShardId, ShardDescriptor] = {}
    for number, folder in folders.items():
        made = descriptor_of(rows[number]) if number in rows else NOWHERE
        shard = _read(directory, engines, folder, partial(described, made=made)) or made
        if shard is not NOWHERE:
            found[number] = replace(shard, id=number)
    unknown = folders.keys() - found.keys()
    count = min(max(1, len(known) + len(folders) - 1), BUCKETS)
    initial = [one for one in initial_shards(count, (node,)) if one.id in unknown]
    if tiles([*known, *found.values(), *initial]):  # the initial ranges fit, so these shards were never split
        found |= {shard.id: shard for shard in initial}
    return found


def _newest_engine_folder(directory: DataDirectory, engines: Engines, shard: Path) -> Path:
    """Return the engine directory with the highest applied index. A crash may have left older ones behind."""
    files = directory.files
    folders = [path for path in matching(files, shard, f"{DATA}*") if files.status(path).is_folder] or [shard / DATA]
    return max(folders, key=lambda path: (_applied_index(directory, engines, path), files.status(path).modified_ns))


def _applied_index(directory: DataDirectory, engines: Engines, folder: Path) -> int:
    try:
        return _read(directory, engines, folder, lambda engine: applied_of(engine).index) or 0
    except DamageError:
        return 0


def _read[T](directory: DataDirectory, engines: Engines, folder: Path, read: Callable[[Engine], T]) -> T | None:
    """Apply `read` to the engine in a directory. Return None if the engine cannot be opened."""
    if not directory.files.exists(folder):
        return None
    try:
        engine = engines.open(folder, damaged=True)
    except StorageError:
        return None
    with closing(engine):
        return read(engine)
