"""Functions of slots, publications and exported snapshots. Source: PostgreSQL 15, chapters 9.27.5 and 9.27.6."""

from __future__ import annotations

from typing import Any

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record

_NAME_AND_POSITION = oids.NAME, oids.PG_LSN


@implements("pg_create_logical_replication_slot", context=True)
def create_slot(context: EvalContext, name: str, plugin: str, temporary: bool, two_phase: bool) -> Record:
    """The new slot's name and position. No transaction is ever prepared, so `two_phase` changes nothing."""
    return Record(
        (name, wait_here(context.session.slots.create(name, plugin, temporary=temporary))), _NAME_AND_POSITION
    )


@implements("pg_drop_replication_slot", context=True)
def drop_slot(context: EvalContext, name: str) -> str:
    """Drop a slot that no other session has."""
    wait_here(context.session.slots.drop(name))
    return ""


@implements("pg_replication_slot_advance", context=True)
def advance_slot(context: EvalContext, name: str, position: int) -> Record:
    """Move a slot on, at most to the present."""
    return Record((name, wait_here(context.session.slots.advance(name, position))), _NAME_AND_POSITION)


@implements("pg_export_snapshot", context=True)
def export_snapshot(context: EvalContext) -> Any:
    """The identifier under which others can take the statement's snapshot until this transaction ends."""
    return wait_here(context.session.export_snapshot())
