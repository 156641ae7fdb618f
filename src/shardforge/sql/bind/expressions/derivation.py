"""Derives collations, propagating them from columns and COLLATE through expressions and subqueries. PURE.

A row has no collation, but each of its fields has one. Field collations propagate with the row in the same way.

`collation.ordered` creates a `Derivation` for a bound tree, and asks it for the order of each comparison. An order
identifies how strings are compared, and "" means bytewise. An index records the order that it was built with, which can
come from an older version of the collation library. Comparisons of its column then use that recorded order.

Source: PostgreSQL 15, src/backend/parser/parse_collate.c.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from enum import IntEnum
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.bind.expressions.declared_domains import Domains
from shardforge.sql.bind.expressions.polymorphic import TYPES as POLYMORPHIC
from shardforge.sql.bind.expressions.sources import computed_columns
from shardforge.sql.bind.inheritance import attnums_by_name
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.walk import EXPRESSIONS, branches, references
from shardforge.sql.catalog.collations import collatable, former_order_of, has_ascii_letters, order_of, own_oid
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, fields_of
from shardforge.sql.catalog.object_names import collation_label, collation_name
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.routines import outputs
from shardforge.sql.catalog.sharing.libraries import older_orders
from shardforge.sql.catalog.sharing.semantics import Letters
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import is_deterministic, unrecorded
from shardforge.sql.types.collation.values import Order, innermost, key_type
from shardforge.sql.types.registry import format_type

_EXPRESSIONS: Final = frozenset(EXPRESSIONS)
_MERGING: Final = (
    tree.Call,
    tree.AggregateCall,
    tree.ScalarArrayOp,
    tree.ArrayTest,
    tree.Case,
    tree.Coalesce,
    tree.ArrayExpr,
)
"""Expressions whose arguments must agree on one collation."""
_CTYPES_SINCE: Final = 7  # the first database revision for which `Derivation.knows_ctypes` is true
_ROWS: Final = (oids.RECORD, oids.RECORD_ARRAY)


class _Strength(IntEnum):
    """The origin of a collation. The stronger one wins."""

    DEFAULT = 0
    CATALOG = 1
    COLUMN = 2
    CLAUSE = 3


class _Collation(NamedTuple):
    """The collation of a string, or of each field of a row. More than one name means a conflict."""

    strength: _Strength = _Strength.DEFAULT
    names: tuple[str, ...] = ()
    fields: tuple[_Collation, ...] = ()

    def passed_on(self) -> _Collation:
        """The collation of a column or field that holds this value. An explicit COLLATE becomes implicit there."""
        if self.strength is not _Strength.CLAUSE:
            return self
        names = tuple(name for name in self.names if name != "default")
        return _Collation(_Strength.COLUMN, names) if names else _DEFAULT


_DEFAULT: Final = _Collation()
_CATALOG_COLLATION: Final = _Collation(_Strength.CATALOG, ("C",))
"""The collation of the type `name`, and of strings in catalog tables."""


def _implicit(name: str) -> _Collation:
    return _DEFAULT if name in ("", "default") else _Collation(_Strength.COLUMN, (name,))


class Derivation:
    """Derives the collations of the string expressions in one tree."""

    def __init__(
        self, nodes: Iterable[Any], shared: Shared, default: str | None, letters: Letters, *, stored: bool = False
    ) -> None:
        """`default` is the default order, as in `Table.text_order`.

        `stored` is set for an expression of a table, such as an index key, whose results are stored.
        """
        self.default = default
        self.letters = letters
        self.stored = stored
        catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
        self.knows_ctypes = catalog is None or catalog.database.revision >= _CTYPES_SINCE
        """Whether COLLATE "C" has its own character classes, and ILIKE follows Turkish case rules in definitions."""
        self._shared = shared
        self._known = {column: _implicit(name) for column, name in shared.collations.items()}
        self._sources: dict[ColumnId, tuple[Expression | ColumnId, ...]] = {}
        """The sources of the values of each subquery column."""
        self._inline: set[ColumnId] = set()
        """Columns that represent part of an expression, such as an aggregate. A COLLATE inside them stays explicit."""
        self._row_types: dict[int, _Collation] = {}
        self._older_orders: dict[tuple[ColumnId, str], str] = {}
        """Maps (column, nondeterministic order) to the variant that its index was built with under an older library."""
        self._spread: list[tree.Scan] = []
        """Scans of partitioned tables whose partitions are not in `_older_orders` yet.

        The partitions are examined only when a comparison has a nondeterministic collation.
        """
        self._nodes = list(nodes)
        self._domains: Domains | None = None
        merged: set[int] = set()
        for node in each(self._nodes):
            if type(node) is tree.Scan:
                self._record_older_orders(node, node.table)
                self._spread += [node] if node.spread else []
            if type(node) is tree.Merge:
                merged.add(node.merged.name)
            elif type(node) is tree.CteScan and node.name in merged:
                continue  # the actions of a MERGE read its rows under their original ids
            elif type(node) is tree.VirtualScan:
                self._known.update((column, _CATALOG_COLLATION) for column, _ in node.columns)
            elif type(node) not in _EXPRESSIONS:
                self._note_columns(node)

    def _record_older_orders(self, scan: tree.Scan, table: Table) -> None:
        """Add to `_older_orders` the orders that `table` recorded under an older collation library.

        `table` is the scan's table or one of its partitions.
        """
        for attnum, order in older_orders(table):
            attnums = attnums_by_name(scan.table, table) if scan.spread else {attnum: attnum}
            columns = [one for one, scan_attnum in scan.columns if attnums.get(scan_attnum) == attnum]
            self._older_orders.update({(one, unrecorded(order)): order for one in columns})

    def _note_partitions(self) -> None:
        while self._spread:
            scan = self._spread.pop()
            pending = list(scan.table.partitions)
            while pending:
                if (partition := self._shared.catalog.table_by_id(pending.pop())) is not None:
                    self._record_older_orders(scan, partition)
                    pending += partition.partitions

    def _note_columns(self, relation: Any) -> None:
        for column, (first, *others) in computed_columns(relation):
            if getattr(first, "column", first) != column:  # else the relation only passes it through
                self._sources[column] = first, *others
                if isinstance(relation, tree.Aggregate | tree.Window):
                    self._inline.add(column)

    # ---- orders ----------------------------------------------------------------------------------

    def order(self, values: Iterable[Expression]) -> Order:
        """The order in which to compare these values; "" for their type's native order. Raises: 42P21, 42P22."""
        texts = [value for value in values if key_type(value.type)]
        return self._order(_merged(map(self._of, texts)), texts) if texts else ""

    def equality(self, values: Iterable[Expression]) -> Order:
        """The order whose sort keys define equality for these values; "" if bytewise. Raises: 42P21, 42P22."""
        texts = [value for value in values if key_type(value.type)]
        return self._equality(_merged(map(self._of, texts)), texts)

    def _order(self, found: _Collation, texts: Sequence[Expression]) -> Order:
        if found.fields:
            return _row_order(self._order(field, texts) for field in found.fields)
        if self._is_conflicting(found):
            if found.strength is _Strength.CLAUSE:
                raise self._mismatch(found)
            raise QueryError(
                "could not determine which collation to use for string comparison",
                "42P22",
                hint="Use the COLLATE clause to set the collation explicitly.",
            )
        return self._as_indexed(self._order_of(next(iter(found.names), "")), texts)

    def _equality(self, found: _Collation, texts: Sequence[Expression]) -> Order:
        if found.fields:
            return _row_order(self._equality(field, texts) for field in found.fields)
        return "" if all(is_deterministic(order_of(name)) for name in found.names) else self._order(found, texts)

    def _order_of(self, name: str) -> str:
        return former_order_of(name) if self.default is None else order_of(name, self.default)

    def _is_conflicting(self, found: _Collation) -> bool:
        """Whether collations conflict. Unlike in PostgreSQL, they do not if they all sort bytewise."""
        return len(found.names) > 1 and any(map(self._order_of, found.names))

    def _as_indexed(self, order: str, texts: Sequence[Expression]) -> str:
        """Return `order`, or its variant from an older library if the strings' column was indexed with that variant."""
        if self._spread and order and not is_deterministic(order):
            self._note_partitions()
        if not self._older_orders:
            return order
        pending = sorted(references(texts))
        seen: set[ColumnId] = set()
        while pending:
            column = pending.pop()
            if (column, order) in self._older_orders:
                return self._older_orders[column, order]
            if column not in seen:
                seen.add(column)
                for source in self._sources.get(column, ()):
                    pending += [source] if isinstance(source, int) else sorted(references(source))
        return order

    # ---- names -----------------------------------------------------------------------------------

    def of_arguments(self, arguments: Iterable[Expression]) -> str:
        """The collation that a function derives from its arguments; "" if indeterminate or the same as the default."""
        found = _merged(map(self._of, arguments))
        if found.strength is _Strength.CLAUSE:
            return next(iter(found.passed_on().names), "")
        others = [name for name in found.names if self._differs_from_default(name)]
        if not others and self.knows_ctypes:
            return next((name for name in found.names if has_ascii_letters(name)), "")
        return others[0] if len(others) == 1 else ""

    def _differs_from_default(self, name: str) -> bool:
        has_more_letters = self.letters.ascii_collation and not has_ascii_letters(name)
        return has_more_letters or self._order_of(name) != self._order_of("")

    def is_ascii(self, arguments: Iterable[Expression]) -> bool:
        """Whether the collation derived from these arguments treats only ASCII characters as letters."""
        name = self.of_arguments(arguments)
        return self.knows_ctypes and has_ascii_letters(name) if name else self.letters.ascii_collation

    def of_output(self, column: tree.OutputColumn) -> str | None:
        """A result column's collation: "" if it is that of its type, None if its sources conflict."""
        found = self._of_column(column.column) if collatable(column.type) else _DEFAULT
        if found.strength is _Strength.CATALOG and (innermost(column.type) == oids.NAME or not self.default):
            return ""
        return next(iter(found.names), "") if len(found.names) < 2 else None

    def of_fields(self, row: Expression) -> tuple[str, ...]:
        """The collation of each field of a row. Empty if all fields have their type's collation."""
        fields = self._of(row).fields
        names = tuple(one.names[0] if one.strength is _Strength.COLUMN and not one.names[1:] else "" for one in fields)
        return names if any(names) else ()

    def name_of(self, text: Expression) -> str | None:
        """The SQL name of a string's collation, or None. Raises: 42804 if its type is not collatable."""
        if text.type == oids.UNKNOWN and not _has_explicit_collate(text):
            return None
        if not _may_be_text(text):
            raise QueryError(f"collations are not supported by type {format_type(text.type, None)}", "42804")
        name, *others = self._of(text).names or ("default",)
        if others:
            return None
        shared = self._shared
        return collation_name(shared.catalog, name, shared.session_path) if own_oid(name) else quote_identifier(name)

    def _label(self, name: str) -> str:
        return collation_label(self._shared.catalog, name)

    # ---- conflicts -------------------------------------------------------------------------------

    def check_conflicts(self, node: Any) -> None:
        """Raises: 42P21 if COLLATE clauses conflict, or if a sort or set operation has an indeterminate collation."""
        if isinstance(node, _MERGING):
            found = _merged(self._of(argument) for argument in _arguments(node) if _may_be_text(argument))
            if found.strength is _Strength.CLAUSE and len(found.names) > 1:
                raise self._mismatch(found)
        elif isinstance(node, tree.SortKey):
            written = self._as_written(node.expression)
            if not isinstance(written, tree.ColumnRef | int) and self._is_conflicting(self._of(written)):
                raise self._mismatch(self._of(written))
        elif isinstance(node, tree.SetOperation) and not (node.all and node.op == "union"):
            for column in node.columns:
                if self._is_conflicting(found := self._of_sources(column)):
                    raise self._mismatch(found)
        elif isinstance(node, tree.Cte) and node.recursive is not None:
            self._check_recursion(node)

    def _check_recursion(self, cte: tree.Cte) -> None:
        for number, (first, later) in enumerate(zip(cte.columns, cte.step_columns, strict=True), 1):
            base, step = self._of_column(first), self._of(self._as_written(later))
            if base.strength is _Strength.COLUMN and step.strength >= base.strength and step.names != base.names:
                overall = next((name for name in step.names if name not in base.names), "default")
                raise QueryError(
                    f'recursive query "{cte.label}" column {number} has collation "{self._label(base.names[0])}"'
                    f' in non-recursive term but collation "{self._label(overall)}" overall',
                    "42P21",
                    hint="Use the COLLATE clause to set the collation of the non-recursive term.",
                )

    def _mismatch(self, found: _Collation) -> QueryError:
        one, other = map(self._label, found.names[:2])
        kind = "explicit" if found.strength is _Strength.CLAUSE else "implicit"
        return QueryError(f'collation mismatch between {kind} collations "{one}" and "{other}"', "42P21")

    # ---- derivation ------------------------------------------------------------------------------

    def _of(self, value: Expression | ColumnId) -> _Collation:
        if isinstance(value, int):
            return self._of_column(value)
        if value.type in RECORD_OIDS:
            return self._of_row_type(value.type & ~1)
        if value.type == oids.INTERNAL:  # any kind of value: a user aggregate's input, or a function's field
            return self._derive(value)
        if value.type in _ROWS:
            return _Collation(fields=self._derive(value).fields)
        if not _may_be_text(value):
            return _DEFAULT
        found = self._derive(value)
        if found.names:
            return found._replace(fields=()) if found.fields else found
        return _CATALOG_COLLATION if innermost(value.type) == oids.NAME else _DEFAULT

    def _derive(self, expression: Expression) -> _Collation:
        match expression:
            case tree.ColumnRef(column=column):
                return self._of_column(column)
            case tree.Collated(collation=name, explicit=explicit):
                return _Collation(_Strength.CLAUSE, (name,)) if explicit else _implicit(name)
            case tree.Param(index=index, type=oids.RECORD):
                return _Collation(fields=tuple(map(_implicit, self._shared.record_collations(index))))
            case tree.Param(type=type_oid) if collatable(type_oid):
                return _implicit(self._shared.input_collation)
            case tree.DomainCast(collation=name) | tree.ArrayCast(element=tree.DomainCast(collation=name)) if name:
                return self._of(expression.arg) if _has_explicit_collate(expression.arg) else _implicit(name)
            case tree.RowExpr(args=fields):
                return _Collation(fields=tuple(self._of(field).passed_on() for field in fields))
            case tree.FieldSelect(arg=row, offset=offset):
                if isinstance(row, tree.Call) and row.proc >= FIRST_USER_OID and expression.type != oids.INTERNAL:
                    if name := self._of_domain(expression):
                        return _implicit(name)
                    row = replace(row, args=())  # OUT parameters get the arguments' collation only in FROM
                fields_of_row = self._of(row).fields
                return fields_of_row[offset] if offset < len(fields_of_row) else _DEFAULT
            case tree.Subquery(query=query):
                return self._of_column(query.outputs[0].column)
            case tree.Call(proc=proc) if proc >= FIRST_USER_OID:
                return self._of_routine(expression)
        return _merged(map(self._of, _arguments(expression)))

    def _of_domain(self, value: Expression) -> str:
        catalog: CatalogSnapshot | None = self._shared.catalog  # stored text can be bound without a catalog
        if catalog is None or not collatable(value.type):
            return ""
        if self._domains is None:
            self._domains = Domains(Scope(self._shared))
            self._domains.note(self._nodes)
        return self._domains.collation_of(value)

    def _of_routine(self, call: tree.Call) -> _Collation:
        """The collation of a user-defined function's result.

        An OUT parameter gets the collation of the arguments only if it is polymorphic.
        """
        shared, given = self._shared, _merged(map(self._of, call.args))
        routine = shared.routine(call.proc)
        if routine is None:
            return given
        if call.type == oids.RECORD and routine.result_type == oids.RECORD:
            fields = (
                given.passed_on() if one.type_oid in POLYMORPHIC else self._declared(one.type_oid, "", one.domain)
                for one in outputs(routine)
            )
            return _Collation(fields=tuple(fields))
        if given.fields or given.names or any(collatable(argument.type) for argument in call.args):
            return given
        return _implicit(shared.domain_collation(routine.result_domain))

    def _of_row_type(self, oid: int) -> _Collation:
        if oid not in self._row_types:
            catalog: CatalogSnapshot | None = self._shared.catalog  # stored text can be bound without a catalog
            row = None if catalog is None else catalog.row_type(oid)
            columns = () if row is None else fields_of(row)
            self._row_types[oid] = _Collation(fields=tuple(self._declared(c.type_oid, c.collation) for c in columns))
        return self._row_types[oid]

    def _declared(self, type_oid: int, name: str, domain: int = 0) -> _Collation:
        """The collation of a field declared with this type, collation name and domain."""
        if type_oid in RECORD_OIDS:
            return self._of_row_type(type_oid & ~1)
        name = name or self._shared.domain_collation(domain)
        return _CATALOG_COLLATION if not name and innermost(type_oid) == oids.NAME else _implicit(name)

    def _of_column(self, column: ColumnId) -> _Collation:
        known = self._known.get(column)
        if known is None:
            self._known[column] = _DEFAULT  # placeholder, since a recursive query refers to itself
            found = self._of_sources(column)
            known = self._known[column] = found if column in self._inline else found.passed_on()
        return known

    def _of_sources(self, column: ColumnId) -> _Collation:
        """The merged collation of a column's sources. COLLATE in one branch of a set operation overrides the other."""
        sources = self._sources.get(column, ())
        if len(sources) > 1:
            sources = tuple(self._as_written(one) if isinstance(one, int) else one for one in sources)
        return _merged(map(self._of, sources))

    def _as_written(self, value: Expression | ColumnId) -> Expression | ColumnId:
        """The select list expression that defines a column. Any other value is returned unchanged."""
        column = value.column if isinstance(value, tree.ColumnRef) else value
        sources = self._sources.get(column, ()) if isinstance(column, int) else ()
        return sources[0] if len(sources) == 1 else value


def _may_be_text(value: Expression) -> bool:
    """Whether a value can have a collation. An untyped literal, as passed to an "any" parameter, can have one too."""
    return value.type == oids.UNKNOWN or collatable(value.type)


def _has_explicit_collate(value: Expression) -> bool:
    """Whether a value has an explicit COLLATE, looking through the casts around it."""
    while isinstance(value, tree.Relabel | tree.LengthCoercion | tree.DomainCast | tree.ArrayCast):
        value = value.arg
    return isinstance(value, tree.Collated) and value.explicit


def _row_order(orders: Iterable[Order]) -> Order:
    found = tuple(orders)
    return found if any(found) else ""


def _arguments(value: Any) -> Iterator[Expression]:
    """The direct subexpressions of an expression."""
    if isinstance(value, tree.AggregateCall | tree.WindowCall):
        yield from value.args
        return
    kind: Any = type(value)
    for name in branches(kind) or ():
        if name != "subject":  # the CASE conditions already contain it
            yield from _nested_expressions(getattr(value, name))


def _nested_expressions(value: Any) -> Iterator[Expression]:
    if type(value) is tuple:
        for item in value:
            yield from _nested_expressions(item)
    elif type(value) in _EXPRESSIONS:
        yield value


def _merged(collations: Iterable[_Collation]) -> _Collation:
    strength, names, fields = _DEFAULT
    for one in collations:
        if one.strength > strength:
            strength, names = one.strength, one.names
        elif one.strength == strength and one.names != names:
            names = tuple(dict.fromkeys(names + one.names))
        if not fields:
            fields = one.fields
        elif one.fields and one.fields is not fields:
            fields = tuple(map(_merged, zip_longest(fields, one.fields, fillvalue=_DEFAULT)))
    return _Collation(strength, names, fields)
