"""Compiles SQL/JSON expressions and JSON_TABLE."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import sqljson
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.execute.expressions.json_results import Result, items_of
from shardforge.sql.functions.json.constructors import (
    array_constructor,
    kind_of_document,
    member_maker,
    object_constructor,
)
from shardforge.sql.functions.json.jsonpath_datetime import KINDS, moment_of, without_datetime
from shardforge.sql.functions.json.jsonpath_evaluate import SUPPRESSIBLE, Evaluator
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT, TypeSettings
from shardforge.sql.types.encodings import text_receiver
from shardforge.sql.types.json.jsonb import Jsonb


@compiles(sqljson.JsonInput)
@compiles(sqljson.JsonOutput)
def _converted(node: sqljson.JsonInput | sqljson.JsonOutput, layout: Layout) -> Function:
    arg = compile_expression(node.arg, layout)
    if isinstance(node.conversion, tree.Placeholder):
        return arg
    convert = compile_expression(node.conversion, {})
    return lambda row, ctx: convert((arg(row, ctx),), ctx)


@compiles(sqljson.JsonConstructor)
def _constructor(node: sqljson.JsonConstructor, layout: Layout) -> Function:
    args, types = [compile_expression(arg, layout) for arg in node.args], [arg.type for arg in node.args]
    if node.is_object:
        construct = object_constructor(types, node.type, skips_nulls=node.skips_nulls, unique=node.unique)
    else:
        construct = array_constructor(types, node.type, skips_nulls=node.skips_nulls)
    return lambda row, ctx: construct(ctx.eval.settings, [arg(row, ctx) for arg in each(args)])


@compiles(sqljson.JsonTest)
def _test(node: sqljson.JsonTest, layout: Layout) -> Function:
    arg = compile_expression(node.arg, layout)
    decode = text_receiver(STORED_TEXT) if node.arg.type == oids.BYTEA else None

    def test(row: Any, ctx: Any) -> bool | None:
        value = arg(row, ctx)
        if value is None:
            return None
        kind = kind_of_document(value if decode is None else decode(value), unique=node.unique)
        return kind is not None and node.kind in ("ANY", kind)

    return test


def _item_maker(oid: int) -> Callable[[TypeSettings, Any], Any]:
    if oid in KINDS:
        return lambda _settings, value: None if value is None else moment_of(oid, value)
    return member_maker(oid, oids.JSONB)


def _variables(variables: Sequence[sqljson.JsonVariable], layout: Layout) -> Function:
    """Compile the PASSING clause into one JSON object. If a name is repeated, its first value is used."""
    parts = [(one.name, _item_maker(one.arg.type), compile_expression(one.arg, layout)) for one in variables]

    def passed(row: Any, ctx: Any) -> Jsonb:
        found: dict[str, Any] = {}
        for name, make, arg in parts:
            found.setdefault(name, make(ctx.eval.settings, arg(row, ctx)))
        return Jsonb(found)

    return passed


@compiles(sqljson.JsonQuery)
def _query(node: sqljson.JsonQuery, layout: Layout) -> Function:
    document, path = compile_expression(node.document, layout), compile_expression(node.path, layout)
    variables, result = _variables(node.variables, layout), Result(node.result, layout)

    def query(row: Any, ctx: Any) -> Any:
        if (root := document(row, ctx)) is None or (steps := path(row, ctx)) is None:
            return result.of_null(row, ctx)
        return result.of_path(Evaluator(steps, root, variables(row, ctx), ctx.eval), row, ctx)

    return query


def json_table(node: sqljson.JsonTable) -> Callable[[Any, Any], Iterable[Any]]:
    """Return a function that produces the rows of a JSON_TABLE, or bare values if it has one column."""
    document, variables = compile_expression(node.document, {}), _variables(node.variables, {})
    rows = _Rows(node.rows, raises=node.raises)

    def table(row: Any, ctx: Any) -> Iterable[Any]:
        root = document(row, ctx)
        found = () if root is None else rows.of(root, variables(row, ctx), ctx)
        return found if rows.width > 1 else (values[0] for values in found)

    return table


class _Rows:
    """One path of JSON_TABLE. Its items are left-joined to the concatenated rows of its nested paths."""

    def __init__(self, node: sqljson.JsonRows, *, raises: bool) -> None:
        self._path = compile_expression(node.path, {})
        self._raises = raises
        self._cells = [_cell(column) for column in node.columns]
        self._nested = [_Rows(inner, raises=raises) for inner in node.nested]
        self.width: int = len(self._cells) + sum(inner.width for inner in self._nested)

    def of(self, document: Jsonb, variables: Jsonb, ctx: Any) -> Iterator[list[Any]]:
        try:
            items = items_of(Evaluator(self._path((), ctx), document, variables, ctx.eval))
        except QueryError as error:
            if self._raises or not error.sqlstate.startswith(SUPPRESSIBLE):
                raise
            return
        for number, item in enumerate(items, 1):
            yield_point()
            current = Jsonb(without_datetime(item))
            row = [cell(number, current, variables, ctx) for cell in self._cells]
            start, is_joined = len(row), False
            row += [None] * (self.width - start)
            for inner in self._nested:
                for values in inner.of(current, variables, ctx):
                    is_joined = True
                    yield row[:start] + values + row[start + inner.width :]
                start += inner.width
            if not is_joined:
                yield row


def _cell(column: sqljson.JsonColumn) -> Callable[[int, Jsonb, Jsonb, Any], Any]:
    """Compile a column into a function of the row number, the item, the variables and the context."""
    if column.path is None or column.result is None:
        return lambda number, item, variables, ctx: number
    path, result = compile_expression(column.path, {}), Result(column.result, {}, column.name)
    return lambda number, item, variables, ctx: result.of_path(
        Evaluator(path((), ctx), item, variables, ctx.eval), (), ctx
    )
