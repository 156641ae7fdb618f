"""Finds the fields of row values: table row types, row constructors, and functions with several outputs."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.sql import pgdata
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.routines import proc_row
from shardforge.sql.bind.scope import Fields, Shared
from shardforge.sql.bind.tree import (
    Call,
    Case,
    Coalesce,
    ColumnId,
    ColumnRef,
    Expression,
    Param,
    Relabel,
    RowExpr,
    Subquery,
)
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids


def output_fields(row: pgdata.ProcRow | None, args: Sequence[Expression]) -> Fields:
    """The result columns of a function with OUT or TABLE parameters. Empty if it has at most one."""
    if row is None or not row.proargmodes:
        return ()
    names = row.proargnames or ("",) * len(row.proallargtypes)
    found = [
        (name, type_oid)
        for name, type_oid, mode in zip(names, row.proallargtypes, row.proargmodes, strict=False)
        if mode in ("o", "b", "t")
    ]
    if len(found) < 2 and row.prorettype != oids.RECORD:
        return ()
    types = tuple(arg.type for arg in args)
    return tuple(
        (
            name or f"column{i}",
            polymorphic.enforce(types, row.proargtypes, type_oid)[1] if type_oid in polymorphic.TYPES else type_oid,
            -1,
        )
        for i, (name, type_oid) in enumerate(found, 1)
    )


def relation_fields(shared: Shared, type_oid: int) -> Fields | None:
    """The columns of a table's row type. None for stored text that is bound without a catalog."""
    catalog: CatalogSnapshot | None = shared.catalog
    relation = None if catalog is None else catalog.row_type(type_oid)
    if relation is None:
        return None
    return tuple((c.name, c.type_oid, c.typmod) for c in relation.columns if not c.dropped and not c.hidden)


def fields_of(shared: Shared, expression: Expression) -> Fields | None:
    """The fields of a row-valued expression, or None when it is not one (or they are not known)."""
    if isinstance(expression, RowExpr):
        return tuple((name, arg.type, arg.typmod) for name, arg in zip(expression.names, expression.args, strict=True))
    if expression.type != oids.RECORD:
        return relation_fields(shared, expression.type)
    if isinstance(expression, ColumnRef):
        return shared.shapes.get(expression.column)
    if isinstance(expression, Call):
        return output_fields(proc_row(shared, expression.proc), expression.args) or None
    if isinstance(expression, Param) and shared.env.variables is not None:
        return shared.env.variables.fields(expression.index, shared.catalog)
    if isinstance(expression, Relabel):
        return fields_of(shared, expression.arg)
    if isinstance(expression, Coalesce):
        return fields_of(shared, expression.args[0])
    if isinstance(expression, Case):
        return fields_of(shared, expression.whens[0][1])
    if isinstance(expression, Subquery) and expression.kind == "scalar":
        return shared.shapes.get(expression.query.outputs[0].column)
    return None


def note_shape(shared: Shared, column: ColumnId, expression: Expression) -> None:
    """Record the fields of an output column whose value is an anonymous row, if they are known."""
    if expression.type == oids.RECORD and (shape := fields_of(shared, expression)) is not None:
        shared.shapes[column] = shape


def known_fields(shared: Shared, expression: Expression) -> Fields | None:
    """Like `fields_of`, but in stored text each field has the name that it had when the text was created.

    A field that was added later has an empty name.
    """
    fields = fields_of(shared, expression)
    row = shared.recorded_row(expression) if fields else None
    if fields is None or row is None:
        return fields
    return tuple((name, *field[1:]) for name, field in zip(shared.definition.names_of(row), fields, strict=True))
