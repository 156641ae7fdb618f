"""How commands end when something is wrong: one clear line, a hint, and exit code 2."""

from __future__ import annotations

from textwrap import indent
from typing import Annotated, NoReturn

import typer

from shardforge.cli.aligned import without_controls
from shardforge.errors import DatabaseError

EXIT_UNUSABLE = 2
EXIT_SUPERSEDED = 78
"""Another process is this node, and a supervisor should not start this one again. It is EX_CONFIG of sysexits.h."""

Accept = Annotated[list[str] | None, typer.Option(metavar="KIND", help="Accept this loss.")]


def explain(error: DatabaseError) -> None:
    """Say what is wrong."""
    typer.echo(without_controls(f"shardforge: {error}"), err=True)
    for note in (error.detail, error.hint):
        if note:
            echo_note(note, err=True)


def echo_note(note: str, *, err: bool = False) -> None:
    """Print an indented note. It may quote users' values, which must not control the terminal."""
    typer.echo(indent(without_controls(note), "  "), err=err)


def fail(error: DatabaseError) -> NoReturn:
    """Say what is wrong, and exit."""
    explain(error)
    raise typer.Exit(EXIT_UNUSABLE)
