"""Functions that report index properties, whether a relation is updatable, and table statistics.

Source: PostgreSQL 15, src/backend/utils/adt/{amutils,misc,pgstatfuncs}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from shardforge.errors import abridged
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.telemetry.usage import Counts

_METHODS: Final = {403: "btree", 405: "hash", 783: "gist", 2742: "gin", 4000: "spgist", 3580: "brin"}
_OF_METHOD: Final = {
    "can_order": {"btree"},
    "can_unique": {"btree"},
    "can_multi_col": {"btree", "gist", "gin", "brin"},
    "can_exclude": {"btree", "hash", "gist", "spgist"},
    "can_include": {"btree", "gist", "spgist"},
}
_OF_INDEX: Final = {
    "clusterable": {"btree", "gist"},
    "index_scan": {"btree", "hash", "gist", "spgist"},
    "bitmap_scan": set(_METHODS.values()),
    "backward_scan": {"btree", "hash"},
}
_OF_COLUMN: Final = {
    "orderable": {"btree"},
    "distance_orderable": set[str](),
    "returnable": {"btree", "spgist"},
    "search_array": {"btree"},
    "search_nulls": {"btree", "gist", "spgist", "brin"},
}


@implements("pg_indexam_has_property")
def pg_indexam_has_property(method: int, name: str) -> bool | None:
    """Whether indexes of a method can do something."""
    found = _OF_METHOD.get(abridged(name).lower())
    return None if found is None or method not in _METHODS else _METHODS[method] in found


@implements("pg_index_has_property", context=True)
def pg_index_has_property(context: EvalContext, oid: int, name: str) -> bool | None:
    """Whether an index can do something."""
    index = context.catalog.index_by_id(oid)
    found = _OF_INDEX.get(abridged(name).lower())
    return None if found is None or index is None else index.method in found


@implements("pg_index_column_has_property", context=True)
def pg_index_column_has_property(context: EvalContext, oid: int, column: int, name: str) -> bool | None:
    """Whether a column of an index is ordered so, or can be used so."""
    index = context.catalog.index_by_id(oid)
    if index is None or not 1 <= column <= len(index.columns) + len(index.include):
        return None
    name = abridged(name).lower()
    if column > len(index.columns):  # an included one has no order, and can be returned
        return name == "returnable" if name in _OF_COLUMN else None
    part, ordered = index.columns[column - 1], index.method == "btree"
    orders = {
        "asc": not part.descending,
        "desc": part.descending,
        "nulls_first": part.nulls_first,
        "nulls_last": not part.nulls_first,
    }
    if name in orders:
        return ordered and orders[name]
    found = _OF_COLUMN.get(name)
    return None if found is None else index.method in found


@implements("pg_available_extensions")
def pg_available_extensions() -> Iterator[tuple[str, str, str]]:
    """(name, version, comment) of what CREATE EXTENSION takes."""
    yield "plpgsql", "1.0", "PL/pgSQL procedural language"
    for known in pgdata.extensions().values():
        yield known.name, known.version, known.comment


# ---------------------------------------------------------------- what can be written through

_UPDATE, _INSERT, _DELETE = 4, 8, 16


@implements("pg_relation_is_updatable", context=True)
def pg_relation_is_updatable(context: EvalContext, oid: int, include_triggers: bool) -> int:
    """The bits of UPDATE, INSERT and DELETE, for those that the relation takes."""
    events = context.catalog.writable(oid, 0, include_triggers)
    return sum(bit for letter, bit in (("u", _UPDATE), ("i", _INSERT), ("d", _DELETE)) if letter in events)


@implements("pg_column_is_updatable", context=True)
def pg_column_is_updatable(context: EvalContext, oid: int, column: int, include_triggers: bool) -> bool:
    """Whether a column can be updated, and its rows be deleted."""
    return column > 0 and {"u", "d"} <= set(context.catalog.writable(oid, column, include_triggers))


# ---------------------------------------------------------------- what was done with a table


def _usage(counter: Callable[[Counts], int], *names: str) -> None:
    """Register functions that return one counter of a table or an index."""

    def ask(context: EvalContext, oid: int) -> int:
        return counter(context.session.instance.usage.of(oid))

    implements(*names, context=True)(ask)


_usage(lambda counts: counts.scans, "pg_stat_get_numscans")
_usage(lambda counts: counts.rows_read, "pg_stat_get_tuples_returned", "pg_stat_get_tuples_fetched")
_usage(lambda counts: counts.inserted, "pg_stat_get_tuples_inserted")
_usage(lambda counts: counts.updated, "pg_stat_get_tuples_updated")
_usage(lambda counts: counts.deleted, "pg_stat_get_tuples_deleted")


def _sampled(name: str, unknown: int | None) -> None:
    def ask(context: EvalContext, oid: int) -> Any:
        table = context.catalog.snapshot.table_by_id(oid)
        return unknown if table is None else getattr(context.session.virtual_context().analysis_metrics(table), name)

    implements(f"pg_stat_get_{name}", context=True)(ask)


for _name in ("mod_since_analyze", "analyze_count", "autoanalyze_count"):
    _sampled(_name, 0)
for _name in ("last_analyze_time", "last_autoanalyze_time"):
    _sampled(_name, None)


def _rows(context: EvalContext, oid: int) -> tuple[int, int]:
    table = context.catalog.snapshot.table_by_id(oid)
    return (0, 0) if table is None else context.session.instance.sizes(context.catalog.snapshot).rows(table)


implements("pg_stat_get_live_tuples", context=True)(lambda context, oid: _rows(context, oid)[0])
implements("pg_stat_get_dead_tuples", context=True)(lambda context, oid: _rows(context, oid)[1])
implements(
    "pg_stat_get_tuples_hot_updated",
    "pg_stat_get_ins_since_vacuum",
    "pg_stat_get_blocks_fetched",
    "pg_stat_get_blocks_hit",
    "pg_stat_get_vacuum_count",
    "pg_stat_get_autovacuum_count",
)(lambda oid: 0)
implements(
    "pg_stat_get_last_vacuum_time",
    "pg_stat_get_last_autovacuum_time",
)(lambda oid: None)
