"""`shardforge shard`: what is done to one shard by hand. What is seen of them is in `shardforge cluster shards`."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from shardforge.cli.cluster import ask_status
from shardforge.cli.remote import Remote, with_remote
from shardforge.cluster.names import resolve
from shardforge.rpc.calls import PATIENT_SECONDS

app = typer.Typer(
    help="Manage shards by hand.",
    no_args_is_help=True,
)

SPLIT_SECONDS = 840.0
"""A little longer than the controller gives it."""


@app.command()
@with_remote
def split(
    remote: Remote,
    shard: Annotated[int, typer.Option(help="The shard's id, as in `cluster shards`.")],
    at: Annotated[
        str,
        typer.Option(help="Where the new shard begins: a key or its prefix, in hex; by default where it balances."),
    ] = "",
) -> None:
    """Split a shard in two while it serves; only `shard merge` undoes it."""
    try:
        key = bytes.fromhex(at)
    except ValueError:
        raise typer.BadParameter(f"not a key in hex: {at}") from None
    answer = remote.ask("shard.split", msgspec.msgpack.encode((shard, key)), SPLIT_SECONDS)
    typer.echo(f"shard {shard} is split: the upper part is shard {msgspec.msgpack.decode(answer)}")


@app.command()
@with_remote
def move(
    remote: Remote,
    shard: Annotated[int, typer.Option(help="The shard's id, as in `cluster shards`.")],
    source: Annotated[str, typer.Option("--from", help="The id or name of the node whose vote goes.")],
    target: Annotated[str, typer.Option("--to", help="The id or name of the node that gets it.")],
) -> None:
    """Give one replica of a shard another home while it serves."""
    status = ask_status(remote)
    body = msgspec.msgpack.encode((shard, resolve(status, source), resolve(status, target)))
    remote.ask("shard.move", body, PATIENT_SECONDS)
    typer.echo(f"shard {shard} is on node {target}, and on node {source} no more")


@app.command()
@with_remote
def scatter(
    remote: Remote,
    table: Annotated[str, typer.Option(help="Only the shards of this table, as [SCHEMA.]NAME; else all.")] = "",
    database: Annotated[str, typer.Option(help="Where the table is.")] = "shardforge",
) -> None:
    """Make replicas and leaderships even over the nodes now."""
    schema, _, name = table.rpartition(".")
    body = msgspec.msgpack.encode((database, schema or "public", name))
    answer = remote.ask("shard.scatter", body)
    moves, transfers = msgspec.msgpack.decode(answer)
    typer.echo(f"{moves} replicas move and {transfers} leaderships are handed over; see `cluster events`")


@app.command()
@with_remote
def merge(
    remote: Remote,
    shard: Annotated[int, typer.Option(help="The shard's id, as in `cluster shards`.")],
) -> None:
    """Make the next shard in key order a part of a shard while it serves."""
    answer = remote.ask("shard.merge", msgspec.msgpack.encode(shard), PATIENT_SECONDS)
    typer.echo(f"shard {msgspec.msgpack.decode(answer)} is a part of shard {shard} now")


@app.command()
@with_remote
def accept_loss(
    remote: Remote,
    shard: Annotated[int, typer.Option(help="The shard's id, as in `cluster shards`.")],
) -> None:
    """Let a quarantined shard answer again, without what it has lost."""
    remote.ask("shard.accept_loss", msgspec.msgpack.encode(shard), PATIENT_SECONDS)
    typer.echo(f"shard {shard} answers again; check it: shardforge cluster verify --constraints")
