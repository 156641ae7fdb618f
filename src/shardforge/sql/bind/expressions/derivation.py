"""Which collation an expression has. It comes from columns and COLLATE, through expressions and subqueries. PURE.

Source: PostgreSQL 15, src/backend/parser/parse_collate.c.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bind import tree
from shardforge.sql.bind.scope import Shared
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.walk import EXPRESSIONS, branches, references
from shardforge.sql.catalog.collations import collatable, former_order_of, is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import fields_of
from shardforge.sql.catalog.object_names import collation_label
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.sharing.libraries import older_orders
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import unrecorded
from shardforge.sql.types.collation.values import innermost, key_type
from shardforge.sql.types.registry import format_type, is_row_type

_EXPRESSIONS: Final = frozenset(EXPRESSIONS)
_MERGING: Final = (tree.Call, tree.AggregateCall, tree.ScalarArrayOp, tree.Case, tree.Coalesce, tree.ArrayExpr)
"""Expressions whose arguments must agree on one collation."""


class _Strength(IntEnum):
    """Where a collation comes from. The stronger one wins."""

    DEFAULT = 0
    CATALOG = 1
    COLUMN = 2
    CLAUSE = 3


class _Collation(NamedTuple):
    """A text's collation. More than one name means a conflict."""

    strength: _Strength = _Strength.DEFAULT
    names: frozenset[str] = frozenset()


_DEFAULT: Final = _Collation()
_OF_CATALOG: Final = _Collation(_Strength.CATALOG, frozenset({"C"}))
"""The collation of the type `name`, and of the texts in catalog tables."""


def _implicit(name: str) -> _Collation:
    return _Collation(_Strength.COLUMN, frozenset({name})) if name else _DEFAULT


class Derivation:
    """The collations of the texts among the nodes of one tree."""

    def __init__(self, nodes: Iterable[Any], shared: Shared, default: str | None) -> None:
        """`default` is as `Table.text_order`."""
        self.default = default
        self._shared = shared
        self._known = {column: _implicit(name) for column, name in shared.collations.items()}
        self._sources: dict[ColumnId, tuple[Expression | ColumnId, ...]] = {}
        """The sources of the values of each subquery column."""
        self._older: dict[tuple[ColumnId, str], str] = {}
        """The recorded order for a column and a nondeterministic order, where its index has an older library."""
        merged: set[int] = set()
        for node in nodes:
            if type(node) is tree.Scan:
                for attnum, order in older_orders(node.table):
                    self._older.update({(one, unrecorded(order)): order for one, own in node.columns if own == attnum})
            if type(node) is tree.Merge:
                merged.add(node.merged.name)
            elif type(node) is tree.CteScan and node.name in merged:
                continue  # the changes of a MERGE read its rows under the ids that they had before
            elif type(node) is tree.VirtualScan:
                self._known.update((column, _OF_CATALOG) for column, _ in node.columns)
            elif type(node) not in _EXPRESSIONS:
                for column, (first, *others) in _made(node):
                    if getattr(first, "column", first) != column:  # else the relation only passes it on
                        self._sources[column] = first, *others

    def order(self, values: Iterable[Expression]) -> str:
        """The order in which values are compared; "" if their type's own will do. Raises: 42P21, 42P22."""
        texts = [value for value in values if key_type(value.type)]
        return self._as_indexed(self._order(_merged(map(self._of, texts))), texts) if texts else ""

    def nondeterministic(self, values: Iterable[Expression]) -> str | None:
        """Their order, if texts may be equal in it whose characters differ. Raises: 42P21, 42P22."""
        texts = list(values)
        found = _merged(map(self._of, texts))
        return self._as_indexed(self._order(found), texts) if any(map(is_nondeterministic, found.names)) else None

    def _as_indexed(self, order: str, texts: list[Expression]) -> str:
        """The order by the library of an older index, if the texts come from its column."""
        if not self._older:
            return order
        waiting = sorted(references(texts))
        seen: set[ColumnId] = set()
        while waiting:
            column = waiting.pop()
            if (column, order) in self._older:
                return self._older[column, order]
            if column not in seen:
                seen.add(column)
                for source in self._sources.get(column, ()):
                    waiting += [source] if isinstance(source, int) else sorted(references(source))
        return order

    def field_orders(self, rows: Iterable[Expression]) -> tuple[str, ...]:
        """The order of each field of rows that are compared; none if their fields are not known."""
        known = filter(None, map(self._fields, rows))
        return tuple(self._order(_merged(field)) for field in zip(*known, strict=False))

    def of_arguments(self, arguments: Iterable[Expression]) -> str:
        """The collation that a function gets from its arguments; "" if it has the default order, or is in doubt."""
        names = _merged(map(self._of, arguments)).names
        others = [name for name in names if self._order_of(name) != self._order_of("")]
        return others[0] if len(others) == 1 else ""

    def of_output(self, column: tree.OutputColumn) -> str | None:
        """The collation of a result's column, where that is not its type's; None if its sources have several."""
        found = self._of_column(column.column) if collatable(column.type) else _DEFAULT
        if found.strength is _Strength.CATALOG and (innermost(column.type) == oids.NAME or not self.default):
            return ""
        return next(iter(found.names), "") if len(found.names) < 2 else None

    def name_of(self, text: Expression) -> str | None:
        """A text's collation as SQL. Raises: 42804 where its type has none."""
        if text.type == oids.UNKNOWN:
            return None
        if not collatable(text.type):
            raise QueryError(f"collations are not supported by type {format_type(text.type, None)}", "42804")
        self.order((text,))
        return quote_identifier(collation_label(self._shared.catalog, next(iter(self._of(text).names), "default")))

    def check_conflicts(self, node: Any) -> None:
        """Raises: 42P21 where two COLLATE clauses meet, or a set operation compares texts of two collations."""
        if isinstance(node, _MERGING):
            found = _merged(self._of(argument) for argument in _arguments(node) if collatable(argument.type))
            if found.strength is _Strength.CLAUSE and len(found.names) > 1:
                raise self._mismatch(found)
        elif isinstance(node, tree.SetOperation) and not (node.all and node.op == "union"):
            for column, type_oid in zip(node.columns, node.types, strict=True):
                found = self._of_column(column)
                if collatable(type_oid) and len(found.names) > 1 and any(map(self._order_of, found.names)):
                    raise self._mismatch(found)

    def _mismatch(self, found: _Collation) -> QueryError:
        one, other = sorted(collation_label(self._shared.catalog, name) for name in found.names)[:2]
        kind = "explicit" if found.strength is _Strength.CLAUSE else "implicit"
        return QueryError(f'collation mismatch between {kind} collations "{one}" and "{other}"', "42P21")

    def _order_of(self, name: str) -> str:
        return former_order_of(name) if self.default is None else order_of(name, self.default)

    def _order(self, found: _Collation) -> str:
        orders = [self._order_of(name) for name in found.names or ("",)]
        if len(orders) < 2 or not any(orders):
            return orders[0]
        if found.strength is _Strength.CLAUSE:
            raise self._mismatch(found)
        raise QueryError(
            "could not determine which collation to use for string comparison",
            "42P22",
            hint="Use the COLLATE clause to set the collation explicitly.",
        )

    def _of(self, expression: Expression | ColumnId) -> _Collation:
        if isinstance(expression, int):
            return self._of_column(expression)
        if not (collatable(expression.type) or key_type(expression.type) in (oids.RECORD, oids.RECORD_ARRAY)):
            return _DEFAULT
        found = self._given(expression)
        return _OF_CATALOG if not found.names and innermost(expression.type) == oids.NAME else found

    def _given(self, expression: Expression) -> _Collation:
        shared = self._shared
        match expression:
            case tree.ColumnRef(column=column):
                return self._of_column(column)
            case tree.Collated(collation=name, explicit=explicit):
                return _Collation(_Strength.CLAUSE, frozenset({name})) if explicit else _implicit(name)
            case tree.Param(type=type_oid) if collatable(type_oid):
                return _implicit(shared.input_collation)
            case tree.DomainCast(collation=name) if name:
                return _merged((_implicit(name), _explicit(self._of(expression.arg))))
            case tree.FieldSelect(arg=row, offset=offset) if offset < len(fields := self._fields(row)):
                return fields[offset]
            case tree.Subquery(query=query):
                return self._of_column(query.outputs[0].column)
        return _merged(map(self._of, _arguments(expression)))

    def _of_column(self, column: ColumnId) -> _Collation:
        known = self._known.get(column)
        if known is None:
            self._known[column] = _DEFAULT  # meanwhile: a recursive query refers to itself
            strength, names = _merged(map(self._of, self._sources.get(column, ())))
            names -= {"default"}
            known = self._known[column] = _Collation(min(strength, _Strength.COLUMN), names) if names else _DEFAULT
        return known

    def _fields(self, row: Expression) -> list[_Collation]:
        """The collation of each field of a row, or of the rows in an array; none if they are not known."""
        catalog, inner = self._shared.catalog, innermost(row.type)
        named = catalog.row_type(inner) if is_row_type(inner) and catalog is not None else None
        if named is not None:
            return [_implicit(one.collation or "C" * (one.type_oid == oids.NAME)) for one in fields_of(named)]
        source: Expression | ColumnId | None = row
        while isinstance(source, tree.ColumnRef | int):
            source = next(iter(self._sources.get(source if isinstance(source, int) else source.column, ())), None)
        return [self._of(field) for field in source.args] if isinstance(source, tree.RowExpr) else []


def _explicit(found: _Collation) -> _Collation:
    return found if found.strength is _Strength.CLAUSE else _DEFAULT


def _made(node: Any) -> Iterator[tuple[ColumnId, Iterable[Any]]]:
    """The columns that a relation makes from others, each with where its values come from."""
    match node:
        case tree.Project(outputs=pairs) | tree.ProjectSet(outputs=pairs) | tree.CteScan(columns=pairs):
            yield from ((column, (one,)) for column, one in pairs)
        case tree.Window(calls=calls):
            yield from ((column, (call,)) for column, call in calls)
        case tree.Aggregate(keys=keys, calls=calls):
            yield from ((column, (source,)) for column, source in (*keys, *calls))
        case tree.Values(columns=columns, rows=rows):
            yield from zip(columns, zip(*rows, strict=True), strict=False)
        case tree.FunctionScan(functions=functions, columns=groups):
            for call, group in zip(functions, groups, strict=True):
                for at, column in enumerate(group):
                    yield column, (tree.FieldSelect(call, at, oids.TEXT) if is_row_type(call.type) else call,)
        case tree.Insert() | tree.Update() | tree.Delete():
            returned = zip(node.returning or (), node.returning_expressions, strict=False)
            yield from ((output.column, (value,)) for output, value in returned)
        case tree.SetOperation(columns=columns, left_columns=left, right_columns=right):
            yield from zip(columns, zip(left, right, strict=True), strict=True)


def _arguments(value: Any) -> Iterator[Expression]:
    """The expressions right below one."""
    if isinstance(value, tree.AggregateCall | tree.WindowCall):
        yield from value.args
        return
    kind: Any = type(value)
    for name in branches(kind) or ():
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
