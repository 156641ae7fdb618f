"""Removes unused columns, subqueries, aggregates and windows, and unused left joins that add no rows.

    SELECT count(*) FROM (SELECT * FROM orders o LEFT JOIN account a ON a.id = o.account_id) q
    ->   SELECT count(*) FROM orders

A left join that only serves to find rows without a match becomes an anti join, which stops at the first match. Volatile
expressions are kept, as in PostgreSQL.

Source: PostgreSQL 15, remove_unused_subquery_outputs (allpaths.c) and remove_useless_joins (analyzejoins.c).
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.dependent_keys import dependent_columns
from shardforge.sql.plan.joins.tenants import possible_outers
from shardforge.sql.plan.logical import (
    Apply,
    ColumnIds,
    Parameter,
    Relation,
    columns_of,
    is_declared_pure,
    is_repeatable,
    rejects_null,
    with_conditions,
    with_query,
)
from shardforge.sql.plan.table_forms import space_of
from shardforge.sql.plan.uniqueness import has_at_most_one_match

type Needed = AbstractSet[ColumnId] | None
"""The columns that are used above, or None for all of them."""


def without_unused_columns(relation: Relation, ids: ColumnIds) -> Relation:
    """Remove unused columns, and record in `Scan.passed` which columns are still needed after each scan's filter.

    A scan also gets its shard key columns if a join can use them to guess the tenant of its matches.
    """
    return _Pruner(ids, joins=False).pruned(relation, None)


def without_unused_joins(relation: Relation) -> Relation:
    """Remove unused left joins, and the unused outputs that would otherwise keep them."""
    has_outer = any(isinstance(node, tree.Join) and node.kind == "left" for node in walk.nodes(relation))
    return _Pruner(None, joins=True).pruned(relation, None) if has_outer else relation


class _Pruner:
    def __init__(self, ids: ColumnIds | None, *, joins: bool) -> None:
        self._ids = ids
        self._joins = joins
        self._outers: list[tree.Scan] = []
        """The scans whose shard key can speed up a join, although no expression may need it."""

    def pruned(self, relation: Relation, needed: Needed) -> Relation:
        yield_point()
        match relation:
            case tree.Scan():
                return self._scan(relation, needed, None)
            case tree.Filter(input=tree.Scan() as scan, condition=condition):
                return replace(relation, input=self._scan(scan, needed, condition))
            case tree.Filter(input=tree.Join(kind="left") as join) if self._joins and needed is not None:
                if (anti := _as_anti_join(join, relation.condition, needed)) is not None:
                    return self.pruned(anti, needed)
            case tree.Project(outputs=outputs):
                kept = _used(outputs, needed)
                return self._over(replace(relation, outputs=kept), walk.references(kept))
            case tree.ProjectSet(outputs=outputs):
                return self._over(relation, walk.references(outputs))
            case Apply(input=inner, column=column, subquery=subquery):
                if needed is not None and column not in needed and (relation.lazy or is_declared_pure(subquery)):
                    return self.pruned(inner, needed)
                return self._over(self._subquery(relation), _with(needed, (subquery, relation.reached)))
            case Parameter():
                return self._over(self._subquery(relation), needed)
            case tree.Join():
                return self._join(relation, needed)
            case tree.Aggregate(keys=keys, calls=calls):
                kept_calls = _used(calls, needed)
                return self._over(replace(relation, calls=kept_calls), walk.references((keys, kept_calls)))
            case tree.Window(calls=window_calls) if (kept_windows := _used(window_calls, needed)) != window_calls:
                if not kept_windows and is_declared_pure((relation.partition_by, relation.order_by)):
                    return self.pruned(relation.input, needed)
                return self._prune_pass_through(replace(relation, calls=kept_windows or window_calls), needed)
            case tree.SetOperation():
                return self._set_operation(relation, needed)
            case tree.With(ctes=ctes, body=body):
                pruned_ctes = tuple(with_query(cte, lambda query: self.pruned(query, None)) for cte in ctes)
                return replace(relation, ctes=pruned_ctes, body=self.pruned(body, needed))
        return self._prune_pass_through(relation, needed)

    def _prune_pass_through(self, relation: Relation, needed: Needed) -> Relation:
        """Prune below a node that passes its input's columns through."""
        match relation:
            case tree.Filter(condition=used) | tree.Sort(keys=used):
                return self._over(relation, _with(needed, used))
            case tree.Distinct(input=tree.Project() as inner, on=()) if needed is not None:
                return self._over(relation, needed | (set(columns_of(inner)) - dependent_columns(inner)))
            case tree.Distinct(on=on):
                return self._over(relation, _with(needed, on) if on else None)
            case tree.Window(partition_by=partition_by, order_by=order_by, frame=frame, calls=calls):
                return self._over(relation, _with(needed, (partition_by, order_by, frame, calls)))
            case tree.LockRows(keys=keys):
                return self._over(relation, None if needed is None else needed | {column for column, _ in keys})
            case tree.Limit() | tree.AllowedRows():
                return self._over(relation, needed)
        return relation

    def _over(self, relation: Any, needed: Needed) -> Relation:
        return replace(relation, input=self.pruned(relation.input, needed))

    def _scan(self, scan: tree.Scan, needed: Needed, condition: Expression | None) -> tree.Scan:
        if needed is None or self._joins:
            return scan
        used = needed | walk.references(condition)
        if self._ids is not None and any(scan is one for one in self._outers) and not _has_covering_index(scan, used):
            shard_key, present = scan.table.sharding.shard_key, {attnum for _, attnum in scan.columns}
            added = [(self._ids.take(), attnum) for attnum in shard_key if attnum not in present]
            scan = replace(scan, columns=(*scan.columns, *added))
            tenants = {column for column, attnum in scan.columns if attnum in shard_key}
            needed, used = needed | tenants, used | tenants
        columns = tuple(pair for pair in scan.columns if pair[0] in used)
        return replace(scan, columns=columns, passed=frozenset(column for column, _ in columns if column in needed))

    def _subquery(self, relation: Apply | Parameter) -> Relation:
        subquery = relation.subquery
        own = set() if subquery.kind == "exists" else {output.column for output in subquery.query.outputs}
        query = replace(subquery.query, root=self.pruned(subquery.query.root, own | walk.references(subquery.test)))
        return replace(relation, subquery=replace(subquery, query=query))

    def _join(self, join: tree.Join, needed: Needed) -> Relation:
        if self._joins and needed is not None and join.kind == "left" and _adds_nothing(join, needed):
            return self.pruned(join.left, needed)
        if not self._joins:
            self._outers += possible_outers(join)
        of_right = walk.references(join.condition) if join.kind in ("semi", "anti") else _with(needed, join.condition)
        right = self.pruned(join.right, of_right)
        left = self.pruned(join.left, _with(needed, (join.condition, right if join.lateral else None)))
        return replace(join, left=left, right=right)

    def _set_operation(self, operation: tree.SetOperation, needed: Needed) -> Relation:
        if needed is not None and operation.all and operation.op.lower() == "union":
            kept = [column in needed for column in operation.columns]

            def only_needed[T](items: tuple[T, ...]) -> tuple[T, ...]:
                return tuple(item for item, keep in zip(items, kept, strict=False) if keep)

            operation = replace(
                operation,
                columns=only_needed(operation.columns),
                left_columns=only_needed(operation.left_columns),
                right_columns=only_needed(operation.right_columns),
                types=only_needed(operation.types),
            )
        left = self.pruned(operation.left, set(operation.left_columns))
        return replace(operation, left=left, right=self.pruned(operation.right, set(operation.right_columns)))


def _has_covering_index(scan: tree.Scan, used: AbstractSet[ColumnId]) -> bool:
    """Whether an index-only scan could supply these columns."""
    attnums = [attnum for column, attnum in scan.columns if column in used]
    return any(space_of(scan.table, index).tells(attnums) for index in scan.table.indexes[1:])


def _with(needed: Needed, users: Any) -> Needed:
    return None if needed is None else needed | walk.references(users)


def _used[T](outputs: tuple[tuple[ColumnId, T], ...], needed: Needed) -> tuple[tuple[ColumnId, T], ...]:
    if needed is None:
        return outputs
    return tuple(pair for pair in outputs if pair[0] in needed or walk.is_volatile(pair[1]))


def _adds_nothing(join: tree.Join, needed: AbstractSet[ColumnId]) -> bool:
    """Whether a left join returns each left row exactly once, and adds no needed column."""
    right_columns = set(columns_of(join.right))
    if not right_columns.isdisjoint(needed) or not is_repeatable((join.right, join.condition)):
        return False
    return has_at_most_one_match(join.right, join.condition)


def _as_anti_join(join: tree.Join, condition: Expression, needed: AbstractSet[ColumnId]) -> Relation | None:
    """Convert a left join to an anti join if the condition keeps only unmatched rows. Otherwise return None."""
    right_columns, rest, asks_for_none = set(columns_of(join.right)), [], False
    for part in walk.conjuncts(condition):
        match part:
            case tree.NullTest(arg=tree.ColumnRef(column=column), negated=False, row=False) if column in right_columns:
                asks_for_none = asks_for_none or (join.condition is not None and rejects_null(join.condition, {column}))
            case _:
                rest.append(part)
    if not asks_for_none or not right_columns.isdisjoint(needed | walk.references(rest)):
        return None
    may_convert = is_repeatable((join.right, join.condition, condition))
    return with_conditions(replace(join, kind="anti"), rest) if may_convert else None
