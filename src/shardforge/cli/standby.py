"""Implements `shardforge standby`: following a primary cluster's backups, and failing over between the clusters."""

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

from shardforge.cli.backup import parse_time, seconds_in
from shardforge.cli.output import Accept
from shardforge.cli.remote import Remote, with_remote
from shardforge.errors import DatabaseError
from shardforge.losses import Losses

app = typer.Typer(
    help="Run a standby cluster and fail over to it. Each command is safe to repeat.",
    no_args_is_help=True,
)

REQUEST_SECONDS: Final = 86400.0
"""The timeout of a request, which may have to take or apply a full backup."""
PATIENCE_SECONDS: Final = 30.0
"""How long a request is retried after transient errors, such as while the cluster replaces a lost node."""
LONG_SECONDS: Final = 3.0
"""A request that ran for longer than this before failing has made progress, so it resets the retry deadline.

This is also the delay before a promotion prints what it is waiting for.
"""
_RETRY_SECONDS: Final = 0.5
_TRANSIENT_SQLSTATES: Final = ("08006", "57P03", "57P01", "40001", "40003")
_COMMITS: Final = "commits"
_REPLICATION: Final = "replication"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def _ask(remote: Remote, method: str, body: bytes = b"") -> bytes:
    """Send an idempotent request, retrying transient errors, and return the response. Raises DatabaseError."""
    remote.ask("status")  # fail immediately if the node is unreachable
    failing_since: float | None = None
    while True:
        began: float | None = None
        try:
            if failing_since is not None:
                remote.ask("status")  # waiting for an unresponsive node must not count as progress
            began = time.monotonic()
            return remote.ask(method, body, REQUEST_SECONDS)
        except DatabaseError as error:
            now = time.monotonic()
            if failing_since is None or (began is not None and now - began > LONG_SECONDS):
                failing_since = now
            if error.sqlstate not in _TRANSIENT_SQLSTATES or now - failing_since > PATIENCE_SECONDS:
                raise
        time.sleep(_RETRY_SECONDS)


def _notice(text: str) -> None:
    typer.echo(f"shardforge: {text}", err=True)


@contextmanager
def _reporting_slow_promotion(remote: Remote, *, now: bool) -> Iterator[None]:
    """If a promotion is slow, print what it is waiting for."""
    finished = threading.Event()

    def tell() -> None:
        while not finished.wait(LONG_SECONDS):
            try:
                standby = json.loads(remote.ask("status")).get("standby")
            except DatabaseError:  # the promotion hits the same error, and reports it
                continue
            if standby and standby["promoting"] and not finished.is_set():
                _notice(_awaited(standby, now=now))
                return

    threading.Thread(target=tell, daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _awaited(standby: dict[str, Any], *, now: bool) -> str:
    """Describe what a promotion is waiting for, given the `standby` field of the status."""
    failure = f" It reported an error: {standby['error']}." if standby["error"] else ""
    if standby["moment_us"] is None:
        return f"the standby has no commits yet, and is waiting to apply its first backup.{failure}"
    progress = f"the standby has the commits up to {format_time_us(standby['moment_us'])}"
    if now:
        return f"{progress}, and is reading the latest sequence values from the backup destination.{failure}"
    remedy = "To skip them, run `shardforge standby promote --now`."
    return f"{progress}, and is waiting to apply the remaining backups.{failure} {remedy}"


def _add_replication_losses(losses: Losses, remote: Remote) -> None:
    """Record the replication slots and subscriptions that a promotion loses. Raises DatabaseError."""
    for name in msgspec.msgpack.decode(_ask(remote, "standby.lacking"), type=list[str]):
        losses.add(_REPLICATION, f"the former primary had the {name}, which this cluster lacks: create it again")


def format_time_us(time_us: int) -> str:
    """Format a time in ISO 8601, precisely enough for `--to`."""
    return (_EPOCH + timedelta(microseconds=time_us)).isoformat(timespec="microseconds")


@app.command()
@with_remote
def follow(
    remote: Remote,
    place: Annotated[
        str, typer.Argument(help="The primary's backup destination, as a path or URL that the nodes can reach.")
    ],
    delay: Annotated[
        str, typer.Option("--delay", help="Deliberately stay this far behind the primary, such as 1h.")
    ] = "",
    key_file: Annotated[
        str, typer.Option("--key-file", help="The path, on every node, of the backups' key file.")
    ] = "",
    resync: Annotated[
        bool,
        typer.Option(
            "--resync", help="Replace a standby's data with these backups, even if another cluster made them."
        ),
    ] = False,
) -> None:
    """Turn an empty cluster into a standby that applies each new backup and serves read-only queries."""
    seconds = float(seconds_in(delay)) if delay else 0.0
    _ask(remote, "standby.resync" if resync else "standby.follow", msgspec.msgpack.encode((place, key_file, seconds)))
    typer.echo(f"the cluster is a standby, and follows {place}")
    _notice("the first backup replaces this cluster's roles, passwords and empty databases with the primary's")
    _notice("the primary's stored login and audit rules will also apply here, unless this cluster has its own")


@app.command()
@with_remote
def promote(
    remote: Remote,
    to: Annotated[
        str, typer.Option("--to", help="The time to recover to, such as '2026-12-18 14:03:07'. By default, the latest.")
    ] = "",
    now: Annotated[
        bool, typer.Option("--now", help="Promote with the data applied so far, and skip any later backups.")
    ] = False,
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over", help="Take over the old primary's backup destination, and lock the old primary out of it."
        ),
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Undo `demote` even if the backup destination is unreachable or owned by another cluster."
        ),
    ] = False,
    accept: Accept = None,
) -> None:
    """Promote a standby so that it accepts writes, and print the time up to which it has all commits.

    This command also undoes `demote`.
    """
    to_us = (parse_time(to) - _EPOCH) // timedelta(microseconds=1) if to else 0
    if to and to_us <= 0:
        raise typer.BadParameter(f'"{to}" is before all backups')
    if to and now:
        raise typer.BadParameter("specify either --to or --now")
    losses = Losses([*(accept or ()), *([_COMMITS] if now or to else ())])
    with suppress(DatabaseError):  # an error here must not block a failover; the check is repeated below
        if json.loads(remote.ask("status")).get("standby"):
            _add_replication_losses(losses, remote)
    losses.check("The standby is not promoted.")
    with _reporting_slow_promotion(remote, now=now):
        response = _ask(remote, "standby.promote", msgspec.msgpack.encode((to_us, now, force)))
    applied_us, error = msgspec.msgpack.decode(response)
    progress = f", and has the commits up to {format_time_us(applied_us)}" if applied_us else ""
    typer.echo(f"the cluster accepts writes{progress}")
    if error:
        losses.add(_COMMITS, f"the backup destination may have later commits, which were not applied: {error}", "--now")
    try:
        _add_replication_losses(losses, remote)  # the last backups may have added more
    except DatabaseError as failure:
        losses.add(_REPLICATION, f"replication slots and subscriptions could not be listed: {failure.message}")
    for loss in losses.accepted:
        _notice(loss.what)
    if take_over:
        destination = msgspec.msgpack.decode(_ask(remote, "standby.take_over"))
        typer.echo(f"it backs up to {destination}, where the old primary can no longer write")
    losses.check("The cluster was promoted anyway, and accepts writes.")


@app.command()
@with_remote
def demote(
    remote: Remote,
    no_backup: Annotated[
        bool, typer.Option("--no-backup", help="Only stop the writes. This works even without a backup destination.")
    ] = False,
) -> None:
    """Stop all writes and take a final backup, so that a standby can take over without losing data."""
    backup_us = msgspec.msgpack.decode(_ask(remote, "standby.demote", msgspec.msgpack.encode(not no_backup)))
    if no_backup:
        typer.echo("the cluster is read-only, and its backups may lack its last commits")
    else:
        typer.echo(f"the cluster is read-only, and its last backup has all commits up to {format_time_us(backup_us)}")
