"""Partition pruning: skips the partitions that cannot contain a matching row.

The value that a partition key is compared with may be known only at run time. The partition's scan then gets an extra
condition, `MayHold`, which does not depend on the row and is therefore evaluated once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.partitioning import PartitionMap, Test
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import nodes
from shardforge.sql.plan.comparisons import without_key
from shardforge.sql.plan.logical import Relation, substitute
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.exclusion import ranges_of
from shardforge.sql.plan.paths.terms import Term, column_terms, sort_key_terms
from shardforge.sql.plan.rules.early_limits import rows_needed
from shardforge.sql.types.values import Array


@dataclass(frozen=True, slots=True)
class MayHold:
    """Tests whether partition `name` may contain rows that satisfy `tests`, whose comparison values are `args`."""

    map: PartitionMap
    name: int
    tests: tuple[Test, ...]
    args: tuple[Expression, ...]
    type: int = 16
    typmod: int = -1

    def answer(self, values: Sequence[Any]) -> bool:
        """Evaluate the test for these values of `args`."""
        given = [listed(test, value) for test, value in zip(self.tests, values, strict=True)]
        return self.map.may_hold(self.name, self.tests, given)


def listed(test: Test, value: Any) -> Any:
    """Convert a test's value to the form that `PartitionMap` expects."""
    return list(value.elements) if test.many and isinstance(value, Array) else value


def key_terms(
    scan: tree.Scan, conditions: list[Expression], known: Sequence[Term], level: PartitionMap, attnums: Sequence[int]
) -> list[tuple[Test, Expression]]:
    """Find the comparisons on the partition key `attnums`. `known` are the `column_terms` of the conditions."""
    found: list[tuple[Test, Expression]] = []
    for position, attnum in enumerate(attnums):
        if not attnum:
            continue
        if order := level.sort_keys[position]:
            matching = sort_key_terms(scan, conditions, attnum, order)
        else:
            matching = [item for item in known if item.place == attnum and item.fits(level.orders[position])]
        found += [(Test(position, item.strategy, item.many), item.value) for item in matching]
    return found


def narrowed(scan: tree.Scan, conditions: list[Expression], catalog: CatalogSnapshot) -> list[Expression] | None:
    """Return a scan's conditions with run-time pruning tests added, or None if constants exclude the partition."""
    if not scan.part:
        return conditions
    known = column_terms(scan, conditions)
    added: list[Any] = []
    for level in scan.within or (ranges_of(catalog, scan.table) if known else ()):
        about = key_terms(scan, conditions, known, level.map, level.attnums)
        if not about:
            continue
        test = MayHold(level.map, level.name, tuple(one for one, _ in about), tuple(value for _, value in about))
        values = [value.value for value in test.args if isinstance(value, tree.Const)]
        if len(values) < len(test.args):
            added.append(test)
        elif not test.answer(values):
            return None
    return [*added, *conditions]


def is_empty(node: Node) -> bool:
    """Whether a subplan is known to be empty, as after pruning."""
    while isinstance(node, nodes.Project):
        node = node.input
    return isinstance(node, nodes.ValuesScan) and not node.lists


def _are_partitions(relation: Relation) -> bool:
    """Whether a relation is the partitions of one table, or a table with its descendants."""
    if isinstance(relation, tree.SetOperation):
        return (
            relation.all
            and relation.op == "union"
            and _are_partitions(relation.left)
            and _are_partitions(relation.right)
        )
    while isinstance(relation, tree.Project | tree.Filter):
        relation = relation.input
    return isinstance(relation, tree.Scan) and relation.part


def limit_each_partition(sort: tree.Sort, top: tuple[Expression | None, Expression | None]) -> Relation:
    """Return the input of a top-N sort. For a partitioned table, each partition is first limited to its top rows."""
    limit, offset = top
    project, source, keys = None, sort.input, sort.keys
    if isinstance(source, tree.Project):
        project, source = source, source.input
        outputs = dict(project.outputs)
        keys = tuple(replace(key, expression=substitute(key.expression, outputs)) for key in keys)
    if limit is None or not isinstance(source, tree.SetOperation) or not _are_partitions(source):
        return sort.input
    if walk.is_volatile(top) or not all(isinstance(without_key(key.expression)[0], tree.ColumnRef) for key in keys):
        return sort.input
    count = rows_needed(limit, offset)
    found = _first(source, keys, count)
    return found if project is None else replace(project, input=found)


def _first(relation: Relation, keys: tuple[tree.SortKey, ...], count: Expression) -> Relation:
    if not isinstance(relation, tree.SetOperation):
        return tree.Limit(tree.Sort(relation, keys), count, None)
    sides = []
    for side, columns in ((relation.left, relation.left_columns), (relation.right, relation.right_columns)):
        names: dict[tree.ColumnId, Expression] = {
            output: tree.ColumnRef(source, oid)
            for output, source, oid in zip(relation.columns, columns, relation.types, strict=True)
        }
        sides.append(
            _first(side, tuple(replace(key, expression=substitute(key.expression, names)) for key in keys), count)
        )
    return replace(relation, left=sides[0], right=sides[1])
