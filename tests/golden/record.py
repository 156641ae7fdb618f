"""PostgreSQL's answers to a script, as data.

    python -m tests.golden.record "host=... user=..." script.sql [LC_COLLATE] > answers.jsonl

The statements stand between lines of `---`. They run one after the other in a database of their own.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import psycopg

DATABASE = "recorded"


def statements(script: Path) -> list[str]:
    """The statements of a script."""
    return [part.strip() for part in script.read_text("utf-8").split("\n---\n") if part.strip()]


def answer(connection: psycopg.Connection[Any], sql: str, notices: list[str]) -> dict[str, Any]:
    """What the server says to one statement."""
    result = connection.pgconn.exec_(sql.encode())
    found: dict[str, Any] = {"sql": sql}
    state = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
    if state:
        found["error"] = state.decode()
        found["message"] = (result.error_field(psycopg.pq.DiagnosticField.MESSAGE_PRIMARY) or b"").decode()
    elif result.nfields:
        rows = [[result.get_value(r, c) for c in range(result.nfields)] for r in range(result.ntuples)]
        found["rows"] = [[None if value is None else value.decode() for value in row] for row in rows]
    if notices:
        found["notices"] = list(notices)
    return found


def main(dsn: str, script: Path, collate: str = "C") -> None:
    """Print one answer a line."""
    with psycopg.connect(f"{dsn} dbname=postgres", autocommit=True) as owner:
        owner.execute(f"DROP DATABASE IF EXISTS {DATABASE}")
        owner.execute(f"CREATE DATABASE {DATABASE} TEMPLATE template0 LC_COLLATE '{collate}' LC_CTYPE 'C.UTF-8'")
        with psycopg.connect(f"{dsn} dbname={DATABASE}", autocommit=True) as connection:
            notices: list[str] = []
            connection.add_notice_handler(lambda n: notices.append(f"{n.severity}: {n.message_primary}"))
            for sql in statements(script):
                print(json.dumps(answer(connection, sql, notices), ensure_ascii=False))
                notices.clear()
        owner.execute(f"DROP DATABASE {DATABASE}")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), *sys.argv[3:])
