"""Defines `OperatorClass`, the interface between an indexed type and the code that maintains and searches indexes.

A class provides three things: the keys of a value, the keys that a condition needs (`Strategy`), and optionally an
order by distance (`Distance`). It does not know how the keys are laid out in the index, or how they are read.

There are two layouts. A *sorted* index has one entry per row, which concatenates the keys of all columns. An *inverted*
index has one entry for each key of each column, and calls these keys *terms*. An index is inverted if it is a GIN
index, if one of its classes has `many_keys`, or if it enforces an exclusion constraint with keys that are not lossless.

Invariant: the keys of a value are stored, so they must never change, and must not depend on a library's version.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from shardforge.sql import pgdata
from shardforge.sql.opclasses.queries import KeyQuery, Region, Stretch

type QueryBuilder = Callable[[Any, Any], KeyQuery]
"""Builds a key query from the execution context and a non-NULL operand. The context's `eval` has the settings."""


class Operator(NamedTuple):
    """A call of a binary function that has an index column as one argument. The other argument is the *operand*."""

    proc: int
    side: int
    """The position of the index column among the arguments, 0 or 1."""
    comparison: int = 0
    """The btree strategy of `column <operator> operand`, if their key forms compare in the same way. Otherwise 0."""

    @property
    def function(self) -> str:
        """The `prosrc` of the function, or "" if it is not built in."""
        row = pgdata.proc_by_oid(self.proc)
        return "" if row is None else row.prosrc


class Strategy(NamedTuple):
    """How a class serves one operator. A class without `many_keys` must build a `Region`."""

    query: QueryBuilder
    is_wide: bool = False
    """Whether the keys are expected to include a large part of the index, as for a bound on one side."""
    seeks: tuple[int, int] = (0, 1)
    """For the planner, the number of stretches: (those in one bucket, those that may span all buckets)."""
    is_exact: Callable[[Any], bool] | None = None
    """Given an operand, returns whether the rows that its query matches need no recheck."""


class Distance:
    """How an index finds the rows nearest to an operand. Each subclass has an executor in `execute.operators`."""

    rows_min = 0
    """A table with fewer rows is scanned instead."""


class Radius(Distance, ABC):
    """For a sorted index: a sample of nearby keys bounds the distance, and a region contains all rows within it."""

    rows_min = 1000

    @abstractmethod
    def around(self, operand: Any) -> list[tuple[Stretch, bool]]:
        """The stretches that start near the operand, each with whether to read it backwards. Empty if none do."""

    @abstractmethod
    def within(self, operand: Any, radius: float) -> Region:
        """A region that contains all values at most `radius` away from the operand."""


class SharedTerms(Distance):
    """For an inverted index: a row's distance is at least the fraction of the operand's terms that it lacks."""

    rows_min = 100


class Graph(Distance):
    """For a vector index, whose graph in memory supplies approximate neighbours (`sql.vectors`)."""


class OperatorClass:
    """The base of all classes. By default, all values have the same key, and no operator is served."""

    many_keys = False
    """Whether a value has any number of keys, instead of exactly one."""
    own_keys = True
    """Whether a sorted index stores `key(value)`. Otherwise it stores the type's key form, which `key` returns too."""
    is_ordered = False
    """Whether keys sort as values do, so that a sorted index serves `<` and ORDER BY."""
    is_lossless = False
    """Whether only equal values have equal keys, and always do, so that a sorted index serves `=`."""
    exclusion_operators: tuple[str, ...] = ()
    """The operators that an exclusion constraint may use with this class."""

    def key(self, value: Any) -> bytes:
        """The key of a non-NULL value, for a class without `many_keys`."""
        return b""

    def keys(self, value: Any) -> Iterable[bytes]:
        """The keys of a non-NULL value. They may repeat."""
        return (self.key(value),)

    def group(self, key: bytes) -> bytes:
        """The part of an own key that determines its hash bucket. A stretch within one group needs one seek."""
        return key

    def strategy(self, operator: Operator) -> Strategy | None:
        """How to search for the rows that satisfy an operator, or None if the class does not serve it."""
        return None

    def distance(self, operator: Operator) -> Distance | None:
        """How to find the rows with the smallest results of an operator, or None if the class cannot."""
        return None

    def extent(self, value: Any) -> tuple[float, float] | None:
        """An interval on one axis that overlaps the interval of each value that conflicts with this one.

        It lets the validation of an exclusion constraint skip most pairs of rows. None for all values if unsupported.
        """
        return None


class Scalars(OperatorClass):
    """The class of a column whose keys are its values, in their type's key form. It serves only comparisons.

    The planner derives spans from comparisons itself (`plan.paths.terms`), because partitions need the same analysis.
    """

    own_keys = False
    is_ordered = True
    is_lossless = True
    exclusion_operators = ("=", "<>")


SCALARS: Final = Scalars()
UNKEYED: Final = OperatorClass()
"""The class of a column whose type has no key form. The index serves only the columns before it."""


class IndexedType(NamedTuple):
    """The facts about an index column from which its class is built."""

    class_name: str
    type_oid: int
    has_older_keys: bool = False
    """Whether its entries have the encoding of release 0.6.0, which a later release has changed."""


type Factory = Callable[[IndexedType], OperatorClass]
FACTORIES: Final[dict[str, Factory]] = {}


def operator_class[F: Factory](*names: str) -> Callable[[F], F]:
    """Register the decorated function or class as the implementation of the rows of pg_opclass with these names."""

    def register(factory: F) -> F:
        for name in names:
            assert name not in FACTORIES, f"{name} is implemented twice"
            FACTORIES[name] = factory
        return factory

    return register
