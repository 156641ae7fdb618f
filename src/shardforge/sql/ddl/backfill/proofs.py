"""Proves from a table's definition that its rows satisfy a new constraint, so that DDL need not read them.

A migration first adds a CHECK as NOT VALID and validates it, which does not block writers. SET NOT NULL or ATTACH
PARTITION can then rely on that CHECK while it holds its lock.

The valid constraints restrict the values of a key, such as a partition key, to a *region*. A region is a set of
*boxes*, and a box has one interval of encoded values per key column. Invariant: a region may be too large, but never
too small. A CHECK accepts a row for which it is NULL, so `a > 0` does not exclude NULL from the region of `a`.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ConstraintImpliedByRelConstraint).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from typing import Any, Final

from shardforge.encoding.storedtypes import kind_of
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, Table
from shardforge.sql.catalog.partitioning import (
    ABOVE_ALL,
    EQUAL,
    GREATER,
    GREATER_EQUAL,
    HASH,
    LESS,
    LESS_EQUAL,
    LIST,
    NULL_KEY,
    PartitionBound,
    PartitionColumn,
    bound_encoder,
)
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan.comparisons import is_inequality, same_key, strategy_of, without_key, without_relabel
from shardforge.sql.plan.counterpart import counterpart
from shardforge.sql.plan.paths.terms import keys_are_ordered
from shardforge.sql.plan.table_changes import Membership
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import is_available, recorded
from shardforge.sql.types.registry import type_by_oid

type _Box = tuple[Bounds, ...]
type _Region = set[_Box]

_ANY: Final = (b"", NULL_KEY + ABOVE_ALL)
_NOT_NULL: Final = (b"", NULL_KEY)
_NULL: Final = (NULL_KEY, NULL_KEY + ABOVE_ALL)
_PAIRS_MAX: Final = 100_000
"""Two regions are not intersected if they have more pairs of boxes."""
_ORDERINGS: Final = {LESS: "<", LESS_EQUAL: "<=", EQUAL: "=", GREATER_EQUAL: ">=", GREATER: ">"}
"""The results of a three-way comparison for which each btree strategy is true."""


def has_no_nulls(ddl: Ddl, table: Table, column: Column) -> bool:
    """Whether the table's valid CHECKs rule out NULL in a stored column."""
    key = tree.ColumnRef(tree.ColumnId(column.id), column.type_oid)
    return all(high <= NULL_KEY for ((_, high),) in _Prover(ddl, table, [key], [None]).checked())


def refers_to_nothing(ddl: Ddl, table: Table, key: ForeignKey) -> bool:
    """Whether a foreign key is NULL in all rows, because this statement added its columns without a value."""
    before = ddl.former.get(table.id)
    if not isinstance(before, Table) or before.storage_id != table.storage_id:
        return False
    existing = {column.id for column in before.columns}
    empty = {c.id for c in table.columns if c.id not in existing and c.missing is None and not c.virtual}
    return empty.issuperset(key.columns) if key.match_full else not empty.isdisjoint(key.columns)


def stays_in_bounds(ddl: Ddl, table: Table, within: Sequence[Membership], added: Table) -> bool:
    """Whether a partition's rows are certain to be within its bounds now that `added` has become a partition.

    `within` has the constraints of `table`, from its own level upwards. The table is part of `added`, or else of the
    default partition beside it.
    """
    names = [member.name for member in within]
    if added.id in names:  # the levels below `added` have not changed
        return all(_is_in_partition(ddl, table, member) for member in within[names.index(added.id) :])
    parent = _parent(ddl, added)
    member = next(member for member in within if member.name in parent.partitions)
    return _is_outside(ddl, table, member, [added])


def _parent(ddl: Ddl, partition: Table) -> Table:
    assert partition.bound is not None, "it is a partition"
    return ddl.existing_table(partition.bound.parent)


def _is_in_partition(ddl: Ddl, table: Table, member: Membership) -> bool:
    partition = ddl.existing_table(member.name)
    parent, bound = _parent(ddl, partition), partition.bound
    assert bound is not None, "it has a parent"
    assert parent.partitioning is not None, "it has a partition"
    if bound.default:
        return _is_outside(
            ddl, table, member, [one for one in partitions_of(ddl.catalog, parent) if one.id != partition.id]
        )
    prover = _prover_for(ddl, table, member)
    if parent.partitioning.strategy == HASH:
        return prover.has_hash_test(parent, bound)
    if parent.partitioning.strategy == LIST:
        return prover.region() <= {((key, key + ABOVE_ALL),) for key in bound.keys}
    for box in prover.region():
        low, high = _span_of(box)
        if low < bound.lower or high > bound.upper or any(end > NULL_KEY for _, end in box):
            return False
    return True


def _is_outside(ddl: Ddl, table: Table, member: Membership, siblings: Sequence[Table]) -> bool:
    """Whether no row belongs in one of the `siblings` of the default partition `member`."""
    region = _prover_for(ddl, table, member).region()
    values = {_span_of(box) for box in _both(region, {tuple(_NOT_NULL for _ in member.key)})}  # a range has no NULL
    for bound in filter(None, (sibling.bound for sibling in siblings)):
        for key in bound.keys:
            yield_point()
            if any(low <= key < high for ((low, high),) in region):
                return False
        yield_point()
        if not bound.keys and any(low < bound.upper and bound.lower < high for low, high in values):
            return False
    return True


def _prover_for(ddl: Ddl, table: Table, member: Membership) -> _Prover:
    partitioning = _parent(ddl, ddl.existing_table(member.name)).partitioning
    assert partitioning is not None, "it has a partition"
    columns = partitioning.columns
    return _Prover(ddl, table, member.key[: len(columns)], [one if _is_comparable(one) else None for one in columns])


def _is_comparable(column: PartitionColumn) -> bool:
    """Whether the encoded values of a key column compare as the built-in operators of its type do."""
    is_scalar = bool(kind_of(column.type_oid)) and keys_are_ordered(column.type_oid)
    is_current = not column.has_older_keys and is_available(column.recorded_order)
    return is_scalar and is_current and not column.recorded_sort_keys


def _span_of(box: _Box) -> Bounds:
    """An interval of whole keys that contains a box. A column narrows it only if those before it have one value."""
    prefix = b""
    for low, high in box[:-1]:
        if high != low + ABOVE_ALL:
            return prefix + low, prefix + high
        prefix += low
    return prefix + box[-1][0], prefix + box[-1][1]


def _both(one: _Region, other: _Region) -> _Region:
    """The intersection of two regions, or just the one with fewer boxes if it would take too long."""
    if len(one) * len(other) > _PAIRS_MAX:
        return min(one, other, key=len)
    found: _Region = set()
    for first in one:
        yield_point()
        for second in other:
            box = tuple((max(a[0], b[0]), min(a[1], b[1])) for a, b in zip(first, second, strict=True))
            if all(low < high for low, high in box):
                found.add(box)
    return found


class _Prover:
    """Derives the region of a key from a table's valid constraints."""

    def __init__(
        self, ddl: Ddl, table: Table, key: Sequence[Expression], columns: Sequence[PartitionColumn | None]
    ) -> None:
        """`columns` says how the values of `key` are encoded. For None, only NULL tests restrict the region."""
        self._ddl, self._table, self._key, self._columns = ddl, table, key, columns
        self._all: _Region = {tuple(_ANY for _ in key)}
        self._checks = [expressions.bind(ddl, table, check.expression) for check in table.checks if check.validated]

    def checked(self) -> _Region:
        """The values that the CHECKs allow the key to have."""
        return self._unless(tree.BoolOp("and", tuple(self._checks)), result=False)

    def region(self) -> _Region:
        """The values that the CHECKs and the NOT NULL constraints allow the key to have."""
        required = [column for column in self._table.columns if column.never_stores_null]
        tests = [tree.NullTest(tree.ColumnRef(tree.ColumnId(c.id), c.type_oid), negated=True) for c in required]
        return _both(self.checked(), self._unless(tree.BoolOp("and", tuple(tests)), result=False))

    def has_hash_test(self, parent: Table, bound: PartitionBound) -> bool:
        """Whether a CHECK calls satisfies_hash_partition for this bound. That function never returns NULL."""
        for call in (part for check in self._checks for part in walk.conjuncts(check)):
            if isinstance(call, tree.Call) and call.name == "satisfies_hash_partition" and call.proc < FIRST_USER_OID:
                numbers, key = [self._constant(arg) for arg in call.args[:3]], call.args[3:]
                is_about_key = len(key) == len(self._key) and all(map(_is_same, key, self._key))
                if is_about_key and numbers == [parent.id, bound.modulus, bound.remainder]:
                    return True
        return False

    def _unless(self, condition: Expression, *, result: bool) -> _Region:
        """The region of the rows for which a condition does not evaluate to `result`."""
        yield_point()
        match condition:
            case tree.BoolOp(op="not", args=(arg,)):
                return self._unless(arg, result=not result)
            case tree.BoolOp(op=op, args=args):
                return self._junction([self._unless(arg, result=result) for arg in args], op == "or", result)
            case tree.NullTest(arg=arg, negated=negated, row=False) if (at := self._position(arg)) is not None:
                return self._boxes(at, [_NULL if negated == result else _NOT_NULL])
            case tree.Call(proc=proc, args=(left, right)) if self._position(without_key(left)[0]) is not None:
                return self._compared(_orderings(proc), left, right, result)
            case tree.Call(proc=proc, args=(left, right)):
                return self._compared(_orderings(proc).translate(str.maketrans("<>", "><")), right, left, result)
            case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=use_or):
                if (listed := self._constant(array)) is not None:
                    values = [tree.Const(value, type_by_oid(array.type).element) for value in listed.elements]
                    regions = [self._compared(_orderings(proc), left, value, result) for value in values]
                    return self._junction(regions, use_or, result)
            case tree.ColumnRef():
                return self._compared("=", condition, tree.Const(True, oids.BOOL), result)
        return self._all

    def _junction(self, regions: Sequence[_Region], is_or: bool, result: bool) -> _Region:
        if is_or == result:  # a single argument with this result decides
            return reduce(_both, regions, self._all)
        return {box for region in regions for box in region}

    def _compared(self, orderings: str, left: Expression, right: Expression, result: bool) -> _Region:
        """As `_unless`, for a comparison that is true for the given `orderings` of `left` and `right`."""
        (subject, order), (value, _) = without_key(left), without_key(right)
        at = self._position(subject)
        column = None if at is None else self._columns[at]
        if at is None or column is None or not orderings:
            return self._all
        if orderings not in ("=", "<>", "><") and recorded(order) != column.recorded_order:
            return self._all
        if (subject.type, value.type) == (oids.TIMESTAMP, oids.DATE):
            value = counterpart(value, oids.TIMESTAMP, "same")
        is_comparable = same_key(subject.type, value.type) and same_key(subject.type, column.type_oid)
        if not is_comparable or (constant := self._constant(value)) is None:
            return self._all
        key = bound_encoder([column])([constant])
        remaining = {ordering for ordering in "<=>" if (ordering in orderings) != result}
        return self._boxes(at, [_NULL, *_intervals(key, remaining)])

    def _position(self, expression: Expression) -> int | None:
        return next((at for at, part in enumerate(self._key) if _is_same(expression, part)), None)

    def _boxes(self, at: int, intervals: Sequence[Bounds]) -> _Region:
        return {tuple(interval if place == at else _ANY for place in range(len(self._key))) for interval in intervals}

    def _constant(self, expression: Expression) -> Any:
        """The value of an expression, or None unless it is certain to have been the same for every row."""
        for part in walk.nodes(expression):
            is_users_code = isinstance(part, tree.Call) and part.proc >= FIRST_USER_OID
            if is_users_code or isinstance(part, tree.ColumnRef | tree.RowFact | tree.DomainCast):
                return None
        try:
            is_fixed = expressions.is_immutable(expression)
            return compile_expression(expression, {})((), self._ddl.ctx.execution) if is_fixed else None
        except QueryError:  # no row has reached this part of the CHECK
            return None


def _orderings(proc: int) -> str:
    """The results of a three-way comparison for which a function is true, or "" if it is not a comparison."""
    return "<>" if is_inequality(proc) else _ORDERINGS.get(strategy_of(proc) or 0, "")


def _intervals(key: bytes, orderings: set[str]) -> Iterator[Bounds]:
    """The values that have one of these orderings with `key`. Adjacent ones form a single interval."""
    start, end = (key, key + ABOVE_ALL) if "=" in orderings else (key + ABOVE_ALL, key)
    if "<" in orderings:
        yield b"", end
    if ">" in orderings:
        yield start, NULL_KEY
    if orderings == {"="}:
        yield start, end


def _is_same(one: Expression, other: Expression) -> bool:
    one, other = without_relabel(one), without_relabel(other)
    if isinstance(one, tree.ColumnRef) and isinstance(other, tree.ColumnRef):
        return one.column == other.column
    return one == other
