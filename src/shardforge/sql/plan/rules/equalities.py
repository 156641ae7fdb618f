"""Propagates an equality with a fixed value from one side of a join to the other.

post p LEFT JOIN (SELECT post_id, count(*) FROM comment GROUP BY 1) n ON n.post_id = p.id WHERE p.id = 7
->   ... FROM comment WHERE post_id = 7 GROUP BY 1 ...
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import as_comparison, is_discreet, is_leakproof, without_relabel
from shardforge.sql.plan.logical import Apply, Relation, columns_of, may_be_narrowed, with_conditions, with_inputs
from shardforge.sql.plan.rules.pushdown import push_down_conditions
from shardforge.sql.types import oids

_INTEGERS: Final = frozenset((oids.INT2, oids.INT4, oids.INT8))


def propagate_equalities(relation: Relation) -> Relation:
    """Propagate equalities across every join in a relation."""
    relation = with_inputs(relation, propagate_equalities)
    return _join(relation) if isinstance(relation, tree.Join) else relation


def _join(join: tree.Join) -> Relation:
    if join.kind in ("full", "right") or join.condition is None:
        return join
    right = _given(join, join.left, join.right)
    left = _given(join, join.right, join.left) if join.kind in ("inner", "semi") and not join.lateral else join.left
    return join if left is join.left and right is join.right else replace(join, left=left, right=right)


def _given(join: tree.Join, source: Relation, target: Relation) -> Relation:
    """Add to `target` the conditions that follow from the equalities of `source`."""
    facts = list(equalities(source))
    if not facts:
        return target
    columns, known = set(columns_of(target)), [column for column, _, _ in equalities(target)]
    added: list[Expression] = []
    for condition in walk.conjuncts(join.condition):
        for ours, theirs, proc in equal_sides(condition):
            column = without_relabel(theirs)
            if isinstance(column, tree.ColumnRef) and column.column in columns and theirs not in known:
                found = [
                    implied_equality(theirs, value, (own, proc), ours) for side, value, own in facts if side == ours
                ]
                added += [new for new in found if new is not None][:1]
    if not added or not may_be_narrowed(target):
        return target
    return propagate_equalities(push_down_conditions(with_conditions(target, added)))


def equalities(relation: Relation) -> Iterator[tuple[Expression, Expression, int]]:
    """Yield (column, value, function) for each equality with a fixed value that all rows of a relation satisfy."""
    match relation:
        case tree.Filter(input=inner, condition=condition):
            own: set[ColumnId] = set(columns_of(inner))
            for part in walk.conjuncts(condition):
                for column, value, proc in equal_sides(part):
                    is_column = isinstance(plain := without_relabel(column), tree.ColumnRef) and plain.column in own
                    if is_column and own.isdisjoint(walk.references(value)) and is_discreet(value):
                        yield column, value, proc
            yield from equalities(inner)
        case tree.Join(kind=kind, left=left, right=right, lateral=lateral) if kind not in ("full", "right"):
            yield from equalities(left)
            if kind == "inner" and not lateral:
                yield from equalities(right)
        case tree.AllowedRows(input=inner) | Apply(input=inner):
            yield from equalities(inner)


def agreements(conditions: Iterable[Expression]) -> Iterator[Expression]:
    """Yield `$1 = $2` for conditions `a = $1` and `a = $2`. Unless it holds, no row satisfies them."""
    fixed: dict[Expression, tuple[Expression, int]] = {}
    for condition in conditions:
        for column, value, proc in equal_sides(condition):
            if (
                isinstance(without_relabel(column), tree.ColumnRef)
                and not walk.references(value)
                and is_leakproof(value)
            ):
                first, its_proc = fixed.setdefault(column, (value, proc))
                if first != value and (both := implied_equality(first, value, (its_proc, proc), column)) is not None:
                    yield both


def equal_sides(condition: Expression) -> Iterator[tuple[Expression, Expression, int]]:
    """Yield (one side, the other, function) of an equality, both ways round."""
    comparison = as_comparison(condition)
    if comparison is not None and comparison.strategy == EQUAL and isinstance(condition, tree.Call):
        yield comparison.left, comparison.right, condition.proc
        yield comparison.right, comparison.left, condition.proc


def implied_equality(
    column: Expression, value: Expression, procs: tuple[int, int], ours: Expression
) -> Expression | None:
    """Build `column = value`, if the two equalities that imply it are compatible."""
    if procs[0] == procs[1] and column.type == value.type == ours.type:
        return tree.Call(procs[0], (column, value), oids.BOOL)
    if not {column.type, value.type, ours.type} <= _INTEGERS:
        return None
    row = next(o for o in pgdata.operators_named("=") if (o.oprleft, o.oprright) == (column.type, value.type))
    return tree.Call(row.oprcode, (column, value), oids.BOOL)
