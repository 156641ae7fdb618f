"""Implements `shardforge backup` and `shardforge restore`, which run on the client and can use any node."""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import signal
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from rich import filesize
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn
from rich.table import Table

from shardforge.cli.output import Accept, fail
from shardforge.cli.remote import Remote, local_path, with_remote, with_tls
from shardforge.config import values
from shardforge.errors import DatabaseError, QueryError
from shardforge.storage.private_files import create_file

if TYPE_CHECKING:
    from shardforge.backup.archive import Archive, Backup
    from shardforge.backup.schedule.series import Spans
    from shardforge.client import AsyncClient

app = typer.Typer(help="Create and manage backups of a running cluster.", no_args_is_help=True)

Destination = Annotated[
    str, typer.Argument(help="Where the backups are stored: a directory, s3://BUCKET/FOLDER, gs://... or az://...")
]
KeyFile = Annotated[
    Path | None, typer.Option("--key-file", help="The key file that encrypts and decrypts the backups.")
]
Tls = Annotated[bool, typer.Option("--tls", help="Use TLS, and trust the system's certificate authorities.")]
Full = Annotated[bool, typer.Option("--full", help="Take a full backup instead of an incremental one.")]
TakeOver = Annotated[
    bool,
    typer.Option(
        "--take-over", help="Take over another cluster's destination. That cluster can no longer write there."
    ),
]

EXIT_DAMAGED = 1
EXIT_UNCHECKED = 3
RUN_OUTAGE_SECONDS = 600.0
"""How long the cluster retains every change for `backup run` while its backups are failing or stopped.

It is shorter than the limit for scheduled backups, because the cluster cannot distinguish a stopped command from a
failing one.
"""


def _client(remote: Remote) -> AsyncClient:
    from shardforge.client import AsyncClient  # loads gRPC

    return AsyncClient(remote.target())


def seconds_in(text: str) -> int:
    """Parse a duration such as 90s, 10m, 12h, 7d or 2w into seconds."""
    try:
        return values.seconds_in(text)
    except ValueError:
        raise typer.BadParameter(f'"{text}" is not a duration such as 10m, 12h or 7d') from None


def parse_time(text: str) -> datetime:
    """Parse a time such as '2026-12-18 14:03:07'. Without a time zone, this machine's is used."""
    try:
        return datetime.fromisoformat(text).astimezone()
    except ValueError:
        raise typer.BadParameter(f"\"{text}\" is not a time such as '2026-12-18 14:03:07'") from None


def run_work[T](work: Coroutine[Any, Any, T]) -> T:
    """Run `work` and return its result. Its warnings, such as those about corrupt backups, go to stderr."""
    log, handler = logging.getLogger("shardforge.backup"), logging.StreamHandler()
    handler.setFormatter(logging.Formatter("shardforge: %(message)s"))
    log.addHandler(handler)
    try:
        return asyncio.run(work)
    except DatabaseError as error:
        fail(error)
    finally:
        log.removeHandler(handler)


async def open_archive(destination: str, key_file: Path | None, *, create: bool = False) -> Archive:
    from shardforge.backup.archive import Archive  # imported lazily to keep other commands fast
    from shardforge.backup.destination import StoredDestination

    return await Archive.open(await StoredDestination.open(destination, create=create), key_file, create=create)


async def with_progress[T](what: str, work: Callable[[Callable[[int, int], None]], Awaitable[T]]) -> T:
    """Run `work`, showing a progress bar if stderr is a terminal."""
    console = Console(stderr=True)
    columns = (TextColumn(what), BarColumn(), DownloadColumn(), TransferSpeedColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console, disable=not console.is_terminal, transient=True) as bar:
        bar.add_task(what, total=None)
        [task] = bar.tasks

        def show(done: int, total: int) -> None:
            known = task.total or 0
            if done == total or abs(total - known) > known / 20:  # changing the total resets the speed estimate
                bar.update(task.id, total=total)
            bar.update(task.id, completed=done)

        return await work(show)


def _summary_line(backup: Backup) -> str:
    from shardforge.backup.state import shown

    what = "everything" if backup.full else "changes only"
    size = filesize.decimal(backup.size)
    return f"backup {backup.id}: {what}, as of {shown(backup.time_us)}, {size} in {backup.seconds:.1f} s"


# ---- creating backups ----------------------------------------------------------------------------


@app.command()
@with_remote
def create(
    remote: Remote,
    destination: Destination,
    full: Full = False,
    take_over: TakeOver = False,
    key_file: KeyFile = None,
    tls: Tls = False,
) -> None:
    """Take a consistent backup of the whole cluster while it is running.

    Later backups to the same destination are incremental. To resume an interrupted backup, run the command again.
    """
    remote = with_tls(remote, tls)

    async def work() -> Backup:
        from shardforge.backup.creation import create as make
        from shardforge.client.backups import RemoteCluster

        archive = await open_archive(destination, key_file, create=True)
        async with _client(remote) as client:
            making = partial(make, RemoteCluster(client.call), archive, full=full, take_over=take_over)
            return await with_progress("backup", lambda progress: making(progress=progress))

    typer.echo(_summary_line(run_work(work())))


@app.command("run")
@with_remote
def run_(
    remote: Remote,
    destination: Destination,
    every: Annotated[str, typer.Option("--every", help="The interval, such as 30s, 10m or 1h.")] = "10m",
    keep: Annotated[
        str, typer.Option("--keep", help="Delete backups older than this, such as 30d. By default, all are kept.")
    ] = "",
    key_file: KeyFile = None,
    tls: Tls = False,
) -> None:
    """Take backups at a fixed interval until Ctrl-C.

    Each backup includes every change since the previous one, so you can restore to any second.
    """
    seconds, keep_seconds = seconds_in(every), seconds_in(keep) if keep else 0
    run_work(_repeat(destination, key_file, with_tls(remote, tls), seconds, keep_seconds))


async def _repeat(destination: str, key_file: Path | None, remote: Remote, every: int, keep: int) -> None:
    from shardforge.backup.schedule.rules import Terms
    from shardforge.backup.schedule.series import Series
    from shardforge.client.backups import RemoteCluster

    opening = partial(open_archive, destination, key_file)
    await opening(create=True)  # a wrong destination or key ends the command
    async with _client(remote) as client:
        terms = Terms(every, keep, RUN_OUTAGE_SECONDS)
        series = Series(RemoteCluster(client.call), opening, terms, _Printer(), lambda: time.time_ns() // 1000)
        running = asyncio.create_task(series.run())  # noqa: TID251
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, running.cancel)  # the next run resumes the backup
        await asyncio.wait({running})
        if not running.cancelled():
            running.result()


class _Printer:
    """Prints the progress of `backup run`."""

    def opened(self, place: str) -> None:
        """Print nothing, since the destination's id is of no use to the user."""

    def made(self, backup: Backup, spans: Spans) -> None:
        typer.echo(_summary_line(backup))

    def failed(self, error: DatabaseError, pause: float | None) -> None:
        from shardforge.backup.ownership import ForeignDestinationError

        if isinstance(error, ForeignDestinationError):
            raise error
        then = "the attempt continues" if pause is None else f"the next attempt is in {pause:.0f} s"
        typer.echo(f"shardforge: {error} ({then})", err=True)

    def pruned(self, removed: Sequence[str], spans: Spans) -> None:
        for backup in removed:
            typer.echo(f"backup {backup} was deleted")

    def chore_ended(self, chore: str, error: DatabaseError | None) -> None:
        if error is not None:
            typer.echo(f"shardforge: {chore} failed: {error}", err=True)


@app.command()
def key(file: Annotated[Path, typer.Argument(help="The key file to create.", callback=local_path)]) -> None:
    """Create a key file for encrypted backups.

    The backups cannot be read without this file, so keep a copy on another machine.
    """
    try:
        with create_file(file) as opened:
            opened.write(f"{secrets.token_hex(32)}\n".encode())
    except OSError as error:
        fail(QueryError(f"{file} cannot be created: {error.strerror}", "58030"))
    typer.echo(f"{file}: created a new key")


# ---- managing backups ----------------------------------------------------------------------------


@app.command("list")
def list_(
    destination: Destination,
    key_file: KeyFile = None,
    json_: Annotated[bool, typer.Option("--json", help="Print the backups' manifests as JSON.")] = False,
) -> None:
    """List the backups, the times that can be restored, and the encryption keys that are still needed."""
    from shardforge.backup.archive import moments, timeline_of
    from shardforge.backup.state import shown
    from shardforge.backup.upkeep import key_lines

    async def work() -> tuple[list[Backup], list[str]]:
        archive = await open_archive(destination, key_file)
        survey = archive.warned(await archive.survey())
        return survey.usable, key_lines(survey, archive.codec.keys)

    backups, keys = run_work(work())
    if json_:
        import msgspec

        typer.echo(json.dumps(msgspec.to_builtins(backups), indent=2))
        return
    table = Table("backup", "contents", "size", "duration")
    for one in backups:
        contents = "everything" if one.full else "every change" if one.since < one.until else "changes only"
        table.add_row(one.id, contents, filesize.decimal(one.size), f"{one.seconds:.1f} s")
    console = Console()
    console.print(table)
    for cluster, group in groupby((one for one in backups if one.cluster), key=lambda one: one.cluster):
        console.print(f"made by cluster {cluster}: from {next(group).id} on", soft_wrap=True)
    for line in keys:
        console.print(line, soft_wrap=True)
    timeline = timeline_of(backups)
    for first, last in moments(backups):
        end = "" if first == last else f" to {shown(timeline.time_of(last))}"
        console.print(f"can be restored: {shown(timeline.time_of(first))}{end}")


@app.command()
def verify(
    destination: Destination,
    backup: Annotated[str, typer.Argument(help="Verify only this backup and the backups that it depends on.")] = "",
    trial: Annotated[
        bool, typer.Option("--restore", help="Also test the newest backup by restoring it into a temporary node.")
    ] = False,
    key_file: KeyFile = None,
) -> None:
    """Read backups and verify their checksums.

    The exit code is 1 if a backup is corrupt.
    """
    from shardforge.backup.upkeep import verify as look

    async def work() -> bool:
        archive = await open_archive(destination, key_file)
        found = await with_progress("verify", lambda progress: look(archive, backup, progress))
        if not found:
            raise QueryError(f'there is no backup "{backup}" at that destination', "58P01")
        for one in found:
            typer.echo(f"backup {one.backup}: {one.problem or 'intact'}")
        is_intact = not any(one.problem for one in found)
        if is_intact and trial:
            from shardforge.cli.trial import trial_restore

            backups, newest = await archive.backups(), found[-1].backup
            # The backup may have been merged into another one since it was verified.
            until = next((one.until for one in backups if one.stands_for(newest)), None)
            trial_result = await with_progress("restore", lambda progress: trial_restore(archive, until, progress))
            typer.echo("\n".join(trial_result.lines))
            is_intact = "broken" not in trial_result.states
            if is_intact and "unchecked" in trial_result.states:
                raise typer.Exit(EXIT_UNCHECKED)
        return is_intact

    if not run_work(work()):
        raise typer.Exit(EXIT_DAMAGED)


@app.command()
def prune(
    destination: Destination,
    keep: Annotated[str, typer.Option("--keep", help="How far back a restore must still be possible, such as 30d.")],
    key_file: KeyFile = None,
) -> None:
    """Delete old backups, except those that newer backups depend on."""
    from shardforge.backup.upkeep import prune as remove

    since = datetime.now().astimezone() - timedelta(seconds=seconds_in(keep))

    async def work() -> list[str]:
        return await remove(await open_archive(destination, key_file), int(since.timestamp() * 1_000_000))

    for one in run_work(work()):
        typer.echo(f"backup {one} was deleted")


# ---- restoring -----------------------------------------------------------------------------------


@with_remote
def restore(
    remote: Remote,
    destination: Destination,
    to: Annotated[
        str, typer.Option("--to", help="The time to restore to, such as '2026-12-18 14:03:07'. By default, the latest.")
    ] = "",
    database: Annotated[str, typer.Option("--database", help="Restore only this database.")] = "",
    table: Annotated[
        str, typer.Option("--table", help="Restore only this table of --database, given as [SCHEMA.]NAME.")
    ] = "",
    name: Annotated[str, typer.Option("--as", help="Restore the database or table under this name.")] = "",
    accept: Accept = None,
    key_file: KeyFile = None,
    tls: Tls = False,
) -> None:
    """Restore a whole backup into an empty cluster, or restore one database or table into a running cluster.

    The restored data becomes visible only when all of it is loaded. To resume an interrupted restore, run the command
    again.
    """
    if table and not database:
        raise typer.BadParameter("--table needs --database")
    if name and not database:
        raise typer.BadParameter("--as needs --database")
    at = parse_time(to) if to else None
    remote = with_tls(remote, tls)

    async def work() -> None:
        from shardforge.backup.plan import Selection
        from shardforge.backup.recovery import restore as bring
        from shardforge.backup.state import moment_of, shown
        from shardforge.client.backups import RemoteCluster

        archive = await open_archive(destination, key_file)
        moment, within_us = await moment_of(archive, at)
        async with _client(remote) as client:
            cluster = RemoteCluster(client.call)
            wanted = Selection(database, table, name)
            restored = await with_progress(
                "restore", lambda progress: bring(cluster, archive, moment, within_us, wanted, progress, accept or ())
            )
        for notice in restored.notices:
            typer.echo(notice)
        label = name or table or database
        label = label if '"' in label else f'"{label}"'
        what = f"table {label}" if table else f"database {label}" if database else "the cluster"
        typer.echo(f"{what} is restored as of {shown(restored.at)}")

    run_work(work())
