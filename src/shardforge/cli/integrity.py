"""Starts the check of `shardforge cluster verify --constraints` on a node, and prints its findings."""

from __future__ import annotations

from collections import Counter
from typing import Any

import typer
from msgspec import msgpack
from rich.console import Console
from rich.progress import Progress

from shardforge.cli.remote import Remote

ANSWER_SECONDS = 25.0


def check_constraints(remote: Remote, *, quiet: bool) -> dict[str, Any]:
    """Return the number of tables and all findings. Raises DatabaseError."""
    node, check_id = msgpack.decode(remote.ask("constraints.begin", b"", ANSWER_SECONDS))
    findings: list[dict[str, Any]] = []
    tables = 0
    console = Console(stderr=True)
    try:
        with Progress(console=console, disable=quiet or not console.is_terminal) as bar:
            task, done = bar.add_task("tables checked", total=None), False
            while not done:
                request = msgpack.encode((node, check_id, len(findings)))
                response = msgpack.decode(remote.ask("constraints.poll", request, ANSWER_SECONDS))
                bar.update(task, total=response["tables"], completed=response["checked"])
                findings += response["findings"]
                tables, done = response["tables"], response["done"]
    finally:  # the findings of an interrupted check are still valid
        for finding in () if quiet else findings:
            typer.echo(finding_text(finding))
    if not quiet:
        counts = Counter(finding["state"] for finding in findings)
        states = ", ".join(f"{state}: {counts[state]}" for state in ("broken", "unchecked", "skipped"))
        typer.echo(f"tables: {tables}, {states}")
    return {"tables": tables, "findings": findings}


def finding_text(finding: dict[str, Any]) -> str:
    """Format a finding for printing."""
    return "\n".join(map(_printable, _lines(finding)))


def _lines(finding: dict[str, Any]) -> list[str]:
    head = '{state}: database "{database}", table "{schema}"."{table}"'
    head += "" if finding["kind"] == "table" else ', {kind} "{name}"'
    problem = "  {problem}: {count}" if finding["count"] else "  {problem}"
    return [head.format_map(finding), problem.format_map(finding), *(f"    {key}" for key in finding["keys"])]


def _printable(text: str) -> str:
    """Escape unprintable characters. Names and values come from users, and must not control the terminal."""
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)
