"""Records PostgreSQL 15's answers to the scripts of `cases`, in an empty database that it leaves unchanged.

EXECUTE_DSN="host=... user=shardforge dbname=..." python -m tests.golden.objects.record
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import psycopg

from tests.golden.objects.cases import SUBJECTS, setup, trials

ANSWERS = Path(__file__).with_name("answers.jsonl")


def outcome(rows: Iterable[Sequence[str | None]], reports: Iterable[Sequence[str | None]]) -> list[str]:
    """A statement's sorted rows, followed by the lines of its notices and its error."""
    lines = sorted(" | ".join(value or "" for value in row) for row in rows)
    return lines + [line for report in reports for text in report if text for line in text.splitlines()]


def _answers(connection: psycopg.Connection[Any], statements: list[str], reports: list[Any]) -> list[list[str]]:
    found = []
    for sql in statements:
        reports.clear()
        result = connection.pgconn.exec_(sql.encode())
        error = psycopg.errors.Diagnostic(result)
        if error.sqlstate:
            reports.append((error.sqlstate, error.message_primary, error.message_detail))
        cells = ([result.get_value(row, n) for n in range(result.nfields)] for row in range(result.ntuples))
        found.append(outcome(([value and value.decode() for value in row] for row in cells), reports))
        if error.sqlstate:
            break
    return found


def main() -> None:
    """Write one line for each trial that PostgreSQL can parse."""
    reports: list[Any] = []
    with psycopg.connect(os.environ["EXECUTE_DSN"]) as connection, ANSWERS.open("w") as file:
        connection.add_notice_handler(lambda notice: reports.append((notice.message_primary, notice.message_detail)))
        for name, subject in SUBJECTS.items():
            connection.execute(f"{setup(subject)}; SAVEPOINT trial")
            for trial, statements in trials(subject):
                answers = _answers(connection, statements, reports)
                connection.execute("ROLLBACK TO trial")
                if answers[-1][:1] != ["42601"]:
                    print(json.dumps({"subject": name, "trial": trial, "answers": answers}), file=file)
            connection.rollback()


if __name__ == "__main__":
    main()
