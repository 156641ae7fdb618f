"""Extension tablefunc: pivot tables (crosstab), tree traversal (connectby) and normal random numbers.

crosstab and connectby run SQL that is built from their arguments, by calling the internal routine `TEXT_ROWS` (defined
in `routines.provided`). All values are converted through their text form, as in PostgreSQL. The result columns come
from the call's column definition list, so the callable is built by `table_reader`.

Source: PostgreSQL 15, contrib/tablefunc/tablefunc.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.record import Column
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.types import oids
from shardforge.sql.types.registry import apply_typmod, input_function

TEXT_ROWS: Final = 15751
"""The oid of crosstab(text), reused for an internal function that runs a query and returns rows as text arrays."""
type Texts = Sequence[str | None]
type Read = Callable[..., Iterator[tuple[Any, ...]]]


@implements("normal_rand", context=True)
def normal_rand(context: EvalContext, count: int, mean: float, deviation: float) -> Iterator[float]:
    """Random numbers, normally distributed."""
    if count < 0:
        raise QueryError("number of rows cannot be negative", "22023")
    return (context.random.gauss(mean, deviation) for _ in range(count))


def _rows(context: EvalContext, query: str, width: int) -> Iterator[Texts]:
    """Run a query that must return `width` columns. Raises: 22023, and any error of the query."""
    try:
        found = context.session.routines.call(
            CallSite(TEXT_ROWS, (oids.TEXT, oids.INT4), oids.TEXT_ARRAY), (query, width)
        )
    except QueryError as error:
        if error.sqlstate != "42P10":
            raise
        detail = "The provided SQL must return 3 columns: rowid, category, and values."
        raise QueryError("invalid source data SQL statement", "22023", detail=detail) from None
    return (row.elements for row in found)


def _crosstab(context: EvalContext, width: int, query: str, categories: str | int = 0) -> Iterator[Texts]:
    """Yield a row for each run of consecutive input rows with the same name: that name, then the run's values."""
    if isinstance(categories, str):
        yield from _by_category(context, width, query, categories)
        return
    for name, rows in groupby(_rows(context, query, 3), key=itemgetter(0)):
        values = [value for _, _, value in islice(rows, width - 1)]
        yield [name, *values, *[None] * (width - 1 - len(values))]


def _by_category(context: EvalContext, width: int, query: str, categories: str) -> Iterator[Texts]:
    """crosstab with each value in its category's column. Extra columns after the row name are kept."""
    names = [name for (name,) in _rows(context, categories, 1)]
    if not names:
        raise QueryError('provided "categories" SQL must return 1 column of at least one row', "42601")
    if None in names:
        raise QueryError('provided "categories" SQL must not return NULL values', "22023")
    leading_columns = width - len(names)
    if leading_columns < 1:
        detail = f"Query-specified return tuple has {width} columns but crosstab returns {len(names) + 1}."
        raise QueryError("invalid return type", "42804", detail=detail)
    for _, group in groupby(_rows(context, query, leading_columns + 2), key=itemgetter(0)):
        rows = list(group)
        found = {row[-2]: row[-1] for row in rows}
        yield [*rows[0][:leading_columns], *(found.get(name) for name in names)]


def _connectby(context: EvalContext, width: int, table: str, key: str, parent: str, *given: Any) -> Iterator[Texts]:
    """Walk a tree from a start key. Each row has key, parent, level, and optionally branch and serial number."""
    order, (start, depth, *rest) = ("", given) if isinstance(given[1], int) else (f" ORDER BY {given[0]}", given[1:])
    children: dict[str | None, list[str]] = {}
    condition = f"{key} IS NOT NULL AND {parent} IS NOT NULL AND {key} <> {parent}"
    for child, parent_key in _rows(context, f"SELECT {key}, {parent} FROM {table} WHERE {condition}{order}", 2):
        children.setdefault(parent_key, []).append(child or "")
    stack: list[tuple[str, str | None, tuple[str, ...]]] = [(start, None, (start,))]
    serial = 0
    while stack:
        yield_point()
        node_key, parent_key, path = stack.pop()
        serial += 1
        branch = [(rest[0] if rest else "~").join(path)] if rest else []
        yield [node_key, parent_key, str(len(path) - 1), *branch, *([str(serial)] if order else [])]
        if depth and len(path) > depth:
            continue
        for child in reversed(children.get(node_key, ())):
            if child in path:
                raise QueryError("infinite recursion detected", "42P19")
            stack.append((child, node_key, (*path, child)))


_FUNCTIONS: Final[dict[str, Callable[..., Iterator[Texts]]]] = {"crosstab": _crosstab, "connectby": _connectby}


def table_reader(function: str, columns: Sequence[Column]) -> Read | None:
    """Return a row reader for crosstab or connectby with the declared columns, or None for other functions."""
    rows = _FUNCTIONS.get(function)
    if rows is None:
        return None

    def read(context: EvalContext, *args: Any) -> Iterator[tuple[Any, ...]]:
        if None in args:
            return
        inputs = [input_function(column.oid, context.settings) for column in columns]
        for row in rows(context, len(columns), *args):
            if len(row) != len(columns):
                raise QueryError("query-specified return tuple and function return type are not compatible", "42804")
            yield_point()
            yield tuple(
                None if text is None else apply_typmod(column.oid, column.typmod, convert(text), False)
                for text, convert, column in zip(row, inputs, columns, strict=True)
            )

    return read


def _require_column_list(*args: Any) -> Any:
    raise QueryError(
        'a column definition list is required for functions returning "record"',
        "42601",
    )


implements("crosstab", "crosstab_hash", "connectby_text", "connectby_text_serial")(_require_column_list)
