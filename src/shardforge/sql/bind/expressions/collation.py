"""Texts in the order of a language, by COLLATE or by a column's definition. PURE.

Binding takes all text for ordered by its bytes. Where a statement has a text with another collation, `ordered` goes
over its whole tree afterwards. It follows collations from columns through expressions and subqueries, and puts a
`CollationKey` wherever the order of two such texts decides.
Source: PostgreSQL 15, src/backend/parser/parse_collate.c.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.nondeterministic import change_of, key
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.walk import EXPRESSIONS, field_names, nodes
from shardforge.sql.catalog.collations import collatable, is_nondeterministic, locale_of
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.object_names import collation_label
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type, is_row_type

_TEXTS: Final = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME})
_LESS, _LESS_EQUAL, _GREATER, _GREATER_EQUAL, _EQUAL = 1949, 1950, 1951, 1952, 1948
"""The comparisons of bytea."""
_OF_KEYS: Final = {
    **dict.fromkeys((740, 1049, 655, 241, 248), _LESS),
    **dict.fromkeys((741, 1050, 656, 242, 249), _LESS_EQUAL),
    **dict.fromkeys((742, 1051, 657, 244, 251), _GREATER),
    **dict.fromkeys((743, 1052, 658, 243, 250), _GREATER_EQUAL),
}
"""Maps the comparisons of text, character and name to those of their sort keys."""
_EXPRESSIONS: Final = frozenset(EXPRESSIONS)
_MERGING: Final = (tree.Call, tree.AggregateCall, tree.ScalarArrayOp, tree.Case, tree.Coalesce, tree.ArrayExpr)
"""Expressions whose arguments must agree on one collation."""
_ORDERING: Final = frozenset(
    f"{kind}_{operator}" for kind in ("array", "record", "citext") for operator in ("lt", "le", "gt", "ge")
) | {"text_larger", "text_smaller", "bpchar_larger", "bpchar_smaller", "bttextcmp", "bpcharcmp", "width_bucket_array"}
"""Sources of other functions whose result depends on the order of texts."""


class _Collation(NamedTuple):
    """A text's collation. `strength` 0: the default one, 1: that of a column, 2: that of a COLLATE clause."""

    strength: int = 0
    names: frozenset[str] = frozenset()
    """The names of the collations. More than one means a conflict."""


_DEFAULT: Final = _Collation()
COLLATION_FOR: Final = 3162
"""pg_collation_for("any"), which is given the answer."""


def ordered(bound: Any, shared: Shared) -> Any:
    """Rewrite a bound tree so that texts sort by their collations. Raises: 42P21, 42P22, 0A000."""
    if not shared.by_language:
        return bound
    ordering = _Ordering(bound, shared)
    made = ordering.apply(bound)
    return replace(made, outputs=tuple(map(ordering.output, made.outputs))) if type(made) is tree.Query else made


class _Ordering:
    """The texts of one tree, and their collations."""

    def __init__(self, bound: Any, shared: Shared) -> None:
        self._known = {column: _Collation(1, frozenset({name})) for column, name in shared.collations.items()}
        self._shared = shared
        self._sources: dict[ColumnId, tuple[Expression | ColumnId, ...]] = {}
        """The sources of the values of each subquery column."""
        for node in nodes(bound):
            for column, sources in _made(node):
                self._sources[column] = tuple(sources)

    def apply(self, value: Any) -> Any:
        """Rewrite any part of the tree to use sort keys where order decides."""
        if type(value) is tuple:
            items = tuple([self.apply(item) for item in value])
            return items if any(a is not b for a, b in zip(items, value, strict=True)) else value
        names = field_names(type(value))
        if names is None:
            return value
        if type(value) is tree.Collated:
            return self.apply(value.arg)
        change = self._change(value)
        updates = {}
        for name in names:
            before = getattr(value, name)
            after = self.apply(before)
            if after is not before:
                updates[name] = after
        made = replace(value, **updates) if updates else value
        return made if change is None else change(made)

    def _change(self, node: Any) -> Any:
        """The rewrite of a node whose result depends on a collation's order or equality."""
        self._check_conflicts(node)
        changed = change_of(node, self._nondeterministic, self._shared.new_column)
        if changed is not None:
            return changed
        match node:
            case tree.Call(proc=proc, args=args) if proc >= FIRST_USER_OID:
                names = [name for name in _merged(map(self._of, args)).names if locale_of(name) is not None]
                if len(names) == 1:
                    return lambda call: replace(call, collation=names[0])
            case tree.Call(proc=proc, args=(text,)) if proc == COLLATION_FOR:
                answer = tree.Const(self._name_of(text), oids.TEXT)
                return lambda call: replace(call, args=(answer,))
            case tree.SortKey(expression=expression):
                locale = self._locale((expression,))
                if locale is not None:
                    _check_text(expression)
                    return lambda key: replace(key, expression=tree.CollationKey(key.expression, locale))
            case tree.Call(proc=proc, args=args) if proc in _OF_KEYS:
                locale = self._locale(args)
                if locale is not None:
                    return lambda call: _compared(call, locale)
            case tree.RowCompare(left=left, right=right):
                locales = [self._locale(pair) for pair in zip(left, right, strict=True)]
                if any(locales):
                    return lambda compared: _rows_compared(compared, locales)
            case tree.Call(args=args) if _decides(node) and self._locale(args) is not None:
                raise unsupported(f"{node.name} of texts in the order of a language")
            case tree.ScalarArrayOp(proc=proc, left=left, array=array) if proc in _OF_KEYS:
                locale = self._locale((left, array))
                if locale is not None:
                    return lambda op: replace(
                        op, proc=_OF_KEYS[proc], left=key(op.left, locale), array=key(op.array, locale)
                    )
            case tree.MinMax(args=args):
                locale = self._locale(args)
                return None if locale is None else lambda picked: replace(picked, locale=locale)
            case tree.AggregateCall(name="min" | "max", args=args):
                locale = self._locale(args)
                if locale is not None:
                    return lambda call: replace(call, args=(*call.args, tree.CollationKey(call.args[0], locale)))
            case tree.AggregateCall(name=name, order_by=order) if _picks(node):
                if self._locale(key.expression for key in order) is not None:
                    raise unsupported(f"{name} of texts in the order of a language")
        return None

    def _check_conflicts(self, node: Any) -> None:
        """Raises: 42P21 where two COLLATE clauses meet, or a set operation compares texts of two collations."""
        if isinstance(node, _MERGING):
            found = _merged(self._of(argument) for argument in _arguments(node) if collatable(argument.type))
            if found.strength == 2 and len(found.names) > 1:
                raise self._mismatch(found)
        elif isinstance(node, tree.SetOperation) and not (node.all and node.op == "union"):
            for column, type_oid in zip(node.columns, node.types, strict=True):
                found = self._of_column(column)
                if collatable(type_oid) and len(found.names - {"default"}) > 1 and any(map(locale_of, found.names)):
                    raise self._mismatch(found)

    def _mismatch(self, found: _Collation) -> QueryError:
        one, other = sorted(collation_label(self._shared.catalog, name) for name in found.names)[:2]
        kind = "explicit" if found.strength == 2 else "implicit"
        return QueryError(f'collation mismatch between {kind} collations "{one}" and "{other}"', "42P21")

    def output(self, column: tree.OutputColumn) -> tree.OutputColumn:
        """A column of the result, with its collation."""
        names = self._of_column(column.column).names - {"default"}
        return replace(column, collation=next(iter(names), "") if len(names) < 2 else None) if names else column

    def _nondeterministic(self, texts: Iterable[Expression]) -> str | None:
        """The language, if texts may be equal by it whose characters differ. Raises: 42P21, 42P22."""
        known = tuple(texts)
        return self._locale(known) if any(map(is_nondeterministic, _merged(map(self._of, known)).names)) else None

    def _locale(self, texts: Iterable[Expression]) -> str | None:
        """The language that decides the order of texts; None for byte order. Raises: 42P21, 42P22."""
        found = _merged(map(self._of, texts))
        locales = {name: locale_of(name) for name in found.names}
        if len(locales) < 2 or not any(locales.values()):
            return next(iter(locales.values()), None)
        if found.strength == 2:
            raise self._mismatch(found)
        raise QueryError(
            "could not determine which collation to use for string comparison",
            "42P22",
            hint="Use the COLLATE clause to set the collation explicitly.",
        )

    def _name_of(self, text: Expression) -> str | None:
        """A text's collation as SQL. Raises: 42804 where its type has none."""
        if text.type == oids.UNKNOWN:
            return None
        if not collatable(text.type):
            shown = format_type(text.type, None)
            raise QueryError(f"collations are not supported by type {shown}", "42804")
        self._locale((text,))
        own = "C" if text.type == oids.NAME else "default"
        return quote_identifier(collation_label(self._shared.catalog, next(iter(self._of(text).names), own)))

    def _of(self, expression: Expression | ColumnId) -> _Collation:
        match expression:
            case int():
                return self._of_column(expression)
            case tree.ColumnRef(column=column):
                return self._of_column(column)
            case tree.Collated(collation=name):
                return _Collation(2, frozenset({name}))
            case tree.Param(type=type_oid) if self._shared.input_collation and collatable(type_oid):
                return _Collation(1, frozenset({self._shared.input_collation}))
            case tree.FieldSelect() if name := self._shared.field_collation(expression):
                return _Collation(1, frozenset({name}))
            case tree.Subquery(kind="scalar" | "array", query=query):
                return self._of_column(query.outputs[0].column)
            case tree.Subquery():
                return _DEFAULT
        if not (collatable(expression.type) or expression.type == oids.RECORD or is_row_type(expression.type)):
            return _DEFAULT
        return _merged(map(self._of, _arguments(expression)))

    def _of_column(self, column: ColumnId) -> _Collation:
        known = self._known.get(column)
        if known is None:
            self._known[column] = _DEFAULT  # meanwhile: a recursive query refers to itself
            found = _merged(map(self._of, self._sources.get(column, ())))
            known = self._known[column] = _Collation(min(found.strength, 1), found.names)
        return known


def _made(node: Any) -> Iterator[tuple[ColumnId, Iterable[Any]]]:
    """The columns that a relation makes from others, each with where its values come from."""
    match node:
        case tree.Project(outputs=pairs) | tree.ProjectSet(outputs=pairs) | tree.CteScan(columns=pairs):
            yield from ((column, (source,)) for column, source in pairs)
        case tree.Window(calls=calls):
            yield from ((column, (call,)) for column, call in calls)
        case tree.Aggregate(keys=keys, calls=calls):
            yield from ((column, (source,)) for column, source in (*keys, *calls))
        case tree.Values(columns=columns, rows=rows):
            yield from zip(columns, zip(*rows, strict=True), strict=False)
        case tree.FunctionScan(functions=functions, columns=groups):
            yield from ((column, (f,)) for f, group in zip(functions, groups, strict=True) for column in group)
        case tree.SetOperation(columns=columns, left_columns=left, right_columns=right):
            yield from zip(columns, zip(left, right, strict=True), strict=True)


def _arguments(value: Any) -> Iterator[Expression]:
    """The expressions right below one."""
    if isinstance(value, tree.AggregateCall | tree.WindowCall):
        yield from value.args
        return
    for name in field_names(type(value)) or ():
        if name != "subject":  # the conditions of its CASE have it too
            yield from _within(getattr(value, name))


def _within(value: Any) -> Iterator[Expression]:
    if type(value) is tuple:
        for item in value:
            yield from _within(item)
    elif type(value) in _EXPRESSIONS:
        yield value


def _merged(collations: Iterable[_Collation]) -> _Collation:
    best = _DEFAULT
    for one in collations:
        if one.strength > best.strength:
            best = one
        elif one.strength == best.strength:
            best = _Collation(best.strength, best.names | one.names)
    return best


def _decides(call: tree.Call) -> bool:
    row = pgdata.proc_by_oid(call.proc)
    return row is not None and row.prosrc in _ORDERING


def _picks(call: tree.AggregateCall) -> bool:
    """Whether the result is one of the values in its order, such as that of percentile_disc."""
    row = pgdata.aggregates().get(call.proc)
    return row is not None and row.aggkind != "n"


def _check_text(expression: Expression) -> None:
    if expression.type not in _TEXTS:
        raise unsupported("ORDER BY of arrays and rows with texts in the order of a language")


def _compared(call: tree.Call, locale: str) -> tree.Call:
    proc = _OF_KEYS[call.proc]
    row = pgdata.proc_by_oid(proc)
    assert row is not None, "PostgreSQL has it"
    return replace(call, proc=proc, args=tuple(tree.CollationKey(arg, locale) for arg in call.args), name=row.proname)


def _rows_compared(compared: tree.RowCompare, locales: list[str | None]) -> tree.RowCompare:
    def keys(texts: tuple[Expression, ...]) -> tuple[Expression, ...]:
        return tuple(t if at is None else tree.CollationKey(t, at) for t, at in zip(texts, locales, strict=True))

    procs = tuple(p if at is None else (_LESS, _EQUAL) for p, at in zip(compared.procs, locales, strict=True))
    return replace(compared, left=keys(compared.left), right=keys(compared.right), procs=procs)
