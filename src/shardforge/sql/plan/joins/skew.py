"""Finds the equalities for which a join's plan suffers if their parameter is one of the column's common values.

The plan assumes an average value. The most common one may select many times as many rows, and the join should then
start elsewhere, and reach that table by lookups.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan import costs, nodes
from shardforge.sql.plan.accesses import CommonValues
from shardforge.sql.plan.comparisons import as_comparison, same_key, strategy_of, without_key, without_relabel
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.paths.terms import may_fail
from shardforge.sql.types.registry import type_by_oid


class Skew(NamedTuple):
    """An equality of `scan`. For each common value's key, `factors` has the ratio of its rows to the estimate."""

    scan: nodes.TableScan
    test: CommonValues
    factors: dict[bytes, float]

    @property
    def factor(self) -> float:
        """The factor of the most common value."""
        return max(self.factors.values())

    def added_cost(self, factor: float) -> float:
        """Return the least that a join costs beyond its estimate, if the scan has `factor` times as many rows."""
        return (factor - 1.0) * (self.scan.cost + self.scan.rows * costs.PASS)

    def costing(self, least: float) -> CommonValues:
        """Return the test for the values that add at least this cost."""
        keys = frozenset(key for key, factor in self.factors.items() if self.added_cost(factor) >= least)
        return self.test._replace(keys=keys)


def skews(estimates: Estimates, scan: nodes.TableScan) -> Iterator[Skew]:
    """Yield the equalities that bound a scan, and that some value makes at least twice as wide as estimated."""
    for condition in () if scan.access.point else scan.access.conditions:
        for column, value, many in _equalities(condition):
            statistics = estimates.of_column(column)
            if statistics is None or not statistics.common_keys or not _is_parameter(value):
                continue
            if same_key(statistics.type_oid, type_by_oid(value.type).element if many else value.type):
                share = estimates.share((condition,))
                common = zip(statistics.common_keys, statistics.common_shares, strict=True)
                if share and (factors := {key: own / share for key, own in common if own >= 2 * share}):
                    yield Skew(scan, CommonValues(value, many, statistics.type_oid, frozenset()), factors)


def _equalities(condition: Expression) -> Iterator[tuple[Expression, Expression, bool]]:
    """Yield each reading of a condition as a column, the value that it equals, and whether that is a list."""
    if isinstance(condition, tree.ScalarArrayOp) and condition.use_or and strategy_of(condition.proc) == EQUAL:
        array = condition.array
        if isinstance(array, tree.ArrayCast) and isinstance(array.element, tree.Relabel):  # IN on a varchar column
            array = array.arg
        yield condition.left, array, True
    elif (comparison := as_comparison(condition)) is not None and comparison.strategy == EQUAL:
        for _, column, value in comparison, comparison.flipped():
            yield column, without_relabel(without_key(value)[0]), False


def _is_parameter(value: Expression) -> bool:
    """Whether a value depends on parameters alone, and can be computed without an error."""
    parts = value.elements if isinstance(value, tree.ArrayExpr) and not value.nested else (value,)
    return not walk.references(value) and walk.has(value, tree.Param) and not any(map(may_fail, parts))
