"""`shardforge migrate`: the steps of `migration.move`, and what the user is told between them."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from shardforge.cli import rehearse as rehearsal
from shardforge.cli.output import fail
from shardforge.cli.remote import Remote, with_remote
from shardforge.errors import DatabaseError, QueryError

if TYPE_CHECKING:
    from shardforge.migration.move import Move
    from shardforge.migration.servers import Server


@with_remote
def migrate(
    remote: Remote,
    source: Annotated[str, typer.Argument(help="The PostgreSQL database, as a connection string or URI.")],
    check: Annotated[bool, typer.Option("--check", help="Only read the source, and list what would not work.")] = False,
    finish: Annotated[bool, typer.Option("--finish", help="Once writes have stopped: compare all, and end.")] = False,
    reverse: Annotated[bool, typer.Option("--reverse", help="Keep the old database up to date afterwards.")] = False,
    database: Annotated[
        str | None, typer.Option(help="The database here. By default it is named as the source.")
    ] = None,
    dsn: Annotated[str | None, typer.Option(help="The cluster and its database, as a connection string.")] = None,
    data_only: Annotated[bool, typer.Option("--data-only", help="The roles and empty tables are here.")] = False,
    skip_errors: Annotated[bool, typer.Option("--skip-errors", help="Leave behind what cannot be made.")] = False,
    pg_dump: Annotated[Path | None, typer.Option(exists=True, help="A pg_dump as new as the source.")] = None,
    reverse_dsn: Annotated[str | None, typer.Option(help="How the source connects here, if not as you do.")] = None,
    rehearse: rehearsal.Logs = None,
    as_json: rehearsal.AsJson = False,
    samples: rehearsal.Samples = rehearsal.SAMPLES,
    query_timeout: rehearsal.Timeout = rehearsal.TIMEOUT_SECONDS,
) -> None:
    """Move a live PostgreSQL database here. An interrupted run goes on where it was."""
    import psycopg

    from shardforge.migration.move import Move
    from shardforge.migration.servers import Server, error_of

    if check and (finish or reverse):
        raise typer.BadParameter("--check changes nothing, so it goes with neither --finish nor --reverse")
    if rehearse and (check or finish or reverse):
        raise typer.BadParameter("--rehearse goes with no other step of a move")
    if as_json and not rehearse:
        raise typer.BadParameter("--json goes only with --rehearse")
    try:
        with closing(Server("the source", source)) as old:
            if check:
                _check(old, pg_dump)
                return
            name = database or ("" if dsn else old.connection.info.dbname)
            with closing(_target(remote.dsn(dsn), name, creates=not (finish or reverse or rehearse))) as new:
                if rehearse:
                    rehearsal.run(old, new, rehearse, samples, query_timeout, as_json=as_json)
                    return
                move = Move(old, new, typer.echo, skip_errors=skip_errors)
                if finish or reverse:
                    _switch(move, reverse_dsn, finish=finish, reverse=reverse)
                    return
                move.begin(pg_dump, data_only=data_only)
                typer.echo("The changes follow. When you are ready, stop the application's writes and add --finish.")
    except psycopg.Error as error:
        fail(error_of(error, "the move was interrupted, and can be run again"))
    except DatabaseError as error:
        fail(error)


def _target(dsn: str, database: str, *, creates: bool) -> Server:
    """The database of that name, perhaps a new one; without a name, that of the connection string."""
    from psycopg.conninfo import make_conninfo

    from shardforge.migration.servers import Server
    from shardforge.sql.catalog.quoting import quote_identifier

    cluster = Server("the cluster", dsn)
    if not database:
        return cluster
    with closing(cluster):
        if creates and not cluster.rows("SELECT FROM pg_database WHERE datname = %s", [database]):
            cluster.rows(f"CREATE DATABASE {quote_identifier(database)}")
    return Server("the cluster", make_conninfo(dsn, dbname=database))


def _check(source: Server, pg_dump: Path | None) -> None:
    """Try the source's definitions on a node in memory. The exit code is 1 if something blocks a move."""
    from shardforge.embedded import EmbeddedClient
    from shardforge.migration import findings, schema
    from shardforge.migration.servers import Server

    source.rows("SET default_transaction_read_only = on")
    with EmbeddedClient(None, "shardforge", "") as scratch, closing(Server("the trial", scratch.dsn)) as trial:
        wanted = schema.definitions(source, trial, pg_dump)
        with trial.connection.transaction(force_rollback=True):
            failures = schema.define(trial.connection, wanted)
    found = [*findings.obstacles(source), *failures, *findings.differences(source)]
    for one in found:
        typer.echo(f"{'Does not work' if one.blocks else 'Note'}: {one.what}: {one.why}.")
    typer.echo(f"{len(wanted) - len(failures)} of {len(wanted)} roles and objects can be made here.")
    if any(one.blocks for one in found):
        raise typer.Exit(1)
    typer.echo("The database can move.")


def _switch(move: Move, reverse_dsn: str | None, *, finish: bool, reverse: bool) -> None:
    under_way = move.is_under_way
    if under_way and not finish:
        raise QueryError("the move is not finished", "55000", hint="Give --finish too.")
    if not under_way and not move.has_tables:
        raise QueryError("no move of this database has begun", "55000", hint="Run it without --finish and --reverse.")
    if under_way:
        move.finish()
    elif finish:
        typer.echo("No move is under way, so nothing is compared.")
    if reverse:
        move.reverse(reverse_dsn, known_equal=under_way)
        typer.echo("The old database follows this cluster.")
    if under_way:
        typer.echo("The application may switch to ShardForge now.")
    if finish:
        move.tidy()
