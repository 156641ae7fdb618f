"""Prepares the statements of a multi-statement query (a script) one at a time, as each may affect later ones."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Final

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.parse import Statement, parse
from shardforge.sql.parse.splitting import split
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.lookup import Request, find
from shardforge.sql.session.preparing.shared_plans import prepare_sent
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.control import check_failed_block

TREES_MAX: Final = limits.declare(__name__, "TREES_MAX", 32, small=2)
"""Maximum number of statements that are parsed together. A parse tree takes 100 times the memory of its text."""


async def statements(session: SessionState, text: str) -> AsyncIterator[Prepared]:
    """Yield a script's statements, each prepared just before it runs. Any syntax error is raised up front."""
    single = find(session, Request(text, ()))
    if single is not None:
        yield single
        return
    spans = split(text) if _has_many_semicolons(text) else []
    if len(spans) > TREES_MAX:
        for prepared in _one_by_one(session, text, spans):
            session.in_script = True
            yield prepared
        return
    parsed = parse(text, with_literal_rows=True)
    if parsed:
        check_failed_block(session, parsed[0].node)
    is_script = len(parsed) > 1
    for statement in parsed:
        yield_point()
        known = _find(session, statement.text, statement.offset) if is_script and statement.marked is None else None
        prepared = known or _prepare(session, statement.text if is_script else text, statement, statement.offset)
        session.in_script = is_script
        yield prepared


def _has_many_semicolons(text: str) -> bool:
    at = 0
    for _ in range(TREES_MAX):
        at = text.find(";", at) + 1
        if not at:
            return False
    return True


def _one_by_one(session: SessionState, text: str, spans: list[tuple[int, int]]) -> Iterator[Prepared]:
    """Check the syntax of all statements without keeping their trees, and then yield each one prepared.

    A statement that misses the plan cache is parsed again.
    """
    checked = []
    for start, end in spans:
        statement = _parse_one(text[start:end], start)
        checked.append((start + statement.offset, start + statement.offset + len(statement.text)))
    check_failed_block(session, _parse_one(text[spans[0][0] : spans[0][1]], 0).node)
    for start, end in checked:
        yield_point()
        own = text[start:end]
        yield _find(session, own, start) or _prepare(session, own, _parse_one(own, start), start)


def _parse_one(text: str, offset: int) -> Statement:
    with _positions_from(offset):
        (statement,) = parse(text, with_literal_rows=True)
    return statement


def _find(session: SessionState, text: str, offset: int) -> Prepared | None:
    with _positions_from(offset):
        return find(session, Request(text, ()))


def _prepare(session: SessionState, text: str, statement: Statement, offset: int) -> Prepared:
    with _positions_from(offset):
        return prepare_sent(session, Request(text, ()), statement)


@contextmanager
def _positions_from(offset: int) -> Iterator[None]:
    """Make error positions relative to the start of the script, as the client expects."""
    try:
        yield
    except QueryError as error:
        if error.position:
            error.position += offset
        raise
