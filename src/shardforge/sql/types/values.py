"""Python classes for SQL values that have no built-in equivalent: intervals, timetz, arrays, ranges, jsonb.

All are immutable and hashable, and compare as in PostgreSQL. The exception is interval, which must be compared by its
sort key, because two unequal tuples can be equal in SQL. The classes are independent of text and binary formats.

Source: PostgreSQL 15, src/include/datatype/timestamp.h.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from json import JSONDecoder
from typing import Any, Final, NamedTuple

from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.hashtables import key_set
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import object_of
from shardforge.sql.types.json.windows import decoded
from shardforge.sql.types.tid import Tid
from shardforge.storage.rows import valuecodec


class Interval(NamedTuple):
    """An interval as separate months, days and microseconds. SQL orders it by `sort_key`, not as a tuple."""

    months: int
    days: int
    micros: int

    @property
    def infinity(self) -> int:
        """1 for infinity, -1 for -infinity, and 0 for a finite interval."""
        return 1 if self == INTERVAL_INFINITY else -1 if self == INTERVAL_MINUS_INFINITY else 0


INTERVAL_INFINITY: Final = Interval(2**31 - 1, 2**31 - 1, 2**63 - 1)
INTERVAL_MINUS_INFINITY: Final = Interval(-(2**31), -(2**31), -(2**63))
"""As in PostgreSQL, infinities have every field at its extreme, so keys, rows and comparisons need no special case."""
INFINITE_MONTHS: Final = frozenset({INTERVAL_INFINITY.months, INTERVAL_MINUS_INFINITY.months})
"""Per-row arithmetic tests the months against this set first, to avoid calling `Interval.infinity`."""


class TimeTz(NamedTuple):
    """A time of day with its zone in seconds WEST of UTC. SQL orders it by `sort_key`."""

    micros: int
    zone: int


class Record(tuple[Any, ...]):
    """A row value that carries its field types and names, which are needed to format or compare a record.

    It is otherwise an ordinary tuple. ROW(...) and whole-row references create it.
    """

    types: tuple[int, ...]
    names: tuple[str, ...]
    collations: tuple[str, ...] = ()
    """Each field's collation, for a `record` variable that holds the row. Empty if all use their type's default."""
    columns: Sequence[Any] = ()
    """For such a variable, the columns of the source query or row type, which provide modifiers and domains."""

    def __new__(cls, values: Iterable[Any], types: tuple[int, ...], names: tuple[str, ...] = ()) -> Record:
        """A row of `values`; fields without names are called f1, f2, ..."""
        self = super().__new__(cls, values)
        self.types = types
        self.names = names or tuple(f"f{n}" for n in range(1, len(types) + 1))
        return self

    def collated(self, collations: tuple[str, ...]) -> Record:
        """The same row with these collations."""
        if collations == self.collations:
            return self
        made = self.with_values(self, self.columns)
        made.collations = collations
        return made

    def with_values(self, values: Iterable[Any], columns: Sequence[Any]) -> Record:
        """A row with the same fields, whose values come from these columns."""
        made = Record(values, self.types, self.names)
        made.collations, made.columns = self.collations, columns
        return made

    def __reduce__(self) -> tuple[Any, ...]:
        return Record, (tuple(self), self.types, self.names)


def keys_of(values: Iterable[Any], key: Callable[[Any], Any] | None) -> Collection[Any]:
    """Build a set of values in which equality is SQL equality."""
    return key_set(values if key is None else (None if value is None else key(value) for value in values))


class Array:
    """An SQL array: elements in row-major order, with a length and lower bound per dimension (none if empty)."""

    __slots__ = ("_members", "dims", "elements", "lower")

    def __init__(
        self,
        elements: Iterable[Any],
        dims: tuple[int, ...] | None = None,
        lower: tuple[int, ...] | None = None,
    ) -> None:
        self.elements = frozen(elements)
        if dims is None:
            dims = (len(self.elements),) if self.elements else ()
        self.dims = dims
        self.lower = (1,) * len(dims) if lower is None else lower
        self._members: tuple[Callable[[Any], Any] | None, Collection[Any]] | None = None

    def members(self, key: Callable[[Any], Any] | None) -> Collection[Any]:
        """Return the set of the elements' sort keys, with None for NULL. The result is cached."""
        known = self._members
        if known is None or known[0] is not key:
            known = self._members = key, keys_of(self.elements, key)
        return known[1]

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Array)
            and self.elements == other.elements
            and self.dims == other.dims
            and self.lower == other.lower
        )

    def __hash__(self) -> int:
        return hash((self.elements, self.dims, self.lower))

    def __reduce__(self) -> tuple[Any, ...]:
        return Array, (self.elements, self.dims, self.lower)

    def __len__(self) -> int:
        return len(self.elements)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.elements)

    def __repr__(self) -> str:
        return f"Array({self.elements!r}, {self.dims!r}, {self.lower!r})"


class Range(NamedTuple):
    """A range. `flags` are those of PostgreSQL's binary form (`types.ranges`), and a missing bound is None."""

    flags: int
    lower: Any
    upper: Any


type Multirange = Sequence[Range]
"""A `frozen` sequence of sorted, non-empty ranges that neither overlap nor are adjacent."""


_STORED_JSON = JSONDecoder(object_pairs_hook=object_of, parse_float=Decimal, parse_int=Decimal, strict=False)


def _read_path(text: str) -> Any:
    from shardforge.sql.types.json.jsonpath import parse_path  # few tables have paths, and the module is large

    return parse_path(text)


# The storage layer decodes rows but must not import this layer, so register the value classes with it.
valuecodec.use_classes(
    interval=Interval,
    timetz=TimeTz,
    jsonb=Jsonb,
    long_json=partial(decoded, _STORED_JSON),
    array=Array,
    range=Range,
    record=Record,
    tid=Tid,
    jsonpath=_read_path,
)
