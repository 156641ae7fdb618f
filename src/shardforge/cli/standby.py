"""`shardforge standby`: let a cluster follow another one's backups, and switch from one cluster to the other."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final

import msgspec
import typer

from shardforge.cli.backup import moment_in, seconds_in
from shardforge.cli.remote import Remote, config_before_command, with_remote
from shardforge.errors import DatabaseError

app = typer.Typer(
    help="Keep a second cluster ready, and switch to it. Each command may be run again.",
    no_args_is_help=True,
    callback=config_before_command,
)

LONGEST_SECONDS: Final = 86400.0
"""A full backup, or the applying of one, may be among the steps of a command."""
PATIENCE_SECONDS: Final = 30.0
"""For so long a request is repeated while the cluster replaces a node that it has lost."""
_AGAIN_SECONDS: Final = 0.5
_PASSING: Final = ("08006", "57P03", "57P01", "40001", "40003")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def _ask(remote: Remote, method: str, body: bytes = b"") -> bytes:
    """The answer to a request that may be repeated. Raises DatabaseError."""
    remote.ask("status")  # a node that cannot be reached fails the command at once
    first_failure: float | None = None
    while True:
        try:
            return remote.ask(method, body, LONGEST_SECONDS)
        except DatabaseError as error:
            first_failure = first_failure or time.monotonic()
            if error.sqlstate not in _PASSING or time.monotonic() - first_failure > PATIENCE_SECONDS:
                raise
        time.sleep(_AGAIN_SECONDS)


def shown_moment(time_us: int) -> str:
    """A moment in ISO 8601, exact enough for `--to`."""
    return (_EPOCH + timedelta(microseconds=time_us)).isoformat(timespec="microseconds")


@app.command()
@with_remote
def follow(
    remote: Remote,
    place: Annotated[str, typer.Argument(help="The place of the backups, as the nodes reach it.")],
    delay: Annotated[str, typer.Option("--delay", help="Stay so far behind on purpose, as 1h.")] = "",
    key_file: Annotated[str, typer.Option("--key-file", help="The backups' key, as a path on every node.")] = "",
) -> None:
    """Make an empty cluster a standby: it applies each backup as it appears, and answers queries."""
    seconds = float(seconds_in(delay)) if delay else 0.0
    _ask(remote, "standby.follow", msgspec.msgpack.encode((place, key_file, seconds)))
    typer.echo(f"the cluster is a standby, and follows {place}")


@app.command()
@with_remote
def promote(
    remote: Remote,
    to: Annotated[str, typer.Option("--to", help="The moment, as '2026-12-18 14:03:07'; by default the last.")] = "",
    take_over: Annotated[
        bool, typer.Option("--take-over", help="Back up to the same place, and have the old cluster refused there.")
    ] = False,
) -> None:
    """Let a standby take writes, and say up to which moment it has the commits. It also undoes `demote`."""
    to_us = (moment_in(to) - _EPOCH) // timedelta(microseconds=1) if to else 0
    if to and to_us <= 0:
        raise typer.BadParameter(f'"{to}" is before all backups')
    moment_us, error = msgspec.msgpack.decode(_ask(remote, "standby.promote", msgspec.msgpack.encode(to_us)))
    having = f", and has the commits up to {shown_moment(moment_us)}" if moment_us else ""
    typer.echo(f"the cluster takes writes{having}")
    if error:
        typer.echo(f"shardforge: the place may have later commits, which were not applied: {error}", err=True)
    if take_over:
        place = msgspec.msgpack.decode(_ask(remote, "standby.take_over"))
        typer.echo(f"it backs up to {place}, which refuses the old cluster")


@app.command()
@with_remote
def demote(remote: Remote) -> None:
    """Stop all writes and make a last backup, so that a standby can take this cluster's place without a loss."""
    moment_us = msgspec.msgpack.decode(_ask(remote, "standby.demote"))
    typer.echo(f"the cluster takes no writes, and its last backup has all commits up to {shown_moment(moment_us)}")
