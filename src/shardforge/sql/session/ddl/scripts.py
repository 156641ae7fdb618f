"""Runs the script of an extension inside the statement that installs or updates it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.typenames import with_type_names
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.parse import Statement, checked, parse
from shardforge.sql.session.state import SessionState


async def run_script(
    session: SessionState, extension: int, file: str, text: str, path: Sequence[str], role: Role | None
) -> None:
    """Run the statements as if in a transaction block, so that none can commit. Errors report the file and line."""
    settings, status, offset = session.settings, session.status, 0
    clauses = (("search_path", ", ".join(map(quote_identifier, path))), ("check_function_bodies", "off"))
    session.installing, session.status = extension, "T"
    try:
        with settings.acting_as(role), settings.for_call(clauses):
            for statement in parse(text):
                yield_point()
                offset = statement.offset
                with with_type_names(session.catalog, session.search_path):
                    await _run(session, checked(replace(statement, offset=0)))
    except DatabaseError as error:
        error_offset = offset + error.position - 1 if error.position else len(text) - len(text[offset:].lstrip())
        line = text.count("\n", 0, error_offset) + 1
        error.position = 0  # the position does not refer to the client's text
        error.context = f'{error.context}\nextension script file "{file}", near line {line}'.strip()
        raise
    finally:
        session.installing, session.status = 0, status
        session.context()  # restore name resolution


async def _run(session: SessionState, statement: Statement) -> None:
    if "TransactionStmt" in statement.node:
        raise QueryError("transaction control statements are not allowed within an extension script", "0A000")
    if "CopyStmt" in statement.node:
        raise unsupported("COPY in the script of an extension")
    outcome = await run_undescribed(session.runner.run, session.runner.prepare_parsed(statement), ())
    if outcome.batches is not None:
        async for _ in outcome.batches:
            yield_point()
