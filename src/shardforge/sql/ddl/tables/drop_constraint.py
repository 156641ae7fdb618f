"""ALTER TABLE ... DROP CONSTRAINT, with what the constraint makes possible.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropConstraint).
"""

from __future__ import annotations

import dataclasses

from shardforge.errors import QueryError
from shardforge.sql.bind import bind_statement
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.dependencies import Dependents, describe
from shardforge.sql.ddl.drop.plan import DropPlan, settle
from shardforge.sql.ddl.drop.reverse_index import Mentions
from shardforge.sql.ddl.drop.statements import remove
from shardforge.sql.ddl.indexes.drop_index import release_unique
from shardforge.sql.ddl.tables.alter_constraints import drop_key, remove_foreign_key, without_check
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.parse.statements import parse_query


async def drop_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP CONSTRAINT [IF EXISTS] [CASCADE]."""
    name = command["name"]
    cascade = command.get("behavior") == "DROP_CASCADE"
    for index in table.indexes:
        if index.constraint and index.name == name:
            what = f"constraint {name} on table {table.name}"
            await release_unique(ddl, table, index, what, cascade=cascade)
            await _drop_grouped_by(ddl, table, index, what, cascade=cascade)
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
    if not command.get("missing_ok"):
        raise QueryError(text, "42704")
    ddl.notice(text + ", skipping")
    return table


async def _drop_grouped_by(ddl: Ddl, table: Table, index: Index, what: str, *, cascade: bool) -> None:
    """Drop the views whose GROUP BY names enough columns only thanks to this primary key; 2BP01 under RESTRICT."""
    if not index.is_primary_key:
        return
    plan = DropPlan()
    for relation, view in Mentions(ddl.catalog).queries(table.id):
        if table.id not in view.depends_on:
            continue
        keys: set[int] = set()
        environment = expressions.environment(ddl)
        path = view.search_path or environment.search_path
        query = parse_query(view.query)
        bind_statement(query, dataclasses.replace(environment, grouping_keys=keys, search_path=path, text=""))
        if index.constraint_oid in keys:
            plan.relations[relation.id] = relation
            plan.reports.append((describe(ddl, relation), what))
    if plan.relations:
        Dependents(ddl, plan).expand()
        settle(ddl, plan, what, cascade=cascade)
        await remove(ddl, plan)
