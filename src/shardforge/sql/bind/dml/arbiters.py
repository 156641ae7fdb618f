"""Infers the arbiter indexes of ON CONFLICT: the unique indexes that match its conflict target.

A partial index matches only if the target's WHERE clause implies the index's predicate. That can depend on a parameter:
`WHERE state = $1` matches an index on `WHERE state = 'open'` only if `$1` is 'open'. Each index is therefore returned
with the parameter values that it assumes.

Source: PostgreSQL 15, src/backend/optimizer/util/plancat.c (infer_arbiter_indexes).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.dml.implication import implies
from shardforge.sql.bind.expressions.casts import bind_condition, resolve_unknown
from shardforge.sql.bind.expressions.literals import collation_of
from shardforge.sql.bind.missing import missing_column
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tables import (
    bind_stored,
    bind_stored_condition,
)
from shardforge.sql.bind.tree import (
    BoolOp,
    ColumnId,
    ColumnRef,
    Const,
    Expression,
    Param,
    Relabel,
)
from shardforge.sql.bind.typenames import strings
from shardforge.sql.bind.walk import conjuncts, field_names, references
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.operator_classes import compares_as

NO_ARBITER: Final = "there is no unique or exclusion constraint matching the ON CONFLICT specification"
type Arbiter = tuple[Index, tuple[tuple[Param, Const], ...]]
"""An index, and the values that parameters must have for it to match."""


class _Element(NamedTuple):
    """A column id or expression of the conflict target, with the collation and operator class it requires."""

    key: int | Expression
    collation: str | None
    operator_class: str | None


def arbiters_of(
    scope: Scope, table: Table, infer: Node, ids: dict[int, ColumnId], *, updating: bool
) -> dict[int, Arbiter]:
    """The indexes that match an InferClause, by id. Raises: 42P10, 42704, 42809."""
    if "conname" in infer:
        name = infer["conname"]
        for index in table.indexes:
            if index.constraint and index.name == name:
                if index.exclusion and updating and scope.shared.env.runs:
                    raise QueryError("ON CONFLICT DO UPDATE not supported with exclusion constraints", "42809")
                return {index.id: (index, ())}
        raise scope.shared.error(f'constraint "{name}" for table "{table.name}" does not exist', "42704")
    elements = [_element(scope, table, item["IndexElem"], infer.get("location", 0)) for item in infer["indexElems"]]
    conditions: list[Expression] = []
    if "whereClause" in infer:
        conditions = conjuncts(bind_condition(scope, infer["whereClause"], "index_predicate", "WHERE"))
    found: dict[int, Arbiter] = {}
    for index in table.indexes:
        if index.admits_once and index.state in ("public", "newer") and index.name:
            fits = _has_elements(scope, table, index, elements, ids)
            assumptions = _implying_assumptions(scope, table, index, conditions, ids) if fits else None
            if assumptions is not None:
                found[index.id] = (index, assumptions)
    if not found and scope.shared.env.runs:  # restoring a dump creates routines before indexes
        raise QueryError(NO_ARBITER, "42P10")
    return found


def _element(scope: Scope, table: Table, node: Node, location: int) -> _Element:
    if node.get("ordering", "SORTBY_DEFAULT") != "SORTBY_DEFAULT":
        raise scope.shared.error("ASC/DESC is not allowed in ON CONFLICT clause", "42P10")
    if node.get("nulls_ordering", "SORTBY_NULLS_DEFAULT") != "SORTBY_NULLS_DEFAULT":
        raise scope.shared.error("NULLS FIRST/LAST is not allowed in ON CONFLICT clause", "42P10")
    key: int | Expression
    if "name" in node:
        column = next((c for c in table.columns if c.name == node["name"] and not c.dropped and not c.hidden), None)
        if column is None:
            raise missing_column(scope, node["name"], location)
        key = column.id
    else:
        key = resolve_unknown(scope, bind_in(scope, node["expr"], "index"), None)
    collation = collation_of(scope.shared, {"collname": node["collation"]}, None) if "collation" in node else None
    return _Element(key, collation, strings(node["opclass"])[-1] if "opclass" in node else None)


def _has_elements(scope: Scope, table: Table, index: Index, elements: list[_Element], ids: dict[int, ColumnId]) -> bool:
    """Whether the index has these elements in any order, and no others."""
    attnums = {column: attnum for attnum, column in ids.items()}

    def key_of(part: IndexColumn) -> int | Expression:
        if part.expression is None:
            return part.column_id
        bound = bind_stored(scope.shared, part.expression, table, ids, "index")
        return attnums.get(bound.column, bound) if isinstance(bound, ColumnRef) else bound  # see `as_declared`

    if not {part.column_id for part in index.columns if part.expression is None} <= {
        one.key for one in elements if isinstance(one.key, int)
    }:
        return False
    keys = [key_of(part) for part in index.columns]

    def fits(element: _Element, part: IndexColumn, key: int | Expression) -> bool:
        return (
            element.key == key
            and (element.collation is None or element.collation == (part.collation or _collation(table, key, ids)))
            and (element.operator_class is None or compares_as(element.operator_class, index.method, part))
        )

    return all(any(key == element.key for element in elements) for key in keys) and all(
        any(fits(element, *pair) for pair in zip(index.columns, keys, strict=True)) for element in elements
    )


def _collation(table: Table, key: int | Expression, ids: dict[int, ColumnId]) -> str:
    """The collation that an index column inherits from its column, or from the columns of its expression."""
    used = {key} if isinstance(key, int) else {attnum for attnum, column in ids.items() if column in references(key)}
    named = {column.collation for column in table.columns if column.id in used and column.collation}
    return named.pop() if len(named) == 1 else "default"


def _implying_assumptions(
    scope: Scope, table: Table, index: Index, conditions: list[Expression], ids: dict[int, ColumnId]
) -> tuple[tuple[Param, Const], ...] | None:
    """The parameter values under which `conditions` implies the index's predicate; None if it never does."""
    if index.predicate is None:
        return ()
    predicate = bind_stored_condition(scope.shared, index.predicate, table, ids, "index_predicate")
    assumed: list[tuple[Param, Const]] = []
    for part in conjuncts(predicate):
        if conditions and implies(BoolOp("and", tuple(conditions)), part):
            continue
        assumptions = next((found for other in conditions if (found := _assumptions(other, part)) is not None), None)
        if assumptions is None:
            return None
        assumed += assumptions
    return tuple(assumed)


def _assumptions(condition: Any, part: Any) -> list[tuple[Param, Const]] | None:
    """The parameter values under which `condition` equals `part`. None if no values make them equal."""
    if isinstance(part, Const) and not isinstance(condition, Const) and getattr(condition, "type", 0) == part.type:
        unwrapped = condition
        while isinstance(unwrapped, Relabel):  # as in `$1::varchar`, for a column whose values compare as text
            unwrapped = unwrapped.arg
        return [(unwrapped, part)] if isinstance(unwrapped, Param) else None
    if isinstance(condition, tuple) and isinstance(part, tuple) and len(condition) == len(part):
        pairs = list(zip(condition, part, strict=True))
    elif type(condition) is type(part) and (names := field_names(type(condition))) is not None:
        pairs = [(getattr(condition, name), getattr(part, name)) for name in names]
    else:
        return [] if condition == part else None
    found: list[tuple[Param, Const]] = []
    for pair in pairs:
        inner = _assumptions(*pair)
        if inner is None:
            return None
        found += inner
    return found
