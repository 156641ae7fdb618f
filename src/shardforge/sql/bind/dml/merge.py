"""MERGE: the source joined with the target, kept as a WITH query, and a change for each WHEN clause over its rows.

Source: PostgreSQL 15, src/backend/parser/parse_merge.c (transformMergeStmt).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, TypeAlias

from shardforge.errors import QueryError
from shardforge.sql.bind.dispatch import bind_in, location_of
from shardforge.sql.bind.dml.insert import bind_insert
from shardforge.sql.bind.dml.set_clause import bind_set_clause
from shardforge.sql.bind.dml.view_targets import target_of
from shardforge.sql.bind.expressions.casts import coerce_boolean
from shardforge.sql.bind.inheritance import has_children, whole_table
from shardforge.sql.bind.partitions import table_item
from shardforge.sql.bind.query.from_clause import bind_item, key_of, lookup_relation
from shardforge.sql.bind.query.from_items import TableItem
from shardforge.sql.bind.query.with_clause import bind_with, wrap_with
from shardforge.sql.bind.row_security import existing_row, new_rows, visible_rows
from shardforge.sql.bind.scope import Node, Scope, Visible
from shardforge.sql.bind.tables import bind_parts, new_row, open_row
from shardforge.sql.bind.tree import (
    BoolOp,
    Call,
    Case,
    ColumnId,
    ColumnRef,
    Const,
    Cte,
    CteScan,
    Delete,
    Expression,
    Filter,
    Insert,
    Join,
    Merge,
    NullTest,
    Project,
    Relation,
    Update,
    Values,
)
from shardforge.sql.bind.walk import columns_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.pgdata import procs_named
from shardforge.sql.types import oids

_MATCHED: Final = "MERGE_WHEN_MATCHED"
_NOT_MATCHED: Final = "MERGE_WHEN_NOT_MATCHED_BY_TARGET"
_Change: TypeAlias = Insert | Update | Delete
_VERBS: Final = {"CMD_INSERT": "INSERT", "CMD_UPDATE": "UPDATE", "CMD_DELETE": "DELETE"}


def bind_merge(scope: Scope, node: Node) -> Merge:
    """A MergeStmt node. `scope` is a fresh level."""
    shared = scope.shared
    clauses = [item["MergeWhenClause"] for item in node["mergeWhenClauses"]]
    _check(scope, clauses)
    ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
    if any(entry.cte is not None and isinstance(entry.cte.query, _Change) for entry in ctes):
        raise shared.unsupported("a change in the WITH clause of MERGE")
    table, item = _target(scope, node["relation"], clauses)
    target = Visible(item.alias, item.columns, item)
    source_item, source = bind_item(scope, node["sourceRelation"])
    _check_names(scope, target, source)
    scope.namespace = [target, *source]
    condition = node["joinCondition"]
    joined = coerce_boolean(scope, bind_in(scope, condition, "join"), "JOIN/ON", location_of(condition))
    with shared.env.needs.none():
        old = {column.attnum: _used(scope, item, column.attnum) for column in item.columns}
    key = key_of(scope, item)
    number, which = shared.new_cte(), shared.new_column()
    whens = []
    changes: list[_Change] = []
    for place, clause in enumerate(clauses):
        matched = clause["matchKind"] == _MATCHED
        unseen = replace(target, relation=False, unqualified=False)
        scope.namespace = [target if matched else unseen, *source]
        whens.append((_when(scope, clause, key, matched=matched), Const(place, oids.INT4)))
        rows: Relation = CteScan(number, ())
        chosen = Filter(rows, _is(which, place))
        if clause["commandType"] == "CMD_INSERT":
            changes.append(_insert(scope, node["relation"], clause, chosen))
        elif clause["commandType"] == "CMD_UPDATE":
            changes.append(_update(scope, table, item, clause, chosen, key, old))
        elif clause["commandType"] == "CMD_DELETE":
            parts = bind_parts(shared, table, old)
            met = existing_row(scope, table, target, "d", "target")
            changes.append(Delete(table, chosen, key, old, parts.index_expressions, parts.index_predicates, met=met))
    kind = "left" if any(clause["matchKind"] != _MATCHED for clause in clauses) else "inner"
    merged = Join(kind, source_item.build(), item.build(), joined)
    kept = {column: shared.new_column() for column in (*columns_of(merged), which)}
    passed = tuple((kept[column], ColumnRef(column, 0)) for column in columns_of(merged))
    query = Project(merged, (*passed, (kept[which], Case(tuple(whens), None, oids.INT4))))
    cte = Cte(number, "merged", wrap_with(ctes, query), tuple(kept.values()), materialized=True)
    pairs = tuple(kept.items())
    changing = tuple(n for n, clause in enumerate(clauses) if clause["commandType"] in ("CMD_UPDATE", "CMD_DELETE"))
    places = tuple(n for n, clause in enumerate(clauses) if clause["commandType"] in _VERBS)
    reading = tuple(replace(change, source=_reading(change.source, pairs)) for change in changes)
    return Merge(table, cte, reading, kept[key], kept[which], places, changing)


def _check(scope: Scope, clauses: list[Node]) -> None:
    """Raises: 0A000 for what PostgreSQL 15 has not, 42601 for a clause that is never reached."""
    certain: set[str] = set()
    for clause in clauses:
        kind = clause["matchKind"]
        if kind in certain:
            raise QueryError("unreachable WHEN clause specified after unconditional WHEN clause", "42601")
        if "condition" not in clause:
            certain.add(kind)


def _check_names(scope: Scope, target: Visible, source: list[Visible]) -> None:
    """Raises: 42712."""
    if any(entry.relation and entry.alias == target.alias for entry in source):
        raise scope.shared.error(
            f'name "{target.alias}" specified more than once',
            "42712",
            detail="The name is used both as MERGE target table and data source.",
        )


def _target(scope: Scope, node: Node, clauses: list[Node]) -> tuple[Table, TableItem]:
    found = lookup_relation(scope, node)
    if not isinstance(found, Table) or found.query is not None:
        kinds = {"View": "views", "Table": "materialized views", "Sequence": "sequences"}
        detail = f"This operation is not supported for {kinds.get(type(found).__name__, 'system catalogs')}."
        raise scope.shared.error(
            f'cannot execute MERGE on relation "{found.name}"', "0A000", node.get("location", 0), detail=detail
        )
    if found.rules:
        detail = "MERGE is not supported for relations with rules."
        raise scope.shared.error(f'cannot execute MERGE on relation "{found.name}"', "0A000", detail=detail)
    alias = node["alias"]["aliasname"] if "alias" in node else node["relname"]
    for clause in clauses:
        if clause["commandType"] in _VERBS:
            target_of(scope, found, alias, _VERBS[clause["commandType"]])
    if all(clause["commandType"] not in _VERBS for clause in clauses):
        scope.shared.env.needs.relation(found.id, "r")  # even DO NOTHING takes some right
    if has_children(found) and node.get("inh"):
        found = whole_table(scope.shared.catalog, found)
    item = table_item(scope, found, alias, node)
    item.aliased = "alias" in node
    item.policies = visible_rows(scope, found, Visible(alias, item.columns, item), "r")
    return found, item


def _used(scope: Scope, item: TableItem, attnum: int) -> ColumnId:
    column = next(column for column in item.columns if column.attnum == attnum)
    scope.use(column, scope, None)
    assert column.id is not None, "just used"
    return column.id


def _when(scope: Scope, clause: Node, key: ColumnId, *, matched: bool) -> Expression:
    """Whether a row is one for the clause, unless an earlier one takes it."""
    test = NullTest(ColumnRef(key, oids.BYTEA), negated=matched)
    if "condition" not in clause:
        return test
    node = clause["condition"]
    return BoolOp("and", (test, coerce_boolean(scope, bind_in(scope, node, "merge_when"), "WHEN", location_of(node))))


def _is(which: ColumnId, place: int) -> Expression:
    equal = next(row for row in procs_named("int4eq"))
    return Call(equal.oid, (ColumnRef(which, oids.INT4), Const(place, oids.INT4)), oids.BOOL, name="int4eq")


def _insert(scope: Scope, relation: Node, clause: Node, rows: Relation) -> Insert:
    """The INSERT of a clause: one row of VALUES for each of the rows."""
    statement = {"relation": relation, "override": clause.get("override", "OVERRIDING_NOT_SET")}
    if "targetList" in clause:
        statement["cols"] = clause["targetList"]
    if "values" in clause:
        lists = [{"List": {"items": clause["values"]}}]
        statement["selectStmt"] = {"SelectStmt": {"valuesLists": lists, "op": "SETOP_NONE"}}
    bound = bind_insert(scope, statement)
    return replace(bound, source=_for_each(scope, bound.source, rows))


def _for_each(scope: Scope, source: Relation, rows: Relation) -> Relation:
    """The source of an INSERT, which is one row of VALUES, computed for each of the rows."""
    if isinstance(source, Project):  # it puts together the columns that are given in parts
        return replace(source, input=_for_each(scope, source.input, rows))
    if not isinstance(source, Values):
        raise scope.shared.error("set-returning functions are not allowed in the VALUES of MERGE", "0A000")
    return Project(rows, tuple(zip(source.columns, source.rows[0], strict=True)))


def _update(
    scope: Scope, table: Table, item: TableItem, clause: Node, rows: Relation, key: ColumnId, old: dict[int, ColumnId]
) -> Update:
    assignments = bind_set_clause(scope, table, clause["targetList"], item.alias or "")
    for attnum, _ in assignments:
        scope.shared.env.needs.column(table.id, attnum, "w")
    row = new_row(scope.shared, table)
    parts = bind_parts(scope.shared, table, row)
    return Update(
        table,
        rows,
        key,
        old,
        assignments,
        row,
        parts.generated,
        parts.checks,
        parts.index_expressions,
        parts.index_predicates,
        tests=new_rows(scope, table, open_row(scope, table, item.alias or "", row), "w", returned=True),
        met=existing_row(scope, table, Visible(item.alias, item.columns, item), "w", "target"),
    )


def _reading(source: Relation, pairs: tuple[tuple[ColumnId, ColumnId], ...]) -> Relation:
    """A change's source with the columns of the rows that it reads, which are known when all clauses are bound."""
    if isinstance(source, CteScan):
        return replace(source, columns=pairs)
    assert isinstance(source, Project | Filter), "made by `bind_merge`"
    return replace(source, input=_reading(source.input, pairs))
