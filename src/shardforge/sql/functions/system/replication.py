"""Functions of slots, publications and exported snapshots. Source: PostgreSQL 15, chapters 9.27.5 and 9.27.6."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array, Record

_NAME_AND_POSITION = oids.NAME, oids.PG_LSN


@implements("pg_create_logical_replication_slot", context=True)
def create_slot(context: EvalContext, name: str, plugin: str, temporary: bool, two_phase: bool) -> Record:
    """Create a slot and return its name and LSN. `two_phase` is ignored, as transactions are never prepared."""
    position = wait_here(context.session.slots.create(name, plugin, temporary=temporary))
    return Record((name, position), _NAME_AND_POSITION)


@implements("pg_drop_replication_slot", context=True)
def drop_slot(context: EvalContext, name: str) -> str:
    """Drop a slot that is not in use by another session."""
    wait_here(context.session.slots.drop(name))
    return ""


@implements("pg_replication_slot_advance", context=True)
def advance_slot(context: EvalContext, name: str, position: int) -> Record:
    """Advance a slot, at most to the current LSN."""
    return Record((name, wait_here(context.session.slots.advance(name, position))), _NAME_AND_POSITION)


def _changes(
    context: EvalContext,
    name: str | None,
    upto_lsn: int | None,
    upto_changes: int | None,
    options: Array | None,
    *,
    consumes: bool,
) -> Iterator[tuple[int, int, bytes]]:
    if name is None or options is None:
        raise QueryError(f"{'slot name' if name is None else 'options array'} must not be null", "22004")
    functions = context.session.replication_functions
    yield from wait_here(functions.changes(name, upto_lsn, upto_changes, _named(options), consumes=consumes))


def _named(options: Array) -> dict[str, str]:
    """Convert alternating names and values to a mapping. Raises: 0A000 and 42601, as PostgreSQL does."""
    if len(options.dims) > 1:
        raise QueryError("array must be one-dimensional", "0A000")
    if None in each(options.elements):
        raise QueryError("array must not contain nulls", "0A000")
    if len(options.elements) % 2:
        raise QueryError("array must have even number of elements", "0A000")
    words = iter(each(options.elements))
    named = dict(zip(words, words, strict=True))
    if 2 * len(named) < len(options.elements):
        raise QueryError("conflicting or redundant options", "42601")
    return named


implements("pg_logical_slot_peek_binary_changes", context=True)(partial(_changes, consumes=False))
implements("pg_logical_slot_get_binary_changes", context=True)(partial(_changes, consumes=True))


@implements(*(f"pg_logical_emit_message_{kind}" for kind in ("text", "bytea", "text_17", "bytea_17")), context=True)
def emit_message(
    context: EvalContext, transactional: bool, prefix: str, content: str | bytes, flush: bool = False
) -> int:
    """Emit a message to the database's slots. It is as durable as a commit, so `flush` is ignored."""
    data = sliced.encoded(content) if isinstance(content, str) else content
    return wait_here(context.session.replication_functions.emit(prefix, data, transactional=transactional))


@implements("pg_export_snapshot", context=True)
def export_snapshot(context: EvalContext) -> str:
    """Export the statement's snapshot. Other sessions can import the returned ID until this transaction ends."""
    return wait_here(context.session.export_snapshot())
