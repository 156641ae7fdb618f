"""Finds a tenant in a live database, counts its rows, and reports as losses those whose owner is uncertain."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from enum import StrEnum
from typing import NamedTuple

import psycopg

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.servers import Connection, Server, error_of
from shardforge.sql.catalog.quoting import quote_literal
from shardforge.tenant_data.rows import TenantRows, are_null, listed
from shardforge.tenant_data.schema import Names, read_schema
from shardforge.tenant_data.scope import scope_of, shard_key_of

type Counts = dict[str, int]
"""The number of the tenant's rows in each member, by name."""


class Risk(StrEnum):
    """The kinds of loss, as `--accept` names them."""

    GUESSES = "guesses"
    LARGE_OBJECTS = "large-objects"
    SCHEMA = "schema"
    UNOWNED_ROWS = "unowned-rows"


class Operand(NamedTuple):
    """A tenant as the user has named it. Tables have schema-qualified, quoted names."""

    table: str
    values: Names
    excluded: Names = ()


@contextmanager
def connected(dsn: str, side: str = "the cluster") -> Iterator[Connection]:
    """Open a connection on which a policy raises 42501 instead of hiding rows. Its errors become DatabaseError."""
    with closing(Server(side, dsn)) as server:
        try:
            server.connection.execute("SET application_name = 'shardforge tenant'")
            yield server.connection
        except psycopg.Error as error:
            raise error_of(error, side) from None


def find(connection: Connection, operand: Operand) -> TenantRows:
    """Resolve the operand against the current definitions. Raises QueryError."""
    schema = read_schema(connection)
    first = shard_key_of(schema, operand.table)
    if len(operand.values) != len(first.key):
        hint = "Give one value for each of these columns, in this order."
        raise QueryError(f"the shard key of table {operand.table} is ({listed(first.key)})", "22023", hint=hint)
    excludable = {table.root for table in (*schema.tables.values(), *schema.views)} - {first.table.name}
    for name in set(operand.excluded) - excludable:
        hint = "Name a materialized view, or a table that is neither a partition nor the one in --table."
        raise QueryError(f"{name} cannot be excluded", "22023", hint=hint)
    # The canonical text also matches in a table that stores the key as text.
    casts = (
        f"{quote_literal(value)}::{first.table.columns[name].base_type}::text"
        for name, value in zip(first.key, operand.values, strict=True)
    )
    [values] = connection.execute(f"SELECT {', '.join(casts)}".encode())
    return TenantRows(scope_of(schema, first, operand.excluded), values)


def lock_definitions(connection: Connection, operand: Operand, tenant: TenantRows, mode: str) -> None:
    """Lock the members against DDL until the transaction ends. Raises 55000 if they have changed since `find`."""
    connection.execute(f"LOCK TABLE {', '.join(tenant.scope.members)} IN {mode} MODE".encode())
    if _essentials(find(connection, operand)) != _essentials(tenant):
        raise QueryError("the tenant's tables were altered meanwhile", "55000", hint="Run the command again.")


def _essentials(tenant: TenantRows) -> object:
    schema, members, views = tenant.scope
    return members, views, [key for key in schema.foreign_keys if {key.table.root, key.target.root} & members.keys()]


def count(connection: Connection, rows: str) -> int:
    """Count the rows of a FROM clause."""
    [(found,)] = connection.execute(f"SELECT pg_catalog.count(*) FROM {rows}".encode())
    return int(found)


def count_all(connection: Connection, tenant: TenantRows) -> Counts:
    """Count the tenant's rows in every member."""
    return {name: count(connection, tenant.of(member)) for name, member in tenant.scope.members.items()}


def add_guesses(tenant: TenantRows, counts: Counts, losses: Losses) -> None:
    """Report the doubtful members. One without rows of this tenant cannot make a difference."""
    for name, member in tenant.scope.members.items():
        if member.doubt and counts.get(name):
            losses.add(Risk.GUESSES, f"{name} is taken to hold the tenant's rows, although {member.doubt}")


def add_large_objects(connection: Connection, tenant: TenantRows, losses: Losses) -> None:
    """Report the large objects that the tenant's rows name. Nothing tells whether other rows name them too."""
    for name, member in tenant.scope.members.items():
        for column in (one for one, facts in member.table.columns.items() if facts.base_type == "oid"):
            is_object = f"{listed([column], 't')} IN (SELECT oid FROM pg_catalog.pg_largeobject_metadata)"
            if count(connection, f"{tenant.of(member)} AND {is_object}"):
                losses.add(Risk.LARGE_OBJECTS, f"the large objects in {name}.{listed([column])} are not covered")


def add_unowned_rows(connection: Connection, tenant: TenantRows, losses: Losses, *, enforced: bool = True) -> None:
    """Report the members' rows that refer to the tenant, but belong to no tenant or to several.

    `enforced` includes the rows that refer to it by an enforced foreign key.
    """
    for key in tenant.scope.schema.foreign_keys:
        member = tenant.scope.members.get(key.table.root)
        if member is not None and (enforced or not key.enforced) and (rows := tenant.outsiders(key)):
            if member.key and not member.doubt:  # a row whose key names another tenant is certainly not omitted
                rows += f" AND {are_null(member.key, 't', 'OR')}"
            if found := count(connection, rows):
                what = f"rows of {key.table.name} that refer to the tenant by {key.name} are not covered"
                losses.add(Risk.UNOWNED_ROWS, f"{what}, because they have no single tenant: {found}")


def check(losses: Losses, outcome: str) -> None:
    """Raise LossError unless all losses are accepted."""
    has_guesses = any(loss.kind == Risk.GUESSES for loss in losses.refused)
    losses.check(outcome + " If a guess is wrong, add --exclude TABLE." * has_guesses)
