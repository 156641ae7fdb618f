"""Rebuilds a single node's meta shard from its backup copy and the readable parts of its corrupt data files.

A key is lost only if it is unreadable in both. The log is replayed from the copy's applied index. Newer data taken from
the data files is therefore applied a second time, which is harmless.
"""

from __future__ import annotations

from shardforge.ids import NodeId
from shardforge.raft.messages import ConfState
from shardforge.shard.log.consensus import encode_membership
from shardforge.shard.log.log import ShardLog
from shardforge.shard.repair.catalog_copy import CatalogCopy, read_copy
from shardforge.shard.snapshot.transfer import END, START
from shardforge.shard.state.command import Applied, applied_of, encode_applied
from shardforge.shard.state.description import put_description
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.ledger import Ledger, put_ledger
from shardforge.storage import change_notes, mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.engines import Engines
from shardforge.storage.layout import DataDirectory
from shardforge.storage.past_damage import read_past

_BATCH_PAIRS = 1000
NO_CATALOG = "No data is accessible without the catalog. Restore a backup into a new data directory: shardforge restore"


def rebuild_catalog(
    directory: DataDirectory,
    shard: ShardDescriptor,
    node: NodeId,
    old: Engine | None,
    lacks_files: bool,
    damage_text: str,
    log: ShardLog | None,
    engines: Engines,
    wall_us: int,
) -> tuple[Engine, bool]:
    """Return a rebuilt engine, and whether any data was lost. Blocks. Raises DamageError if no source is usable.

    `old` is the corrupt engine, if it could be opened. `lacks_files` is true if it was opened without some of its
    files. `damage_text` describes the corruption.
    """
    folder = directory.shard(shard.id).path
    copy = read_copy(directory.files, folder)
    if copy is not None and log is not None and not log.base_index <= copy.entry <= log.last_index:
        copy = None  # the copy is stale: the node has had peers since it was written
    engine = engines.open(engines.new_folder(folder))
    try:
        lost = _fill(engine, old, lacks_files, copy)
        applied = applied_of(engine)  # the engine must record the entry from which to replay the log
        if copy is not None and applied.index != copy.entry:
            term = None if log is None else log.term(copy.entry)
            engine.write([mvcc.put_applied(encode_applied(Applied(copy.entry, term or applied.term)))])
        elif copy is None and not applied.index:
            if log is None:
                raise DamageError(damage_text, hint=NO_CATALOG)
            recreate_metadata(engine, shard, node, log, wall_us)
    except BaseException:
        engine.close()
        raise
    if lost:  # clearing the roster makes every process rejoin and reload what is left of the catalog
        engine.write([mvcc.put_gc_threshold(wall_us), put_ledger(Ledger())])
    engine.flush()
    return engine, lost


def _fill(engine: Engine, old: Engine | None, lacks_files: bool, copy: CatalogCopy | None) -> bool:
    """Fill `engine` from the copy, and the copy's gaps from the corrupt engine. Return whether data was lost."""
    if copy is not None:
        for pairs in copy.pieces:
            engine.write(pairs)
    lost = False
    for start, end in [(START, END)] if copy is None else copy.gaps:
        if old is None or _take(engine, old, start, end) or lacks_files:
            lost = True
    return lost


def _take(engine: Engine, old: Engine, start: bytes, end: bytes) -> bool:
    """Copy the readable part of a span from the corrupt engine. Return whether any of it was unreadable."""
    lost = False
    while start < end:
        pairs, gap, start = read_past(lambda key: old.scan(key, end), start, end, _BATCH_PAIRS)
        engine.write(pairs)
        lost = lost or gap is not None
    return lost


def recreate_metadata(engine: Engine, shard: ShardDescriptor, node: NodeId, log: ShardLog, wall_us: int) -> None:
    """Recreate the shard's metadata, and mark the whole log as applied, since its real applied index is lost."""
    last = log.last_index
    engine.delete_span(*mvcc.DIRT)  # the whole shard then counts as dirty
    engine.write(
        [
            change_notes.give_up(),
            put_description(shard),
            mvcc.put_membership(encode_membership(ConfState(voters=(node,)))),
            mvcc.put_gc_threshold(wall_us),
            put_ledger(Ledger()),
            mvcc.put_applied(encode_applied(Applied(last, log.term(last) or 0))),
        ]
    )
