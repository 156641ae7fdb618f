"""The Python values of SQL types that Python has no fitting type for: intervals, timetz, arrays, ranges, jsonb.

All are immutable and hashable, and compare as PostgreSQL does (interval only by its sort key: two unequal
intervals can be equal in SQL). They know nothing of text or binary formats.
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
    """Months, days and microseconds, kept apart. Its order in SQL is `sort_key`'s, not the tuple's."""

    months: int
    days: int
    micros: int

    @property
    def infinity(self) -> int:
        """1 for infinity, -1 for -infinity, and 0 for a finite interval."""
        return 1 if self == INTERVAL_INFINITY else -1 if self == INTERVAL_MINUS_INFINITY else 0


INTERVAL_INFINITY: Final = Interval(2**31 - 1, 2**31 - 1, 2**63 - 1)
INTERVAL_MINUS_INFINITY: Final = Interval(-(2**31), -(2**31), -(2**63))
"""The infinities are the extremes of all fields, as in PostgreSQL. So keys, rows and comparisons need no other form."""
INFINITE_MONTHS: Final = frozenset({INTERVAL_INFINITY.months, INTERVAL_MINUS_INFINITY.months})
"""Arithmetic that runs for each row tests the months first, which spares it the call of `Interval.infinity`."""


class TimeTz(NamedTuple):
    """A time of day with its zone in seconds WEST of UTC. Its order in SQL is `sort_key`'s."""

    micros: int
    zone: int


class Record(tuple[Any, ...]):
    """A row value that knows its fields' types and names, as a record needs to be written out or compared.

    It is a tuple in every other respect; ROW(...) and whole-row references make it.
    """

    types: tuple[int, ...]
    names: tuple[str, ...]
    collations: tuple[str, ...] = ()
    """The collation of each field, for a `record` variable that holds the row; none if all have their type's."""
    columns: Sequence[Any] = ()
    """For such a variable too: the columns of a query or a row type, which have the modifiers and the domains."""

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
    """Values as a set in which those are equal that are equal in SQL."""
    return key_set(values if key is None else (None if value is None else key(value) for value in values))


class Array:
    """An SQL array: elements row-major, one length and one lower bound per dimension (none when empty)."""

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
        """The elements by the `sort_key` of their type, None for NULL. They are kept."""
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
    """A range. `flags` are those of PostgreSQL's binary form (`types.ranges`); a bound that is not there is None."""

    flags: int
    lower: Any
    upper: Any


type Multirange = Sequence[Range]
"""Ranges in order, none of which is empty or touches the next; `frozen`."""


_STORED_JSON = JSONDecoder(object_pairs_hook=object_of, parse_float=Decimal, parse_int=Decimal, strict=False)


def _read_path(text: str) -> Any:
    from shardforge.sql.types.json.jsonpath import parse_path  # few tables have paths, and the module is large

    return parse_path(text)


# Storage decodes rows but must not import upwards; here it learns what to make.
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
