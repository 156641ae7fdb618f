"""Implements set-returning functions, both in FROM (`FunctionScan`) and in the select list (`ProjectSet`).

Several functions run *in lockstep*, as in ROWS FROM: output row n combines the n-th value of each function.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice, repeat, takewhile, zip_longest
from typing import Any

from shardforge.scheduler.yielding import WIDE_ROW, yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import has_effects, is_noticed, observable, sees
from shardforge.sql.bind.expressions.rows import output_fields
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.sqljson import JsonTable
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import Cursor, Pace, Staged
from shardforge.sql.execute.expressions import Function, Layout, compile_expression
from shardforge.sql.execute.expressions.calls import implementation_for
from shardforge.sql.execute.expressions.sqljson import json_table
from shardforge.sql.execute.expressions.xml import xml_table
from shardforge.sql.execute.listed_rows import listed_rows
from shardforge.sql.execute.operators.basic import FEW_ROWS, Operator, goal_of_left
from shardforge.sql.execute.spilling.held_rows import HeldRows, batches_of, let_go
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.functions.contrib.tablefunc import table_reader
from shardforge.sql.functions.json.record import Column, check_columns, other_row, record_reader
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type
from shardforge.sql.types.values import Record

SetFunction = Callable[[Any, Any], Iterable[Any]]


def compile_set(call: tree.Call, layout: Layout, *, on_demand: bool = False) -> SetFunction:
    """Compile a set-returning call into a function from a row to its values.

    A strict call with a NULL argument returns an empty set.
    """
    found = implementation_for(call, on_demand=on_demand)
    arguments = [compile_expression(arg, layout) for arg in call.args]
    function, strict, contextual = found.call, call.strict, found.needs_context

    def values(row: Any, ctx: Any) -> Iterable[Any]:
        argument_values = [argument(row, ctx) for argument in arguments]
        if strict and None in argument_values:
            return ()
        result = function(ctx.eval, *argument_values) if contextual else function(*argument_values)
        return () if result is None else result

    return values


class FunctionScan(Operator):
    """Scans functions in lockstep, padding the shorter results with NULLs. Each has one or more columns."""

    def __init__(
        self,
        columns: tuple[ColumnId, ...],
        functions: Sequence[Expression],
        widths: Sequence[int],
        ordinality: bool,
    ) -> None:
        super().__init__(columns)
        self.has_effects = has_effects(tuple(functions))
        self._functions = [
            _only_fields(_source(f)) if width == 1 and f.type != oids.RECORD and is_row_type(f.type) else _source(f)
            for f, width in zip(functions, widths, strict=True)
        ]
        for position, function in enumerate(functions):
            if has_effects(function) and not walk.references(function):
                self._functions[position] = partial(_called_once, self._functions[position])
        self._widths = widths
        self.selective = FEW_ROWS
        self._ordinality = ordinality
        narrow = len(widths) <= WIDE_ROW and max(widths, default=0) == min(widths, default=0) == 1
        self._are_rows = not ordinality and (narrow or any(isinstance(f, tree.ListedRows) for f in functions))
        """Whether the zipped function values are already the rows, with no records to expand and no ordinality."""

    def open(self, run: Run) -> Cursor:
        return _FunctionRows(self, run)

    def computed(self, run: Run, goal: int) -> Iterator[list[Row]]:
        """Yield the batches of one execution. The first is as small as the goal."""
        sources = [iter(function((), run)) for function in self._functions]
        try:
            yield from self._in_lockstep(sources, goal)
        finally:
            for source in sources:
                let_go(source)

    def _in_lockstep(self, sources: list[Iterator[Any]], goal: int) -> Iterator[list[Row]]:
        pace = Pace()
        if self._are_rows:
            zipped = zip_longest(*sources) if max(self._widths) == 1 else sources[0]
            while batch := list(islice(zipped, pace.size(goal))):
                yield batch
            return
        missing = object()
        joined = zip_longest(*sources, fillvalue=missing)
        number = 0
        while items := list(islice(joined, pace.size(goal))):
            rows: list[Row] = []
            for item in items:
                if number and len(item) > WIDE_ROW:
                    yield_point()
                number += 1
                values: list[Any] = []
                for value, width in zip(item, self._widths, strict=True):
                    if value is missing or (value is None and width != 1):
                        values.extend(repeat(None, width))
                    elif width == 1:
                        values.append(value)
                    elif len(value) != width:
                        raise other_row(f"Returned row contains {len(value)} attributes, but query expects {width}.")
                    else:
                        values.extend(value)
                if self._ordinality:
                    values.append(number)
                rows.append(tuple(values))
            yield rows


class _FunctionRows(Staged):
    def __init__(self, scan: FunctionScan, run: Run) -> None:
        super().__init__()
        self._scan = scan
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return self._scan.computed(self._run, goal)


def _called_once(function: SetFunction, row: Row, run: Run) -> Iterable[Any]:
    """Return the values of an uncorrelated function with side effects, calling it at most once per statement."""
    if not (run.outer or run.ctes):  # rescans occur only in subqueries, lateral joins and recursion
        return function(row, run)
    cached: Spool | None = run.subqueries.get(function)
    if cached is None:
        cached, values = Spool(run.account), function(row, run)
        try:
            cached.extend(values)
        finally:
            let_go(values)
        run.subqueries[function] = cached
    return iter(cached)


def _source(function: Expression) -> SetFunction:
    if isinstance(function, tree.ListedRows):
        return listed_rows(function)
    if isinstance(function, JsonTable):
        return json_table(function)
    if isinstance(function, tree.XmlTable):
        return xml_table(function)
    if isinstance(function, tree.Param) and function.type == oids.RECORD_ARRAY:
        return _transition_table_source(function.index)
    if isinstance(function, tree.Call) and function.columns:
        return _declared_source(function, tuple(type_oid for _, type_oid, _ in function.columns), ())
    if isinstance(function, tree.FieldChecks) and function.type == oids.RECORD:
        return _declared_source(function.arg, function.fields, [compile_expression(one, {}) for one in function.checks])
    return _values_of(function)


def _values_of(function: Expression) -> SetFunction:
    if isinstance(function, tree.Call) and function.retset:
        return compile_set(function, {})
    compiled = compile_expression(function, {})
    return lambda row, ctx: (compiled(row, ctx),)


def _only_fields(source: SetFunction) -> SetFunction:
    """Unwrap the records of a single-column row type into plain values."""
    return lambda row, ctx: _first_fields(source(row, ctx))


def _first_fields(records: Iterable[Any]) -> Iterable[Any]:
    fields = (None if record is None else record[0] for record in records)
    return fields if type(records) is HeldRows else list(fields)


def _transition_table_source(index: int) -> SetFunction:
    """Return a source for a trigger's transition table, whose rows are passed as parameter `index`."""

    def values(row: Any, ctx: Any) -> Iterable[Any]:
        rows = ctx.params[index] or ()
        return (one[0] for one in rows) if rows and len(rows[0]) == 1 else rows

    return values


def _record_source(call: tree.Call, read: Callable[..., Iterable[Any]], checks: Sequence[Function]) -> SetFunction:
    """Compile a built-in function that converts its result to the columns declared at the call site."""
    arguments = [compile_expression(arg, {}) for arg in call.args]

    def checked(ctx: Any, record: Any) -> Any:
        for check in checks:
            check((record,), ctx)
        return record

    def values(row: Any, ctx: Any) -> Iterable[Any]:
        argument_values = [argument(row, ctx) for argument in arguments]
        records: Iterable[Any] = read(ctx.eval, *argument_values)
        # A strict call on NULL returns a row of NULLs, which is not checked.
        if checks and not (call.strict and None in argument_values):
            records = map(partial(checked, ctx), records)
        return records if len(call.columns) > 1 else (record[0] for record in records)

    return values


def _declared_source(function: Expression, types: tuple[int, ...], checks: Sequence[Function]) -> SetFunction:
    """Compile a source of records whose columns only the query declares. `checks` are the columns' domain checks."""
    if isinstance(function, tree.Call) and function.columns and function.proc < FIRST_USER_OID:
        columns = [Column(*column) for column in function.columns]
        read = table_reader(function.name, columns) or record_reader(function.name, columns)
        if read is not None:
            return _record_source(function, read, checks)
    source, width = _values_of(function), len(types)

    def values(row: Any, ctx: Any) -> Iterable[Any]:
        records: Any = source(row, ctx)
        if isinstance(records, Iterator):  # `unnest`, whose records are in memory but can be iterated only once
            records = list(records)
        try:
            for batch in batches_of(records):
                for record in batch:
                    if record is not None:
                        check_columns(record, types)
                        for check in checks:
                            check((record,), ctx)
        except BaseException:
            let_go(records)
            raise
        rows: Iterable[Any] = records if width > 1 else _first_fields(records)
        return rows

    return values


class ProjectSet(Operator):
    """A select list with set-returning functions. They run in lockstep, and the shorter ones are padded with NULLs."""

    def __init__(self, source: Operator, columns: tuple[ColumnId, ...], outputs: Sequence[Expression]) -> None:
        super().__init__(columns)
        self._source = source
        self.has_effects = has_effects(tuple(outputs))
        sets: list[tree.Call] = []
        rewritten = [_extract_set_calls(output, sets) for output in outputs]
        width = len(source.columns)
        layout = dict(source.layout)
        for position in range(len(sets)):
            layout[_set_column(position)] = width + position
        self._sets = [_as_records(call, compile_set(call, source.layout, on_demand=is_noticed(call))) for call in sets]
        functions = [compile_expression(output, layout) for output in rewritten]
        self._row: Function = lambda row, ctx: tuple([function(row, ctx) for function in functions])
        leading = tuple(takewhile(lambda output: not walk.has_set(output), outputs))
        # In `SELECT f(), g()`, where g returns a set, f runs before g. But if a set-returning call is nested in an
        # expression, PostgreSQL starts all sets before it evaluates any output.
        are_bare = all(any(call is output for output in outputs) for call in sets)
        order_is_visible = sees(sets, observable(leading)) or sees(leading, observable(sets))
        count = len(leading) if are_bare and order_is_visible else 0
        self._leading, self._following = functions[:count], functions[count:]
        """The outputs that are evaluated before a row's sets start, and the outputs evaluated afterwards.

        `_leading` is empty unless side effects make the order observable.
        """

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Expanded(self, self.as_needed(self._source.open(run), run), run)

    def expanded(self, batch: list[Row], run: Run) -> Iterator[list[Row]]:
        """Expand a batch of source rows into output batches."""
        out: list[Row] = []
        size = 1 if run.stops and self.has_effects else BATCH_ROWS
        for row in batch:
            first = [function(row, run) for function in self._leading] if self._leading else None
            sets = [values(row, run) for values in self._sets]
            try:
                for items in zip_longest(*sets):
                    if first is None:
                        out.append(self._row((*row, *items), run))
                    else:
                        out.append((*first, *[function((*row, *items), run) for function in self._following]))
                        first = None
                    if len(out) >= size:
                        yield out
                        out = []
            finally:
                for values in sets if self.has_effects else ():
                    let_go(values)
        yield out


class _Expanded(Staged):
    def __init__(self, operator: ProjectSet, source: Cursor, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._source = self.hold(source)
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        batch = await self._source.next(goal_of_left(goal, self._run))
        self.ended = batch is None
        return self._operator.expanded(batch or [], self._run)


def _as_records(call: tree.Call, values: SetFunction) -> SetFunction:
    """Wrap the rows of a built-in function with several OUT parameters as records with field names and types."""
    fields = output_fields(pgdata.proc_by_oid(call.proc), call.args) if call.type == oids.RECORD else ()
    if not fields:
        return values
    names, types = tuple(name for name, _, _ in fields), tuple(type_oid for _, type_oid, _ in fields)
    return lambda row, ctx: (None if value is None else Record(value, types, names) for value in values(row, ctx))


def _set_column(position: int) -> ColumnId:
    return ColumnId(-1000 - position)


def _extract_set_calls(output: Expression, sets: list[tree.Call]) -> Expression:
    """Replace the set-returning calls in an output with columns, and add the calls to `sets`. Nesting is rejected."""

    def change(node: Any) -> Any:
        if isinstance(node, tree.Call) and node.retset:
            sets.append(node)
            return tree.ColumnRef(_set_column(len(sets) - 1), node.type, node.typmod)
        return None

    return walk.rewrite(output, change)  # type: ignore[no-any-return]
