"""Implements `shardforge advise`, which prints the script that shards a database by its tenants."""

from __future__ import annotations

from typing import Annotated

import typer

from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, with_remote

_BEGIN = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY; SET LOCAL search_path = pg_catalog"


@with_remote
def advise(
    remote: Remote,
    dsn: Annotated[str | None, typer.Argument(help="A ShardForge or PostgreSQL connection string.")] = None,
    tenant: Annotated[
        str | None, typer.Option(metavar="NAME", help="The tenant table, or the tenant column if there is no table.")
    ] = None,
) -> None:
    """Print SQL that sets shard keys, replicated tables and sequence caches, with reasons and costs."""
    import psycopg  # imported lazily to keep other commands fast

    from shardforge.config import libpq
    from shardforge.migration.servers import error_of
    from shardforge.tenancy import catalog, ownership, script

    try:
        with libpq.connect(remote.dsn(dsn), is_foreign=bool(dsn), client_encoding="UTF8") as connection:
            connection.execute(_BEGIN)
            database = catalog.read_database(lambda query: connection.execute(query.encode()).fetchall())
    except psycopg.Error as error:
        fail(error_of(error, "cannot read the schema"))
    typer.echo(script.script_of(database, ownership.tenancy_of(database, tenant)))
