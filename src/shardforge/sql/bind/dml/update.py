"""Binds UPDATE and DELETE.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformUpdateStmt, transformDeleteStmt).
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind.definitions import select_of
from shardforge.sql.bind.dml.returning import bind_returning, open_target
from shardforge.sql.bind.dml.revealed import revealed
from shardforge.sql.bind.dml.set_clause import bind_where
from shardforge.sql.bind.dml.view_targets import ChangeTarget, ViewCondition, filtered_by_views
from shardforge.sql.bind.inheritance import has_children, whole_table
from shardforge.sql.bind.partitions import table_item
from shardforge.sql.bind.query.from_clause import bind_from, key_of, open_view
from shardforge.sql.bind.query.from_items import JoinItem, RangeItem, TableItem
from shardforge.sql.bind.query.with_clause import bind_with, wrap_with
from shardforge.sql.bind.row_security import as_reader_of, names_columns, new_rows, visible_rows
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope
from shardforge.sql.bind.tables import bind_index_parts, bind_parts, new_row, open_returned, open_row
from shardforge.sql.bind.tree import (
    ColumnId,
    Delete,
    Expression,
    Filter,
    OutputColumn,
    Relation,
    Update,
)


def open_rows(
    scope: Scope, target: ChangeTarget, node: Node, commands: str
) -> tuple[ChangeTarget, RangeItem, NamespaceEntry, list[ViewCondition]]:
    """Open the target for scanning. Returns (target, FROM item, namespace entry, view conditions).

    The policies for `commands` filter the rows. `commands` includes 'r' if the statement reads any column.
    """
    item: RangeItem
    if target.triggered is None:
        # ONLY before a view's name has no effect.
        named = select_of(target.views[0])["fromClause"][0]["RangeVar"] if target.views else node
        if has_children(target.table) and named.get("inh"):
            target = replace(target, table=whole_table(scope.shared.catalog, target.table))
        item = table_item(scope, target.table, target.alias, named)
    else:
        item = open_view(scope, target.triggered, target.alias)
    item.aliased = "alias" in node
    row = NamespaceEntry(target.alias, item.columns, item)
    if isinstance(item, TableItem):
        with as_reader_of(scope, target.views):
            item.policies = visible_rows(scope, target.table, row, commands)
    conditions = target.conditions(scope, row)
    visible = target.shown(scope, row)
    scope.namespace = [visible, revealed(row)] if "reveals" in node else [visible]
    return target, item, visible, conditions


def _bind_from_list(scope: Scope, target: NamespaceEntry, items: list[Node]) -> RangeItem:
    """The target cross-joined with the FROM or USING list; the namespace holds both."""
    target.lateral_only = True
    target.lateral_ok = False
    joined = bind_from(scope, items, target.item)
    assert joined is not None, "it includes the target"
    target.lateral_ok = True
    return joined


def all_columns(scope: Scope, item: RangeItem) -> dict[int, ColumnId]:
    """Mark every stored column as used. Returns attnum -> id."""
    found = {}
    with scope.shared.env.needs.none():
        for column in item.as_stored():
            scope.use(column, scope, None)
            assert column.id is not None, "just used"
            found[column.attnum] = column.id
    return found


def _filtered_source(source: RangeItem, conditions: list[ViewCondition], where: Expression | None) -> Relation:
    relation = _joined(source, conditions)
    return relation if where is None else Filter(relation, where)


def _joined(source: RangeItem, conditions: list[ViewCondition]) -> Relation:
    """Join the target, which is the leftmost item, with the FROM or USING items.

    The views' conditions and security barriers apply to the target alone.
    """
    if isinstance(source, JoinItem):
        return source.finish(_joined(source.left, conditions), source.right.build())
    return filtered_by_views(source.build(), conditions)


def bind_update(scope: Scope, node: Node) -> Update:
    """Bind an UpdateStmt. `scope` is a fresh level."""
    shared = scope.shared
    ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
    reads = names_columns([node.get(clause) for clause in ("whereClause", "returningClause", "targetList")])
    target = open_target(scope, node["relation"], "UPDATE")
    target, item, visible, conditions = open_rows(scope, target, node["relation"], "w" + "r" * reads)
    table = target.table
    source: RangeItem = item
    if "fromClause" in node:
        source = _bind_from_list(scope, visible, node["fromClause"])
    where = bind_where(scope, node)
    old = all_columns(scope, item)
    assignments = target.bind_assignments(scope, node["targetList"])
    row = new_row(shared, table)
    parts = bind_parts(shared, table, row)
    stored = open_row(scope, table, target.alias, row)
    outputs: tuple[OutputColumn, ...] | None = None
    expressions: tuple[Expression, ...] = ()
    if "returningClause" in node:
        others = scope.namespace[1:]
        scope.namespace = [target.shown(scope, open_returned(scope, table, target.alias, row)), *others]
        outputs, expressions = bind_returning(scope, node["returningClause"], old=visible, new=scope.namespace[0])
    target.note_reads(scope)
    key = None if target.triggered else key_of(scope, item)
    with as_reader_of(scope, target.views):
        tests = new_rows(scope, table, stored, "w", returned=reads)
    return Update(
        table,
        wrap_with(ctes, _filtered_source(source, conditions, where)),
        key,
        old,
        assignments,
        row,
        *parts,
        outputs,
        expressions,
        target.check_options(scope, stored),
        tests,
    )


def bind_delete(scope: Scope, node: Node) -> Delete:
    """Bind a DeleteStmt. `scope` is a fresh level."""
    ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
    reads = names_columns([node.get(clause) for clause in ("whereClause", "returningClause")])
    target = open_target(scope, node["relation"], "DELETE")
    target, item, visible, conditions = open_rows(scope, target, node["relation"], "d" + "r" * reads)
    table = target.table
    source: RangeItem = item
    if "usingClause" in node:
        source = _bind_from_list(scope, visible, node["usingClause"])
    where = bind_where(scope, node)
    row = all_columns(scope, item)
    index_expressions, index_predicates = bind_index_parts(scope.shared, table, row)
    outputs: tuple[OutputColumn, ...] | None = None
    expressions: tuple[Expression, ...] = ()
    if "returningClause" in node:
        outputs, expressions = bind_returning(scope, node["returningClause"], old=visible)
    target.note_reads(scope)
    key = None if target.triggered else key_of(scope, item)
    return Delete(
        table,
        wrap_with(ctes, _filtered_source(source, conditions, where)),
        key,
        row,
        index_expressions,
        index_predicates,
        outputs,
        expressions,
    )
