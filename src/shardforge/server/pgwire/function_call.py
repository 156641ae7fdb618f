"""Handles the FunctionCall message, which libpq's lo_* functions use to access large objects.

A call runs as a SELECT of that function, with its arguments as parameters. Source: PostgreSQL 15,
src/backend/tcop/fastpath.c; chapter 55.2.5.
"""

from __future__ import annotations

from shardforge.errors import NetworkError, QueryError
from shardforge.server.formats import ParameterDecoder, decoded, encoder, expand
from shardforge.server.pgwire import backend, frontend
from shardforge.sql import pgdata
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.session.session import Session
from shardforge.sql.session.transaction.control import check_failed_block


def _statement(session: Session, oid: int) -> tuple[str, tuple[int, ...]]:
    """Return the SELECT that calls a function, and the function's argument types. Raises 42883 or 0A000."""
    row, user_defined = pgdata.proc_by_oid(oid), session.catalog.routines.get(oid)
    if row is not None:
        schema, name, types = "pg_catalog", row.proname, tuple(row.proargtypes)
        plain = row.prokind == "f" and not row.proretset
    elif user_defined is not None:
        routine = user_defined.routine
        found = session.catalog.schema_by_id(routine.schema_id)
        assert found is not None, "a function's schema exists while the function does"
        schema, name = found.name, routine.name
        types = tuple(parameter.type_oid for parameter in inputs(routine))
        plain = routine.kind == "f" and not routine.returns_set
    else:
        raise QueryError(f"function with OID {oid} does not exist", "42883")
    if not plain:
        raise QueryError(f'cannot call function "{name}" via fastpath interface', "0A000")
    placeholders = ", ".join(f"${number}" for number in range(1, len(types) + 1))
    return f"SELECT {quote_qualified(schema, name)}({placeholders})", types


async def answer_call(session: Session, parameters: ParameterDecoder, body: bytes) -> list[bytes]:
    """Run a FunctionCall message, and return the response in pieces."""
    check_failed_block(session, None)
    call = frontend.read_function_call(body)
    text, types = _statement(session, call.function)
    session.begin_statement(text)
    if len(call.arguments) != len(types):
        raise NetworkError(
            f"function call message contains {len(call.arguments)} arguments but function requires {len(types)}",
            "08P01",
        )
    values = decoded(call.arguments, parameters.decoders(types, call.formats))
    prepared = session.prepare(text, types)
    assert prepared is not None, "the text is not empty"
    outcome = await session.run(prepared, values)
    [[value]], _ = await session.fetch_all(outcome)
    await session.finish_implicit()
    assert prepared.columns is not None, "a SELECT has columns"
    [form] = expand((call.result_format,), 1, "result")
    data = None if value is None else encoder(prepared.columns[0].type, form, session.settings)(value)
    return backend.function_call_response(data)
