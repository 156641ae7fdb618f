"""Removes all commits after one timestamp from recovered replicas, so that no transaction is left partial.

`recovery` calls `apply_logs`, so that every commit is in a storage engine, and then `cut` for each replica. `cut`
empties the log, and deletes the row versions and commit records that are later than the timestamp.

Requires: the replicas have every commit up to the timestamp, have not garbage-collected any version that is visible at
it, and are each their shard's only voter. Every step is idempotent, and can be repeated after a crash.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import Final

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.cluster.key import KEY_ROW
from shardforge.cluster.members import MEMBERS_START
from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import NodeId, Timestamp
from shardforge.node.controller.shard_map import NEXT_ID
from shardforge.node.membership.rows import VERSION_ROW
from shardforge.server.peer.network import PeerNetwork
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state.command import WINDOW_RECORD, applied_of, decode_record
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START
from shardforge.shard.timeline.records import TIMELINE_PREFIX
from shardforge.sql.catalog.codec import OID_COUNTER, SEQUENCE_PREFIX
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Outline, Sparse
from shardforge.storage.layout import DataDirectory
from shardforge.txn.hosts import open_host
from shardforge.txn.shards.shardmap import SHARDS_START

KEYS_PER_BATCH: Final = 10_000
_CLUSTER_PREFIXES: Final = (KEY_ROW, VERSION_ROW, MEMBERS_START, SHARDS_START, NEXT_ID, TIMELINE_PREFIX)
"""The key prefixes of rows that describe files and nodes. The cut keeps them, as it does not undo those either."""
_COUNTERS: Final = (SEQUENCE_PREFIX, OID_COUNTER)
"""Counters are not rolled back, as after a transaction rollback, because clients or files may hold their values."""
_DERIVED: Final = ("columns", "vectors")
"""The directories with data derived from rows. The node rebuilds them."""


async def apply_logs(directory: DataDirectory, config: Config) -> None:
    """Apply all log entries, as a node start does. Raises StorageError.

    No shard leader starts serving, so no intent (a write of an undecided transaction) is resolved.
    """
    node, rng = NodeId(directory.node.node_id), random.Random(0)
    with closing(ThreadBlocking(2)) as blocking:
        network, version = PeerNetwork(node, "", rng), directory.version.version
        host = open_host(directory, config, SystemClock(), blocking, network, rng, node, (), version=version)
        host.start()
        try:
            while host.replaying:
                await host.heard()
            if failed := [*host.lost.values(), *filter(None, (one.failure or one.damage for one in host.live))]:
                raise StorageError(f"could not apply the logs: {failed[0]}", "XX001")
            for replica in host.live:
                await replica.flusher.flush()
        finally:
            await host.close()
    for name in _DERIVED:
        shutil.rmtree(directory.path / name, ignore_errors=True)


def cut(engine: Engine, log: ShardLog, timestamp: Timestamp) -> None:
    """Cut back one replica whose log is fully applied. Blocks."""
    applied = applied_of(engine)
    log.reset(applied.index, applied.term)  # otherwise a repair from the log would restore the commits
    log.sync()
    later = _later_keys(engine, timestamp)
    while keys := list(islice(later, KEYS_PER_BATCH)):
        engine.write([(key, None) for key in keys])
    engine.flush()


def _later_keys(engine: Engine, timestamp: Timestamp) -> Iterator[bytes]:
    """Yield the engine keys of the row versions and commit records that are later than the timestamp.

    Intents can stay, because an intent without a commit record counts as aborted (rule R5).
    """
    for key, _ in Outline(engine).scan(*mvcc.versions_of(KEY_SPACE_START, KEY_SPACE_END)):
        if not mvcc.seen_by(key, timestamp) and not _survives_cut(key):
            yield key
    for record in mvcc.records(Sparse(engine), KEY_SPACE_START, KEY_SPACE_END):
        if record.txn_id != WINDOW_RECORD and decode_record(record.data).timestamp > timestamp:
            yield mvcc.put_record(record.anchor, record.txn_id, None)[0]


def _survives_cut(engine_key: bytes) -> bool:
    key = mvcc.key_of(engine_key)
    return key.startswith(_CLUSTER_PREFIXES) or (key.startswith(_COUNTERS) and mvcc.is_row(engine_key))
