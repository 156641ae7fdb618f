"""Implements SET CONSTRAINTS, which controls when deferrable constraints are checked in this transaction.

Source: PostgreSQL 15, AfterTriggerSetState in src/backend/commands/trigger.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Check, Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.parse import Node
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState


async def run(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """SET CONSTRAINTS { ALL | name, ... } { DEFERRED | IMMEDIATE }. IMMEDIATE also runs the pending checks."""
    if not session.shares_transaction and not session.routines.running:
        session.notice("WARNING", "25P01", "SET CONSTRAINTS can only be used in transaction blocks")
    if not session.in_block:
        session.transaction()  # ending the transaction resets what is set here
    deferred = bool(node.get("deferred"))
    context = session.context()
    if "constraints" not in node:
        context.deferral.set_all(deferred=deferred)
    else:
        chosen: set[int] = set()
        for item in node["constraints"]:
            chosen |= _deferrable(session, item["RangeVar"], deferred=deferred)
        context.deferral.set_named(chosen, deferred=deferred)
    if not deferred:
        await context.check_deferred_now()
    return Outcome("SET CONSTRAINTS")


def _deferrable(session: SessionState, name: Node, *, deferred: bool) -> set[int]:
    """Return the oids of the deferrable constraints with this name, in the first schema that has a match."""
    if name.get("catalogname", session.database) != session.database:
        shown = ".".join(name[part] for part in ("catalogname", "schemaname", "relname"))
        raise QueryError(f'cross-database references are not implemented: "{shown}"', "0A000")
    catalog, constraint_name = session.catalog, name["relname"]
    if "schemaname" in name:
        schemas = [catalog.schema_for_lookup(name["schemaname"], session.search_path).id]
    else:
        schemas = [schema.id for schema in map(catalog.schema_by_name, session.search_path) if schema is not None]
    for schema in schemas:
        found = [
            constraint
            for table in catalog.referring([(schema, constraint_name)], _constraint_names)
            if isinstance(table, Table)
            for constraint in _constraints(table)
            if constraint.name == constraint_name
        ]
        if found:
            keys = [c for c in found if not isinstance(c, Check) and c.deferrable]
            if deferred and len(keys) < len(found):
                raise QueryError(f'constraint "{constraint_name}" is not deferrable', "42809")
            return _with_inherited(catalog, keys)
    raise QueryError(f'constraint "{constraint_name}" does not exist', "42704")


def _with_inherited(catalog: CatalogSnapshot, keys: Sequence[ForeignKey | Index | Trigger]) -> set[int]:
    """Return the oids of these constraints and of the constraints that partitions inherit from them."""
    found: set[int] = set()
    while keys:
        found |= {key.constraint_oid if isinstance(key, Index) else key.oid for key in keys}
        parent_oids = {key.id if isinstance(key, Index) else key.oid for key in keys}
        partitions = [table for table in catalog.referring(parent_oids, _parents) if isinstance(table, Table)]
        keys = [
            *(key for table in partitions for key in table.foreign_keys if key.parent in parent_oids),
            *(index for table in partitions for index in table.indexes if index.parent in parent_oids),
            *(trigger for table in partitions for trigger in table.triggers if trigger.parent in parent_oids),
        ]
    return found


def _constraint_names(relation: StoredRelation) -> list[tuple[int, str]]:
    return [(relation.schema_id, one.name) for one in _constraints(relation)] if isinstance(relation, Table) else []


def _parents(relation: StoredRelation) -> set[int]:
    """Return the oids of the parent table's keys, indexes and triggers that a partition inherits."""
    if not isinstance(relation, Table) or relation.bound is None:
        return set()
    parts: list[ForeignKey | Index | Trigger] = [*relation.foreign_keys, *relation.indexes, *relation.triggers]
    return {one.parent for one in parts if one.parent}


def _constraints(table: Table) -> list[ForeignKey | Check | Index | Trigger]:
    keys = [index for index in table.indexes if index.constraint]
    return [*table.foreign_keys, *table.checks, *keys, *(trigger for trigger in table.triggers if trigger.constraint)]
