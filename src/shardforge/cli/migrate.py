"""`shardforge migrate`: its options, and the last word after a failure."""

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
    "Nothing was changed. The application must not switch, unless an earlier run has said that it may."
)

Names = list[str] | None


@with_remote
def migrate(
    remote: Remote,
    source: Annotated[str, typer.Argument(help="The PostgreSQL database, as a connection string or URI.")],
    check: Annotated[bool, typer.Option("--check", help="Change nothing, and list what would not work.")] = False,
    finish: Annotated[bool, typer.Option("--finish", help="Once writes have stopped: compare, and end.")] = False,
    reverse: Annotated[bool, typer.Option("--reverse", help="Keep the old database up to date afterwards.")] = False,
    back: Annotated[bool, typer.Option("--back", help="Once writes have stopped: return to the source.")] = False,
    exclude_schema: Annotated[Names, typer.Option(metavar="NAME", help="Leave this schema behind.")] = None,
    exclude_table: Annotated[Names, typer.Option(metavar="NAME", help="Leave this table behind.")] = None,
    copy_again: Annotated[Names, typer.Option(metavar="NAME", help="Replace this table's rows by a new copy.")] = None,
    database: Annotated[
        str | None, typer.Option(help="The database here. By default it is named as the source.")
    ] = None,
    dsn: Annotated[str | None, typer.Option(help="The cluster and its database, as a connection string.")] = None,
    data_only: Annotated[bool, typer.Option("--data-only", help="The roles and empty tables are here.")] = False,
    skip_errors: Annotated[bool, typer.Option("--skip-errors", help="Leave behind what cannot be made.")] = False,
    accept: Accept = None,
    pg_dump: Annotated[Path | None, typer.Option(exists=True, help="A pg_dump as new as the source.")] = None,
    extension_directory: Annotated[
        Path | None, typer.Option(exists=True, file_okay=False, help="For --check: the files of extensions.")
    ] = None,
    reverse_dsn: Annotated[str | None, typer.Option(help="How the source connects here, if not as you do.")] = None,
    rehearse: rehearsal.Logs = None,
    as_json: rehearsal.AsJson = False,
    samples: rehearsal.Samples = rehearsal.SAMPLES,
    query_timeout: rehearsal.Timeout = rehearsal.TIMEOUT_SECONDS,
) -> None:
    """Move a live PostgreSQL database here. An interrupted run goes on where it was."""
    import psycopg

    from shardforge.cli.migrate_steps import Steps
    from shardforge.migration.selection import Selection
    from shardforge.migration.servers import SOURCE, Server, error_of

    if sum((check, finish, back, bool(rehearse))) > 1 or (reverse and (back or rehearse)):
        raise typer.BadParameter("give one step at a time; --reverse goes with --check or --finish, or alone")
    if extension_directory and not check:
        raise typer.BadParameter("--extension-directory goes only with --check; a move uses the files of the node")
    if as_json and not rehearse:
        raise typer.BadParameter("--json goes only with --rehearse")
    if copy_again and (check or rehearse or (reverse and not finish)):
        raise typer.BadParameter("--copy-again goes with the move itself, --finish or --back")
    if rehearse and (exclude_schema or exclude_table):
        raise typer.BadParameter("a rehearsal leaves no schemas or tables out")
    verdicts = [_NOTHING_DONE] if finish or back else []
    try:
        with closing(Server(SOURCE, source)) as old:
            name = database or ("" if dsn else old.connection.info.dbname)
            left_out = Selection.named(old, exclude_schema or [], exclude_table or [])
            again = Selection.named(old, [], copy_again or []).relations
            steps = Steps(old, remote.dsn(dsn), name, left_out, again, reverse_dsn, skip_errors, accept or ())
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
