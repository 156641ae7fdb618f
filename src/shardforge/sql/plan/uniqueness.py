"""Determines whether the right side of a join has at most one match for each left row.

That is so if the join's equalities cover a unique index or all grouping keys. Such a join cannot duplicate rows, so the
planner may drop an unused left join or a DISTINCT, or run a semi join as an inner join.
"""

from __future__ import annotations

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import as_comparison, same_key, without_relabel
from shardforge.sql.plan.logical import Relation, columns_of


def has_at_most_one_match(right: Relation, condition: Expression | None) -> bool:
    """Whether the condition's equalities match at most one row of `right`."""
    return _is_unique(right, _equated(condition, set(columns_of(right))))


def _equated(condition: Expression | None, side_columns: set[ColumnId]) -> set[ColumnId]:
    """Return the columns in `side_columns` that equalities fix to a single index key for each row of the other side."""
    found: set[ColumnId] = set()
    for part in walk.conjuncts(condition):
        comparison = as_comparison(part)
        for strategy, side, value in () if comparison is None else (comparison, comparison.flipped()):
            column = without_relabel(side)
            if (
                strategy != EQUAL
                or not isinstance(column, tree.ColumnRef)
                or not side_columns.isdisjoint(walk.references(value))
                or walk.is_volatile(value)
            ):
                continue
            if same_key(column.type, side.type) and same_key(side.type, value.type):
                found.add(column.column)
    return found


def _is_unique(relation: Relation, fixed: set[ColumnId]) -> bool:
    """Whether a relation has at most one row for given values of the `fixed` columns."""
    match relation:
        case tree.Scan(table=table, columns=columns):
            attnums = {attnum for column, attnum in columns if column in fixed and attnum > 0}
            keys = (i for i in table.indexes if i.unique and i.predicate is None and i.state == "public")
            return any(all(p.column_id in attnums and p.has_one_key_per_value for p in index.columns) for index in keys)
        case tree.Filter(input=inner, condition=condition):
            return _is_unique(inner, fixed | _equated(condition, set(columns_of(inner))))
        case tree.Project(input=inner, outputs=outputs):
            return _is_unique(inner, {v.column for c, v in outputs if c in fixed and isinstance(v, tree.ColumnRef)})
        case tree.Aggregate(keys=keys, sets=None):
            return all(column in fixed for column, _ in keys)
        case tree.Distinct(on=()):
            return fixed.issuperset(columns_of(relation))
        case tree.Distinct(on=on):
            return all(isinstance(key, tree.ColumnRef) and key.column in fixed for key in on)
        case tree.Limit(limit=tree.Const(value=1), with_ties=False):
            return True
        case tree.AllowedRows(input=inner):
            return _is_unique(inner, fixed)
    return False
