"""Implements historical reads, which are requested with the setting `shardforge.as_of_system_time`.

The setting is "" (off), a negative interval ('-10s') or a timestamp. A transaction that begins while it is set is
read-only, and sees the database as it was at that time, at a single oracle timestamp. It is a setting because
PostgreSQL's grammar has no equivalent of CockroachDB's AS OF SYSTEM TIME clause.

Invariant: statements are bound against the current catalog. A table can therefore be read only as of a time since which
its definition has not changed, and never under a name that referred to a different table at that time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardforge.errors import QueryError, unsupported
from shardforge.ids import INFINITY, Timestamp
from shardforge.shard.timeline.timeline import Timeline
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.functions.datetime.arithmetic import timestamp_pl_interval
from shardforge.sql.parse import range_vars
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.interval_text import parse_interval
from shardforge.sql.types.registry import input_function
from shardforge.txn.transaction import Transaction

NAME = "shardforge.as_of_system_time"


def moment_of(settings: Settings, *, serves: bool) -> Callable[[Timeline, Timestamp], Timestamp]:
    """Convert the setting into the function that `Coordinator.begin_at` uses to find the timestamp.

    An interval is relative to the cluster's time, because this node's clock may be wrong. Raises: 22007 if the text is
    neither an interval nor a timestamp, and 0A000 unless the node `serves` strong reads.
    """
    text = settings.as_of
    if not serves:
        raise unsupported(f"{NAME} on a node that does not serve strong reads")
    if text.startswith("-"):
        interval = parse_interval(text)
        return lambda timeline, now: timeline.timestamp_at(
            _since_1970(timestamp_pl_interval(timeline.time_of(now) - UNIX_EPOCH_TO_2000_US, interval), text)
        )
    time_us = _since_1970(input_function(oids.TIMESTAMPTZ, settings)(text), text)
    return lambda timeline, _: timeline.timestamp_at(time_us)


def _since_1970(timestamp_us: int, text: str) -> int:
    if timestamp_us + UNIX_EPOCH_TO_2000_US <= 0:
        raise QueryError(f'{NAME} = "{text}" is before the database existed', "22023")
    return min(timestamp_us + UNIX_EPOCH_TO_2000_US, INFINITY - 1)


def check_tables(store: CatalogStore, catalog: CatalogSnapshot, prepared: Prepared, timestamp: Timestamp) -> None:
    """Raise 0A000 if one of the statement's tables had a different definition at the timestamp, or did not exist."""
    if store.changed <= timestamp:
        return
    for oid, _, name in prepared.locks:
        table = catalog.table_by_id(oid)
        # A statement does not lock the intermediate levels between a partitioned table and its leaves.
        intermediate = [] if table is None else [one.id for one in with_partitions(catalog, table) if one.partitioning]
        if any(store.redefined.get(one, 0) > timestamp for one in (oid, *intermediate)):
            raise unsupported(f'reading table "{name}" as of a time before its definition changed')


def check_names(catalog: CatalogSnapshot, past: CatalogSnapshot, prepared: Prepared, path: Sequence[str]) -> None:
    """Raise 0A000 if a name in the statement meant another relation in the `past` catalog, as after a swap by RENAME.

    A view is allowed to have replaced another view, since views are always read with their current definitions.
    """
    used = [catalog.relation_by_id(use.table) for use in prepared.locks]
    names = [(one.schema_id, one.name) for one in used if isinstance(one, Table | View)]
    for schema_id, name in (*names, *prepared.dependencies.relation_names()):
        schema = catalog.schema_by_id(schema_id)
        if schema is None or schema.temporary_session:
            continue
        former_schema = past.schema_by_name(schema.name)
        if former_schema is not None:
            _check_same(name, catalog.relation_in(schema, name), past.relation_in(former_schema, name))
    unqualified = {one["relname"] for one in range_vars(prepared.statement.node) if "schemaname" not in one}
    for name in sorted(unqualified & {name for _, name in names}):
        _check_same(name, catalog.relation(None, name, path), past.relation(None, name, path))


def _check_same(name: str, found: Relation | None, former: Relation | None) -> None:
    if former is None or (isinstance(former, View) and isinstance(found, View)):
        return
    if found is None or found.id != former.id:
        raise unsupported(f'reading "{name}" as of a time when that name meant another relation')


async def check_rows(instance: Instance, transaction: Transaction) -> None:
    """Raise 57P03 if the cluster was a standby with incorrect rows at the time being read.

    Times from `Instance.guarded_us` on are covered by `Instance.check_rows` instead.
    """
    time_us = transaction.coordinator.oracle.timeline.time_of(transaction.as_of)
    if instance.check_snapshot is not None and time_us < instance.guarded_us:
        await instance.check_snapshot(instance, transaction)
