"""`shardforge standby`: let a cluster follow another one's backups, and switch from one cluster to the other."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Final

import msgspec
import typer

from shardforge.cli.backup import moment_in, seconds_in
from shardforge.cli.output import Accept
from shardforge.cli.remote import Remote, with_remote
from shardforge.errors import DatabaseError
from shardforge.losses import Losses

app = typer.Typer(
    help="Keep a second cluster ready, and switch to it. Each command may be run again.",
    no_args_is_help=True,
)

LONGEST_SECONDS: Final = 86400.0
"""A full backup, or the applying of one, may be among the steps of a command."""
PATIENCE_SECONDS: Final = 30.0
"""For so long a request is repeated while the cluster replaces a node that it has lost."""
LONG_SECONDS: Final = 3.0
"""A request that lasts so long was at work. A promotion then tells what it waits for."""
_AGAIN_SECONDS: Final = 0.5
_PASSING: Final = ("08006", "57P03", "57P01", "40001", "40003")
_COMMITS: Final = "commits"
_REPLICATION: Final = "replication"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def _ask(remote: Remote, method: str, body: bytes = b"") -> bytes:
    """The answer to a request that may be repeated. Raises DatabaseError."""
    remote.ask("status")  # a node that cannot be reached fails the command at once
    failing_since: float | None = None
    while True:
        began: float | None = None
        try:
            if failing_since is not None:
                remote.ask("status")  # the wait for a silent node must not count as work
            began = time.monotonic()
            return remote.ask(method, body, LONGEST_SECONDS)
        except DatabaseError as error:
            now = time.monotonic()
            if failing_since is None or (began is not None and now - began > LONG_SECONDS):
                failing_since = now
            if error.sqlstate not in _PASSING or now - failing_since > PATIENCE_SECONDS:
                raise
        time.sleep(_AGAIN_SECONDS)


def _notice(text: str) -> None:
    typer.echo(f"shardforge: {text}", err=True)


@contextmanager
def _telling_of_a_wait(remote: Remote, *, now: bool) -> Iterator[None]:
    """Say what a promotion waits for, if it takes long."""
    is_over = threading.Event()

    def tell() -> None:
        while not is_over.wait(LONG_SECONDS):
            try:
                standby = json.loads(remote.ask("status")).get("standby")
            except DatabaseError:  # the promotion meets the same error, and reports it
                continue
            if standby and standby["promoting"] and not is_over.is_set():
                _notice(_awaited(standby, now=now))
                return

    threading.Thread(target=tell, daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


def _awaited(standby: dict[str, Any], *, now: bool) -> str:
    """What a promotion waits for, by the key `standby` of the status."""
    failure = f" It has met an error: {standby['error']}." if standby["error"] else ""
    if standby["moment_us"] is None:
        return f"the standby has no commits yet, and waits for its first backup to land.{failure}"
    having = f"the standby has the commits up to {shown_moment(standby['moment_us'])}"
    if now:
        return f"{having}, and asks the place for the newest positions of the sequences.{failure}"
    remedy = "To do without them, run `shardforge standby promote --now`."
    return f"{having}, and waits for the backups that are left.{failure} {remedy}"


def _add_lacking(losses: Losses, remote: Remote) -> None:
    """Report the slots and subscriptions that a promotion leaves behind. Raises DatabaseError."""
    for name in msgspec.msgpack.decode(_ask(remote, "standby.lacking"), type=list[str]):
        losses.add(_REPLICATION, f"the former primary had the {name}, which this cluster lacks: create it again")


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
    resync: Annotated[
        bool, typer.Option("--resync", help="Replace a standby's rows with those at the place, whoever has made them.")
    ] = False,
) -> None:
    """Make an empty cluster a standby: it applies each backup as it appears, and answers queries."""
    seconds = float(seconds_in(delay)) if delay else 0.0
    _ask(remote, "standby.resync" if resync else "standby.follow", msgspec.msgpack.encode((place, key_file, seconds)))
    typer.echo(f"the cluster is a standby, and follows {place}")
    _notice("the first backup replaces this cluster's roles, passwords and empty databases with the first cluster's")
    _notice("that cluster's stored login and audit rules will hold here too, unless this one has its own")


@app.command()
@with_remote
def promote(
    remote: Remote,
    to: Annotated[str, typer.Option("--to", help="The moment, as '2026-12-18 14:03:07'; by default the last.")] = "",
    now: Annotated[
        bool, typer.Option("--now", help="At the moment that the standby shows; later backups are left out.")
    ] = False,
    take_over: Annotated[
        bool, typer.Option("--take-over", help="Back up to the same place, and have the old cluster refused there.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Undo `demote` although the place is another cluster's, or is away.")
    ] = False,
    accept: Accept = None,
) -> None:
    """Let a standby take writes, and say up to which moment it has the commits. It also undoes `demote`."""
    to_us = (moment_in(to) - _EPOCH) // timedelta(microseconds=1) if to else 0
    if to and to_us <= 0:
        raise typer.BadParameter(f'"{to}" is before all backups')
    if to and now:
        raise typer.BadParameter("give either --to or --now")
    losses = Losses([*(accept or ()), *([_COMMITS] if now or to else ())])
    with suppress(DatabaseError):  # no failure to ask may hold up a failover, and it is asked again afterwards
        if json.loads(remote.ask("status")).get("standby"):
            _add_lacking(losses, remote)
    losses.check("The standby is not promoted.")
    with _telling_of_a_wait(remote, now=now):
        answer = _ask(remote, "standby.promote", msgspec.msgpack.encode((to_us, now, force)))
    moment_us, error = msgspec.msgpack.decode(answer)
    having = f", and has the commits up to {shown_moment(moment_us)}" if moment_us else ""
    typer.echo(f"the cluster takes writes{having}")
    if error:
        losses.add(_COMMITS, f"the place may have later commits, which were not applied: {error}", "--now")
    try:
        _add_lacking(losses, remote)  # the last backups may have brought more
    except DatabaseError as failure:
        losses.add(_REPLICATION, f"replication slots and subscriptions cannot be named: {failure.message}")
    for loss in losses.accepted:
        _notice(loss.what)
    if take_over:
        place = msgspec.msgpack.decode(_ask(remote, "standby.take_over"))
        typer.echo(f"it backs up to {place}, which refuses the old cluster")
    losses.check("The cluster is promoted all the same, and takes writes.")


@app.command()
@with_remote
def demote(
    remote: Remote,
    no_backup: Annotated[
        bool, typer.Option("--no-backup", help="Only stop the writes. This needs no place, so it works without one.")
    ] = False,
) -> None:
    """Stop all writes and make a last backup, so that a standby can take this cluster's place without a loss."""
    moment_us = msgspec.msgpack.decode(_ask(remote, "standby.demote", msgspec.msgpack.encode(not no_backup)))
    if no_backup:
        typer.echo("the cluster takes no writes, and its backups may lack its last commits")
    else:
        typer.echo(f"the cluster takes no writes, and its last backup has all commits up to {shown_moment(moment_us)}")
