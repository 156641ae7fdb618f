"""Binds the items and joins of a FROM clause, and builds its namespace.

Source: PostgreSQL 15, src/backend/parser/parse_clause.c (transformFromClause, transformFromClauseItem).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from shardforge.sql.bind.definitions import relation_of, select_of
from shardforge.sql.bind.environment import UNNAMED_SUBQUERY
from shardforge.sql.bind.expressions.casts import (
    ASSIGNMENT,
    bind_condition,
    choose_common_type,
    coerce_to_common,
    coerce_to_target,
)
from shardforge.sql.bind.expressions.declared_domains import differ_in_domain
from shardforge.sql.bind.expressions.operators import make_operator
from shardforge.sql.bind.known_columns import alias_positions, name_columns
from shardforge.sql.bind.partitions import table_item
from shardforge.sql.bind.query.from_functions import bind_range_function, bind_table_construct, bind_transition_table
from shardforge.sql.bind.query.from_items import (
    CteItem,
    JoinItem,
    RangeItem,
    RelationItem,
    SubqueryItem,
    TableItem,
    VirtualItem,
)
from shardforge.sql.bind.query.sampling import sample
from shardforge.sql.bind.row_security import visible_rows
from shardforge.sql.bind.scope import NamespaceEntry, Node, RangeColumn, Scope
from shardforge.sql.bind.tree import (
    Coalesce,
    ColumnId,
    ColumnRef,
    Expression,
    Join,
    Query,
    Relabel,
    Relation,
    Values,
)
from shardforge.sql.bind.walk import columns_of, conjunction, references
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.large_objects import PAGES, tables_of
from shardforge.sql.catalog.relations import VirtualTable, sequence_as_table
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.types import oids

_JOINS = {
    "JOIN_INNER": "inner",
    "JOIN_LEFT": "left",
    "JOIN_RIGHT": "right",
    "JOIN_FULL": "full",
}


def bind_from(scope: Scope, items: list[Node], first: RangeItem | None = None) -> RangeItem | None:
    """Bind a FROM list as one item, the cross join of its members, and fill the scope's namespace.

    `first` is an item that is already bound and precedes the list, such as the target of an UPDATE.
    """
    joined = first
    for node in items:
        item, visible = bind_item(scope, node)
        check_names(scope, scope.namespace, visible)
        for entry in visible:
            entry.lateral_only = True
            entry.lateral_ok = True
        scope.namespace += visible
        joined = item if joined is None else cross(joined, item)
    for entry in scope.namespace:
        entry.lateral_only = False
    return joined


def cross(left: RangeItem, right: RangeItem) -> JoinItem:
    """The FROM item for `left CROSS JOIN right`."""
    return JoinItem(None, left, right, _finisher("cross", None, right))


def _finisher(kind: str, condition: Expression | None, right_item: RangeItem) -> Any:
    def finish(left: Relation, right: Relation) -> Join:
        lateral = right_item.lateral and not references(right).isdisjoint(columns_of(left))
        return Join(kind, left, right, condition, lateral)

    return finish


def check_names(scope: Scope, known: Sequence[NamespaceEntry], new: Sequence[NamespaceEntry]) -> None:
    """Raise 42712 if a relation name is used twice."""
    for entry in new:
        if not entry.relation or entry.alias is None:
            continue
        for other in known:
            if (
                other.relation
                and other.alias == entry.alias
                and (entry.item.aliased or other.item.aliased or entry.item.relation_id == other.item.relation_id)
            ):
                raise scope.shared.error(f'table name "{entry.alias}" specified more than once', "42712")


def bind_item(scope: Scope, node: Node) -> tuple[RangeItem, list[NamespaceEntry]]:
    """Bind a FROM item, and return it with its namespace entries."""
    inner = next(iter(node.values()))
    with scope.shared.within(inner):
        item, visible = _bind_item(scope, node)
    meanings = scope.shared.env.meanings
    if meanings is not None:
        meanings.items[id(inner)] = item
    return item, visible


def _bind_item(scope: Scope, node: Node) -> tuple[RangeItem, list[NamespaceEntry]]:
    for kind, inner in node.items():
        if kind == "RangeVar" and "reveals" in inner:
            from shardforge.sql.bind.dml.revealed import bind_revealed  # a circular import

            return bind_revealed(scope, inner)
        if kind == "RangeVar":
            item = bind_range_var(scope, inner)
            return item, [NamespaceEntry(item.alias, item.columns, item)]
        if kind == "RangeSubselect":
            item = _bind_subselect(scope, inner)
            unqualified = not inner.get("qualified")  # `*` excludes a rule's OLD and NEW
            alias = item.alias if "alias" in inner else None
            return item, [NamespaceEntry(alias, item.columns, item, alias is not None, unqualified)]
        if kind in ("RangeFunction", "JsonTable", "RangeTableFunc"):
            item = (
                bind_range_function(scope, inner)
                if kind == "RangeFunction"
                else bind_table_construct(scope, kind, inner)
            )
            rename_columns(scope, item, inner.get("alias"))
            return item, [NamespaceEntry(item.alias, item.columns, item)]
        if kind == "JoinExpr":
            return _bind_join(scope, inner)
        if kind == "RangeTableSample":
            item, visible = bind_item(scope, inner["relation"])
            sample(scope, item, inner)
            return item, visible
    raise AssertionError("the grammar has no other FROM item")


# ---------------------------------------------------------------- named relations


def bind_range_var(scope: Scope, node: Node) -> RangeItem:
    """A table, view, catalog table or WITH query by name."""
    name = node["relname"]
    schema = node.get("schemaname")
    alias_node = node.get("alias")
    alias = name if alias_node is None else alias_node["aliasname"]
    location = node.get("location", 0)
    item: RangeItem | None = None
    if schema is None:
        item = _bind_cte(scope, name, alias, location) or bind_transition_table(scope, name, alias)
    if item is None:
        item = open_relation(scope, node, alias)
        if scope.shared.definition.has_bindings:
            relation = relation_of(scope.shared.catalog, node, scope.shared.env.search_path)
            if isinstance(relation, Table | View):
                item.places = name_columns(scope.shared.definition, relation, item.columns)
    item.aliased = alias_node is not None
    rename_columns(scope, item, alias_node)
    return item


def lookup_relation(scope: Scope, node: Node) -> Any:
    """The catalog's object for a RangeVar. Raises 42P01 or 3F000."""
    shared = scope.shared
    schema = node.get("schemaname")
    location = node.get("location", 0)
    catalog_name = node.get("catalogname")
    if catalog_name is not None and catalog_name != shared.catalog.database.name and not shared.is_stored:
        raise shared.error(
            f'cross-database references are not implemented: "{catalog_name}.{schema}.{node["relname"]}"',
            "0A000",
            location,
        )
    found = relation_of(shared.catalog, node, shared.env.search_path)
    if found is None:
        qualified_name = node["relname"] if schema is None else f"{schema}.{node['relname']}"
        raise shared.error(f'relation "{qualified_name}" does not exist', "42P01", location)
    if shared.env.meanings is not None:
        shared.env.meanings.relations[id(node)] = found
    if schema is not None and not shared.is_stored and isinstance(found, (Table, View)):
        shared.env.needs.schema(found.schema_id)
    elif schema in SYSTEM_SCHEMAS and not shared.is_stored:
        shared.env.needs.schema(SYSTEM_SCHEMAS[schema])
    return found


def open_relation(scope: Scope, node: Node, alias: str) -> RangeItem:
    """A FROM item over a relation of the catalog."""
    found, needs = lookup_relation(scope, node), scope.shared.env.needs
    if isinstance(found, VirtualTable):
        needs.catalog_table(found)
        stored = tables_of(scope.shared.catalog) if found.name == PAGES else None
        if stored is not None:
            return TableItem(stored.pages, alias)
        return VirtualItem(found, alias)
    if not node.get("written"):  # the target of a statement that rules rewrote needs SELECT only on the columns read
        needs.relation(found.id, "r")
    if isinstance(found, Table):
        if found.query is not None:
            if node.get("computed"):
                return open_view(scope, replace(found.query, owner=found.owner), alias)
            _require_populated(scope, found)
        item = table_item(scope, found, alias, node)
        item.policies = visible_rows(scope, found, NamespaceEntry(alias, item.columns, item), "r")
        return item
    if isinstance(found, View):
        require_unrestricted(scope, found)
        return open_view(scope, found, alias)
    location = node.get("location", 0)
    if isinstance(found, SequenceDescriptor):
        schema = scope.shared.catalog.schema_by_id(found.schema_id)
        assert schema is not None, "a relation's schema exists while the relation does"
        return VirtualItem(sequence_as_table(found, schema.name), alias)
    raise scope.shared.error(
        f'cannot open relation "{found.name}"',
        "42809",
        location,
        detail="This operation is not supported for indexes.",
    )


def _require_populated(scope: Scope, table: Table) -> None:
    if not table.populated and scope.shared.env.runs:
        raise scope.shared.error(
            f'materialized view "{table.name}" has not been populated',
            "55000",
            hint="Use the REFRESH MATERIALIZED VIEW command.",
        )


def require_unrestricted(scope: Scope, view: View) -> None:
    """Raises: 55000 if `restrict_nonsystem_relation_kind` forbids views.

    pg_dump sets it, in case a table is replaced by a view during the dump.
    """
    shared = scope.shared
    if shared.env.defines or shared.env.settings is SESSIONLESS:
        return
    if "view" in (shared.env.settings.get("restrict_nonsystem_relation_kind") or "").lower():
        raise shared.error(f'access to non-system view "{view.name}" is restricted', "55000")


def open_view(scope: Scope, view: View, alias: str) -> SubqueryItem:
    """A FROM item over a view's rows."""
    query = bind_view(scope, view, alias)
    item = SubqueryItem(scope.shared, query, alias)
    columns = [c for c in view.columns if not c.dropped]
    scope.shared.has_view_domains |= any(c.domain for c in columns)
    item.columns = [
        RangeColumn(c.name, o.type, o.typmod, item, view.id, c.id, o.column)
        for c, o in zip(columns, query.outputs, strict=False)
    ]
    item.barrier = view.has_option("security_barrier")
    item.has_own_locks = bool(scope.locking) and "lockingClause" in select_of(view)
    item.relation_id = view.id
    item.relation_name = view.name
    item.row_type = view.type_oid
    scope.register(item.columns)
    return item


def bind_view(scope: Scope, view: View, alias: str = "") -> Query:
    """Bind the view's query afresh. `alias` is the view's name in the enclosing SELECT's locking clauses."""
    from shardforge.sql.bind.query.select import bind_query

    shared = scope.shared
    path = shared.env.search_path
    shared.silent += 1
    if shared.silent > 50:
        raise shared.error("stack depth limit exceeded", "54001")
    try:
        if view.search_path:
            shared.env.search_path = view.search_path
        # A definition does not depend on whether a view's rows can be locked, because the view can be replaced.
        query = _push_down_locking(scope, alias, select_of(view)) if shared.env.runs else select_of(view)
        with shared.env.needs.in_view(view):
            return bind_query(Scope(shared), query)
    finally:
        shared.silent -= 1
        shared.env.search_path = path


def _push_down_locking(scope: Scope, alias: str | None, query: Node) -> Node:
    """Push the enclosing SELECT's locking clauses down into the query of a subquery or view."""
    clauses = [
        {"LockingClause": {key: value for key, value in clause.items() if key != "lockedRels"}}
        for clause in (each["LockingClause"] for each in scope.locking)
        if "lockedRels" not in clause or any(each["RangeVar"]["relname"] == alias for each in clause["lockedRels"])
    ]
    if not clauses or "valuesLists" in query:
        return query
    return {**query, "lockingClause": [*query.get("lockingClause", ()), *clauses]}


def _bind_cte(scope: Scope, name: str, alias: str, location: int) -> RangeItem | None:
    entry = scope.find_cte(name)
    if entry is None:
        return None
    if entry.problem:
        raise scope.shared.error(entry.problem, "42P19", location)
    if not entry.returns:
        raise scope.shared.error(f'WITH query "{name}" does not have a RETURNING clause', "0A000", location)
    if entry.cte is None:
        entry.recursive_uses += 1
        if entry.recursive_uses > 1:
            raise scope.shared.error(
                f'recursive reference to query "{name}" must not appear more than once',
                "42P19",
                location,
            )
    entry.used = True
    item = CteItem(scope.shared, entry.number, alias, entry.names, entry.types, entry.columns)
    item.relation_name = name
    item.relation_id = -entry.number
    for position, shape in entry.shapes.items():
        column = item.columns[position].id
        if column is not None:
            scope.shared.shapes[column] = shape
    scope.register(item.columns)
    return item


def rename_columns(scope: Scope, item: RangeItem, alias: Node | None) -> None:
    """Apply the column names of an alias, as in `t(a, b)`."""
    if alias is None or "colnames" not in alias:
        return
    names = [c["String"].get("sval", "") for c in alias["colnames"]]
    columns = alias_positions(item)
    if len(names) > len(columns):
        kind = "join expression" if isinstance(item, JoinItem) else "table"
        raise scope.shared.error(
            f'{kind} "{item.alias}" has {len(columns)} columns available but {len(names)} columns specified',
            "42P10",
        )
    for column, name in zip(columns, names, strict=False):
        if column is not None:
            column.name, column.is_aliased = name, True


def _bind_subselect(scope: Scope, node: Node) -> RangeItem:
    from shardforge.sql.bind.query.select import bind_query

    alias_node = node.get("alias")
    alias = None if alias_node is None else alias_node["aliasname"]
    lateral = bool(node.get("lateral"))
    before, clause = scope.lateral_active, scope.clause
    scope.lateral_active, scope.clause = lateral, "from_subselect"
    child = Scope(scope.shared, scope)
    try:
        query = bind_query(child, _push_down_locking(scope, alias, node["subquery"]["SelectStmt"]))
    finally:
        scope.lateral_active, scope.clause = before, clause
    item = SubqueryItem(scope.shared, query, alias or UNNAMED_SUBQUERY)
    if alias is None:
        item.unnamed = True
        scope.hidden.add(UNNAMED_SUBQUERY)
    item.aliased = True
    item.lateral = lateral
    item.has_own_locks = "lockingClause" in node["subquery"]["SelectStmt"]
    rename_columns(scope, item, alias_node)
    scope.register(item.columns)
    return item


# ---------------------------------------------------------------- joins


def _bind_join(scope: Scope, node: Node) -> tuple[RangeItem, list[NamespaceEntry]]:
    kind = _JOINS[node.get("jointype", "JOIN_INNER")]
    left, left_visible = bind_item(scope, node["larg"])
    outer_namespace = scope.namespace
    for entry in left_visible:
        entry.lateral_only = True
        entry.lateral_ok = kind in ("inner", "left")
    scope.namespace = [*outer_namespace, *left_visible]
    try:
        right, right_visible = bind_item(scope, node["rarg"])
    finally:
        scope.namespace = outer_namespace
    check_names(scope, left_visible, right_visible)
    visible = [*left_visible, *right_visible]
    for entry in visible:
        entry.lateral_only = False
    left_columns = _star_columns(left_visible)
    right_columns = _star_columns(right_visible)
    names = _using_names(node, left_columns, right_columns)
    if scope.shared.env.meanings is not None:
        scope.shared.env.meanings.using[id(node)] = names or []
    merged: list[RangeColumn] = []
    condition: Expression | None = None
    if names is not None:
        condition = _bind_using(scope, kind, names, left_columns, right_columns, merged)
    elif "quals" in node:
        condition = _bind_on(scope, node["quals"], visible)
    if kind in ("left", "full"):
        _mark_nullable(right)
    if kind in ("right", "full"):
        _mark_nullable(left)
    join_kind = "cross" if kind == "inner" and condition is None else kind
    return _make_join_item(scope, node, join_kind, condition, (left, right), visible, merged, names)


def _make_join_item(
    scope: Scope,
    node: Node,
    kind: str,
    condition: Expression | None,
    sides: tuple[RangeItem, RangeItem],
    visible: list[NamespaceEntry],
    merged: list[RangeColumn],
    names: list[str] | None,
) -> tuple[RangeItem, list[NamespaceEntry]]:
    alias_node = node.get("alias")
    alias = None if alias_node is None else alias_node["aliasname"]
    left, right = sides
    item = JoinItem(alias, left, right, _finisher(kind, condition, right))
    item.lateral = left.lateral or right.lateral
    used = set(names or ())
    others = [c for c in _star_columns(visible) if c.name not in used]
    if alias is None and not merged:
        item.columns = others
        return item, visible
    item.columns = [*merged, *others]
    if alias is not None:
        item.aliased = True
        scope.hidden.update(entry.alias for entry in visible if entry.alias is not None)
        item.columns = [RangeColumn(c.name, c.type, c.typmod, item, c.table, c.attnum, source=c) for c in item.columns]
        rename_columns(scope, item, alias_node)
        return item, [NamespaceEntry(alias, item.columns, item)]
    for entry in visible:
        entry.unqualified = False
    entries = [*visible, NamespaceEntry(None, item.columns, item, relation=False)]
    using_alias = node.get("join_using_alias")
    if using_alias is not None:
        named = RelationItem(using_alias["aliasname"], Values((), ()))
        named.columns = merged
        named.aliased = True
        entries.append(NamespaceEntry(named.alias, merged, named, unqualified=False))
        check_names(scope, visible, entries[-1:])
    return item, entries


def _star_columns(visible: Sequence[NamespaceEntry]) -> list[RangeColumn]:
    return [c for entry in visible if entry.unqualified for c in entry.columns if not c.hidden]


def _mark_nullable(item: RangeItem) -> None:
    item.nullable = True
    if isinstance(item, JoinItem):
        _mark_nullable(item.left)
        _mark_nullable(item.right)


def _bind_on(scope: Scope, node: Node, visible: list[NamespaceEntry]) -> Expression:
    outside, scope.namespace = scope.namespace, visible
    try:
        return bind_condition(scope, node, "join", "JOIN/ON")
    finally:
        scope.namespace = outside


def _using_names(node: Node, left: list[RangeColumn], right: list[RangeColumn]) -> list[str] | None:
    if node.get("isNatural"):
        theirs = {c.name for c in right}
        return [name for name in dict.fromkeys(c.name for c in left) if name and name in theirs]
    if "usingClause" in node:
        return [item["String"].get("sval", "") for item in node["usingClause"]]
    return None


def _using_column(scope: Scope, columns: list[RangeColumn], name: str, side: str) -> RangeColumn:
    found = [c for c in columns if c.name == name]
    if not found:
        raise scope.shared.error(f'column "{name}" specified in USING clause does not exist in {side} table', "42703")
    if len(found) > 1:
        raise scope.shared.error(f'common column name "{name}" appears more than once in {side} table', "42702")
    found[0].record_use(scope.shared.definition)
    return found[0]


def _bind_using(
    scope: Scope,
    kind: str,
    names: list[str],
    left: list[RangeColumn],
    right: list[RangeColumn],
    merged: list[RangeColumn],
) -> Expression | None:
    """Build the join condition of USING, and append the merged columns to `merged`."""
    tests: list[Expression] = []
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise scope.shared.error(f'column name "{name}" appears more than once in USING clause', "42701")
        seen.add(name)
        a, b = _using_column(scope, left, name, "left"), _using_column(scope, right, name, "right")
        x, y = scope.use(a, scope, None), scope.use(b, scope, None)
        test = coerce_to_target(scope, make_operator(scope, ("=",), x, y, None), oids.BOOL, -1, ASSIGNMENT)
        assert test is not None, "= yields boolean"
        tests.append(test)
        merged.append(_merge(scope, kind, name, (a, x), (b, y)))
    return conjunction(tests)


def _merge(
    scope: Scope,
    kind: str,
    name: str,
    left: tuple[RangeColumn, Expression],
    right: tuple[RangeColumn, Expression],
) -> RangeColumn:
    (a, x), (b, y) = left, right
    target = choose_common_type(scope, [x, y], "JOIN/USING", [None, None])
    typmod = x.typmod if x.type == y.type == target and x.typmod == y.typmod else -1
    x = coerce_to_common(scope, x, target, "JOIN/USING", None)
    y = coerce_to_common(scope, y, target, "JOIN/USING", None)
    if kind == "full":
        expression: Expression = Coalesce((x, y), target, typmod)
        return RangeColumn(name, target, typmod, a.item, expression=expression)
    column, value = (b, y) if kind == "right" else (a, x)
    if kind == "inner" and not isinstance(x, (ColumnRef, Relabel)) and isinstance(y, ColumnRef):
        column, value = b, y
    if differ_in_domain(scope, x, y):
        scope.shared.base_casts[id(value)] = value
    elif isinstance(value, ColumnRef) and value.type == column.type and column.expression is None:
        return RangeColumn(
            name,
            column.type,
            column.typmod,
            column.item,
            column.table,
            column.attnum,
            source=column,
        )
    return RangeColumn(name, target, typmod, column.item, expression=value)


def key_of(scope: Scope, item: RangeItem) -> ColumnId:
    """Mark the row key of a table in FROM as used, and return its column id."""
    reference = scope.use(item.key_column(), scope, None)
    assert isinstance(reference, ColumnRef), "a row key is a plain column"
    return reference.column
