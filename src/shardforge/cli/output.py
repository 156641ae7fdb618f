"""Reports a command's error as one line with a hint, and exits with code 2."""

from __future__ import annotations

from pathlib import Path
from textwrap import indent
from typing import Annotated, NoReturn

import typer

from shardforge.cli.aligned import without_controls
from shardforge.errors import DatabaseError

EXIT_UNUSABLE = 2
EXIT_SUPERSEDED = 78
"""The exit code (EX_CONFIG in sysexits.h) when another process has taken over this node's id.

A supervisor should not restart the node after this code.
"""

ConfigOption = Annotated[Path | None, typer.Option("--config", help="The configuration file, such as shardforge.toml.")]
Accept = Annotated[
    list[str] | None,
    typer.Option(
        metavar="KIND", help="Proceed despite this kind of loss. The error that reports a loss names its kind."
    ),
]


def explain(error: DatabaseError) -> None:
    """Print an error with its detail and hint."""
    typer.echo(without_controls(f"shardforge: {error}"), err=True)
    for note in (error.detail, error.hint):
        if note:
            echo_note(note, err=True)


def echo_note(note: str, *, err: bool = False) -> None:
    """Print an indented note. It may quote users' values, which must not control the terminal."""
    typer.echo(indent(without_controls(note), "  "), err=err)


def fail(error: DatabaseError, code: int = EXIT_UNUSABLE) -> NoReturn:
    """Print an error and exit."""
    explain(error)
    raise typer.Exit(code)
