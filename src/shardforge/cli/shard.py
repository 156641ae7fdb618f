"""Implements `shardforge shard`, the manual operations on shards. `shardforge cluster shards` lists them."""

from __future__ import annotations

import shlex
from typing import Annotated

import msgspec
import typer

from shardforge.cli.cluster import fetch_status
from shardforge.cli.remote import Remote, with_remote
from shardforge.cli.tenant import DEFAULT_DATABASE, DatabaseOption, TableOption, schema_and_name
from shardforge.cluster.names import resolve
from shardforge.rpc.calls import LONG_CALL_SECONDS

app = typer.Typer(
    help="Split, merge and move shards (the ranges into which data is divided) manually.",
    no_args_is_help=True,
)

ShardOption = Annotated[int, typer.Option(help="The shard's id, as listed by `cluster shards`.")]

SPLIT_SECONDS = 840.0
"""Slightly longer than the controller's timeout for a split."""
TABLE_KEYS = b"g", b"s"
"""The span that holds the keys of all tables (`encoding.keys`)."""


@app.command()
@with_remote
def split(
    remote: Remote,
    shard: Annotated[int | None, typer.Option(help="The shard's id, as listed by `cluster shards`.")] = None,
    at: Annotated[
        str,
        typer.Option(
            help="The first key of the new shard, or a prefix of it, in hex. By default, a balanced split point."
        ),
    ] = "",
    table: TableOption = "",
    value: Annotated[list[str] | None, typer.Option(help="Split before this tenant, given column by column.")] = None,
    database: DatabaseOption = DEFAULT_DATABASE,
) -> None:
    """Split a shard in two, online.

    A manual split is never merged automatically. Use `shard merge` to undo it.
    """
    if table and value and shard is None and not at:
        body = msgspec.msgpack.encode((database, *schema_and_name(table), value))
        shard, child = msgspec.msgpack.decode(remote.ask("shard.split_at_tenant", body, SPLIT_SECONDS))
    elif shard is not None and not table and not value:
        body = msgspec.msgpack.encode((shard, _boundary(at)))
        child = msgspec.msgpack.decode(remote.ask("shard.split", body, SPLIT_SECONDS))
    else:
        raise typer.BadParameter(f"give either --shard, with or without --at, or --table and --value. {_by_value(at)}")
    typer.echo(f"shard {shard} is split: the upper part is shard {child}")


def _boundary(at: str) -> bytes:
    """Parse `--at`. A key outside all tables would leave one part empty forever, and is usually a tenant's value."""
    try:
        key = bytes.fromhex(at)
    except ValueError:
        raise typer.BadParameter(f"not a key in hex: {at}. {_by_value(at)}") from None
    if key and not TABLE_KEYS[0] <= key < TABLE_KEYS[1]:
        raise typer.BadParameter(f"--at takes a key in hex, and {at} lies outside all tables. {_by_value(at)}")
    return key


def _by_value(text: str) -> str:
    value = shlex.quote(text) if text else "VALUE"
    return f"To split before a tenant, run: shardforge shard split --table TABLE --value {value}"


@app.command()
@with_remote
def move(
    remote: Remote,
    shard: ShardOption,
    source: Annotated[str, typer.Option("--from", help="The id or name of the node that has the replica.")],
    target: Annotated[str, typer.Option("--to", help="The id or name of the node that receives the replica.")],
) -> None:
    """Move one replica of a shard to another node, online."""
    status = fetch_status(remote)
    body = msgspec.msgpack.encode((shard, resolve(status, source), resolve(status, target)))
    remote.ask("shard.move", body, LONG_CALL_SECONDS)
    typer.echo(f"shard {shard} was moved from node {source} to node {target}")


@app.command()
@with_remote
def scatter(
    remote: Remote,
    table: Annotated[str, typer.Option(help="Spread only the shards of this table, given as [SCHEMA.]NAME.")] = "",
    database: DatabaseOption = DEFAULT_DATABASE,
) -> None:
    """Spread replicas and leaders evenly over the nodes now."""
    body = msgspec.msgpack.encode((database, *schema_and_name(table)))
    answer = remote.ask("shard.scatter", body)
    moves, transfers = msgspec.msgpack.decode(answer)
    typer.echo(f"moving {moves} replicas and transferring {transfers} leaderships; see `cluster events`")


@app.command()
@with_remote
def merge(remote: Remote, shard: ShardOption) -> None:
    """Merge the next shard in key order into this shard, online."""
    answer = remote.ask("shard.merge", msgspec.msgpack.encode(shard), LONG_CALL_SECONDS)
    typer.echo(f"shard {msgspec.msgpack.decode(answer)} was merged into shard {shard}")


@app.command()
@with_remote
def accept_loss(remote: Remote, shard: ShardOption) -> None:
    """Accept a quarantined shard's data loss, so that it serves requests again."""
    remote.ask("shard.accept_loss", msgspec.msgpack.encode(shard), LONG_CALL_SECONDS)
    typer.echo(f"shard {shard} is serving again; check it with: shardforge cluster verify --constraints")
