"""Moves the output expressions of a view or a FROM subquery to where they are used, as PostgreSQL does.

    SELECT CASE WHEN kind = 'num' THEN n END FROM (SELECT kind, val::int AS n FROM t) q
    ->   SELECT CASE WHEN kind = 'num' THEN val::int END FROM (SELECT kind, val FROM t) q

Without the move, `val::int` would be computed, and could fail, for rows of other kinds. An output that a condition
needs for every row is not moved, because predicate pushdown later moves the condition down to it. That does not hold on
the nullable side of an outer join, where the condition may see only the rows that have a partner.

Source: PostgreSQL 15, pull_up_simple_subquery (src/backend/optimizer/prep/prepjointree.c).
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.lazy import leaves
from shardforge.sql.plan.logical import (
    ColumnIds,
    Relation,
    columns_of,
    is_computed,
    is_declared_pure,
    is_null_with,
    pass_through,
    substitute,
)

type Outputs = dict[ColumnId, Expression]
"""The outputs that were pulled out of a relation, as expressions over its remaining columns."""

_COPIED_MAX: Final = 2000
"""The maximum total nodes in all copies of one output. Nested views could otherwise double them at each level."""
_COMPUTING: Final = (tree.Project, tree.ProjectSet, tree.Aggregate)


def compute_outputs_where_used(relation: Relation) -> Relation:
    """Apply the rule throughout a relation."""
    if sum(isinstance(node, _COMPUTING) for node in walk.nodes(relation)) < 2:
        return relation
    return _Raising(relation).everywhere(relation)


def source_without_outputs(change: tree.Update | tree.Delete) -> tuple[Relation, Outputs]:
    """Apply the rule to the source of an UPDATE or DELETE. Also returns the outputs that SET must now compute."""
    if not walk.has(change.source, tree.Project):
        return change.source, {}
    stored = change.old if isinstance(change, tree.Update) else change.row
    assignments = change.assignments if isinstance(change, tree.Update) else ()
    raising = _Raising((change.source, assignments))
    raising.staying |= {
        *stored.values(),
        *walk.references(change.returning_expressions),
        *_subquery_inputs(assignments),
    }
    return raising.taken(change.source, nullable=False)


def merge_without_outputs(merge: tree.Merge, ids: ColumnIds) -> tree.Merge:
    """Move the outputs of a MERGE's source into its clauses, so that a row computes only what its clause needs."""
    query = merge.merged.query
    joined = query.body if isinstance(query, tree.With) else query
    assert isinstance(joined, tree.Project), "it passes the columns of both sides on, and chooses the clause"
    if not walk.has(joined.input, tree.Project):
        return merge
    raising = _Raising((joined, merge.changes))
    for change in merge.changes:
        raising.staying |= walk.references(change.returning_expressions)
        if not isinstance(change, tree.Insert):
            raising.staying |= {*(change.old if isinstance(change, tree.Update) else change.row).values()}
            raising.staying |= walk.references(change.met)
    source, values = raising.taken(joined.input, nullable=False)
    if not values:
        return merge
    *passed, (which, choice) = joined.outputs
    kept = {value.column: own for own, value in passed if isinstance(value, tree.ColumnRef)}
    kept = {column: kept.get(column) or ids.take() for column in columns_of(source)}
    outputs = (*((own, tree.ColumnRef(column, 0)) for column, own in kept.items()), (which, substitute(choice, values)))
    pairs = (*kept.items(), *(pair for pair in _pairs_read(merge) if pair[1] == which))

    def reading(node: Any) -> Any:
        is_merged = isinstance(node, tree.CteScan) and node.name == merge.merged.name
        return replace(node, columns=pairs) if is_merged else None

    body = tree.Project(source, outputs)
    query = replace(query, body=body) if isinstance(query, tree.With) else body
    merged = replace(merge.merged, query=query, columns=tuple(own for own, _ in outputs))
    return replace(merge, merged=merged, changes=substitute(walk.transformed(merge.changes, reading), values))


def _pairs_read(merge: tree.Merge) -> tuple[tuple[ColumnId, ColumnId], ...]:
    """Return (id used by the clauses, source id) for each column of the merged rows."""
    scans = (node for node in walk.nodes(merge.changes) if isinstance(node, tree.CteScan))
    return next((scan.columns for scan in scans if scan.name == merge.merged.name), ())


def _always_reached(expressions: tuple[Any, ...]) -> list[Any]:
    return [leaf for leaf, guards in leaves(expressions) if not guards]


def _subquery_inputs(expressions: tuple[Any, ...]) -> set[ColumnId]:
    """Return the columns used by subqueries that run for every row.

    These columns are computed before the subquery runs, instead of once for each of the subquery's rows.
    """
    return walk.references([leaf for leaf in _always_reached(expressions) if isinstance(leaf, tree.Subquery)])


def _filters_outputs(relation: Relation) -> bool:
    """Whether a relation is a security barrier that filters a projection, such as that of virtual generated columns."""
    if not isinstance(relation, tree.AllowedRows) or not isinstance(relation.input, tree.Filter):
        return False
    while isinstance(relation, tree.AllowedRows | tree.Filter):
        relation = relation.input
    return isinstance(relation, tree.Project)


class _Raising:
    """Pulls outputs up from their definitions to their uses, within one part of a statement."""

    def __init__(self, whole: Any) -> None:
        self._uses = Counter(node.column for node in walk.nodes(whole) if isinstance(node, tree.ColumnRef))
        self.staying: set[ColumnId] = set()
        self._tested: set[ColumnId] = set()
        """The columns that a condition needs for every row. They stay too."""

    def everywhere(self, value: Any) -> Any:
        """Apply the rule to any part of a tree. A relation keeps its columns."""

        def change(node: Any) -> Any:
            if isinstance(node, tree.Change):  # it is planned as a separate statement
                return node
            if _filters_outputs(node):
                return self._raise_above_barrier(node)
            return self._over(node, nullable=False)[0] if isinstance(node, _COMPUTING) else None

        return walk.transformed(value, change)

    def taken(self, relation: Relation, *, nullable: bool) -> tuple[Relation, Outputs]:
        """Pull the movable outputs out of a relation. `nullable` means that an outer join above may NULL-extend it."""
        yield_point()
        if isinstance(relation, tree.Filter | tree.Join):
            self._tested |= walk.references(_always_reached(tuple(walk.conjuncts(relation.condition))))
        match relation:
            case tree.Project():
                return self._project(self._over(relation, nullable=False)[0], nullable=nullable)
            case tree.AllowedRows() if _filters_outputs(relation):
                raised = self._raise_above_barrier(relation)
                return self._project(raised, nullable=nullable) if isinstance(raised, tree.Project) else (raised, {})
            case tree.Filter() | tree.Window():
                return self._over(relation, nullable=nullable)
            case tree.Join(kind=kind):
                if relation.lateral:  # the lateral side would recompute an output for each of its rows
                    self.staying |= walk.references(relation.right) & set(columns_of(relation.left))
                left, of_left = self._side(relation.left, is_padded=kind in ("right", "full"), nullable=nullable)
                right, of_right = self._side(relation.right, is_padded=kind in ("left", "full"), nullable=nullable)
                values = of_left | of_right
                return replace(
                    relation, left=left, right=right, condition=self._substitute_outputs(relation.condition, values)
                ), values
        return self.everywhere(relation), {}

    def _side(self, side: Relation, *, is_padded: bool, nullable: bool) -> tuple[Relation, Outputs]:
        """Pull the movable outputs out of one side of a join. `is_padded` means that this join NULL-extends it."""
        if is_padded:
            self._tested.difference_update(columns_of(side))
        return self.taken(side, nullable=nullable or is_padded)

    def _raise_above_barrier(self, barrier: tree.AllowedRows) -> Relation:
        """Compute outputs only after a security barrier's conditions, because an error could quote a hidden row."""
        outer = self.staying, self._tested
        self._uses.update(self.staying - self._uses.keys())  # RETURNING is not counted among the uses
        self.staying, self._tested = set(), set()
        inner, values = self.taken(barrier.input, nullable=False)
        self.staying, self._tested = outer
        allowed = replace(barrier, input=inner)
        used = tuple((column, value) for column, value in values.items() if self._uses[column])
        return tree.Project(allowed, (*pass_through(columns_of(inner)), *used)) if used else allowed

    def _over(self, relation: Any, *, nullable: bool) -> tuple[Any, Outputs]:
        """Pull outputs out of a node's input, and substitute them into the node's own expressions."""
        inner, values = self.taken(relation.input, nullable=nullable)
        fields = {name: getattr(relation, name) for name in walk.field_names(type(relation)) or () if name != "input"}
        if values and (subquery_inputs := _subquery_inputs(tuple(fields.values())) & values.keys()):
            computed = ((column, values.pop(column)) for column in sorted(subquery_inputs))
            inner = tree.Project(inner, (*pass_through(columns_of(inner)), *computed))
        fields = {name: self._substitute_outputs(field, values) for name, field in fields.items()}
        return replace(relation, input=inner, **fields), values

    def _substitute_outputs(self, expressions: Any, values: Outputs) -> Any:
        expressions = self.everywhere(expressions)
        return substitute(expressions, values) if values else expressions

    def _project(self, project: tree.Project, *, nullable: bool) -> tuple[Relation, Outputs]:
        values = {column: value for column, value in project.outputs if self._may_move(column, value)}
        if values and (changes := observable(project)):
            values = {column: value for column, value in values.items() if not sees(value, changes)}
        input_columns = set(columns_of(project.input)) if values else set()
        if nullable:
            values = {column: value for column, value in values.items() if is_null_with(value, input_columns)}
        outputs = {column: value for column, value in project.outputs if column not in values}
        for node in walk.nodes([value for column, value in values.items() if self._uses[column]]):
            if isinstance(node, tree.ColumnRef) and node.column in input_columns:
                outputs.setdefault(node.column, node)
        return replace(project, outputs=tuple(outputs.items())), values

    def _may_move(self, column: ColumnId, value: Expression) -> bool:
        if column in self.staying or column in self._tested or not is_computed(value) or not is_declared_pure(value):
            return False
        return self._uses[column] * sum(1 for _ in walk.nodes(value)) <= _COPIED_MAX
