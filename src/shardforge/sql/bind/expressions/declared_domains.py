"""Infers the domain of an expression, for the few functions and statements that need it.

Bound expressions carry only the base type, but `pg_typeof(x)` and the columns of a view must report the domain. So
`Domains` derives it afterwards, by tracing the value back to a column, a cast, a parameter or a function's result.

A domain is identified by its oid, and 0 means none. The oid is even, and the next oid is the domain's array type.

Source: PostgreSQL 15, src/backend/parser/parse_coerce.c (select_common_type, enforce_generic_type_consistency).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.expressions.domain_nulls import EVERYWHERE, NOWHERE, NullPaths
from shardforge.sql.bind.expressions.sources import computed_columns
from shardforge.sql.bind.query.from_items import TableItem, VirtualItem
from shardforge.sql.bind.routines import proc_row
from shardforge.sql.bind.scope import Scope
from shardforge.sql.bind.tree import Call, ColumnId, Const, Expression
from shardforge.sql.bind.typenames import WrittenType, domain_base_type
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, View, fields_of
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.routines import outputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.json.record import POPULATING
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_array, is_row_type

WITH_DOMAINS: Final = "withDomains"
"""Marks a SelectStmt whose output columns must report their domains. Those of a view's query always do."""
_NEEDS_DOMAIN: Final = POPULATING | {"pg_typeof"}
_ELEMENTS: Final = (oids.ANYELEMENT, oids.ANYNONARRAY, oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY)
_ARRAYS: Final = (oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY)


def with_domain_argument(scope: Scope, call: Call) -> Expression:
    """Pass the first argument's domain to a function that needs it, such as pg_typeof.

    Other calls are returned unchanged, as are calls in text that will be stored and bound again.
    """
    if call.name not in _NEEDS_DOMAIN or call.proc >= FIRST_USER_OID:
        return call
    catalog: CatalogSnapshot | None = scope.shared.catalog  # stored text can be bound without a catalog
    domain = 0 if catalog is None or scope.shared.env.keep_conversions else Domains(scope).of(call.args[0])
    if not domain:
        return call
    if call.name in POPULATING:
        return replace(call, args=(*call.args, Const(domain, oids.REGTYPE)))
    evaluated = tree.NullTest(call, negated=True)  # still evaluate the argument: it may fail or have effects
    return tree.Case(((evaluated, Const(domain, oids.REGTYPE)),), None, oids.REGTYPE)


def with_polymorphic_domain(scope: Scope, call: Call) -> Call:
    """Annotate a user-defined function call with the domain of its polymorphic arguments, which its body checks."""
    catalog: CatalogSnapshot | None = scope.shared.catalog  # stored text can be bound without a catalog
    if call.proc < FIRST_USER_OID or catalog is None or scope.shared.env.keep_conversions:
        return call
    domain = Domains(scope).of_element(call)
    return replace(call, domain=domain) if domain else call


def declared_domain(declared: int, element: int) -> int:
    """The domain of a parameter or result of this declared type, where `anyelement` has the domain `element`."""
    return element if declared in _ELEMENTS else _array_over(element) if declared in _ARRAYS else 0


def with_output_domains(scope: Scope, query: tree.Query) -> tree.Query:
    """Annotate a query's output columns with their domains, and give them those domains' typmods."""
    domains, columns = Domains(scope), []
    domains.note(walk.nodes(query.root))
    checked: Domains | None = None
    for column in query.outputs:
        domain = domains.of(column.column)
        base = _base_type(scope.shared.catalog, domain)
        if base is None or base.oid != column.type:
            columns.append(column)
            continue
        if checked is None:
            checked = Domains(scope, checked=True)
            checked.note(walk.nodes(query.root))
        is_checked = checked.of(column.column) == domain
        columns.append(replace(column, domain=domain, typmod=base.typmod, is_checked=is_checked))
    return replace(query, outputs=tuple(columns))


def differ_in_domain(scope: Scope, one: Expression, other: Expression) -> bool:
    """Whether two values differ in their domain, so that their common type is the base type."""
    domains = Domains(scope)
    return domains.of(one) != domains.of(other)


def _base_type(catalog: CatalogSnapshot, domain: int) -> WrittenType | None:
    """A domain's base type. None for no domain, and for an array of a domain over an array (unsupported)."""
    found = catalog.domain_by_id(domain) if domain else None
    if found is None or (domain % 2 and is_array(found.type_oid)):
        return None
    return domain_base_type(catalog, domain, "", array=False)


class DomainCollation(str):
    """The collation that a record's field gets from its domain. The record does not store the domain itself."""

    __slots__ = ()


class Domains:
    """Infers domains in the scope being bound, and in the trees passed to `note`."""

    def __init__(self, scope: Scope, *, checked: bool = False) -> None:
        """With `checked`, a value has a domain only if it has passed the domain's constraints.

        A client's parameter, a column of a column definition list, and an OUT parameter can have a domain without
        having been checked.
        """
        self._scope, self._shared, self._checked = scope, scope.shared, checked
        self._parameters = {} if checked else scope.shared.env.parameter_domains
        self._stored: set[ColumnId] = set()
        """The columns that are read from tables."""
        self._known = {column: 0 if checked else domain for column, domain in scope.shared.listed_domains.items()}
        self._sources: dict[ColumnId, tuple[Any, ...]] = {}

    def note(self, nodes: Iterable[Any]) -> None:
        """Record the origin of each column in a tree."""
        for node in nodes:
            if isinstance(node, tree.Scan | tree.VirtualScan) and node.table is not None:
                shift = isinstance(node, tree.VirtualScan)  # a VirtualScan numbers its columns from 0
                declared = {column.id - shift: column.domain for column in node.table.columns}
                self._known.update((column, declared.get(attnum, 0)) for column, attnum in node.columns)
                self._stored.update(column for column, _ in node.columns)
            elif isinstance(node, tree.Insert | tree.Update | tree.Delete):
                conflict = node.conflict if isinstance(node, tree.Insert) else None
                for row in (node.row,) if conflict is None else (node.row, conflict.existing, conflict.excluded):
                    self._known.update((row[c.id], c.domain) for c in node.table.columns if c.id in row)
                    self._stored.update(row.values())
            for column, (first, *others) in computed_columns(node):
                if column != (first if isinstance(first, int) else getattr(first, "column", None)):
                    self._sources[column] = first, *others

    def of(self, value: Any) -> int:
        """The oid of the domain (or array of a domain) of an expression or column; 0 for none."""
        if id(value) in self._shared.base_casts:
            return 0
        match value:
            case int(column) | tree.ColumnRef(column=column):
                return self._of_column(ColumnId(column))
            case tree.DomainCast():
                return value.domain
            case tree.ArrayCast(element=tree.DomainCast(domain=element)):
                return element + 1
            case tree.Collated() | tree.FieldChecks():
                return self.of(value.arg)
            case tree.Param():
                variables = self._shared.variables
                return self._parameters.get(value.index, 0) if variables is None else variables.domain(value.index)
            case tree.FieldSelect():
                return self._of_field(value.arg, value.offset)
            case tree.Call() | tree.AggregateCall() | tree.WindowCall():
                return self._of_result(value)
            case tree.Coalesce() | tree.MinMax():
                return self._common(value.args)
            case tree.Case(otherwise=otherwise) if otherwise is not None:
                return self._common((otherwise, *(result for _, result in value.whens)))
            case tree.ArrayExpr():
                return _array_over(self._common(value.elements))
            case tree.Subscript():
                array = self.of(value.arg)
                return array - (not value.is_slice) if array % 2 else 0
            case tree.Subquery(kind="scalar" | "array"):
                self.note(walk.nodes(value.query.root))
                domain = self.of(value.query.outputs[0].column)
                return domain if value.kind == "scalar" else _array_over(domain)
        return 0

    def null_paths(self, value: Any, type_oid: int, domain: int, visited: tuple[ColumnId, ...] = ()) -> NullPaths:
        """The parts of an expression or column that already have the target's domains, so that a NULL there is exempt.

        The target has the type `type_oid` and the domain `domain`. `visited` lists the columns visited so far, because
        a recursive query refers to itself.
        """
        if domain and self.of(value) == domain:
            return EVERYWHERE
        row = self._shared.catalog.row_type(type_oid) if is_row_type(type_oid) else None
        if row is None:
            return NOWHERE
        fields = fields_of(row)
        all_fields: NullPaths = frozenset((offset,) for offset in range(len(fields)))
        if isinstance(value, tree.RowExpr) and len(value.args) == len(fields):
            parts = (
                self.null_paths(arg, f.type_oid, f.domain, visited) for arg, f in zip(value.args, fields, strict=True)
            )
            return frozenset((offset, *path) for offset, paths in enumerate(parts) for path in paths)
        if isinstance(value, tree.FieldChecks | tree.DomainCast):
            return all_fields
        column = value.column if isinstance(value, tree.ColumnRef) else value
        if not isinstance(column, int) or column in visited:
            return NOWHERE
        own = ColumnId(column)
        self._of_column(own)
        found = [self.null_paths(one, type_oid, domain, (*visited, own)) for one in self._sources.get(own, ())]
        return found[0].intersection(*found[1:]) if found else all_fields if own in self._stored else NOWHERE

    def collation_of(self, value: Expression) -> str:
        """The collation of an expression's domain; "" for none."""
        match value:
            case tree.FieldSelect(arg=tree.Param(index=index, type=oids.RECORD), offset=offset):
                names = self._shared.record_collations(index)
                is_own = (
                    names and isinstance(names[offset], DomainCollation) and id(value) not in self._shared.base_casts
                )
                return names[offset] if is_own else ""
        return self._shared.domain_collation(self.of(value))

    def _common(self, values: Iterable[Any]) -> int:
        domains = set(map(self.of, values))
        return domains.pop() if len(domains) == 1 else 0

    def _of_field(self, row: Expression, offset: int) -> int:
        catalog = self._shared.catalog
        if is_row_type(row.type) and (row_type := catalog.row_type(row.type)):
            # A variable was checked when it was assigned.
            is_unchecked = isinstance(row_type, View) and not isinstance(row, tree.Param)
            return 0 if self._checked and is_unchecked else fields_of(row_type)[offset].domain
        if isinstance(row, tree.Param) and self._shared.variables is not None:
            return self._shared.variables.field_domain(row.index, offset, catalog, checked=self._checked)
        if isinstance(row, tree.Subquery) and row.kind == "scalar":  # as in SET (a, b) = (SELECT ...)
            self.note(walk.nodes(row.query.root))
            sources = self._sources.get(row.query.outputs[0].column, ())
            return self.of(sources[0].args[offset]) if len(sources) == 1 and isinstance(sources[0], tree.RowExpr) else 0
        known = catalog.routines.get(row.proc) if isinstance(row, tree.Call) else None
        declared = () if known is None else outputs(known.routine)
        if self._checked or not isinstance(row, tree.Call) or offset >= len(declared):
            return 0
        return declared[offset].domain or self._of_polymorphic(row, declared[offset].type_oid)

    def _of_result(self, call: tree.Call | tree.AggregateCall | tree.WindowCall) -> int:
        known = self._shared.catalog.routines.get(call.proc)
        if known is not None and known.routine.result_domain:
            return known.routine.result_domain
        row = proc_row(self._shared, call.proc)
        return 0 if row is None else self._of_polymorphic(call, row.prorettype)

    def _of_polymorphic(self, call: tree.Call | tree.AggregateCall | tree.WindowCall, result: int) -> int:
        """The domain of a polymorphic result or OUT parameter, if all polymorphic arguments agree on one."""
        is_checked = call.proc < FIRST_USER_OID or (isinstance(call, tree.Call) and call.domain != 0)
        if result not in (*_ELEMENTS, *_ARRAYS) or (self._checked and not is_checked):
            return 0
        return declared_domain(result, self.of_element(call))

    def of_element(self, call: tree.Call | tree.AggregateCall | tree.WindowCall) -> int:
        """The domain on which the polymorphic arguments of a call agree; 0 for none."""
        row, domains = proc_row(self._shared, call.proc), set()
        for arg, declared in zip(call.args, () if row is None else row.proargtypes, strict=False):
            if declared in _ELEMENTS:
                domains.add(self.of(arg))
            elif declared in polymorphic.TYPES:
                domain = self.of(arg)
                domains.add(domain - 1 if domain % 2 and element_of(arg.type) else 0)
        return domains.pop() if len(domains) == 1 else 0

    def _of_column(self, column: ColumnId) -> int:
        if column not in self._known and column not in self._sources:
            self._note_scope(column)
        if column not in self._known:
            self._known[column] = 0  # placeholder, since a recursive query refers to itself
            written = self._shared.ungrouped.get(column)
            self._known[column] = self._common(self._sources.get(column, ()) if written is None else (written,))
        return self._known[column]

    def _note_scope(self, column: ColumnId) -> None:
        """Record the origin of a column whose query is still being bound."""
        for level in self._scope.levels():
            self._sources.update((own, (call,)) for own, call in level.aggregates.items())
            self._sources.update((own, (call,)) for window in level.windows for own, call in window.calls)
            for entry in level.ctes.values():
                if entry.cte is not None and column in entry.cte.columns:
                    self.note(walk.nodes(entry.cte))
            found = level.own.get(column)
            if found is None:
                continue
            # Prefer the item's own descriptor, because a table that is being created is not in the catalog yet.
            table = found.item.table or self._shared.catalog.relation_by_id(found.table)
            if not isinstance(found.item, TableItem | VirtualItem) and found.item.table is None:
                self.note(walk.nodes(found.item.build()))
            elif isinstance(table, Table | VirtualTable):
                self._known[column] = next((own.domain for own in table.columns if own.id == found.attnum), 0)
                self._stored.add(column)
            return


def _array_over(domain: int) -> int:
    """The array type of a domain, which has the next oid."""
    return domain | 1 if domain else 0
