"""Rewrites for nondeterministic collations, under which texts with different characters can be equal. PURE.

Wherever equality decides, sort keys take the place of the texts. What asks for more than that is refused, as much of it
is by PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeAlias

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_array, is_row_type

_EQUAL, _UNEQUAL = 1948, 1953
"""The comparisons of bytea."""
_BYTEA_ARRAY: Final = 1001
_OF_KEYS: Final = dict.fromkeys((67, 1048, 62, 240, 247), _EQUAL) | dict.fromkeys((157, 1053, 659, 245, 252), _UNEQUAL)
"""Maps the comparisons of text, character and name to those of their sort keys."""
_MIN: Final = {oids.BPCHAR: 2245}
_MIN_OF_TEXT: Final = 2145

_LIKE, _NOT_LIKE = ("textlike", "namelike"), ("textnlike", "namenlike")
_SEARCHES: Final = "substring searches"
_PATTERNS: Final = {
    **dict.fromkeys(("texticlike", "texticnlike", "bpchariclike", "bpcharicnlike"), "ILIKE"),
    **dict.fromkeys(("textpos", "replace_text", "split_part", "text_starts_with"), _SEARCHES),
    **dict.fromkeys(("text_to_array", "text_to_array_null", "text_to_table", "text_to_table_null"), _SEARCHES),
}
"""The pattern operations that PostgreSQL refuses too, by the prosrc of their functions."""
_REFUSED: Final = frozenset(
    f"{kind}_{operator}" for kind in ("array", "record") for operator in ("eq", "ne", "position", "positions")
) | {
    "array_remove",
    "array_replace",
    "arraycontained",
    "arraycontains",
    "arrayoverlap",
    "hashbpchar",
    "hashbpcharextended",
    "hashtext",
    "hashtextextended",
}
"""Sources of other functions whose result depends on which texts are equal."""

Locale: TypeAlias = Callable[[Iterable[Expression]], "str | None"]
"""The locale of texts together if their collation is not deterministic, else None."""
Change: TypeAlias = Callable[[Any], Any]


def key(text: Expression, locale: str) -> tree.CollationKey:
    """The sort key that is compared in place of a text, or of an array of texts. Raises: 0A000 for a row."""
    if text.type == oids.RECORD or is_row_type(text.type):
        raise _unsupported("comparing rows")
    return tree.CollationKey(text, locale, _BYTEA_ARRAY if is_array(text.type) else oids.BYTEA)


def change_of(node: Any, locale_of: Locale, new_column: Callable[[], ColumnId]) -> Change | None:
    """The rewrite of a node whose result depends on equality; None if it needs none. Raises: 0A000."""
    match node:
        case tree.Call():
            return _call(node, locale_of(node.args))
        case tree.ScalarArrayOp(proc=proc, left=left, array=array) if proc in _OF_KEYS:
            locale = locale_of((left, array))
            if locale is not None:
                return partial(_list_by_keys, locale=locale)
        case tree.ScalarArrayOp(proc=proc, left=left, array=array) if locale_of((left, array)) is not None:
            row = pgdata.proc_by_oid(proc)
            if row is not None and ("like" in row.prosrc or "regex" in row.prosrc):
                raise _unsupported("matching ANY or ALL")
        case tree.DistinctTest(proc=proc, left=left, right=right) if proc in _OF_KEYS:
            locale = locale_of((left, right))
            if locale is not None:
                return partial(_test_by_keys, locale=locale)
        case tree.NullIf(left=left, right=right):
            locale = locale_of((left, right))
            if locale is not None:
                return partial(_null_if, locale=locale)
        case tree.Window(partition_by=parts):
            locales = [locale_of((part,)) for part in parts]
            if any(locales):
                return lambda window: replace(window, partition_by=_each(window.partition_by, locales))
        case tree.Aggregate(keys=keys):
            locales = [locale_of((expression,)) for _, expression in keys]
            if any(locales):
                return lambda aggregate: _grouped(aggregate, locales, new_column)
        case tree.AggregateCall(distinct=True, args=args):
            locales = [locale_of((argument,)) for argument in args]
            if any(locales):
                if node.name != "count":
                    raise _unsupported(f"{node.name}(DISTINCT ...)")
                return lambda call: replace(call, args=_each(call.args, locales))
        case tree.Distinct():
            return _distinct(node, locale_of)
        case tree.SetOperation(op=op) if op != "union" or not node.all:
            return _united(node, locale_of)
        case tree.Cte(recursive=(_, _, False), columns=columns, types=types):
            if locale_of(map(tree.ColumnRef, columns, types)) is not None:
                raise _unsupported("WITH RECURSIVE ... UNION")
    return None


def _unsupported(what: str) -> QueryError:
    return unsupported(f"{what} of texts with a nondeterministic collation")


def _call(call: tree.Call, locale: str | None) -> Change | None:
    if locale is None:
        return None
    if call.proc in _OF_KEYS:
        proc = _OF_KEYS[call.proc]
        row = pgdata.proc_by_oid(proc)
        assert row is not None, "PostgreSQL has it"
        return lambda made: replace(made, proc=proc, args=_each(made.args, [locale] * 2), name=row.proname)
    known = pgdata.proc_by_oid(call.proc)
    source = "" if known is None else known.prosrc
    if source in _LIKE:
        return lambda made: tree.CollatedCall("like", made.args, locale, oids.BOOL)
    if source in _NOT_LIKE:
        return lambda made: tree.BoolOp("not", (tree.CollatedCall("like", made.args, locale, oids.BOOL),))
    pattern = "regular expressions" if source.startswith(("textregex", "texticregex", "regexp_")) else ""
    if pattern or source in _PATTERNS:
        what = pattern or _PATTERNS[source]
        raise QueryError(f"nondeterministic collations are not supported for {what}", "0A000")
    if source in _REFUSED:
        raise _unsupported(call.name)
    return None


def _list_by_keys(op: tree.ScalarArrayOp, locale: str) -> tree.ScalarArrayOp:
    return replace(op, proc=_OF_KEYS[op.proc], left=key(op.left, locale), array=_keys(op.array, locale))


def _test_by_keys(test: tree.DistinctTest, locale: str) -> tree.DistinctTest:
    return replace(test, proc=_OF_KEYS[test.proc], left=key(test.left, locale), right=key(test.right, locale))


def _null_if(test: tree.NullIf, locale: str) -> tree.Case:
    row = pgdata.proc_by_oid(_EQUAL)
    assert row is not None, "PostgreSQL has it"
    texts = (key(test.left, locale), key(test.right, locale))
    equal = tree.Call(_EQUAL, texts, row.prorettype, -1, row.proretset, row.provolatile, row.proisstrict, row.proname)
    return tree.Case(((equal, tree.Const(None, test.type)),), test.left, test.type, test.typmod)


def _each(texts: tuple[Expression, ...], locales: list[str | None]) -> tuple[Expression, ...]:
    return tuple(text if at is None else key(text, at) for text, at in zip(texts, locales, strict=True))


def _keys(array: Expression, locale: str) -> Expression:
    """The keys of an array's texts; those of a list one by one, so that constants stay constants of their own."""
    if isinstance(array, tree.ArrayExpr) and not array.nested:
        elements = tuple(key(element, locale) for element in array.elements)
        return replace(array, elements=elements, type=_BYTEA_ARRAY)
    return key(array, locale)


def _grouped(
    aggregate: tree.Aggregate, locales: list[str | None], new_column: Callable[[], ColumnId]
) -> tree.Aggregate:
    """Groups by keys. Of the texts in a group, each of which would do, the first by its bytes is shown."""
    if aggregate.sets is not None or aggregate.grouping:
        raise _unsupported("grouping sets")
    keys, shown = [], []
    for (column, text), locale in zip(aggregate.keys, locales, strict=True):
        if locale is None:
            keys.append((column, text))
            continue
        keys.append((new_column(), key(text, locale)))
        proc = _MIN.get(text.type, _MIN_OF_TEXT)
        shown.append((column, tree.AggregateCall(proc, "min", (text,), text.type, typmod=text.typmod)))
    return replace(aggregate, keys=tuple(keys), calls=(*aggregate.calls, *shown))


def _distinct(distinct: tree.Distinct, locale_of: Locale) -> Change | None:
    if distinct.on:
        locales = [locale_of((expression,)) for expression in distinct.on]
        return (lambda made: replace(made, on=_each(made.on, locales))) if any(locales) else None
    columns = tuple(_columns(distinct.input))
    locales = [locale_of((column,)) for column in columns]
    return (lambda made: replace(made, on=_each(columns, locales))) if any(locales) else None


def _columns(relation: Any) -> Iterator[Expression]:
    """The columns of a relation of which DISTINCT takes different rows."""
    match relation:
        case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
            yield from (tree.ColumnRef(column, text.type, text.typmod) for column, text in outputs)
        case tree.SetOperation(columns=columns, types=types):
            yield from map(tree.ColumnRef, columns, types)
        case tree.Filter(input=below) | tree.Sort(input=below) | tree.Limit(input=below) | tree.Distinct(input=below):
            yield from _columns(below)
        case _:
            raise unsupported("DISTINCT of such rows beside texts in the order of a language")


def _united(operation: tree.SetOperation, locale_of: Locale) -> Change | None:
    columns = tuple(map(tree.ColumnRef, operation.columns, operation.types))
    locales = [locale_of((column,)) for column in columns]
    if not any(locales):
        return None
    if operation.op != "union":
        raise _unsupported(operation.op.upper())
    return lambda made: tree.Distinct(replace(made, all=True), _each(columns, locales))
