"""Implements ALTER TABLE ... DROP CONSTRAINT, including the objects that depend on the constraint.

A statement that drops the primary key and adds another is run as one step, so that it rewrites the table only once.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropConstraint).
"""

from __future__ import annotations

from typing import NamedTuple

from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.catalog.kinds import CONSTRAINT
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.indexes.drop_index import remove_index
from shardforge.sql.ddl.tables.alter_constraints import (
    add_constraint,
    drop_key,
    remove_foreign_key,
    without_check,
    without_comment,
)
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.objects.addresses import Address, address_of
from shardforge.sql.objects.cascade import Cascade


async def drop_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP CONSTRAINT [IF EXISTS] [CASCADE]."""
    name = command["name"]
    cascade = command.get("behavior") == "DROP_CASCADE"
    for index in table.indexes:
        if index.constraint and index.name == name:
            table = await drop_key(ddl, await _without_dependents(ddl, table, index, cascade=cascade), index)
            return await ddl.revise(without_comment(table, name)) if name in table.constraint_comments else table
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


async def _without_dependents(ddl: Ddl, table: Table, key: Index, *, cascade: bool) -> Table:
    """Drop the objects that depend on a key constraint, and return the table afterwards. Raises: 2BP01."""
    address = Address(CONSTRAINT, key.constraint_oid)
    await drop_objects(ddl, [address], cascade=cascade, kept=(address, address_of(key)))
    return ddl.existing_table(table.id)


class KeySwap(NamedTuple):
    """The two commands of a statement that replaces the primary key within a table's row key."""

    drop: Node
    add: Node

    @property
    def cascades(self) -> bool:
        """Whether it may drop other objects, which would stay locked during the rewrite."""
        return bool(self.drop.get("behavior") == "DROP_CASCADE")


def key_swap(table: Table, commands: list[Node]) -> KeySwap | None:
    """Recognize DROP CONSTRAINT of the primary key with ADD PRIMARY KEY, on a table without parents or children."""
    by_type = {command["subtype"]: command for command in commands}
    drop, add = by_type.get("AT_DropConstraint"), by_type.get("AT_AddConstraint")
    is_related = table.partitioning is not None or table.bound is not None or table.inheritance is not None
    if drop is None or add is None or len(commands) > 2 or is_related:
        return None
    replaces = drop["name"] == identifying_index(table.indexes).name
    return KeySwap(drop, add) if replaces and add["def"]["Constraint"]["contype"] == "CONSTR_PRIMARY" else None


async def swap_key(ddl: Ddl, table: Table, swap: KeySwap) -> Table:
    """Replace the primary key. Until the new key's rewrite, the rows stay under the old key, which loses its name."""
    key = identifying_index(table.indexes)
    known = set(_committed_dependents(ddl, key).addresses) if ddl.admits_writers(table) else None
    table = await _without_dependents(ddl, table, key, cascade=swap.cascades)
    if not key.primary:
        table = await remove_index(ddl, table, key)
    primary, *others = table.indexes
    unnamed = Index(TableId(0), "", 1, primary.columns, unique=True, primary=True, extended=primary.extended)
    table = await ddl.revise(without_comment(table, key.name), indexes=(unnamed, *others))
    table = await add_constraint(ddl, table, swap.add)
    # Another session may have created a view that relies on the old key before the exclusive lock was taken.
    if known is not None and not known.issuperset((dependents := _committed_dependents(ddl, key)).addresses):
        dependents.report(cascade=False)
    return table


def _committed_dependents(ddl: Ddl, key: Index) -> Cascade:
    """The dependents of a key constraint in the latest committed catalog, without this transaction's changes."""
    committed = ddl.store.current(ddl.catalog.database.name)
    return Cascade(committed, ddl.search_path, [Address(CONSTRAINT, key.constraint_oid)])
