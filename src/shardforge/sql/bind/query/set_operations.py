"""Binds UNION, INTERSECT and EXCEPT.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformSetOperationStmt, transformSetOperationTree).
"""

from __future__ import annotations

from shardforge.sql.bind.dispatch import location_of
from shardforge.sql.bind.expressions.casts import (
    IMPLICIT,
    UNTYPED,
    choose_common_type,
    coerce_to_common,
    coerce_type,
    common_typmod,
)
from shardforge.sql.bind.query.from_items import RelationItem
from shardforge.sql.bind.query.locking import first_clause
from shardforge.sql.bind.query.select import Select, bind_limit, bind_query, bind_simple, finish
from shardforge.sql.bind.query.sorting import require_equality, sort_key
from shardforge.sql.bind.query.targets import Target, find_target
from shardforge.sql.bind.scope import NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tree import (
    ColumnId,
    ColumnRef,
    Expression,
    Limit,
    OutputColumn,
    Project,
    Query,
    Relation,
    SetOperation,
    Sort,
    SortKey,
)
from shardforge.sql.types import oids

_OPS = {"SETOP_UNION": "union", "SETOP_INTERSECT": "intersect", "SETOP_EXCEPT": "except"}


class Branch:
    """One side of a set operation: either an unfinished SELECT, whose outputs can still be coerced, or a query."""

    def __init__(self, select: Select | None, query: Query | None) -> None:
        self.select = select
        self.query = query
        self._casts: dict[int, int] = {}

    def names(self) -> list[str]:
        """Output names."""
        if self.select is not None:
            return [t.name for t in self.select.visible()]
        assert self.query is not None
        return [o.name for o in self.query.outputs]

    def expressions(self) -> list[Expression]:
        """Output columns, for their types."""
        if self.select is not None:
            return [t.expression for t in self.select.visible()]
        assert self.query is not None
        return [ColumnRef(o.column, o.type, o.typmod) for o in self.query.outputs]

    def locations(self) -> list[int | None]:
        """The positions of the output columns in the text."""
        if self.select is not None:
            return [t.location for t in self.select.visible()]
        return [None] * len(self.expressions())

    def coerce(self, scope: Scope, offset: int, target: int, word: str) -> None:
        """Coerce output column `offset` to `target`. An untyped literal is parsed directly as that type."""
        expression = self.expressions()[offset]
        if expression.type == target:
            return
        location = self.locations()[offset]
        if self.select is not None and expression.type == oids.UNKNOWN and isinstance(expression, UNTYPED):
            entry = self.select.visible()[offset]
            entry.expression = coerce_to_common(scope, expression, target, word, location)
            return
        coerce_to_common(scope, expression, target, word, location)
        self._casts[offset] = target

    def finish(self, scope: Scope) -> tuple[Relation, tuple[ColumnId, ...]]:
        """The relation with its casts, and its columns."""
        query = finish(self.select) if self.select is not None else self.query
        assert query is not None
        if not self._casts:
            return query.root, tuple(o.column for o in query.outputs)
        outputs: list[tuple[ColumnId, Expression]] = []
        for offset, output in enumerate(query.outputs):
            value: Expression = ColumnRef(output.column, output.type, output.typmod)
            if offset in self._casts:
                value = coerce_type(scope, value, self._casts[offset], -1, IMPLICIT)
            outputs.append((scope.shared.new_column(), value))
        return Project(query.root, tuple(outputs)), tuple(column for column, _ in outputs)


def _branch(scope: Scope, node: Node) -> Branch:
    own_clauses = any(key in node for key in ("sortClause", "limitCount", "limitOffset", "lockingClause", "withClause"))
    if node.get("op", "SETOP_NONE") == "SETOP_NONE":
        child = Scope(scope.shared, scope)
        if "intoClause" in node:
            raise scope.shared.error("INTO is only allowed on first SELECT of UNION/INTERSECT/EXCEPT", "42601")
        if "withClause" in node:
            return Branch(None, bind_query(child, node))
        child.resolve_unknowns = False
        return Branch(bind_simple(child, node), None)
    if own_clauses:
        return Branch(None, bind_query(Scope(scope.shared, scope), node))
    return Branch(None, combine(scope, node))


def combine(scope: Scope, node: Node) -> Query:
    """The bare set operation, without ORDER BY and LIMIT."""
    op = _OPS[node["op"]]
    left, right = _branch(scope, node["larg"]), _branch(scope, node["rarg"])
    return join_branches(scope, op, bool(node.get("all")), left, right)


def join_branches(scope: Scope, op: str, keep_all: bool, left: Branch, right: Branch) -> Query:
    """Coerce two branches to common types, and combine them."""
    word = op.upper()
    a, b = left.expressions(), right.expressions()
    if len(a) != len(b):
        raise scope.shared.error(
            f"each {word} query must have the same number of columns",
            "42601",
            next((at for at in right.locations() if at is not None), None),
        )
    types: list[int] = []
    typmods: list[int] = []
    for offset, (x, y) in enumerate(zip(a, b, strict=True)):
        sites = [left.locations()[offset], right.locations()[offset]]
        target = choose_common_type(scope, [x, y], word, sites)
        typmods.append(common_typmod([x, y], target))
        left.coerce(scope, offset, target, word)
        right.coerce(scope, offset, target, word)
        if not (op == "union" and keep_all):
            require_equality(scope, target, sites[0])
        types.append(target)
    names = left.names()
    left_relation, left_columns = left.finish(scope)
    right_relation, right_columns = right.finish(scope)
    columns = tuple(scope.shared.new_column() for _ in types)
    relation = SetOperation(
        op,
        keep_all,
        left_relation,
        right_relation,
        left_columns,
        right_columns,
        columns,
        tuple(types),
    )
    outputs = tuple(
        OutputColumn(column, name, type_oid, typmod)
        for column, name, type_oid, typmod in zip(columns, names, types, typmods, strict=True)
    )
    return Query(relation, outputs)


def bind_set_operation(scope: Scope, node: Node) -> Query:
    """A set operation with its ORDER BY and LIMIT."""
    if "lockingClause" in node:
        raise scope.shared.error(f"{first_clause(node)} is not allowed with UNION/INTERSECT/EXCEPT", "0A000")
    query = combine(scope, node)
    relation = query.root
    if "sortClause" in node:
        relation = Sort(relation, _sort(scope, node["sortClause"], query))
    limit = bind_limit(scope, node)
    if limit is not None:
        relation = Limit(relation, *limit)
    return Query(relation, query.outputs)


def _sort(scope: Scope, items: list[Node], query: Query) -> tuple[SortKey, ...]:
    """Bind ORDER BY over the result columns, which it can reference only by name or position."""
    item = RelationItem(None, query.root)
    item.columns = [RangeColumn(o.name, o.type, o.typmod, item, 0, i, o.column) for i, o in enumerate(query.outputs, 1)]
    scope.namespace.append(NamespaceEntry(None, item.columns, item, relation=False))
    targets = [Target(ColumnRef(o.column, o.type, o.typmod), o.name, None, id=o.column) for o in query.outputs]
    keys = []
    for each in items:
        sort = each["SortBy"]
        known = len(targets)
        target = find_target(scope, sort["node"], targets, "order")
        if len(targets) > known:
            raise scope.shared.error(
                "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                "0A000",
                location_of(sort["node"]),
                detail="Only result column names can be used, not expressions or functions.",
                hint="Add the expression/function to every SELECT, or move the UNION into a FROM clause.",
            )
        keys.append(sort_key(scope, target.expression, sort, location_of(sort["node"])))
    scope.namespace.pop()
    return tuple(keys)
