"""Defines `Access`, which describes the index that a scan uses and the parts of it that the scan reads.

The modules in `paths` derive an `Access` from a query's conditions, and the executor turns it into key spans. It holds
expressions instead of values, because parameters and outer rows are known only at run time. For an index on (a, b), `a
= $1 AND b > $2` becomes one `Match` and a lower `Bound`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.tree.node import tree_node
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.opclasses.base import Operator

CTID: Final = -1
"""The `column` of a search by ctid, which selects rows of the primary index."""


class Match(NamedTuple):
    """A condition that a key column equals a value or, if `many`, any element of an array."""

    expression: Expression
    many: bool = False
    null: bool = False
    """Whether the condition is IS NULL instead. An equality whose value turns out to be NULL matches nothing."""


class Bound(NamedTuple):
    """One end of a range."""

    expression: Expression
    inclusive: bool
    more: tuple[Expression, ...] = ()
    """The values of the following columns, for a row comparison."""
    others: tuple[tuple[Expression, bool], ...] = ()
    """Further bounds on the same end, each as (expression, inclusive). An execution reads from the tightest of all."""
    order: str = ""
    """The collation in which they are compared."""


class Search(NamedTuple):
    """A condition that the operator class of an index column serves. `value` is the operator's other operand."""

    column: int
    operator: Operator
    value: Expression
    condition: Expression
    many: bool = False
    """Whether `value` is an array of operands, any of which may match."""


@tree_node
class Access:
    """The part of an index that a scan reads: the leading columns match `equal`, and the next one is within the bounds.

    - `point`: each combination of values identifies one key.
    - `shard`: the values of the shard key, if they are known.
    - `merged`: the spans of a hash-sharded index are merged, so that rows are returned in index order.
    - `conditions`: the predicates that the access enforces by itself.
    """

    index: Index
    equal: tuple[Match, ...] = ()
    low: Bound | None = None
    high: Bound | None = None
    not_null: bool = False
    """An alternative to bounds: the next column IS NOT NULL."""
    shard: tuple[Expression, ...] | None = None
    shard_nulls: int = 0
    """How many values of `shard` stand for IS NULL. With any further NULL among them, nothing matches."""
    point: bool = False
    merged: bool = False
    reverse: bool = False
    conditions: tuple[Expression, ...] = ()
    asked: tuple[Expression, ...] = ()
    """All conditions that narrow the access, including those that are rechecked."""
    spans: int = 1
    """The number of seeks."""
    region: tuple[Search, ...] = ()
    """An alternative to bounds: the searches on the next column of a sorted index, or one search by ctid."""
    searches: tuple[Search, ...] = ()
    """The conditions on an inverted index, which replace `equal` and the bounds."""
    arms: tuple[Access, ...] = ()
    """For an index union: the accesses whose rows are combined without duplicates. `index` is the primary index."""
    only_if: Expression | None = None
    """For an arm of an index union, a precondition.

    If it is not true, the arm returns no rows and its key expressions are not evaluated, because they might fail.
    """
    within: Access | None = None
    """For a union or an inverted index search: spans of the primary index. Rows outside them need not be fetched."""
    once: bool = False
    """Whether `conditions` must not be evaluated per row, which would reveal rows hidden by a security barrier."""

    @property
    def whole(self) -> bool:
        """Whether the entire index is read."""
        return not (self.equal or self.low or self.high or self.not_null or self.region or self.gathers)

    @property
    def gathers(self) -> bool:
        """Whether the keys of all rows are found before the first row is fetched."""
        return bool(self.arms or self.searches)

    @property
    def single(self) -> bool:
        """Whether exactly one key is read."""
        return self.point and not any(match.many for match in self.equal)


class Count(NamedTuple):
    """A run-time test by which a `nodes.Lead` or a `nodes.Choice` chooses among its plans.

    The executor counts the index entries of `accesses`. If there are at most `most` in total, the plan number `plan` is
    estimated to cost less than the default plan.
    """

    accesses: tuple[tuple[Table, Access], ...]
    most: int
    plan: int


class CommonValues(NamedTuple):
    """A run-time test by which a `nodes.Lead` runs its last plan: whether `value` has one of `keys` as its encoding.

    If `many`, the value is an array, and any of its elements may have one. EXPLAIN does not print the keys, because
    they come from statistics that the user may not be allowed to read.
    """

    value: Expression
    many: bool
    type: int
    keys: frozenset[bytes]


class Advice(NamedTuple):
    """The keys of an index that is worth suggesting if its `conditions` select at most `share_max` of the table."""

    keys: tuple[str, ...]
    conditions: tuple[Expression, ...]
    share_max: float
