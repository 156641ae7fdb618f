"""Binds MERGE as a WITH query that joins source and target, plus one DML node per WHEN clause.

The WITH query is materialized. Each of its rows has an extra column, `which`, with the position of the first WHEN
clause that matches the row. Each DML node reads the rows whose `which` is its own clause. RETURNING is bound separately
for each node, so `merge_action()` becomes a constant.

Source: PostgreSQL 18, src/backend/parser/parse_merge.c (transformMergeStmt).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.dispatch import binds
from shardforge.sql.bind.dml.insert import bind_insert
from shardforge.sql.bind.dml.returning import NEVER, bind_returning
from shardforge.sql.bind.dml.update import all_columns, open_rows
from shardforge.sql.bind.dml.view_targets import ChangeTarget, filtered_by_views, target_of, through_views
from shardforge.sql.bind.expressions.casts import bind_condition
from shardforge.sql.bind.query.from_clause import bind_item, lookup_relation
from shardforge.sql.bind.query.with_clause import bind_with, wrap_with
from shardforge.sql.bind.row_security import as_reader_of, existing_row, new_rows
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope
from shardforge.sql.bind.tables import bind_index_parts, bind_parts, new_row, open_returned, open_row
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
    OutputColumn,
    Project,
    Relation,
    RowTest,
    Update,
    Values,
)
from shardforge.sql.bind.walk import columns_of, references
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.kinds import unsupported_for
from shardforge.sql.pgdata import procs_named
from shardforge.sql.types import oids

_NOT_MATCHED: Final = "MERGE_WHEN_NOT_MATCHED_BY_TARGET"
_NO_SOURCE: Final = "MERGE_WHEN_NOT_MATCHED_BY_SOURCE"
_JOINS: Final = {(False, False): "inner", (True, False): "left", (False, True): "right", (True, True): "full"}
"""The join kind, by whether the clauses need (source-only rows, target-only rows)."""
type _Returned = tuple[tuple[OutputColumn, ...] | None, tuple[Expression, ...]]
_Change = Insert | Update | Delete
_VERBS: Final = {"CMD_INSERT": "INSERT", "CMD_UPDATE": "UPDATE", "CMD_DELETE": "DELETE"}


def bind_merge(scope: Scope, node: Node) -> Merge:
    """Bind a MergeStmt. `scope` is a fresh level."""
    shared = scope.shared
    clauses = [item["MergeWhenClause"] for item in node["mergeWhenClauses"]]
    _check(scope, clauses)
    if node.get("withClause", {}).get("recursive") and not scope.shared.is_stored:
        raise scope.shared.error("WITH RECURSIVE is not supported for MERGE statement", "42601")
    ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
    sides = _Sides(scope, node, clauses)
    number, which = shared.new_cte(), shared.new_column()
    whens = []
    changes: list[_Change] = []
    for position, clause in enumerate(clauses):
        whens.append((sides.enter(clause), Const(position, oids.INT4)))
        if clause["commandType"] in _VERBS:
            changes.append(sides.change(clause, Filter(CteScan(number, ()), _is_clause(which, position))))
    returning = changes[0].returning if changes else sides.returned(clauses[0], None)[0]
    merged = sides.joined({clause["matchKind"] for clause in clauses})
    kept = {column: shared.new_column() for column in (*columns_of(merged), which)}
    passthrough = tuple((kept[column], ColumnRef(column, 0)) for column in columns_of(merged))
    query = Project(merged, (*passthrough, (kept[which], Case(tuple(whens), None, oids.INT4))))
    cte = Cte(number, "merged", wrap_with(ctes, query), tuple(kept.values()), materialized=True)
    pairs = tuple(kept.items())
    changing = tuple(n for n, clause in enumerate(clauses) if clause["commandType"] in ("CMD_UPDATE", "CMD_DELETE"))
    places = tuple(n for n, clause in enumerate(clauses) if clause["commandType"] in _VERBS)
    actions = tuple(_over(change, pairs) for change in changes)
    return Merge(
        sides.target.table, cte, actions, kept[sides.in_target.column], kept[which], places, changing, returning
    )


@binds("MergeSupportFunc")
def _bind_merge_action(scope: Scope, node: Node) -> Expression:
    for level in scope.levels():
        if level.merge_action and level.clause == "returning":
            return Const(level.merge_action, node["msftype"])
    message = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command"
    raise scope.shared.error(message, "42601", node.get("location"))


class _Sides:
    """The source and the target of one MERGE, over which its clauses are bound."""

    def __init__(self, scope: Scope, node: Node, clauses: list[Node]) -> None:
        self._scope, self._node = scope, node
        target = _target(scope, node["relation"], clauses)
        self.target, self._item, self._row, self._conditions = open_rows(scope, target, node["relation"], "r")
        scope.namespace = []
        self._source_item, self._source = bind_item(scope, node["sourceRelation"])
        _check_names(scope, self._row, self._source)
        scope.namespace = [self._row, *self._source]
        self._on = bind_condition(scope, node["joinCondition"], "join", "JOIN/ON")
        self._old = all_columns(scope, self._item)
        with scope.shared.env.needs.none():
            present = scope.use(self._item.presence(), scope, None)
        assert isinstance(present, ColumnRef), "it is a column of the item"
        self.in_target = present
        """A column that is NULL if no target row matched. For a table, it is the row's key."""
        self._key = None if target.triggered else present.column
        self._in_source: ColumnRef | None = None
        if any(clause["matchKind"] == _NO_SOURCE for clause in clauses):
            self._in_source = ColumnRef(scope.shared.new_column(), oids.BOOL)

    def enter(self, clause: Node) -> Expression:
        """Put in scope the source, the target or both, as a WHEN clause allows.

        Returns the clause's match condition.
        """
        scope, kind = self._scope, clause["matchKind"]
        hidden = [self._row] if kind == _NOT_MATCHED else self._source if kind == _NO_SOURCE else []
        scope.namespace = [
            replace(side, relation=False, unqualified=False) if side in hidden else side
            for side in (self._row, *self._source)
        ]
        scope.merge_action = clause["commandType"].removeprefix("CMD_")
        tests: list[Expression] = [NullTest(self.in_target, negated=kind != _NOT_MATCHED)]
        if self._in_source is not None:
            tests.append(NullTest(self._in_source, negated=kind != _NO_SOURCE))
        if "condition" in clause:
            tests.append(bind_condition(scope, clause["condition"], "merge_when", "WHEN"))
        return tests[0] if len(tests) == 1 else BoolOp("and", tuple(tests))

    def change(self, clause: Node, rows: Relation) -> _Change:
        """Bind a clause's action over these rows."""
        if clause["commandType"] == "CMD_INSERT":
            return self._insert(clause, rows)
        if clause["commandType"] == "CMD_UPDATE":
            return self._update(clause, rows)
        table = self.target.table
        indexed = bind_index_parts(self._scope.shared, table, self._old)
        return Delete(table, rows, self._key, self._old, *indexed, *self.returned(clause, None), met=self._met("d"))

    def returned(self, clause: Node, new: NamespaceEntry | None) -> _Returned:
        """Bind RETURNING for a clause that has a target row. `new` is the updated row, if any."""
        scope, source = self._scope, self._source
        if "returningClause" not in self._node:
            return None, ()
        if clause["matchKind"] == _NO_SOURCE:
            source = [replace(side, present=NEVER) for side in source]
        scope.namespace = [*source, new or self._row]
        return bind_returning(scope, self._node["returningClause"], old=self._row, new=new)

    def joined(self, kinds: set[str]) -> Relation:
        """Join source and target, with the join type that the WHEN clauses' match `kinds` require.

        Call this after all clauses are bound, so that the join returns every column that they use.
        """
        self.target.note_reads(self._scope)
        source = self._source_item.build()
        if self._in_source is not None:
            source = Join("cross", source, Values((self._in_source.column,), ((Const(True, oids.BOOL),),)), None)
        kind = _JOINS[_NOT_MATCHED in kinds, _NO_SOURCE in kinds]
        return Join(kind, source, filtered_by_views(self._item.build(), self._conditions), self._on)

    def _insert(self, clause: Node, rows: Relation) -> Insert:
        """Bind an INSERT action, which evaluates its VALUES row once for each of `rows`."""
        statement: Node = {key: self._node[key] for key in ("relation", "returningClause") if key in self._node}
        statement["override"] = clause.get("override", "OVERRIDING_NOT_SET")
        if "targetList" in clause:
            statement["cols"] = clause["targetList"]
        if "values" in clause:
            lists = [{"List": {"items": clause["values"]}}]
            statement["selectStmt"] = {"SelectStmt": {"valuesLists": lists, "op": "SETOP_NONE"}}
        bound = bind_insert(self._scope, statement, self._source)
        return replace(bound, source=_for_each(self._scope, bound.source, rows))

    def _update(self, clause: Node, rows: Relation) -> Update:
        scope, target, table = self._scope, self.target, self.target.table
        assignments = target.bind_assignments(scope, clause["targetList"])
        row = new_row(scope.shared, table)
        parts = bind_parts(scope.shared, table, row)
        stored = open_row(scope, table, target.alias, row)
        with as_reader_of(scope, target.views):
            tests = new_rows(scope, table, stored, "w", returned=True)
        returned = self.returned(clause, target.shown(scope, open_returned(scope, table, target.alias, row)))
        return Update(
            table,
            rows,
            self._key,
            self._old,
            assignments,
            row,
            *parts,
            *returned,
            target.check_options(scope, stored),
            tests,
            self._met("w"),
        )

    def _met(self, command: str) -> tuple[RowTest, ...]:
        row = NamespaceEntry(self.target.alias, self._item.columns, self._item)
        with as_reader_of(self._scope, self.target.views):
            return existing_row(self._scope, self.target.table, row, command, "target")


def _check(scope: Scope, clauses: list[Node]) -> None:
    """Raises: 42601 for a clause that is never reached."""
    unconditional: set[str] = set()
    for clause in clauses:
        kind = clause["matchKind"]
        if kind in unconditional:
            raise QueryError("unreachable WHEN clause specified after unconditional WHEN clause", "42601")
        if "condition" not in clause:
            unconditional.add(kind)


def _check_names(scope: Scope, target: NamespaceEntry, source: list[NamespaceEntry]) -> None:
    """Raises: 42712 if the source has a relation with the target's name."""
    if any(entry.relation and entry.alias == target.alias for entry in source):
        raise scope.shared.error(
            f'name "{target.alias}" specified more than once',
            "42712",
            detail="The name is used both as MERGE target table and data source.",
        )


def _target(scope: Scope, node: Node, clauses: list[Node]) -> ChangeTarget:
    """Resolve the target that all clauses modify. Raises: 0A000, 55000."""
    found = lookup_relation(scope, node)
    if not isinstance(found, Table | View) or (isinstance(found, Table) and found.query is not None):
        detail = unsupported_for(found)
        raise scope.shared.error(
            f'cannot execute MERGE on relation "{found.name}"', "0A000", node.get("location", 0), detail=detail
        )
    alias = node["alias"]["aliasname"] if "alias" in node else node["relname"]
    _check_no_rules(scope, found)
    verbs = [_VERBS[clause["commandType"]] for clause in clauses if clause["commandType"] in _VERBS]
    if not verbs:
        scope.shared.env.needs.relation(found.id, "r")  # even DO NOTHING requires a privilege
        return through_views(found, (), alias)
    target, *others = sorted((target_of(scope, found, alias, verb) for verb in verbs), key=lambda one: len(one.views))
    if any(other.table.id != target.table.id for other in others):
        detail = "MERGE is not supported for views with INSTEAD OF triggers for some actions but not all."
        raise scope.shared.error(f'cannot merge into view "{target.table.name}"', "0A000", detail=detail)
    for relation in (*target.views, target.triggered or target.table):
        _check_no_rules(scope, relation)
    return target


def _check_no_rules(scope: Scope, relation: Table | View) -> None:
    if relation.rules:
        detail = "MERGE is not supported for relations with rules."
        raise scope.shared.error(f'cannot execute MERGE on relation "{relation.name}"', "0A000", detail=detail)


def _is_clause(which: ColumnId, position: int) -> Expression:
    equal = next(row for row in procs_named("int4eq"))
    return Call(equal.oid, (ColumnRef(which, oids.INT4), Const(position, oids.INT4)), oids.BOOL, name="int4eq")


def _for_each(scope: Scope, source: Relation, rows: Relation) -> Relation:
    """Evaluate the source of an INSERT action, a single VALUES row, once for each of `rows`."""
    if isinstance(source, Project):  # the Project assembles columns that are assigned in parts
        return replace(source, input=_for_each(scope, source.input, rows))
    if not isinstance(source, Values):
        raise scope.shared.error("set-valued function called in context that cannot accept a set", "0A000")
    return Project(rows, tuple(zip(source.columns, source.rows[0], strict=True)))


def _over(change: _Change, pairs: tuple[tuple[ColumnId, ColumnId], ...]) -> _Change:
    """Fill in the columns that an action reads from the join. They are known only after all clauses are bound."""
    carried: tuple[ColumnId, ...] = ()
    if isinstance(change, Insert):
        returned = references(change.returning_expressions)
        carried = tuple(column for column, _ in pairs if column in returned)
        change = replace(change, source_columns=(*change.source_columns, *carried))

    def reading(source: Relation) -> Relation:
        if isinstance(source, CteScan):
            return replace(source, columns=pairs)
        if isinstance(source, Project):
            return Project(reading(source.input), (*source.outputs, *((one, ColumnRef(one, 0)) for one in carried)))
        assert isinstance(source, Filter), "made by `bind_merge`"
        return replace(source, input=reading(source.input))

    return replace(change, source=reading(change.source))
