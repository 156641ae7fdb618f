"""Defines partition keys and bounds, and routes rows to partitions.

A partitioned table stores no rows itself. Bounds are stored in the key encoding, which sorts in SQL order, so finding a
row's partition only compares bytes. A row that matches no bound goes to the default partition, if there is one.

`PartitionMap.find` routes a row. `holders` and `may_hold` prune partitions, given a query's comparisons (`Test`).

Source: PostgreSQL 15, src/backend/partitioning/partbounds.c (get_partition_for_tuple in execPartition.c).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import product
from math import prod
from typing import Any, Final, NamedTuple

import msgspec

from shardforge.encoding.keys import KeyEncoder, key_encoder
from shardforge.errors import unsupported
from shardforge.ids import TableId
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.indexes import KEYS_CHANGED, key_oid, may_hold_citext
from shardforge.sql.catalog.sharing.semantics import KeyRevision, Recorded
from shardforge.sql.types.collation.orders import is_deterministic, with_digest
from shardforge.sql.types.collation.values import key_type, keys_in
from shardforge.sql.types.hashes import partition_hash

LIST, RANGE, HASH = "l", "r", "h"
NULL_KEY: Final = b"\x03"
"""The encoding of NULL in a key column (`keys.key_encoder`)."""
ABOVE_ALL: Final = b"\xff"
"""The encoding of MAXVALUE. MINVALUE is encoded as no bytes, which works because no key is a prefix of another."""


class PartitionColumn(msgspec.Struct, frozen=True):
    """A column of a partition key, or an expression when `column_id` is 0."""

    column_id: int
    expression: str | None = None
    type_oid: int = 0
    operator_class: str = ""
    """The operator class, when it is not the type's default."""
    collation: str = ""
    """The collation, when it differs from the column's."""
    order: str = ""
    """The versioned sort order of strings in range bounds, or "" for byte order.

    List and hash partitioning record an order only if it is nondeterministic, because a deterministic order does not
    affect equality.
    """
    digest: str = ""
    """The digest of the ICU library that produced the keys of the bounds. Releases up to 0.4.0 stored none."""
    own_class: int = 0
    """The oid of a user-defined hash operator class, or 0."""
    hash_function: int = 0
    """The hash function of that class, which assigns rows to partitions."""
    key_revision: KeyRevision = 0

    @property
    def has_older_keys(self) -> bool:
        """Whether a later release's key encoding differs for this column's values in bounds (see `indexes`)."""
        return may_hold_citext(self.type_oid) and self.key_revision < KEYS_CHANGED

    @property
    def pruning_column(self) -> int:
        """The column from which the planner can prune on this key part, or 0 if the part must be computed."""
        return 0 if self.own_class else self.column_id

    @property
    def recorded_order(self) -> str:
        """The name of `order`, including the library digest."""
        return self.order and with_digest(self.order, self.digest)

    @property
    def recorded_sort_keys(self) -> str:
        """`recorded_order` if the order is nondeterministic, so that sort keys replace the strings. Otherwise ""."""
        return "" if is_deterministic(self.order) else self.recorded_order


class Partitioning(msgspec.Struct, frozen=True):
    """PARTITION BY: the strategy is LIST, RANGE or HASH."""

    strategy: str
    columns: tuple[PartitionColumn, ...]
    semantics: Recorded = None

    def check_referable(self) -> None:
        """Raises: 0A000 if routing a row needs a user function, because foreign key checks cannot call one."""
        if any(column.own_class for column in self.columns):
            raise unsupported("a foreign key to a table that is partitioned by a user-defined operator class")


class PartitionBound(msgspec.Struct, frozen=True):
    """FOR VALUES of a partition of the table `parent`, or DEFAULT."""

    parent: TableId
    text: str
    """The bound as SQL text."""
    default: bool = False
    keys: tuple[bytes, ...] = ()
    """The encoded values of a LIST bound."""
    lower: bytes = b""
    upper: bytes = b""
    """The encoded values of a RANGE bound; see `ABOVE_ALL`."""
    modulus: int = 0
    remainder: int = 0


def bound_encoder(columns: Sequence[PartitionColumn]) -> KeyEncoder:
    """Build a function that encodes values of these columns as a bound."""
    types = [key_oid(one.type_oid, one.key_revision) for one in columns]
    pairs = zip(columns, types, strict=True)
    encode = key_encoder([(key_type(oid) if one.order else oid, False, False) for one, oid in pairs])
    if not any(one.order for one in columns):
        return encode
    keyed = keys_in([one.recorded_order for one in columns], types)
    return lambda values: encode(keyed(values))


def bound_order(bound: PartitionBound) -> tuple[bool, bytes, int, int]:
    """The key that sorts partitions in PostgreSQL's scan order: by lowest value, with DEFAULT last."""
    return bound.default, min(bound.keys, default=bound.lower), bound.modulus, bound.remainder


class PartitionMap:
    """Finds the partition that holds a row, by the values of the partition key."""

    def __init__(self, partitioning: Partitioning, partitions: Iterable[tuple[int, PartitionBound]]) -> None:
        """`partitions` holds (identifier, bound) pairs. The caller chooses the identifiers."""
        self._strategy = partitioning.strategy
        self.sort_keys = [column.recorded_sort_keys for column in partitioning.columns]
        """Each column's nondeterministic order, if any. For such a column, `may_hold` takes sort keys, not strings."""
        types = [column.type_oid for column in partitioning.columns]
        self._keyed = keys_in(self.sort_keys, types) if any(self.sort_keys) else None
        columns = [
            PartitionColumn(column.column_id, type_oid=key_type(column.type_oid))
            if column.recorded_sort_keys
            else column
            for column in partitioning.columns
        ]
        self._types = [column.type_oid for column in columns]
        self._hashed_by_caller = [position for position, column in enumerate(partitioning.columns) if column.own_class]
        self.orders = [column.recorded_order for column in columns]
        self._encode = bound_encoder(columns) if self._strategy != HASH else None
        self.default: int | None = None
        self._listed: dict[bytes, int] = {}
        self._hashed: dict[int, dict[int, int]] = {}
        """The hash partitions, by modulus and then by remainder."""
        self._bounds = dict(sorted(partitions, key=lambda pair: bound_order(pair[1])))
        self.names = tuple(self._bounds)
        """All partitions, in scan order."""
        self._places = {name: position for position, name in enumerate(self.names)}
        ranges: list[tuple[bytes, bytes, int]] = []
        for name, bound in self._bounds.items():
            if bound.default:
                self.default = name
            elif self._strategy == LIST:
                self._listed.update(dict.fromkeys(bound.keys, name))
            elif self._strategy == RANGE:
                ranges.append((bound.lower, bound.upper, name))
            else:
                self._hashed.setdefault(bound.modulus, {})[bound.remainder] = name
        if self._strategy == LIST:  # treat each value as a range
            ranges = sorted((key, key + ABOVE_ALL, name) for key, name in self._listed.items() if key != NULL_KEY)
        self._ranges = ranges
        self._lowers = [lower for lower, _, _ in ranges]
        self._uppers = [upper for _, upper, _ in ranges]
        self._first = bound_encoder(columns[:1]) if self._strategy != HASH else None

    def in_order(self, names: Iterable[int]) -> list[int]:
        """Sort the given partitions into scan order."""
        return sorted(names, key=self._places.__getitem__)

    def find(self, values: Sequence[Any]) -> int | None:
        """The partition for these partition key values, or None if there is none.

        The map never calls user functions. The caller therefore appends to `values` the hash of each column that has an
        `own_class`.
        """
        return self._holder(values if self._keyed is None else self._keyed(values))

    def _holder(self, values: Sequence[Any]) -> int | None:
        if self._strategy == HASH:
            given = dict(zip(self._hashed_by_caller, values[len(self._types) :], strict=True))
            number = partition_hash(values, self._types, given)
            found = (names.get(number % modulus) for modulus, names in self._hashed.items())
            return next((name for name in found if name is not None), None)
        assert self._encode is not None, "made for LIST and RANGE"
        key = self._encode(values)
        if self._strategy == LIST:
            return self._listed.get(key, self.default)
        if None not in values:
            position = bisect_right(self._lowers, key) - 1
            if position >= 0 and key < self._ranges[position][1]:
                return self._ranges[position][2]
        return self.default

    def holders(self, tests: Sequence[Test], values: Sequence[Any]) -> Iterable[int]:
        """The partitions that may have rows that pass all tests. The arguments are those of `may_hold`.

        It searches the bounds instead of testing each partition, so the cost grows with the number of partitions
        returned.
        """
        equal: dict[int, list[Any]] = {}
        first, end = 0, len(self._ranges)
        for test, value in zip(tests, values, strict=True):
            items = [item for item in (value if test.many and value is not None else [value]) if item is not None]
            if not items:
                return ()  # no comparison with NULL is true
            if test.strategy == EQUAL and len(items) <= len(equal.get(test.column, items)):
                equal[test.column] = items
            if test.column == 0 and self._first is not None:
                spans = [self._span(test.strategy, self._first([item])) for item in each(items)]
                first, end = max(first, min(low for low, _ in spans)), min(end, max(high for _, high in spans))
        lists = [equal[position] for position in sorted(equal)]
        if len(lists) == len(self._types) and prod(map(len, lists)) <= max(len(self.names), *map(len, lists)):
            return {name for key in each(list(product(*lists))) if (name := self._holder(key)) is not None}
        if self._first is None or all(test.column for test in tests):
            return self.names
        spans = [self._span(EQUAL, self._first([item])) for item in each(equal[0])] if 0 in equal else [(first, end)]
        found = {name for low, high in spans for _, _, name in self._ranges[max(low, first) : min(high, end)]}
        return found if self.default is None else found | {self.default}

    def _span(self, strategy: int, key: bytes) -> tuple[int, int]:
        """The (start, end) positions in `_ranges` of those that may hold a row that matches on the first key column.

        A row matches if that column compares with `key` as the btree `strategy` requires, such as less than or equal.
        """
        above = key + ABOVE_ALL
        first = 0 if strategy < EQUAL else bisect_right(self._uppers, above if strategy == GREATER else key)
        if strategy > EQUAL:
            return first, len(self._ranges)
        return first, bisect_left(self._lowers, key if strategy == LESS else above)

    def may_hold(self, name: int, tests: Sequence[Test], values: Sequence[Any]) -> bool:
        """Whether a partition may have rows that pass all tests. `values` has each test's value, or a list for ANY."""
        equal: dict[int, Any] = {}
        for test, value in zip(tests, values, strict=True):
            if value is None:
                return False  # no comparison with NULL is true
            if test.strategy == EQUAL and not test.many:
                equal[test.column] = value
            if test.column == 0 and self._first is not None and name != self.default:
                found = [item for item in value if item is not None] if test.many else [value]
                if not any(self._may_match(name, test.strategy, self._first([item])) for item in found):
                    return False
        if len(equal) < len(self._types):
            return True
        return self._holder([equal[position] for position in range(len(self._types))]) == name

    def _may_match(self, name: int, strategy: int, key: bytes) -> bool:
        """Whether the partition may hold a row whose first key column compares with `key` as `strategy` requires."""
        bound = self._bounds[name]
        if self._strategy == LIST:
            return any(_compares(listed, strategy, key) for listed in bound.keys)
        return (strategy > EQUAL or bound.lower <= key + ABOVE_ALL) and (strategy < EQUAL or key < bound.upper)


LESS, LESS_EQUAL, EQUAL, GREATER_EQUAL, GREATER = 1, 2, 3, 4, 5
"""The btree strategy numbers."""


class Test(NamedTuple):
    """A comparison of a partition key column with a value or, if `many` is set, with any element of an array."""

    column: int
    strategy: int
    many: bool = False


def _compares(listed: bytes, strategy: int, key: bytes) -> bool:
    if listed == NULL_KEY:
        return False
    if listed == key:
        return LESS_EQUAL <= strategy <= GREATER_EQUAL
    return strategy < EQUAL if listed < key else strategy > EQUAL


def overlapping(
    partitioning: Partitioning, new: PartitionBound, others: Iterable[tuple[str, PartitionBound]]
) -> str | None:
    """The name of a partition that the new one would overlap."""
    for name, old in others:
        if new.default or old.default:
            clash = new.default and old.default
        elif partitioning.strategy == LIST:
            clash = not set(new.keys).isdisjoint(old.keys)
        elif partitioning.strategy == RANGE:
            clash = new.lower < old.upper and old.lower < new.upper
        else:
            smaller = min(new.modulus, old.modulus)
            clash = new.remainder % smaller == old.remainder % smaller
        if clash:
            return name
    return None
