"""Implements `shardforge tenant`, the commands whose operand is a tenant: one value of a shard key."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Annotated, Any

import msgspec
import typer
from rich import filesize

from shardforge.cli.aligned import Column, aligned
from shardforge.cli.remote import Remote, with_remote
from shardforge.rpc.calls import LONG_CALL_SECONDS

app = typer.Typer(help="Manage tenants: the values of a shard key.", no_args_is_help=True)

TableOption = Annotated[str, typer.Option(help="A table with a shard key.")]
ValueOption = Annotated[list[str], typer.Option(help="The tenant, given column by column.")]
DatabaseOption = Annotated[str, typer.Option(help="The database that contains the table.")]
DEFAULT_DATABASE = "shardforge"
TOP_SECONDS = 30.0
"""Longer than a node waits for the samples of the others."""
_QUOTED = '"(?:[^"]|"")+"'
_QUALIFIED = re.compile(rf"(?:(.*?)\.)??({_QUOTED}|[^.]*)", re.DOTALL)


def schema_and_name(table: str) -> tuple[str, str]:
    """Parse a table given as [SCHEMA.]NAME. Either part may be quoted as in SQL, and keeps its case without quotes."""
    found = _QUALIFIED.fullmatch(table)
    assert found is not None, "every text has a last part"
    schema, name = (part[1:-1].replace('""', '"') if re.fullmatch(_QUOTED, part) else part for part in found.groups(""))
    return schema or "public", name


@app.command()
@with_remote
def top(remote: Remote, limit: Annotated[int, typer.Option(help="The length of each list.")] = 10) -> None:
    """Estimate the busiest and the largest tenants. Exits with 1 if a node's data is missing."""
    found = msgspec.msgpack.decode(remote.ask("tenant.top", msgspec.msgpack.encode(limit), TOP_SECONDS))
    _echo_ranking("Busiest tenants", found["busiest"], "requests/s", str)
    typer.echo()
    _echo_ranking("Largest tenants", found["largest"], "size", filesize.decimal)
    for node in found["silent_nodes"]:
        typer.echo(f"incomplete: node {node} did not respond, so its load is missing", err=True)
    if shards := ", ".join(map(str, found["unweighed_shards"])):
        typer.echo(f"incomplete: the sizes in these shards are missing: {shards}", err=True)
    if found["silent_nodes"] or shards:
        raise typer.Exit(1)


def _echo_ranking(title: str, tenants: list[dict[str, Any]], unit: str, shown: Callable[[int], str]) -> None:
    if not tenants:
        typer.echo(f"{title}: none")
        return
    columns = [
        Column("value", [one["value"] for one in tenants]),
        Column("share", [f"{one['share']:.1%}" for one in tenants], is_number=True),
        Column(unit, [shown(round(one["amount"])) for one in tenants], is_number=True),
        Column("shard", [",".join(str(shard) for shard, _ in one["shards"]) for one in tenants]),
        Column("leader", [",".join(str(leader or "none") for _, leader in one["shards"]) for one in tenants]),
        Column("table", [one["table"] for one in tenants]),
        Column("database", [one["database"] for one in tenants]),
    ]
    typer.echo("\n".join([f"{title}:", *aligned(columns)]))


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
