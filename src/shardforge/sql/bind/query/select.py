"""Binds the clauses of a SELECT in PostgreSQL's order, then assembles them into a tree of relations.

The tree has these nodes, from its root on the left to its leaves on the right:

    WITH > LIMIT > lock > sort > DISTINCT > select list > windows > HAVING > grouping > WHERE > FROM

`bind_simple` binds the clauses and `finish` builds the tree. Between the two steps, an enclosing UNION or INSERT can
give the select list's untyped literals the types that it needs.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformSelectStmt, transformValuesClause).
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from shardforge.scheduler.yielding import parts
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.expressions.arrays import bind_row_items
from shardforge.sql.bind.expressions.casts import (
    bind_condition,
    choose_common_type,
    coerce_to_common,
    coerce_to_specific,
    common_typmod,
)
from shardforge.sql.bind.expressions.long_values import ordinary, query_values
from shardforge.sql.bind.expressions.rows import note_shape
from shardforge.sql.bind.expressions.windows import define_windows
from shardforge.sql.bind.query.from_clause import bind_from
from shardforge.sql.bind.query.from_items import RangeItem, RelationItem
from shardforge.sql.bind.query.group_clause import bind_group_clause
from shardforge.sql.bind.query.grouping import Keys, Regrouping, Set
from shardforge.sql.bind.query.locking import Locks, bind_locking, first_clause
from shardforge.sql.bind.query.sorting import require_equality, require_order, sort_key
from shardforge.sql.bind.query.targets import Target, bind_targets, find_target, resolve_unknown_targets
from shardforge.sql.bind.scope import NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tree import (
    Collated,
    ColumnId,
    ColumnRef,
    Const,
    Distinct,
    Expression,
    Filter,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    Query,
    Relation,
    Sort,
    SortKey,
    Values,
    Window,
)
from shardforge.sql.bind.walk import columns_of, has_set, nodes, references
from shardforge.sql.parse.literal_rows import NAME
from shardforge.sql.types import oids

ONE_ROW = Values((), ((),))


@dataclass(slots=True, eq=False)
class Select:
    """A simple SELECT whose clauses are bound; its select list may still be coerced before `finish`."""

    scope: Scope
    source: RangeItem | None
    targets: list[Target]
    where: Expression | None = None
    having: Expression | None = None
    sort: list[tuple[Target, SortKey]] = field(default_factory=list)
    keys: Keys = field(default_factory=Keys)
    sets: list[Set] | None = None
    grouped: bool = False
    distinct: bool = False
    distinct_on: list[Target] = field(default_factory=list)
    limit: tuple[Expression | None, Expression | None, bool] | None = None
    locks: Locks | None = None

    def visible(self) -> list[Target]:
        """The entries that the query returns."""
        return [target for target in self.targets if not target.junk]


def bind_query(scope: Scope, node: Node, *, resolve: bool = True) -> Query:
    """Bind any SELECT, VALUES or set operation, with its WITH clause. `scope` is a fresh level of its own."""
    from shardforge.sql.bind.query.set_operations import bind_set_operation
    from shardforge.sql.bind.query.with_clause import bind_with, wrap_with

    if "intoClause" in node:
        raise scope.shared.error("SELECT ... INTO is not allowed here", "42601")
    scope.resolve_unknowns = resolve
    with scope.shared.within(node):
        ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
        if node.get("op", "SETOP_NONE") != "SETOP_NONE":
            query = bind_set_operation(scope, node)
        else:
            query = finish(bind_simple(scope, node))
    return Query(wrap_with(ctes, query.root), query.outputs) if ctes else query


def bind_simple(scope: Scope, node: Node) -> Select:
    """Bind a SELECT or VALUES without a set operation. Its WITH clause must already be bound."""
    if "valuesLists" in node:
        return _bind_values(scope, node)
    scope.locking = node.get("lockingClause", ())
    source = bind_from(scope, node["fromClause"]) if "fromClause" in node else None
    if "windowClause" in node:
        define_windows(scope, node["windowClause"])
    select = Select(scope, source, bind_targets(scope, node.get("targetList", [])))
    if "whereClause" in node:
        select.where = bind_condition(scope, node["whereClause"], "where", "WHERE")
    if "havingClause" in node:
        select.having = bind_condition(scope, node["havingClause"], "having", "HAVING")
    if "sortClause" in node:
        _bind_sort(select, node["sortClause"])
    if "groupClause" in node:
        select.sets = bind_group_clause(
            scope, node["groupClause"], select.targets, select.keys, bool(node.get("groupDistinct"))
        )
    select.grouped = bool("groupClause" in node or select.having is not None or scope.aggregates or scope.grouping)
    if "distinctClause" in node:
        _bind_distinct(select, node["distinctClause"])
    select.limit = bind_limit(scope, node)
    if scope.resolve_unknowns:
        resolve_unknown_targets(scope, select.targets)
    if "lockingClause" in node:
        _check_lockable(select, node)
        select.locks = bind_locking(scope, node["lockingClause"], source)
    return select


def _bind_sort(select: Select, items: list[Node]) -> None:
    scope = select.scope
    for item in items:
        sort = item["SortBy"]
        target = find_target(scope, sort["node"], select.targets, "order")
        resolve_unknown_targets(scope, [target])
        select.sort.append((target, sort_key(scope, target.expression, sort, location_of(sort["node"]))))


def _bind_distinct(select: Select, items: list[Node]) -> None:
    scope = select.scope
    if items and items[0]:
        sites: list[int | None] = []
        for item in items:
            target = find_target(scope, item, select.targets, "distinct_on")
            resolve_unknown_targets(scope, [target])
            if target not in select.distinct_on:
                select.distinct_on.append(target)
                sites.append(location_of(item))
            require_equality(scope, target.expression.type, location_of(item))
        _check_distinct_on(select, sites)
        return
    select.distinct = True
    resolve_unknown_targets(scope, select.targets)
    for target, _ in select.sort:
        if target.junk:
            raise scope.shared.error(
                "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                "42P10",
                target.location,
            )
    for target in select.visible():
        require_equality(scope, target.expression.type, target.location)


def _check_distinct_on(select: Select, sites: list[int | None]) -> None:
    """Check that the DISTINCT ON expressions match the leading ORDER BY expressions, in any order."""
    unmatched = list(select.distinct_on)
    for target, _ in select.sort:
        if not unmatched:
            return
        if target in unmatched:
            unmatched.remove(target)
        elif target not in select.distinct_on:
            raise select.scope.shared.error(
                "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                "42P10",
                sites[select.distinct_on.index(unmatched[0])],
            )


def bind_limit(scope: Scope, node: Node) -> tuple[Expression | None, Expression | None, bool] | None:
    """(LIMIT, OFFSET, whether WITH TIES is specified), or None if neither clause restricts the rows."""
    ties = node.get("limitOption") == "LIMIT_OPTION_WITH_TIES"
    found: list[Expression | None] = []
    for key, clause in (("limitCount", "limit"), ("limitOffset", "offset")):
        item = node.get(key)
        if item is None:
            found.append(None)
            continue
        word = clause.upper()
        bound = bind_in(scope, item, clause)
        value = coerce_to_specific(scope, bound, oids.INT8, word, location_of(item))
        if not references(value).isdisjoint(scope.own):
            raise scope.shared.error(f"argument of {word} must not contain variables", "42P10", location_of(item))
        if ties and clause == "limit" and isinstance(value, Const) and value.value is None:
            raise scope.shared.error("row count cannot be null in FETCH FIRST ... WITH TIES clause", "2201W")
        found.append(None if isinstance(value, Const) and value.value is None else value)
    limit, offset = found
    return None if limit is None and offset is None else (limit, offset, ties)


def _check_lockable(select: Select, node: Node) -> None:
    scope = select.scope
    problem = None
    if "distinctClause" in node:
        problem = "DISTINCT clause"
    elif "groupClause" in node:
        problem = "GROUP BY clause"
    elif select.having is not None:
        problem = "HAVING clause"
    elif scope.aggregates:
        problem = "aggregate functions"
    elif any(window.calls for window in scope.windows):
        problem = "window functions"
    elif scope.has_srf:
        problem = "set-returning functions in the target list"
    if problem is not None:
        raise scope.shared.error(f"{first_clause(node)} is not allowed with {problem}", "0A000")


# ---------------------------------------------------------------- VALUES


def _bind_values(scope: Scope, node: Node) -> Select:
    relation, types = _value_rows(scope, node["valuesLists"])
    columns = columns_of(relation)
    item = RelationItem("*VALUES*", relation)
    item.columns = [
        RangeColumn(f"column{i}", type_oid, typmod, item, 0, i, column)
        for i, (column, (type_oid, typmod)) in enumerate(zip(columns, types, strict=True), 1)
    ]
    scope.register(item.columns)
    scope.namespace.append(NamespaceEntry(item.alias, item.columns, item))
    targets = [Target(scope.use(c, scope, None), c.name, None) for c in item.columns]
    select = Select(scope, item, targets)
    if "sortClause" in node:
        _bind_sort(select, node["sortClause"])
    select.limit = bind_limit(scope, node)
    if "lockingClause" in node:
        raise scope.shared.error(f"{first_clause(node)} cannot be applied to VALUES", "0A000")
    return select


def _value_rows(scope: Scope, lists: list[Node]) -> tuple[Relation, list[tuple[int, int]]]:
    """The rows of VALUES, and (type, typmod) of each column."""
    if NAME in lists[0] and (found := query_values(scope, lists[0][NAME])) is not None:
        return found
    columns, types, rows = bind_value_lists(scope, ordinary(scope, lists))
    return Values(tuple(columns), rows), types


def bind_value_lists(
    scope: Scope, lists: list[Node]
) -> tuple[list[ColumnId], list[tuple[int, int]], tuple[tuple[Expression, ...], ...]]:
    """Coerce VALUES rows to common types. Returns (column ids, (type, typmod) of each column, rows)."""
    rows = bind_rows(scope, lists)
    columns: list[list[Expression]] = []
    types: list[tuple[int, int]] = []
    for offset in range(len(rows[0])):
        values = [row[offset] for row in rows]
        sites = [_site(each["List"]["items"], offset, len(rows[0])) for part in parts(lists) for each in part]
        target = choose_common_type(scope, values, "VALUES", sites)
        typmod = common_typmod(values, target)
        pairs = list(zip(values, sites, strict=True))
        columns.append(
            [coerce_to_common(scope, value, target, "VALUES", at) for part in parts(pairs) for value, at in part]
        )
        types.append((target, typmod))
    ids = [scope.shared.new_column() for _ in columns]
    return ids, types, tuple(zip(*columns, strict=True)) if columns else ((),) * len(rows)


def _site(items: list[Node], offset: int, width: int) -> int | None:
    return location_of(items[offset]) if len(items) == width else None


def bind_rows(scope: Scope, lists: list[Node]) -> list[list[Expression]]:
    """Bind the rows of VALUES, without coercing their columns to common types."""
    before, scope.clause = scope.clause, "values"
    rows: list[list[Expression]] = []
    for each in lists:
        items = each["List"]["items"]
        row = bind_row_items(scope, items)
        if rows and len(row) != len(rows[0]):
            raise scope.shared.error("VALUES lists must all be the same length", "42601", location_of(items[0]))
        rows.append(row)
    scope.clause = before
    return rows


# ---------------------------------------------------------------- assembly


def finish(select: Select) -> Query:
    """Assemble the relation tree of a bound SELECT."""
    scope = select.scope
    regrouping = None
    if select.grouped:
        regrouping = _regroup(select)
        scope.has_srf = scope.has_srf and any(has_set(t.expression) for t in select.targets)
    relation: Relation = ONE_ROW if select.source is None else select.source.build()
    # Without keys or aggregates, the single group needs no input rows.
    if select.grouped and not (select.keys.expressions or scope.aggregates):
        relation = Filter(relation, Const(False, oids.BOOL))
    elif select.where is not None:
        relation = Filter(relation, select.where)
    if regrouping is not None:
        relation = regrouping.relation(relation)
        if select.having is not None:
            relation = Filter(relation, select.having)
    for window in scope.windows:
        if window.calls:
            relation = Window(
                relation,
                window.partition_by,
                window.order_by,
                window.frame,
                tuple(window.calls),
            )
    return _top(select, relation)


def _regroup(select: Select) -> Regrouping:
    scope = select.scope
    regrouping = Regrouping(scope, select.keys.expressions, select.sets)
    for target in select.targets:
        _note_origin(scope, target)  # must come first, because regrouping replaces the column reference
        target.written, target.expression = target.expression, regrouping.target(target)
    if select.having is not None:
        select.having = regrouping.apply(select.having)
    for call in scope.aggregates.values():
        if call.direct_args:
            regrouping.check_direct(call.direct_args)
    for window in scope.windows:
        window.partition_by = regrouping.apply(window.partition_by)
        window.order_by = regrouping.apply(window.order_by)
        window.frame = regrouping.apply(window.frame)
        window.calls = [(column, regrouping.apply(call)) for column, call in window.calls]
    return regrouping


def _note_origin(scope: Scope, target: Target) -> None:
    """Record the table column that a select list entry refers to. It is reported to clients and in pg_rewrite."""
    if isinstance(target.expression, ColumnRef):
        owned = scope.own.get(target.expression.column)
        if owned is not None:
            target.origin = (owned.table, owned.attnum)


def _top(select: Select, relation: Relation) -> Query:
    scope = select.scope
    shared = scope.shared
    for target in select.targets:
        target.id = shared.new_column()
        if target.written is not None:
            shared.ungrouped[target.id] = target.written
        note_shape(shared, target.id, target.expression)
        _note_origin(scope, target)
    outputs = tuple((t.id, t.expression) for t in select.targets if t.id is not None)
    if select.locks is not None:
        outputs += select.locks.passed_through()
    # Apply DISTINCT ON before expanding the set-returning functions that it does not depend on.
    srf_outputs = tuple((column, value) for column, value in outputs if has_set(value)) if _defers_srfs(select) else ()
    plain_outputs = tuple(output for output in outputs if output not in srf_outputs)
    if srf_outputs:
        used = dict.fromkeys(part.column for part in nodes(srf_outputs) if isinstance(part, ColumnRef))
        relation = Project(relation, plain_outputs + tuple((column, ColumnRef(column, 0)) for column in used))
    else:
        relation = ProjectSet(relation, outputs) if scope.has_srf else Project(relation, outputs)
    if select.distinct:
        relation = Distinct(relation)
    keys = [_over_output(key, target) for target, key in select.sort]
    if select.distinct_on and not keys:
        keys = [_default_key(scope, target) for target in select.distinct_on]
    if keys:
        relation = Sort(relation, tuple(keys))
    if select.distinct_on:
        relation = Distinct(relation, tuple(_output(t) for t in select.distinct_on))
    if srf_outputs:
        passed = tuple((column, ColumnRef(column, value.type, value.typmod)) for column, value in plain_outputs)
        relation = ProjectSet(relation, passed + srf_outputs)
    if select.locks is not None:
        relation = select.locks.wrap(relation)
    if select.limit is not None:
        relation = Limit(relation, *select.limit)
    return Query(relation, tuple(_column(target) for target in select.targets if not target.junk))


def _defers_srfs(select: Select) -> bool:
    """Whether to expand set-returning functions after DISTINCT ON.

    This requires an ORDER BY, and that no key of ORDER BY or DISTINCT ON returns a set.
    """
    if not (select.distinct_on and select.sort and select.scope.has_srf):
        return False
    deciding = [*select.distinct_on, *(target for target, _ in select.sort)]
    return not any(has_set(target.expression) for target in deciding)


def _default_key(scope: Scope, target: Target) -> SortKey:
    require_order(scope, target.expression.type, target.location)
    return SortKey(_output(target), False, False)


def _over_output(key: SortKey, target: Target) -> SortKey:
    """Rebase a sort key on its expression's output column, keeping any explicit collation."""
    column, named = _output(target), key.expression
    return replace(key, expression=replace(named, arg=column) if isinstance(named, Collated) else column)


def _output(target: Target) -> ColumnRef:
    assert target.id is not None, "numbered by _top"
    return ColumnRef(target.id, target.expression.type, target.expression.typmod)


def _column(target: Target) -> OutputColumn:
    assert target.id is not None, "numbered by _top"
    expression = target.expression
    return OutputColumn(target.id, target.name, expression.type, expression.typmod, *target.origin)
