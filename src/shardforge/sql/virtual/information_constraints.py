"""information_schema: table_constraints, key_column_usage, referential_constraints, check_constraints and usages.

NOT NULL appears as a check constraint, as in PostgreSQL. Source: PostgreSQL 15, information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.descriptors import (
    Check,
    Column,
    Domain,
    Table,
    UserType,
)
from shardforge.sql.catalog.expressions.contexts import value_table
from shardforge.sql.catalog.privileges import COLUMN_RIGHTS
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.stored.definitions import KEY_ACTIONS, Definitions
from shardforge.sql.stored.expressions import columns_in
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.stored.shown import Reader
from shardforge.sql.virtual.audience import (
    AUDIENCE,
    BEYOND_SELECT,
    holders,
    owners,
    users,
)
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of
from shardforge.sql.virtual.constraints import referenced_index
from shardforge.sql.virtual.information_objects import (
    Listed,
    name_of,
    of_relations,
    of_types,
    yes_no,
)
from shardforge.sql.virtual.listings import schema_name
from shardforge.sql.virtual.relations import visible_indexes
from shardforge.sql.virtual.row_cache import Printed


def _place(ctx: VirtualContext, table: Table | Domain, prefix: str) -> Record:
    return {
        f"{prefix}_catalog": ctx.snapshot.database.name,
        f"{prefix}_schema": schema_name(ctx, table.schema_id),
    }


def _not_null(ctx: VirtualContext, table: Table) -> Iterator[tuple[str, Column]]:
    names = {one.column.id: one.name for one in listed_not_nulls(ctx.snapshot, table).values()}
    for column in table.columns:
        if column.not_null and not column.dropped and not column.hidden:
            yield names.get(column.id, f"{table.schema_id}_{table.id}_{column.id}_not_null"), column


@cached_rows_of("table_constraints", INFORMATION, by_relation=True)
def table_constraints(ctx: VirtualContext) -> Iterator[Record]:
    """Every constraint of every table."""
    for table in ctx.snapshot.tables():
        common = {
            **_place(ctx, table, "constraint"),
            **name_of(ctx, "table", table),
            "is_deferrable": "NO",
            "initially_deferred": "NO",
            "enforced": "YES",
            AUDIENCE: users(ctx, table, BEYOND_SELECT),
        }
        for index in visible_indexes(table):
            if index.constraint and not index.exclusion:
                kind = "PRIMARY KEY" if index.is_primary_key else "UNIQUE"
                yield {
                    **common,
                    "constraint_name": index.name,
                    "constraint_type": kind,
                    "nulls_distinct": None if index.is_primary_key else yes_no(not index.nulls_not_distinct),
                    "is_deferrable": yes_no(index.deferrable),
                    "initially_deferred": yes_no(index.initially_deferred),
                }
        for check in table.checks:
            yield {
                **common,
                "constraint_name": check.name,
                "constraint_type": "CHECK",
                "enforced": yes_no(check.enforced),
            }
        for key in table.foreign_keys:
            yield {
                **common,
                "constraint_name": key.name,
                "constraint_type": "FOREIGN KEY",
                "enforced": yes_no(key.enforced),
                "is_deferrable": yes_no(key.deferrable),
                "initially_deferred": yes_no(key.initially_deferred),
            }
        for name, _ in _not_null(ctx, table):
            yield {**common, "constraint_name": name, "constraint_type": "CHECK"}


@cached_rows_of("key_column_usage", INFORMATION, by_relation=True)
def key_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """Columns of primary keys, unique constraints and foreign keys, in order."""
    for table in ctx.snapshot.tables():
        names = {c.id: c.name for c in table.columns}
        common = {**_place(ctx, table, "constraint"), **name_of(ctx, "table", table)}
        for index in visible_indexes(table):
            if index.constraint and not index.exclusion:
                for position, part in enumerate(index.columns, start=1):
                    yield {
                        **common,
                        "constraint_name": index.name,
                        "column_name": names[part.column_id],
                        AUDIENCE: users(ctx, table, COLUMN_RIGHTS, part.column_id),
                        "ordinal_position": position,
                    }
        for key in table.foreign_keys:
            target = ctx.snapshot.table_by_id(key.target)
            unique = None if target is None else referenced_index(target, key.target_columns)
            order = [] if unique is None else [part.column_id for part in unique.columns]
            for position, column_id in enumerate(key.columns, start=1):
                target_id = key.target_columns[position - 1]
                yield {
                    **common,
                    "constraint_name": key.name,
                    "column_name": names[column_id],
                    "ordinal_position": position,
                    "position_in_unique_constraint": order.index(target_id) + 1 if order else None,
                    AUDIENCE: users(ctx, table, COLUMN_RIGHTS, column_id),
                }


@cached_rows_of("referential_constraints", INFORMATION, by_relation=True)
def referential_constraints(ctx: VirtualContext) -> Iterator[Record]:
    """Foreign keys."""
    for table in ctx.snapshot.tables():
        for key in table.foreign_keys:
            target = ctx.snapshot.table_by_id(key.target)
            assert target is not None, "a referenced table cannot be dropped alone"
            index = referenced_index(target, key.target_columns)
            unique = (
                {**_place(ctx, target, "unique_constraint"), "unique_constraint_name": index.name}
                if index is not None and index.constraint
                else {}
            )
            yield {
                **_place(ctx, table, "constraint"),
                "constraint_name": key.name,
                **unique,
                "match_option": "FULL" if key.match_full else "NONE",
                "update_rule": KEY_ACTIONS[key.on_update],
                "delete_rule": KEY_ACTIONS[key.on_delete],
                AUDIENCE: holders(table, BEYOND_SELECT),
            }


@of_types("check_constraints")
@of_relations("check_constraints")
def check_constraints(ctx: VirtualContext, found: Listed | UserType) -> Iterator[Record]:
    """The CHECK constraints of a table or domain, and NOT NULL constraints written as CHECKs."""
    if isinstance(found, Table | Domain):
        table = found if isinstance(found, Table) else None
        common = {**_place(ctx, found, "constraint"), AUDIENCE: owners(found)}
        for check in found.checks:
            yield {**common, "constraint_name": check.name, "check_clause": Printed(_clause, found, check)}
        for name, column in () if table is None else _not_null(ctx, table):
            yield {**common, "constraint_name": name, "check_clause": f"{column.name} IS NOT NULL"}


def _clause(reader: Reader, owner: Table | Domain, check: Check) -> str:
    table = owner if isinstance(owner, Table) else value_table(owner.type_oid, owner.typmod)
    text = Definitions(reader).expression(table, check.expression)
    return f"({text}){' NO INHERIT' * check.no_inherit}{' NOT VALID' * (not check.validated)}"


def _usages(ctx: VirtualContext) -> Iterator[tuple[Table, str, Table, tuple[int, ...]]]:
    """Yield (constraint's table, constraint's name, used table, used columns) for each constraint.

    For a foreign key, the used table and columns are those that it references.
    """
    for table in ctx.snapshot.tables():
        for index in visible_indexes(table):
            if index.constraint and not index.exclusion:
                yield table, index.name, table, tuple(p.column_id for p in index.columns)
        for check in table.checks:
            yield table, check.name, table, tuple(sorted(columns_in(table, check.expression)))
        for key in table.foreign_keys:
            target = ctx.snapshot.table_by_id(key.target)
            if target is not None:
                yield table, key.name, target, key.target_columns


@cached_rows_of("constraint_column_usage", INFORMATION, by_relation=True)
def constraint_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that constraints use."""
    not_nulls = [
        (table, one.name, table, (one.column.id,))
        for table in ctx.snapshot.tables()
        for one in listed_not_nulls(ctx.snapshot, table).values()
    ]
    for owner, name, table, ids in (*_usages(ctx), *not_nulls):
        names = {c.id: c.name for c in table.columns}
        for column_id in ids:
            yield {
                **name_of(ctx, "table", table),
                "column_name": names[column_id],
                **_place(ctx, owner, "constraint"),
                "constraint_name": name,
                AUDIENCE: owners(table),
            }


@cached_rows_of("constraint_table_usage", INFORMATION, by_relation=True)
def constraint_table_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The tables that keys and foreign keys use."""
    for owner, name, table, _ in _usages(ctx):
        if not any(check.name == name for check in owner.checks):
            yield {
                **name_of(ctx, "table", table),
                **_place(ctx, owner, "constraint"),
                "constraint_name": name,
                AUDIENCE: owners(table),
            }
