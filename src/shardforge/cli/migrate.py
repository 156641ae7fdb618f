"""Defines the options of `shardforge migrate`, and prints after a failure which database the application must use."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Annotated, Final

import typer

from shardforge.cli import rehearse as rehearsal
from shardforge.cli.output import Accept, fail
from shardforge.cli.remote import Remote, with_remote
from shardforge.errors import DatabaseError

_NOTHING_DONE: Final = (
    "Nothing was changed. Do not switch the application over, unless an earlier run reported that it is safe."
)

Names = list[str] | None


@with_remote
def migrate(
    remote: Remote,
    source: Annotated[str, typer.Argument(help="The PostgreSQL database, as a connection string or URI.")],
    check: Annotated[
        bool, typer.Option("--check", help="List the problems that a migration would have, without changing anything.")
    ] = False,
    finish: Annotated[
        bool, typer.Option("--finish", help="Compare both databases and finish the migration. Stop all writes first.")
    ] = False,
    reverse: Annotated[
        bool, typer.Option("--reverse", help="After the migration, replicate changes back to the source database.")
    ] = False,
    back: Annotated[
        bool, typer.Option("--back", help="Roll back to the source database. Stop all writes first.")
    ] = False,
    exclude_schema: Annotated[Names, typer.Option(metavar="NAME", help="Do not migrate this schema.")] = None,
    exclude_table: Annotated[Names, typer.Option(metavar="NAME", help="Do not migrate this table.")] = None,
    copy_again: Annotated[
        Names, typer.Option(metavar="NAME", help="Copy this table again, replacing its rows.")
    ] = None,
    database: Annotated[
        str | None, typer.Option(help="The target database. By default, it has the name of the source database.")
    ] = None,
    dsn: Annotated[str | None, typer.Option(help="The target cluster and database, as a connection string.")] = None,
    data_only: Annotated[
        bool, typer.Option("--data-only", help="Copy only the data. The roles and empty tables must already exist.")
    ] = False,
    shard_by: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="Apply the shard keys that `advise` proposes for this tenant table, or auto."
        ),
    ] = None,
    skip_errors: Annotated[bool, typer.Option("--skip-errors", help="Skip objects that cannot be created.")] = False,
    accept: Accept = None,
    pg_dump: Annotated[
        Path | None,
        typer.Option(exists=True, help="The pg_dump program to use. It must be at least as new as the source server."),
    ] = None,
    extension_directory: Annotated[
        Path | None,
        typer.Option(
            exists=True, file_okay=False, help="With --check, the directory that contains the extension files."
        ),
    ] = None,
    reverse_dsn: Annotated[
        str | None,
        typer.Option(
            help="The connection string that the source uses to reach this cluster, if it differs from yours."
        ),
    ] = None,
    rehearse: rehearsal.Logs = None,
    as_json: rehearsal.AsJson = False,
    samples: rehearsal.Samples = rehearsal.SAMPLES,
    query_timeout: rehearsal.Timeout = rehearsal.TIMEOUT_SECONDS,
) -> None:
    """Migrate a live PostgreSQL database into this cluster.

    To resume an interrupted migration, run the command again.
    """
    import psycopg

    from shardforge.cli.migrate_steps import Steps
    from shardforge.migration.selection import Selection
    from shardforge.migration.servers import SOURCE, Server, error_of

    if sum((check, finish, back, bool(rehearse))) > 1 or (reverse and (back or rehearse)):
        raise typer.BadParameter("specify one step at a time; use --reverse alone, or with --check or --finish")
    if extension_directory and not check:
        raise typer.BadParameter("--extension-directory requires --check; a migration uses the node's own files")
    if as_json and not rehearse:
        raise typer.BadParameter("--json requires --rehearse")
    if copy_again and (check or rehearse or (reverse and not finish)):
        raise typer.BadParameter("--copy-again applies only to the migration itself, --finish or --back")
    if rehearse and (exclude_schema or exclude_table):
        raise typer.BadParameter("a rehearsal cannot exclude schemas or tables")
    verdicts = [_NOTHING_DONE] if finish or back else []
    try:
        with closing(Server(SOURCE, source)) as old:
            name = database or ("" if dsn else old.connection.info.dbname)
            left_out = Selection.named(old, exclude_schema or [], exclude_table or [])
            again = Selection.named(old, [], copy_again or []).relations
            steps = Steps(old, remote.dsn(dsn), name, left_out, again, reverse_dsn, skip_errors, accept or (), shard_by)
            if check:
                steps.check(
                    pg_dump,
                    extension_directory,
                    has_cluster=bool(remote.host or dsn),
                    reverse=reverse,
                    data_only=data_only,
                )
            elif rehearse:
                with closing(steps.target()) as new:
                    rehearsal.run(old, new, rehearse, samples, query_timeout, as_json=as_json)
            elif back:
                steps.go_back(verdicts.append)
            elif finish or reverse:
                steps.switch(verdicts.append, finish=finish, reverse=reverse)
            else:
                steps.move(pg_dump, data_only=data_only)
        verdicts.clear()
    except psycopg.Error as error:
        fail(error_of(error, "the command has stopped, and can be run again"))
    except DatabaseError as error:
        fail(error)
    finally:
        if verdicts:
            typer.echo(verdicts[-1], err=True)
