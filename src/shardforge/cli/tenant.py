"""Implements `shardforge tenant`, the commands whose operand is a tenant: one value of a shard key."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from shardforge.cli.remote import Remote, with_remote
from shardforge.rpc.calls import LONG_CALL_SECONDS

app = typer.Typer(help="Manage tenants: the values of a shard key.", no_args_is_help=True)

TableOption = Annotated[str, typer.Option(help="A table with a shard key.")]
ValueOption = Annotated[list[str], typer.Option(help="The tenant, given column by column.")]
DatabaseOption = Annotated[str, typer.Option(help="The database that contains the table.")]
DEFAULT_DATABASE = "shardforge"


def schema_and_name(table: str) -> tuple[str, str]:
    """Parse a table given as [SCHEMA.]NAME."""
    schema, _, name = table.rpartition(".")
    return schema or "public", name


@app.command()
@with_remote
def isolate(
    remote: Remote, table: TableOption, value: ValueOption, database: DatabaseOption = DEFAULT_DATABASE
) -> None:
    """Give a tenant its own shard, online. If interrupted, run it again."""
    body = msgspec.msgpack.encode((database, *schema_and_name(table), value))
    shards, previous = msgspec.msgpack.decode(remote.ask("tenant.isolate", body, LONG_CALL_SECONDS))
    for shard, leader in shards:
        state = "which is electing a leader" if leader is None else f"led by node {leader}"
        typer.echo(f"the tenant is alone in shard {shard}, {state}")
    times = "twice" if len(shards) == 1 else f"{len(shards) + 1} times"
    typer.echo(f"to undo this, run {times}: shardforge shard merge --shard {previous}")
