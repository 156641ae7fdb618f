"""Implements ALTER TABLE ... DROP CONSTRAINT, including the objects that depend on the constraint.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropConstraint).
"""

from __future__ import annotations

import dataclasses

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import is_unbound
from shardforge.sql.bind.query.from_clause import bind_view
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.descriptions import describe
from shardforge.sql.ddl.drop.plan import DropPlan
from shardforge.sql.ddl.drop.reverse_index import ReverseIndex
from shardforge.sql.ddl.drop.statements import drop_dependents
from shardforge.sql.ddl.indexes.drop_index import drop_dependent_foreign_keys
from shardforge.sql.ddl.tables.alter_constraints import drop_key, remove_foreign_key, without_check
from shardforge.sql.ddl.tables.in_use import refuse_in_use


async def drop_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP CONSTRAINT [IF EXISTS] [CASCADE]."""
    name = command["name"]
    cascade = command.get("behavior") == "DROP_CASCADE"
    for index in table.indexes:
        if index.constraint and index.name == name:
            what = f"constraint {name} on table {table.name}"
            await drop_dependent_foreign_keys(ddl, table, index, what, cascade=cascade)
            await _drop_users(ddl, table, index, what, cascade=cascade)
            current = ddl.existing_table(table.id)
            return await drop_key(ddl, current, index)
    for check in table.checks:
        if check.name == name:
            table = without_check(table, check)
            return await ddl.revise(table)
    for key in table.foreign_keys:
        if key.name == name:
            target = ddl.catalog.table_by_id(key.target)
            if target is not None:
                await refuse_in_use(ddl, target, "ALTER TABLE", with_partitions=True)
            return await remove_foreign_key(ddl, table, key.oid)
    text = f'constraint "{name}" of relation "{table.name}" does not exist'
    ddl.skip_missing(text, "42704", missing_ok=bool(command.get("missing_ok")))
    return table


async def _drop_users(ddl: Ddl, table: Table, index: Index, what: str, *, cascade: bool) -> None:
    """Drop the definitions whose GROUP BY or ON CONFLICT relies on a constraint. Raises: 2BP01 under RESTRICT."""
    plan = DropPlan(parts={(index.constraint_oid, 0): what, (index.id, 0): f"index {index.name}"})
    for relation, view in ReverseIndex(ddl.catalog).queries(table.id) if index.is_primary_key else ():
        if view.bindings is not None:  # its bindings already record the dependency
            continue
        keys: set[int] = set()
        environment = dataclasses.replace(expressions.environment(ddl), grouping_keys=keys).for_definition()
        try:
            bind_view(Scope(Shared(environment)), view)
        except QueryError as error:
            if not is_unbound(error):
                raise
        if index.constraint_oid in keys:
            plan.relations[relation.id] = relation
            plan.reports.append((describe(ddl, relation), what))
    await drop_dependents(ddl, plan, what, cascade=cascade)
