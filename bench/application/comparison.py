"""Loading the application into a server, and running its queries on two servers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import psycopg

from bench.application.data import Data
from bench.metered import Answer, MeteredSession
from bench.templates import named_blocks

HERE = Path(__file__).parent
QUERIES = named_blocks(HERE / "queries.sql")

Visits = Sequence[Mapping[str, object]]


class Measured(NamedTuple):
    """One query on one server."""

    milliseconds: float
    """Processor time of a visit, in the mean."""
    answers: list[Answer]


def load(dsn: str, data: Data) -> None:
    """Make the tables, fill them, and then add their indexes and foreign keys."""
    tables, indexes = (HERE / "schema.sql").read_text(encoding="utf-8").split("-- The rows are loaded here.\n")
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(tables)
        for table, rows in data.tables.items():
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        for statement in indexes.strip().split(";\n"):
            connection.execute(statement)


def measure(session: MeteredSession, statements: Sequence[str], visits: Visits) -> Measured:
    """Run a query for each visit to warm the caches, and then again to be timed."""
    answers = answers_of(session, statements, visits)
    session.wait_until_idle()
    before = session.cpu_seconds()
    answers += answers_of(session, statements, visits)
    return Measured(1000 * (session.cpu_seconds() - before) / len(visits), answers)


def answers_of(session: MeteredSession, statements: Sequence[str], visits: Visits) -> list[Answer]:
    """The answer to each statement of each visit. Rows that the statement does not order are sorted."""
    ordered = {statement: _is_ordered(statement) for statement in statements}
    answers = [(statement, session.run(statement, visit)) for visit in visits for statement in statements]
    return [answer if ordered[statement] else sorted(answer, key=repr) for statement, answer in answers]


def _is_ordered(statement: str) -> bool:
    """Whether ORDER BY stands outside all parentheses."""
    while (outer := re.sub(r"\([^()]*\)", "", statement)) != statement:
        statement = outer
    return "ORDER BY" in statement
