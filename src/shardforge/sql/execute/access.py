"""Computes the keys and key spans that an access path of a plan must read.

An access path (`Access`) names an index and the expressions that constrain its columns. `AccessReader` compiles those
expressions once. Each execution evaluates them to get keys (a *point* access) or spans, which the cursors in `pairs`
then read. A union of access paths, used for OR, has one reader for each *arm*.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from operator import attrgetter
from typing import Any

from shardforge.ids import Bounds
from shardforge.scheduler.yielding import each, parts
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import shown_index
from shardforge.sql.catalog.keyspace import Limit
from shardforge.sql.execute.ctids import CtidSpans
from shardforge.sql.execute.expressions import Function, Layout, compile_expression
from shardforge.sql.execute.inverted import InvertedReader
from shardforge.sql.execute.row_finder import RowFinder, RowHints, finder_of
from shardforge.sql.execute.searches import Searches, stretches_of
from shardforge.sql.opclasses.queries import united
from shardforge.sql.plan.accesses import CTID, Access, Bound, Match
from shardforge.sql.plan.joins.tenants import avoidable_index
from shardforge.sql.plan.table_forms import space_of
from shardforge.sql.types.collation.values import comparable
from shardforge.txn.remote_filter import filter_of_owner

type Pair = tuple[bytes, bytes]
type Pairs = list[Pair]
type Guesses = dict[bytes, bytes | None]
"""Maps keys of the global index to the probable keys of their rows, where there is a guess."""


def _has_null(values: list[Any]) -> bool:
    """Test for NULL by identity. `None in values` would compare each value with None for equality."""
    return any(value is None for value in values)


def _finds_nothing(values: Sequence[Any], nulls: int) -> bool:
    """Whether more values are NULL than the `nulls` that stand for IS NULL, so that no row can match."""
    return None in values and sum([value is None for value in values]) > nulls


class AccessReader:
    """A compiled access path. It turns run-time values into the keys or spans to read."""

    def __init__(self, table: Table, access: Access, layout: Layout) -> None:
        self.access = access
        self.space = space_of(table, access.index)
        self.primary = access.index.primary
        self.used = table.id if access.whole else shown_index(table.indexes, access.index).id
        """The id of the table or index under which `usage` counts these scans."""
        self._matches = [self._match(match, layout) for match in access.equal]
        self._low = self._bound(access.low, layout, is_low=True)
        self._high = self._bound(access.high, layout, is_low=False)
        self._shard = None if access.shard is None else [compile_expression(value, layout) for value in access.shard]
        is_by_ctid = bool(access.region) and access.region[0].column == CTID
        self._ctids = CtidSpans(table, access.index, access.region[0], layout) if is_by_ctid else None
        self._region = Searches(self.space, access.region, layout) if access.region and not is_by_ctid else None
        may_be_whole = access.whole or self._ctids is not None
        self.owns = self.space.owner() if may_be_whole else None
        self.sieve = filter_of_owner(self.space) if may_be_whole else None
        """A filter that lets scans seek past the rows of other tables that share this table's key range."""
        self.inverted = InvertedReader(table, access, layout) if access.searches else None
        self.arms = [AccessReader(table, arm, layout) for arm in access.arms]
        self._only_if = None if access.only_if is None else compile_expression(access.only_if, layout)
        self.within = None if access.within is None else AccessReader(table, access.within, layout)
        self.single = access.single
        self.finder: RowFinder | None = finder_of(table)
        self.guesses: bool = self.finder is not None and access.point and access.index == avoidable_index(table)
        """Whether the access looks up primary keys in the global index, which a right guess makes unnecessary."""
        self.read = 0
        """The number of entries read so far.

        Only EXPLAIN ANALYZE reports it, using readers that no other run shares.
        """
        self.first_goal = 0
        """The number of rows wanted from this scan when its subquery last ran, or 0. Only a hint for `ReadAhead`."""
        self._has_lists = any(match.many for match in access.equal)
        self._nulls = sum([match.null for match in access.equal])
        self._entry_key = self.space.unique_key if access.point else None
        param_indexes = [match.expression.index for match in access.equal if isinstance(match.expression, tree.Param)]
        self._parameters = param_indexes if len(param_indexes) == len(access.equal) else None
        """The parameter index of each equality value, or None unless all the values are parameters."""

    @staticmethod
    def _match(match: Match, layout: Layout) -> Function:
        function = compile_expression(match.expression, layout)
        if not match.many:
            return function
        return lambda row, ctx: _distinct(function(row, ctx))

    @staticmethod
    def _bound(bound: Bound | None, layout: Layout, *, is_low: bool) -> Function | None:
        if bound is None:
            return None
        function, inclusive = compile_expression(bound.expression, layout), bound.inclusive
        if bound.others:
            ends = [
                (function, inclusive),
                *[(compile_expression(value, layout), closed) for value, closed in bound.others],
            ]
            key = comparable(bound.order, bound.expression.type)
            return lambda row, ctx: _tightest(ends, key, row, ctx, is_low=is_low)
        if not bound.more:
            return lambda row, ctx: Limit(function(row, ctx), inclusive)
        more = [compile_expression(value, layout) for value in bound.more]
        return lambda row, ctx: Limit(function(row, ctx), inclusive, _before_null(more, row, ctx))

    def arms_for(self, row: Any, ctx: Any) -> list[AccessReader]:
        """Return the arms of a union that can match rows in this execution."""
        return [arm for arm in self.arms if arm._only_if is None or arm._only_if(row, ctx)]

    def _shard_values(self, row: Any, ctx: Any) -> list[Any] | None:
        return None if self._shard is None else [value(row, ctx) for value in self._shard]

    def key(self, row: Any, ctx: Any) -> bytes | None:
        """Return the only key of a `single` access, or None if a value is NULL."""
        if self._parameters is None:
            values = [match(row, ctx) for match in self._matches]
        else:
            params = ctx.params
            values = [params[index] for index in self._parameters]
        if _has_null(values):
            return None
        assert self._entry_key is not None, "asked of a point access"
        if self._shard is None:
            return self._entry_key(values, ())
        shard = [value(row, ctx) for value in self._shard]
        return None if _has_null(shard) else self._entry_key(values, shard)

    def keys(self, row: Any, ctx: Any) -> list[bytes]:
        """Return the keys of a point access, without duplicates."""
        if self.single:
            key = self.key(row, ctx)
            return [] if key is None else [key]
        shard = self._shard_values(row, ctx)
        if shard is not None and None in shard:
            return []
        encode = self.space.unique_key
        given = self._combinations(row, ctx)
        return list(dict.fromkeys([encode(v, shard or ()) for part in parts(given) for v in part if None not in v]))

    def row_key(self, ctx: Any, hints: RowHints) -> bytes | None:
        """Return the key of the row that a `single` access selects. If it `guesses`, None can also mean no guess."""
        if not self.guesses:
            return self.key((), ctx)
        values = [match((), ctx) for match in self._matches]
        assert self.finder is not None, "it guesses"
        return None if _has_null(values) else self.finder.guess(values, hints)

    def discard_guess(self, key: bytes, hints: RowHints, *, is_found: bool) -> bool:
        """Discard the key from `row_key` if it was a guess and has no row. Return True if so: the row may exist."""
        if is_found or not self.guesses:
            return False
        assert self.finder is not None, "it guesses"
        self.finder.forget(key, hints)
        return True

    def add_guesses(self, into: Guesses, row: Any, ctx: Any, hints: RowHints, related: bytes) -> bytes | None:
        """Add the entries that the access selects, with their guesses, and return the last one, if there is any."""
        assert self.finder is not None, "it guesses"
        entry: bytes | None = None
        for values in each(self._combinations(row, ctx)):
            if None not in values:
                entry = self.space.unique_key(values, ())
                if entry not in into:
                    into[entry] = self.finder.guess(values, hints, related)
        return entry

    def _combinations(self, row: Any, ctx: Any) -> list[tuple[Any, ...]]:
        lists = [
            function(row, ctx) if match.many else (function(row, ctx),)
            for function, match in zip(self._matches, self.access.equal, strict=True)
        ]
        return list(product(*lists))

    def spans(self, row: Any, ctx: Any) -> list[Bounds]:
        """Return the spans of a non-point access, without duplicates."""
        if self.access.whole:
            return self.space.whole() if self._shard is None else self._spans_of((), row, ctx)
        if self._ctids is not None:
            return united(self._ctids.spans(row, ctx))
        if self._region is not None:
            return united(self._region_spans(self._region, row, ctx))
        if not self._has_lists:
            return self._spans_of(tuple([match(row, ctx) for match in self._matches]), row, ctx)
        found: dict[Bounds, None] = {}
        for values in each(self._combinations(row, ctx)):
            for span in self._spans_of(values, row, ctx):
                found[span] = None
        return list(found)

    def _spans_of(self, values: tuple[Any, ...], row: Any, ctx: Any) -> list[Bounds]:
        low = None if self._low is None else self._low(row, ctx)
        high = None if self._high is None else self._high(row, ctx)
        if (low is not None and low.value is None) or (high is not None and high.value is None):
            return []
        if _finds_nothing(values, self._nulls):
            return []
        shard = self._shard_values(row, ctx)
        if shard is not None and _finds_nothing(shard, self.access.shard_nulls):
            return []
        return self.space.spans(values, low, high, shard, not_null=self.access.not_null, finds_null=True)

    def _region_spans(self, region: Searches, row: Any, ctx: Any) -> list[Bounds]:
        """Return the spans for the searches on the column after the equalities. They can overlap."""
        stretches = stretches_of(region.lookups(row, ctx), ctx)
        if not stretches:
            return []
        shard = self._shard_values(row, ctx)
        if shard is not None and _finds_nothing(shard, self.access.shard_nulls):
            return []
        spans: list[Bounds] = []
        for values in each(self._combinations(row, ctx)):
            if not _finds_nothing(values, self._nulls):
                spans += self.space.spans_in(values, stretches, shard)
        return spans


def _distinct(array: Any) -> tuple[Any, ...]:
    return () if array is None else tuple(dict.fromkeys(array.elements))


def _tightest(ends: list[tuple[Function, bool]], key: Any, row: Any, ctx: Any, *, is_low: bool) -> Limit:
    """Evaluate several bounds on one end of a range, and return the one that admits the fewest values."""
    limits = [Limit(function(row, ctx), inclusive) for function, inclusive in ends]
    if _has_null([limit.value for limit in limits]):
        return Limit(None, inclusive=False)
    limits.sort(key=attrgetter("inclusive"))  # of equal values the first is picked, which must be an exclusive one
    keys: list[Any] = [limit.value if key is None else key(limit.value) for limit in limits]
    return limits[keys.index(max(keys) if is_low else min(keys))]


def _before_null(functions: list[Function], row: Any, ctx: Any) -> tuple[Any, ...]:
    """Evaluate the bound of a row comparison, such as `(a, b) > (1, NULL)`, up to its first NULL.

    The columns before the NULL can still decide the comparison.
    """
    values = [function(row, ctx) for function in functions]
    return tuple(values[: values.index(None)] if None in values else values)
