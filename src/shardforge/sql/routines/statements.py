"""The statements of PL/pgSQL that the generated code of `program` calls.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError, TransactionError, too_deep
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.metering import RefusedError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.catalog.descriptors import RowType, fields_of
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.spilling.held_rows import batches_of, let_go
from shardforge.sql.routines import cursors, syntax
from shardforge.sql.routines.assignment import (
    in_domain,
    put_into,
    put_row,
    record_of,
    rows_for,
    store,
    with_checked_fields,
)
from shardforge.sql.routines.conditions import matches
from shardforge.sql.routines.conversion import as_row, converted
from shardforge.sql.routines.fragments import ONLY_COUNTED, domain_of, rows_of, value_of
from shardforge.sql.routines.frame import Frame
from shardforge.sql.routines.host import TRANSACTION_MODES
from shardforge.sql.routines.raising import do_assert, do_diagnostics, do_raise
from shardforge.sql.routines.row_checks import as_returned, require_types
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.values import Array, Record

PART: Final = "\0part"
"""The name of a block's savepoint, which no statement can write."""
_NOT_OTHERS: Final = ("57014", "P0004")
"""The errors that WHEN OTHERS does not catch: a cancelled statement and a failed assertion."""
_OTHER_FIELDS: Final = "returned record type does not match expected record type"
_OTHER_COLUMNS: Final = "structure of query does not match function result type"
_INITIALIZATION: Final = "during statement block local variable initialization"
_CHANGES: Final = ("insert", "update", "delete", "merge")


class Leave(NamedTuple):
    """EXIT or CONTINUE on its way to its loop."""

    label: str
    again: bool


class Returned(NamedTuple):
    """RETURN, with a value and its type."""

    value: Any
    type: int


Signal = Leave | Returned | None
type Do = Callable[[Frame, Any], Awaitable[Signal]]
DONE: Final = Returned(None, 0)


def _run_body(frame: Frame, body: syntax.Body) -> Awaitable[Signal]:
    running: Awaitable[Signal] = frame.body.program.run(frame, body)
    return running


# ---- blocks --------------------------------------------------------------------------------------


async def block(frame: Frame, statement: syntax.Block) -> Signal:
    """DECLARE ... BEGIN ... EXCEPTION ... END."""
    variables = frame.body.variables
    for slot in statement.declared:
        variable = variables[slot]
        frame.values[slot] = None
        if variable.default is not None:
            frame.line, frame.word = variable.default.line, _INITIALIZATION
            value, type_oid = await value_of(frame, variable.default, (variable.type, variable.typmod))
            store(frame, slot, value, type_oid, domain=domain_of(variable.default))
        elif variable.cursor is not None:
            frame.values[slot] = variable.name
        elif variable.domain:
            frame.line, frame.word = statement.line, _INITIALIZATION
            store(frame, slot, None, oids.UNKNOWN)
    if statement.handlers:
        signal = await _guarded(frame, statement)
    else:
        signal = await _run_body(frame, statement.body)
    if isinstance(signal, Leave) and signal.label and signal.label == statement.label:
        return None
    return signal


async def _guarded(frame: Frame, statement: syntax.Block) -> Signal:
    host = frame.host
    host.savepoints.begin(PART)
    frame.parts += 1
    try:
        signal, error = await _attempt(frame, statement.body)
        if error is not None:
            host.routines.locate(error)
            status = host.status
            try:
                await host.savepoints.rollback_to(PART)
            except DatabaseError:
                host.savepoints.release(PART)  # a block around this one has to find its own savepoint by that name
                raise
            host.status = status
        host.savepoints.release(PART)
    finally:
        frame.parts -= 1
    if error is None:
        return signal
    handler = _handler(statement, error.sqlstate)
    if handler is None:
        try:
            raise error
        finally:
            error = None  # its traceback holds this call
    host.count_failure(error)
    error.__traceback__ = None  # it holds all that the block used
    frame.values[statement.state_slot] = error.sqlstate
    frame.values[statement.state_slot + 1] = error.message
    frame.errors.append(error)
    try:
        return await _run_body(frame, handler.body)
    finally:
        frame.errors.pop()


async def _attempt(frame: Frame, body: syntax.Body) -> tuple[Signal, DatabaseError | None]:
    """How the statements have ended: by a signal, or by an error that a handler may take."""
    try:
        return await _run_body(frame, body), None
    except DatabaseError as error:
        return None, error
    except RecursionError:
        return None, too_deep()
    except RefusedError as refusal:
        if not refusal.may_be_handled:
            raise
        return None, refusal.handled()


def _handler(statement: syntax.Block, state: str) -> syntax.Handler | None:
    for handler in statement.handlers:
        if matches(state, handler.states) or (handler.others and state not in _NOT_OTHERS):
            return handler
    return None


# ---- choices and loops ---------------------------------------------------------------------------


async def begin_case(frame: Frame, statement: syntax.Case) -> None:
    """Compute the value that the branches of a CASE compare."""
    assert statement.value is not None, "it is no searched CASE"
    value, type_oid = await value_of(frame, statement.value)
    frame.body.variables[statement.slot].type = frame.types[statement.slot] = type_oid
    frame.values[statement.slot] = value


def case_not_found() -> QueryError:
    """20000."""
    return QueryError("case not found", "20000", hint="CASE statement is missing ELSE part.")


def goes_on(signal: Signal, label: str) -> bool:
    """Whether a loop runs again after its body gave this."""
    return signal is None or (isinstance(signal, Leave) and signal.again and signal.label in ("", label))


def after_loop(signal: Signal, label: str) -> Signal:
    """The signal that a loop ended by `signal` passes to the enclosing statements."""
    return None if isinstance(signal, Leave) and not signal.again and signal.label in ("", label) else signal


async def numbers_of(frame: Frame, statement: syntax.ForRange) -> Sequence[int]:
    """The values of a FOR loop's variable. Raises: 22004, 22023."""
    bounds = []
    for fragment, word in (
        (statement.lower, "lower bound"),
        (statement.upper, "upper bound"),
        (statement.step, "BY value"),
    ):
        value = 1 if fragment is None else (await value_of(frame, fragment, (oids.INT4, -1)))[0]
        if value is None:
            raise QueryError(f"{word} of FOR loop cannot be null", "22004")
        bounds.append(value)
    lower, upper, step = bounds
    if step <= 0:
        raise QueryError("BY value of FOR loop must be greater than zero", "22023")
    return range(lower, upper - 1, -step) if statement.reverse else range(lower, upper + 1, step)


async def _for_rows(frame: Frame, statement: syntax.ForRows) -> Signal:
    source, name = statement.source, ""
    if isinstance(source, syntax.CursorCall):
        if frame.body.changes_current:  # its statements name the cursor
            name = frame.values[source.slot]
            if name in frame.host.cursors:
                raise QueryError(f'cursor "{name}" already in use', "42P03")
        rows = await cursors.rows_of_bound(frame, source)
    else:
        rows = await rows_of(frame, source, AS_FETCHED)
    if rows.later is None and not name:
        try:
            return await _each(frame, statement, rows.columns, rows.rows)
        finally:
            let_go(rows.rows)
    host = frame.host
    cursor = host.routines.make_cursor(name, rows, False, host.account)
    host.routines.loops.append(cursor)
    if name:
        host.cursors[name] = cursor
    signal: Signal = await followed_by(_each_fetched(frame, statement, cursor), partial(_end_loop, frame, name, cursor))
    return signal


async def _end_loop(frame: Frame, name: str, cursor: Any) -> None:
    frame.host.routines.loops.pop()
    if name:
        frame.host.cursors.pop(name, None)
    await cursor.close()


async def _each_fetched(frame: Frame, statement: syntax.ForRows, cursor: Any) -> Signal:
    found = False
    while rows := await cursor.forward(1):
        found = True
        put_row(frame, statement.into, cursor.columns, rows[0])
        signal = await _run_body(frame, statement.body)
        if not goes_on(signal, statement.label):
            _set_found(frame, true=True)
            return after_loop(signal, statement.label)
    if not found:
        put_row(frame, statement.into, cursor.columns, None)
    _set_found(frame, true=found)
    return None


async def _each(
    frame: Frame, statement: syntax.ForRows | syntax.Foreach, columns: Sequence[OutputColumn], rows: Sequence[Any]
) -> Signal:
    for row in rows:
        put_row(frame, statement.into, columns, row)
        signal = await _run_body(frame, statement.body)
        if not goes_on(signal, statement.label):
            _set_found(frame, true=True)
            return after_loop(signal, statement.label)
        yield_point()
    if not rows and isinstance(statement, syntax.ForRows):
        put_row(frame, statement.into, columns, None)
    _set_found(frame, true=bool(rows))
    return None


async def _foreach(frame: Frame, statement: syntax.Foreach) -> Signal:
    array, array_type = await value_of(frame, statement.array)
    if array is None:
        raise QueryError("FOREACH expression must not be null", "22004")
    if not isinstance(array, Array):
        raise QueryError(f"FOREACH expression must yield an array, not type {format_type(array_type)}", "42804")
    depth, dims = statement.depth, array.dims
    if depth > len(dims):
        raise QueryError(f"slice dimension ({depth}) is out of the valid range 0..{len(dims)}", "2202E")
    element, first = element_of(array_type), statement.into.targets[0]
    if not first.fields and bool(element_of(frame.body.variables[first.slot].type)) != bool(depth):
        wanted = "... SLICE loop variable must" if depth else "loop variable must not"
        raise QueryError(f"FOREACH {wanted} be of an array type", "42804")
    if depth == 0:
        row = next(filter(lambda item: isinstance(item, Record), array.elements), None)
        if row is not None:
            return await _each(frame, statement, _columns_of(row, frame.host.catalog.row_type(element)), array.elements)
        return await _each(frame, statement, _one_column(element), frozen(zip(array.elements)))
    inner = dims[len(dims) - depth :]
    size = 1
    for length in inner:
        size *= length
    starts = each(range(0, len(array.elements), size))
    slices = frozen(map(partial(_slice, array, inner, size), starts))
    return await _each(frame, statement, _one_column(array_type), slices)


def _columns_of(row: Record, row_type: RowType | None) -> list[OutputColumn]:
    """The fields of a row as columns, with the collations that its type declares."""
    declared = {} if row_type is None else {field.name: field.collation for field in fields_of(row_type)}
    fields = enumerate(zip(row.names, row.types, strict=True))
    return [OutputColumn(ColumnId(at), name, oid, collation=declared.get(name, "")) for at, (name, oid) in fields]


def _slice(array: Array, dims: Sequence[int], size: int, start: int) -> tuple[Array]:
    return (Array(array.elements[start : start + size], tuple(dims)),)


def _one_column(type_oid: int) -> tuple[OutputColumn, ...]:
    return (OutputColumn(ColumnId(0), "", type_oid),)


# ---- results -------------------------------------------------------------------------------------


async def _return(frame: Frame, statement: syntax.Return) -> Signal:
    if statement.value is None:
        return DONE
    wanted = 0 if frame.body.fields or frame.body.result == oids.TRIGGER else frame.body.result
    returned = Returned(*await value_of(frame, statement.value, (wanted, -1)))
    if frame.body.checked:
        frame.result_domains = (domain_of(statement.value),)
    return returned


def output_row(frame: Frame) -> Any:
    """The values of the OUT parameters: a row, or the only value."""
    values = [frame.values[slot] for slot in frame.body.outputs]
    return _typed(frame, values) if frame.body.fields else values[0]


def _typed(frame: Frame, values: Sequence[Any]) -> Record:
    fields = frame.body.fields
    return Record(values, tuple(field[1] for field in fields), tuple(field[0] for field in fields))


def returned_row(frame: Frame, value: Record, type_oid: int, message: str = _OTHER_FIELDS) -> Record:
    """A row as the result of a function whose fields are known. Raises: 42804, 23502, 23514."""
    body = frame.body
    row = as_returned(value, body.fields, frame.context, message)
    if type_oid != body.result:
        domains = frame.host.routines.field_domains
        domains.check(row, body.result, domains.columns_of(value, type_oid))
    return row


async def _return_next(frame: Frame, statement: syntax.ReturnNext) -> Signal:
    body, results = frame.body, frame.results
    if results is None:
        raise QueryError("cannot use RETURN NEXT in a non-SETOF function", "42804")
    if statement.value is None:
        results.append(output_row(frame))
        return None
    value, type_oid = await value_of(frame, statement.value)
    if body.fields:
        if value is not None and not isinstance(value, Record):
            raise QueryError("wrong result type supplied in RETURN NEXT", "42804")
        if value is None:
            results.append(as_row(None, body.fields, frame.context))
        elif statement.value.text.strip().isidentifier():  # PostgreSQL has other words for a variable
            results.append(returned_row(frame, value, type_oid, "wrong record type supplied in RETURN NEXT"))
        else:
            results.append(returned_row(frame, value, type_oid))
    else:
        made = with_checked_fields(frame, converted(value, type_oid, body.result, -1, frame.context), type_oid)
        results.append(_unless_refused_null(frame, domain_of(statement.value), made))
    return None


def _unless_refused_null(frame: Frame, domain: int, value: Any) -> Any:
    """A value of a set. Its NULL is checked at once, since only its statement knows the `domain` that it has."""
    return in_domain(frame, frame.body.checked[0], None, domain) if value is None and frame.body.checked else value


async def _return_query(frame: Frame, statement: syntax.ReturnQuery) -> Signal:
    results = frame.results
    if results is None:
        raise QueryError("cannot use RETURN QUERY in a non-SETOF function", "42804")
    found = await rows_of(frame, statement.source)  # all of them first: a query that fails adds none
    if found.tag:
        command = found.tag.rstrip("0123456789 ")
        raise QueryError(f"{'SELECT INTO' if command == 'SELECT' else command} query does not return tuples", "42601")
    try:
        as_result = _as_result(frame, found.columns)
        for rows in batches_of(found.rows):
            made: Iterable[Any] = map(as_result, each(rows))
            if frame.body.checked_fields:
                made = (with_checked_fields(frame, row, oids.RECORD, found.columns) for row in made)
            results.extend(made)
    finally:
        let_go(found.rows)
    frame.count = len(found.rows)
    _set_found(frame, true=frame.count > 0)
    return None


def _as_result(frame: Frame, columns: Sequence[OutputColumn]) -> Callable[[Any], Any]:
    """What makes a result of the function of a query's row. Raises: 42804 when the query has other columns."""
    body = frame.body
    if not body.fields and body.result == oids.RECORD:
        return partial(record_of, columns)
    wanted = body.fields or (("", body.result, -1),)
    require_types([column.type for column in columns], wanted, _OTHER_COLUMNS)
    if not body.fields:
        return (
            (lambda row: _unless_refused_null(frame, columns[0].checked_domain, row[0]))
            if body.checked
            else itemgetter(0)
        )
    has_modifiers = any(field[2] not in (-1, column.typmod) for field, column in zip(wanted, columns, strict=True))
    if has_modifiers or frame.host.routines.field_domains.rules(body.result):
        return partial(_checked_result, frame, columns)
    return partial(_typed, frame)


def _checked_result(frame: Frame, columns: Sequence[OutputColumn], values: Sequence[Any]) -> Record:
    row = as_returned(_typed(frame, values), frame.body.fields, frame.context, _OTHER_COLUMNS)
    frame.host.routines.field_domains.check(row, frame.body.result, columns)
    return row


# ---- SQL -----------------------------------------------------------------------------------------


def _set_found(frame: Frame, *, true: bool) -> None:
    frame.values[frame.body.found] = true


async def _run(frame: Frame, statement: syntax.Run) -> Signal:
    source, into = statement.source, statement.into
    if statement.call:
        await frame.host.routines.call_within(frame, source)
        return None
    dynamic = isinstance(source, syntax.Dynamic)  # EXECUTE makes all rows, although INTO takes only the first
    found = await rows_of(frame, source, ONLY_COUNTED if into is None else 0 if dynamic else rows_for(frame, into))
    changes = isinstance(source, syntax.Fragment) and source.plan.prepared.kind in _CHANGES
    if into is not None:
        try:
            if not found.columns:
                raise QueryError("INTO used with a command that cannot return data", "42601")
            put_into(frame, into, found, changes=changes)
        finally:
            let_go(found.rows)
        frame.count = found.count if changes or dynamic else min(found.count, 1)
    else:
        if found.columns and not (dynamic or statement.perform):
            raise QueryError(
                "query has no destination for result data",
                "42601",
                hint="If you want to discard the results of a SELECT, use PERFORM instead.",
            )
        frame.count = found.count
    if not dynamic:
        _set_found(frame, true=frame.count > 0)
    return None


async def _end_transaction(frame: Frame, statement: syntax.EndTransaction) -> Signal:
    if frame.atomic:
        raise TransactionError("invalid transaction termination", "2D000")
    if frame.parts:
        word = "commit" if statement.commit else "roll back"
        raise TransactionError(f"cannot {word} while a subtransaction is active", "2D000")
    settings = frame.host.settings
    modes = [(name, settings.show(name)) for name in TRANSACTION_MODES] if statement.chain else []
    for cursor in frame.host.routines.loops:  # the loops go on in the next transaction
        await cursor.materialize()
        cursor.survives = True
    if statement.commit:
        await frame.host.commit(midway=True)
    else:
        await frame.host.rollback()
    frame.host.keep_time()
    for name, value in modes:
        settings.set(name, value, local=True)
    frame.host.context().transaction = frame.host.transaction()
    return None


async def _fetch(frame: Frame, statement: syntax.Fetch) -> None:
    rows = await cursors.fetch(frame, statement)
    if statement.into is not None:
        put_row(frame, statement.into, rows.columns, rows.rows[0] if rows.rows else None)
    frame.count = rows.count
    _set_found(frame, true=rows.count > 0)


STATEMENTS: Final[dict[type, Do]] = {
    syntax.Block: block,
    syntax.ForRows: _for_rows,
    syntax.Foreach: _foreach,
    syntax.Return: _return,
    syntax.ReturnNext: _return_next,
    syntax.ReturnQuery: _return_query,
    syntax.Raise: do_raise,
    syntax.Assert: do_assert,
    syntax.Run: _run,
    syntax.Diagnostics: do_diagnostics,
    syntax.Open: cursors.do_open,
    syntax.Fetch: _fetch,
    syntax.Close: cursors.do_close,
    syntax.EndTransaction: _end_transaction,
}
