"""The domain of an expression, for the few functions that ask for it. Bound values have only the type below."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from shardforge.sql.bind import tree
from shardforge.sql.bind.scope import Scope
from shardforge.sql.bind.tree import Call, Const, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, fields_of
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.json.record import POPULATING
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type

_ASKING: Final = POPULATING | {"pg_typeof"}


def heeding_domain(scope: Scope, call: Call) -> Expression:
    """A call with what it must know of the domain of its first argument. Stored text has none: it is bound again."""
    if call.name not in _ASKING or call.proc >= FIRST_USER_OID:
        return call
    catalog: CatalogSnapshot | None = scope.shared.catalog  # stored text is also read without one
    domain = 0 if catalog is None or scope.shared.env.keep_conversions else _domain_of(scope, call.args[0])
    if not domain:
        return call
    if call.name in POPULATING:
        return replace(call, args=(*call.args, Const(domain, oids.REGTYPE)))
    evaluated = tree.NullTest(call, negated=True)  # the argument may fail, or have effects
    return tree.Case(((evaluated, Const(domain, oids.REGTYPE)),), None, oids.REGTYPE)


def _domain_of(scope: Scope, value: Expression) -> int:
    """The oid of an expression's domain, or of the array over one; 0 for none."""
    catalog = scope.shared.catalog
    match value:
        case tree.DomainCast():
            return value.domain
        case tree.ArrayCast(element=tree.DomainCast(domain=element)):
            return element + 1
        case tree.Collated():
            return _domain_of(scope, value.arg)
        case tree.ColumnRef():
            return _of_column(scope, value.column)
        case tree.FieldSelect() if is_row_type(value.arg.type) and (row := catalog.row_type(value.arg.type)):
            return fields_of(row)[value.offset].domain
        case tree.Call() if (known := catalog.routines.get(value.proc)) is not None:
            return known.routine.result_domain
        case tree.Coalesce() | tree.MinMax():
            return _common(scope, value.args)
        case tree.Case(otherwise=otherwise) if otherwise is not None:
            return _common(scope, (otherwise, *(result for _, result in value.whens)))
    return 0


def _common(scope: Scope, values: tuple[Expression, ...]) -> int:
    domains = {_domain_of(scope, value) for value in values}
    return domains.pop() if len(domains) == 1 else 0


def _of_column(scope: Scope, number: tree.ColumnId) -> int:
    column = next((level.own[number] for level in scope.levels() if number in level.own), None)
    table = None if column is None else scope.shared.catalog.relation_by_id(column.table)
    if column is None or not isinstance(table, Table | VirtualTable):
        return 0
    return next((own.domain for own in table.columns if own.id == column.attnum), 0)
