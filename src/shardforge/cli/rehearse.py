"""Implements the options, progress output and exit code of `shardforge migrate --rehearse`."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

if TYPE_CHECKING:
    from shardforge.migration.servers import Server

SAMPLES: Final = 3
TIMEOUT_SECONDS: Final = 5.0
_REPORT_SECONDS: Final = 2.0

Logs = Annotated[
    list[Path] | None,
    typer.Option(
        metavar="LOG",
        exists=True,
        dir_okay=False,
        help="Run the statements in this log on both databases, and compare.",
    ),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the rehearsal's report as JSON.")]
Samples = Annotated[
    int, typer.Option(min=1, max=1000, help="With --rehearse, how many statements of each kind to run.")
]
Timeout = Annotated[
    float, typer.Option(min=0.01, max=3600, help="With --rehearse, the timeout in seconds for a query on the source.")
]


class _Progress:
    """Prints a line when a step begins, and then every few seconds."""

    def __init__(self) -> None:
        self._step, self._reported_at = "", 0.0

    def __call__(self, step: str, total: int, done: int) -> None:
        if step != self._step:
            typer.echo(f"{step}.", err=True)
        elif time.monotonic() - self._reported_at > _REPORT_SECONDS:
            typer.echo(f"{step}: {100 * done // max(total, done, 1)} %.", err=True)
        else:
            return
        self._step, self._reported_at = step, time.monotonic()


def run(source: Server, cluster: Server, logs: Sequence[Path], samples: int, timeout: float, *, as_json: bool) -> None:
    """Run the rehearsal and print its report. Exits with code 1 if the application would notice a difference."""
    import psycopg

    from shardforge.migration.rehearsal.rounds import read, rehearse
    from shardforge.migration.servers import error_of

    progress = _Progress()
    try:
        report = rehearse(source, cluster, read(source, logs, samples, progress), timeout, progress)
    except psycopg.Error as error:
        raise error_of(error, "the rehearsal was interrupted") from None
    typer.echo(report.as_json() if as_json else report.as_text())
    if report.findings:
        raise typer.Exit(1)
