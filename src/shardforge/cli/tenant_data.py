"""Implements `shardforge tenant export`, `restore` and `erase`. Imports are lazy, to keep other commands fast."""

from __future__ import annotations

import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from shardforge.cli.aligned import without_controls
from shardforge.cli.backup import KeyFile, open_archive, parse_time, run_work, with_progress
from shardforge.cli.cluster import EXIT_DECLINED
from shardforge.cli.output import Accept, echo_note
from shardforge.cli.remote import Remote, local_path, with_remote
from shardforge.cli.tenant import DEFAULT_DATABASE, DatabaseOption, TableOption, ValueOption, schema_and_name
from shardforge.errors import DatabaseError, QueryError
from shardforge.losses import Losses
from shardforge.storage.files import whole_file

if TYPE_CHECKING:
    from shardforge.migration.servers import Connection
    from shardforge.tenant_data.rows import TenantRows
    from shardforge.tenant_data.survey import Operand

app = typer.Typer()

Exclude = Annotated[list[str] | None, typer.Option(metavar="TABLE", help="Treat this table as not the tenant's.")]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]

_COPY = "recovery_point"
"""The database that a backup is restored into. The original's name may be taken in the temporary node."""


@app.command()
@with_remote
def export(
    remote: Remote,
    file: Annotated[Path, typer.Argument(help="The SQL script to create.", callback=local_path)],
    table: TableOption,
    value: ValueOption,
    database: DatabaseOption = DEFAULT_DATABASE,
    exclude: Exclude = None,
    accept: Accept = None,
) -> None:
    """Export one snapshot of a tenant's rows, for psql to load."""
    from shardforge.tenant_data import exporting

    losses = Losses(accept or ())
    try:
        with _connected(remote, database) as connection, whole_file(file) as out:
            tenant, counts = exporting.export(connection, _operand(table, value, exclude), out, losses)
    except OSError as error:
        raise DatabaseError(f"{file}: {error.strerror}", "58030") from None
    _show(tenant, {name: _rows(count) for name, count in counts.items()}, losses)
    typer.echo(f"{file}: {_rows(sum(counts.values()))}")


@app.command()
@with_remote
def restore(
    remote: Remote,
    table: TableOption,
    value: ValueOption,
    destination: Annotated[str, typer.Argument(help="The backups. Without them, --to must be recent.")] = "",
    to: Annotated[str, typer.Option(help="The time to restore to. By default, the latest backup.")] = "",
    database: DatabaseOption = DEFAULT_DATABASE,
    exclude: Exclude = None,
    accept: Accept = None,
    yes: Yes = False,
    key_file: KeyFile = None,
) -> None:
    """Return one tenant's rows to a recovery point, atomically."""
    from shardforge.tenant_data import changing, survey
    from shardforge.tenant_data.restoring import Restore

    at = parse_time(to) if to else None
    if destination:
        recovery_point = _from_backups(destination, key_file, database, at, accept or ())
    elif at is not None:
        recovery_point = _from_history(remote, database, at)
    else:
        raise typer.BadParameter("give the destination of the backups, or a recent time with --to")
    operand, losses = _operand(table, value, exclude), Losses(accept or ())
    with _connected(remote, database) as connection:
        changing.become_replica(connection)
        tenant = survey.find(connection, operand)
        current, work = survey.count_all(connection, tenant), Restore(connection, operand, tenant, losses)
        with recovery_point as point:
            former = work.stage(point.connection, point.oids, current)
        _show(tenant, {name: f"{_rows(now)} now, {former.get(name, 0)} then" for name, now in current.items()}, losses)
        _confirm(f"Replace the tenant's rows with those of {point.time}?", yes=yes)
        deleted, inserted = work.apply()
    changes = f"{_rows(sum(deleted.values()))} removed, {sum(inserted.values())} written"
    typer.echo(f"the tenant is restored as of {point.time}: {changes}")
    for view in tenant.scope.views:
        echo_note(f"the materialized view {view.name} was not refreshed")


@app.command()
@with_remote
def erase(
    remote: Remote,
    table: TableOption,
    value: ValueOption,
    database: DatabaseOption = DEFAULT_DATABASE,
    exclude: Exclude = None,
    accept: Accept = None,
    yes: Yes = False,
) -> None:
    """Delete a tenant's rows atomically, and remove their values from the cluster's files."""
    from shardforge.tenant_data import changing, erasing, survey

    operand, losses = _operand(table, value, exclude), Losses(accept or ())
    with _connected(remote, database) as connection:
        changing.become_replica(connection)
        tenant = survey.find(connection, operand)
        counts = survey.count_all(connection, tenant)
        survey.add_guesses(tenant, counts, losses)
        survey.add_large_objects(connection, tenant, losses)
        survey.add_unowned_rows(connection, tenant, losses, enforced=False)  # an enforced key fails the erasure
        lines = {name: _rows(count) for name, count in counts.items()}
        _show(tenant, lines | {view.name: "will be refreshed" for view in tenant.scope.views}, losses)
        survey.check(losses, changing.UNCHANGED)
        _confirm("Erase these rows permanently?", yes=yes)
        deleted = erasing.erase(changing.Change(connection, operand, tenant, losses))
        typer.echo(f"the tenant is erased: {_rows(sum(deleted.values()))}")
        for notice in erasing.purge(connection, tenant):
            echo_note(notice)


def _operand(table: str, values: list[str], excluded: list[str] | None) -> Operand:
    from shardforge.sql.catalog.quoting import quote_qualified
    from shardforge.tenant_data.survey import Operand

    first, *others = (quote_qualified(*schema_and_name(name)) for name in (table, *(excluded or ())))
    return Operand(first, tuple(values), tuple(others))


@contextmanager
def _connected(remote: Remote, database: str) -> Iterator[Connection]:
    from psycopg.conninfo import make_conninfo

    from shardforge.tenant_data.survey import connected

    before = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files are removed
    try:
        with connected(make_conninfo(remote.dsn(), dbname=database)) as connection:
            yield connection
    finally:
        signal.signal(signal.SIGTERM, before)


def _rows(count: int) -> str:
    return f"{count} row{'' if count == 1 else 's'}"


def _show(tenant: TenantRows, lines: dict[str, str], losses: Losses) -> None:
    """List the relations that the command covers and how it finds their rows, and then all other tables."""
    schema, members, _ = tenant.scope
    for name, text in lines.items():
        if member := members.get(name):
            owners = dict.fromkeys(key.target.name for key in member.owners)
            text += f", by {', '.join(member.key)}" if member.key else f", through {' and '.join(owners)}"
        typer.echo(without_controls(f"{name}: {text}"))
    if others := sorted({table.root for table in schema.tables.values()} - members.keys()):
        typer.echo(without_controls(f"not the tenant's: {', '.join(others)}"))
    for loss in losses.accepted:
        typer.echo(without_controls(f"Accepted: {loss.what}"))


def _confirm(question: str, *, yes: bool) -> None:
    if not (yes or typer.confirm(question)):
        typer.echo("Nothing was changed.")
        raise typer.Exit(EXIT_DECLINED)


class _RecoveryPoint(NamedTuple):
    """A database as it was at an earlier time."""

    connection: Connection
    time: str
    oids: dict[str, int]
    """The original oid of each table, if the connection reads copies."""


@contextmanager
def _from_history(remote: Remote, database: str, at: datetime) -> Iterator[_RecoveryPoint]:
    """Read the old row versions that the cluster still retains."""
    import psycopg

    from shardforge.migration.servers import reason_of

    with _connected(remote, database) as connection:
        connection.execute("SELECT set_config('shardforge.as_of_system_time', %s, false)", [at.isoformat()])
        try:
            yield _RecoveryPoint(connection, at.isoformat(" "), {})
        except psycopg.Error as error:
            if error.sqlstate not in ("72000", "0A000"):
                raise
            hint = (
                "Nothing was changed. Give the destination of the backups, which cover older times and altered tables."
            )
            raise QueryError(reason_of(error), error.sqlstate, hint=hint) from None


@contextmanager
def _from_backups(
    destination: str, key_file: Path | None, database: str, at: datetime | None, accept: Sequence[str]
) -> Iterator[_RecoveryPoint]:
    """Restore the database into a temporary node, which only this process can log in to."""
    from psycopg.conninfo import make_conninfo

    from shardforge.backup import recovery
    from shardforge.backup.omissions import Omitted
    from shardforge.backup.plan import Selection
    from shardforge.backup.state import moment_of, shown
    from shardforge.client import AsyncClient
    from shardforge.client.addresses import DEFAULT_USER, target_of
    from shardforge.client.backups import RemoteCluster
    from shardforge.embedded import EmbeddedClient
    from shardforge.tenant_data.survey import connected

    # Only rows are read from the copy, so only the losses that change them matter.
    accepted = [*accept, *(kind for kind in Omitted if kind not in (Omitted.BACKUPS, Omitted.REG_VALUES))]

    async def bring(dsn: str) -> tuple[str, dict[str, int]]:
        archive = await open_archive(destination, key_file)
        moment, within_us = await moment_of(archive, at)
        async with AsyncClient(target_of(dsn, "", None, "", tls=False)) as client:
            cluster, wanted = RemoteCluster(client.call), Selection(database, name=_COPY)
            restored = await with_progress(
                "restore", lambda show: recovery.restore(cluster, archive, moment, within_us, wanted, show, accepted)
            )
        return shown(restored.at), restored.table_oids(database)

    with (
        tempfile.TemporaryDirectory(prefix="shardforge-tenant-") as folder,
        closing(EmbeddedClient(Path(folder), DEFAULT_USER, "")) as node,
    ):
        time, oids = run_work(bring(node.dsn))
        with connected(make_conninfo(node.dsn, dbname=_COPY), "the recovery point") as connection:
            yield _RecoveryPoint(connection, time, oids)
