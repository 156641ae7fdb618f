"""Implements SHOW SHARDS [FROM TABLE name], which lists all shards, or those of a table and its indexes.

The details come from each shard's leader. A shard without a leader is still listed, with whatever this node knows about
it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from shardforge.encoding.keys import prefix_end, without_values
from shardforge.errors import DatabaseError
from shardforge.ids import ShardId
from shardforge.scheduler.waiting import spawn
from shardforge.shard.calls.stored import Describe, Description
from shardforge.shard.client.client import ShardClient
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.results.outcome import typed_columns
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.internal import transact
from shardforge.txn.shards.shardmap import SHARDS_START, ShardRow, decode_row, existing, sticky_of

NAME = "shards"
ANSWER_SECONDS = 1.0
_BOOL, _INT8, _TEXT = 16, 20, 25
COLUMNS = typed_columns(
    {
        "shard": _INT8,
        "start_key": _TEXT,
        "end_key": _TEXT,
        "epoch": _INT8,
        "leader": _INT8,
        "voters": _TEXT,
        "bytes": _INT8,
        "sticky": _BOOL,
    }
)
_EDGES = {b"": "min", b"t": "max"}


async def rows(session: SessionState, relation: dict[str, Any] | None) -> list[tuple[Any, ...]]:
    """Return one row per shard, in key order. Raises QueryError 42P01 if the table does not exist."""
    snapshot = session.catalog
    names = {storage_number(table): table.name for table in snapshot.tables()}
    spans = None
    if relation is not None:
        schema, name = relation.get("schemaname"), relation["relname"]
        spans = _spans(snapshot.table(schema, name, session.search_path))
    visible_key = bytes if session.access is None else without_values  # a boundary is a prefix of a row's key
    coordinator, client = session.coordinator, session.coordinator.client
    stored = await transact(coordinator, _stored)
    reported: Mapping[ShardId, tuple[int | None, Description | Replica]]
    if coordinator.stale is None:
        await client.locate()
        client.seed(existing(stored, _known_shards(coordinator, None)))
        reported = await _descriptions(client, _known_shards(coordinator, spans))
    else:
        reported = {replica.id: (replica.group.lead or None, replica) for replica in client.host.live}
    found, sticky = [], sticky_of(stored.values())
    for shard in _known_shards(coordinator, spans):
        leader, state = reported.get(shard.id) or (None, client.host.find(shard.id))
        bounds = [printed(visible_key(key), names) for key in shard.span.bounds]
        if isinstance(state, Replica):
            state = Description(state.group.members, state.machine.size_bytes, state.machine.ledger.collected)
        details = (None, None) if state is None else (",".join(map(str, state.members.voters)), state.size_bytes)
        found.append((shard.id, *bounds, shard.epoch, leader, *details, shard.id in sticky))
    return found


async def _stored(transaction: Transaction) -> dict[ShardId, ShardRow]:
    chunks = transaction.scan(SHARDS_START, prefix_end(SHARDS_START))
    return {row.id: row for row in [decode_row(value) async for chunk in chunks for _, value in chunk]}


def _known_shards(coordinator: Coordinator, spans: list[tuple[bytes, bytes]] | None) -> list[ShardDescriptor]:
    router = coordinator.router if coordinator.stale is None else coordinator.stale.router
    shards = [shard.descriptor for shard in router.shards if shard.descriptor.epoch]
    return [shard for shard in shards if spans is None or any(shard.span.overlaps(*span) for span in spans)]


async def _descriptions(
    access: ShardClient, shards: list[ShardDescriptor]
) -> dict[ShardId, tuple[int | None, Description]]:
    """Return the leader and description of each shard whose leader responds within the timeout."""
    asked = [spawn(access.ask_over([shard.span.bounds], Describe())) for shard in shards]
    try:
        if asked:
            await asyncio.wait(asked, timeout=ANSWER_SECONDS)
        responses = [task.result() for task in asked if task.done() and not isinstance(task.exception(), DatabaseError)]
    finally:
        for task in asked:
            task.cancel()
    return {shard.id: (shard.node or None, answer) for answers in responses for shard, answer in answers}


def shards_of(instance: Instance, database: str, schema: str, table: str) -> set[ShardId]:
    """The shards that hold a table and its indexes. Raises QueryError 42P01, 3D000."""
    spans = _spans(instance.catalog.current(database).table(schema, table, ()))
    return {shard.id for shard in _known_shards(instance.store.coordinator, spans)}


def _spans(table: Table) -> list[tuple[bytes, bytes]]:
    return [span for index in table.indexes for span in IndexSpace(table, index).whole()]


def printed(key: bytes, names: dict[int, str]) -> str:
    """Format a shard boundary as kind/bucket or hash/table/index/remaining bytes in hex, omitting absent parts."""
    edge = _EDGES.get(key)
    if edge is not None:
        return edge
    kind, at, parts = key[:1].decode("latin-1"), 1, []
    if kind in "hg":
        placed = int.from_bytes(key[1:3].ljust(2, b"\x00"))
        parts.append(str(placed) if kind == "h" else f"{placed:04x}")
        at = 3
    if kind in "hr" and len(key) >= at + 8:
        table = int.from_bytes(key[at : at + 4])
        parts += [names.get(table, str(table)), str(int.from_bytes(key[at + 4 : at + 8]))]
        at += 8
    if key[at:]:
        parts.append(f"0x{key[at:].hex()}")
    return "/".join([kind, *parts])
