"""Each kind of object, crossed with each generic command and each kind of dependent, behaves as in PostgreSQL 15."""

from __future__ import annotations

import difflib
import json

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.session.session import Session
from tests.golden.objects.cases import SUBJECTS, setup, trials
from tests.golden.objects.record import ANSWERS, outcome
from tests.inprocess import run, run_script, run_text

RECORDED = {(one["subject"], one["trial"]): one["answers"] for one in map(json.loads, ANSWERS.read_text().splitlines())}
QUICK = ("column", "enum", "function", "operator")


async def answers(session: Session, statements: list[str]) -> list[list[str]]:
    found = []
    for sql in statements:
        session.notices.clear()
        rows, errors = [], []
        try:
            rows, _ = await run_text(session, sql)
        except DatabaseError as error:
            errors.append((error.sqlstate, error.message, error.detail))
        found.append(outcome(rows, [*((notice.message, notice.detail) for _, notice in session.notices), *errors]))
        if errors:
            break
    return found


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK else pytest.mark.costly) for name in SUBJECTS]
)
async def test_generic_commands_answer_as_postgresql_does(session: Session, name: str) -> None:
    await run_script(session, f"BEGIN; {setup(SUBJECTS[name])}; SAVEPOINT trial")
    differences = []
    for trial, statements in trials(SUBJECTS[name]):
        if (wanted := RECORDED.get((name, trial))) is not None:
            found = await answers(session, statements)
            await run(session, "ROLLBACK TO trial")
            lines = ([line for answer in some for line in (*answer, ";")] for some in (wanted, found))
            differences += [f"{trial}: {line}" for line in difflib.ndiff(*lines) if line[0] in "+-"]
    assert not differences, "\n".join(differences)
