"""Builds the access path for each index, and index unions for OR conditions.

Conditions are first turned into *terms*, which each constrain one key column (`terms.py`). A path has equalities on the
index's leading columns, then a range on the next column, or a *region* from an operator such as `&&`. The entries of a
non-unique index end with the primary key, so the range may also be on a primary key column. A path that is valid only
for some parameter values, as through a partial index, has a *guard* that tests for them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from shardforge.encoding.keys import BUCKETS
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.tree.node import tree_node
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.opclasses.base import SCALARS, OperatorClass, Strategy
from shardforge.sql.pgdata import EQUAL, GREATER_EQUAL, LESS_EQUAL
from shardforge.sql.plan import costs
from shardforge.sql.plan.accesses import Access, Bound, Match, Search
from shardforge.sql.plan.comparisons import arms_of
from shardforge.sql.plan.context import ScanContext
from shardforge.sql.plan.estimate import BOUND_SHARE, DEFAULT_DISTINCT, SEARCH_SHARE, list_size
from shardforge.sql.plan.logical import Implied
from shardforge.sql.plan.paths.implication import FALSE, TRUE, as_optional, guard_for, joined
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.plan.paths.searches import ctid_index, ctid_searches, searches_of
from shardforge.sql.plan.paths.terms import KeyColumns, Term, combined, guard_before, may_fail, terms_of
from shardforge.sql.stored.staleness import is_stale
from shardforge.sql.types.collation.orders import recorded

_ROWS_MIN: Final = 200.0
"""The minimum row count charged for a full scan.

The table may have grown since it was sampled, and a serializable transaction that reads all of it conflicts with every
writer.
"""
_WIDE_SHARE: Final = 0.3
"""The selectivity of a region that is unbounded at one end."""
_CTID_SEARCHES_MAX: Final = 4
_TERM_SEEKS: Final = 3
"""The assumed number of seeks per search of an inverted index."""
_ARMS_MAX: Final = 2000
_UNIONS_MAX: Final = 4
_OTHER_CONDITIONS_MAX: Final = 16
"""Limits on the ORs tried, and on the other conditions combined with each arm.

Planning time grows with the product of the two.
"""


@tree_node
class Path:
    """An access, with the estimated number of entries that it reads and of spans or keys that it seeks."""

    access: Access
    entries: float
    seeks: float
    used: frozenset[int] = frozenset()
    """The conditions that narrow it, by their id()."""
    guard: Expression = TRUE
    """The path finds all rows only in executions in which this is true."""
    present: float = 0.0
    """The estimated entries for a value that is in the index. `entries` also averages over absent values."""
    is_wide: bool = False
    """Whether it may collect most entries of an inverted index before it returns a row."""

    def cost(self, *, fetches: bool = True) -> float:
        """Return the cost of reading the whole path. If `fetches`, that includes fetching the row of each entry."""
        access = self.access
        if access.point:
            return self.seeks * costs.FETCH * (1 if access.index.primary or not fetches else 2)
        if access.index.primary and not access.arms:
            return (
                self.seeks * costs.SEEK + (max(self.entries, _ROWS_MIN) if access.whole else self.entries) * costs.ROW
            )
        return self.seeks * costs.SEEK + self.entries * (costs.ENTRY + costs.FETCH * fetches)


class KnownPaths:
    """Caches the paths of a statement's scans, which are requested again for each sort order and join order.

    Conditions are keyed by id(). Scans are keyed by the id() of their table and column list, regardless of which
    columns they output. The cache keeps these objects alive so that their ids cannot be reused.
    """

    def __init__(self) -> None:
        self._places: dict[tuple[int, int], KeyColumns] = {}
        self._paths: dict[tuple[int, ...], tuple[Sequence[Path], float, tuple[Expression, ...]]] = {}

    def places(self, scan: tree.Scan, catalog: CatalogSnapshot) -> KeyColumns:
        """Return the cached `KeyColumns` of a scan."""
        key = id(scan.table), id(scan.columns)
        known = self._places.get(key)
        if known is None:
            known = self._places[key] = KeyColumns(scan, catalog)
        return known

    def of(
        self, context: ScanContext, scan: tree.Scan, conditions: Sequence[Expression]
    ) -> tuple[Sequence[Path], float]:
        """Return the paths to the rows that satisfy the conditions, and the estimated number of those rows.

        The estimate relies on no guard that the plan has yet to test.
        """
        places = self.places(scan, context.catalog)
        key = id(places), *map(id, conditions)
        known = self._paths.get(key)
        if known is None:
            paths = _paths_of(context, places, conditions)
            certain = [one for one in conditions if as_optional(one, places.own)[0] is FALSE]
            passing = paths[0].entries * context.estimates.share(certain)
            rows = max(min(passing, *(path.entries for path in paths if path.guard is TRUE)), 1.0)
            known = self._paths[key] = paths, rows, tuple(conditions)
        return known[:2]


def _paths_of(context: ScanContext, places: KeyColumns, conditions: Sequence[Expression]) -> list[Path]:
    """Enumerate all paths to the rows that satisfy the conditions. The first is the full table scan.

    An index that no condition narrows is included too, because it may provide an order.
    """
    table = places.scan.table
    spans = BUCKETS if table.sharding.kind == "hash" else 1
    found = [Path(Access(table.indexes[0], spans=spans), context.estimates.table_rows(table), spans)]
    if "index_scans" not in context.off:
        found += _index_paths(context, places, conditions)
        if "index_unions" not in context.off:
            found += _unions(context, places, conditions)
        if any(path.guard is not TRUE for path in found):
            found = _with_settled_guards(context, found)
        if "row_key_spans" not in context.off:
            found = _within_row_keys(found)
    return found


def _with_settled_guards(context: ScanContext, paths: list[Path]) -> list[Path]:
    """Remove the guards that are known to be true, and leave the paths with open guards to the plan's variants."""
    if any(path.guard is TRUE and path.access.single for path in paths):
        return [path for path in paths if path.guard is TRUE]  # no guard can improve on reading one row
    settled = [(path, context.guards.settled(path.guard)) for path in paths]
    return [
        path if guard is path.guard else replace(path, guard=guard) for path, guard in settled if guard is not FALSE
    ]


def _within_row_keys(paths: list[Path]) -> list[Path]:
    """Restrict the paths that gather row keys first to the spans that the conditions select in the primary index.

    A tenant column that leads the primary key thus narrows an inverted index that lacks that column.
    """
    spanned = (path for path in paths if path.used and path.guard is TRUE and not path.access.gathers)
    primary_path = next((path for path in spanned if path.access.index.primary and not path.access.point), None)
    if primary_path is None:
        return paths
    return [
        replace(path, access=replace(path.access, within=primary_path.access))
        if path.access.gathers and not primary_path.used <= path.used
        else path
        for path in paths
    ]


def _index_paths(context: ScanContext, places: KeyColumns, conditions: Sequence[Expression]) -> Iterator[Path]:
    scan = places.scan
    terms = terms_of(places, conditions)
    sure = [term for term in terms if term.guard is None]
    guarded = {term.place for term in terms if term.guard is not None}
    for search in islice(ctid_searches(places, conditions, context.estimates), _CTID_SEARCHES_MAX):
        rows = list_size(search.value) if search.many else 1.0
        access = Access(ctid_index(scan.table), region=(search,), asked=(search.condition,))
        yield Path(access, max(rows, 1.0), rows, frozenset((id(search.condition),)))
    for index in places.usable_indexes:
        yield_point()
        predicate = TRUE if index.predicate is None else over_scan(scan, index.predicate, context.catalog)
        guard = TRUE if predicate is TRUE else FALSE if predicate is None else guard_for(places, predicate, conditions)
        if predicate is None or guard is FALSE:
            continue
        reader = _IndexPaths(context, places, index, guard, predicate, conditions)
        if places.keys_of(index).space.inverted:
            yield from reader.searched()
            continue
        yield from reader.spanned(sure)
        if not guarded.isdisjoint(places.keys_of(index).numbers):
            yield from (path for path in reader.spanned(terms) if path.guard != guard)


class _IndexPaths:
    """Builds the paths through one index, which contains all needed rows if `guard` is true."""

    def __init__(
        self,
        context: ScanContext,
        places: KeyColumns,
        index: Index,
        guard: Expression,
        predicate: Expression,
        conditions: Sequence[Expression],
    ) -> None:
        self._estimates, self._places, self._index, self._guard = context.estimates, places, index, guard
        self._table, self._conditions = places.scan.table, conditions
        self._space, self._parts, self._numbers = places.keys_of(index)
        self._statistics = context.estimates.of_index(self._table, index)
        self._rows = context.estimates.table_rows(self._table)
        self._implied: list[Expression] = []
        """The conditions that every entry satisfies."""
        self._narrowing: list[Expression] = []
        if predicate is not TRUE:
            parts, columns = walk.conjuncts(predicate), walk.references(predicate)
            self._implied = [condition for condition in conditions if condition in parts]
            self._narrowing = [c for c in conditions if not columns.isdisjoint(walk.references(c))]
            self._rows *= context.estimates.share(parts) if self._statistics is None else self._statistics.share

    def searched(self) -> Iterator[Path]:
        """The paths through an inverted index: one for all narrow searches, and one for the wide ones of each column.

        A wide search may match most rows. If it were combined with the others, all its entries would be read for little
        gain.
        """
        narrow: list[Search] = []
        for column in range(len(self._index.columns)):
            found = list(searches_of(self._places, self._index, column, self._conditions))
            narrow += [search for search, strategy in found if not strategy.is_wide]
            if wide := [search for search, strategy in found if strategy.is_wide and not search.many]:
                yield self._by_terms(wide, BUCKETS if self._table.sharding.kind != "range" else 1, is_wide=True)
        if narrow:
            yield self._by_terms(narrow, _TERM_SEEKS * len(narrow), is_wide=False)

    def _by_terms(self, searches: Sequence[Search], seeks: int, *, is_wide: bool) -> Path:
        asked = tuple(search.condition for search in searches)
        access = Access(self._index, searches=tuple(searches), asked=asked, spans=seeks)
        has_statistics = is_wide or all(search.operator.comparison for search in searches)
        share = self._estimates.share(asked) if has_statistics else SEARCH_SHARE
        used = frozenset(map(id, (*asked, *self._narrowing)))
        return Path(access, max(self._rows * share, 1.0), seeks, used, self._guard, is_wide=is_wide)

    def spanned(self, terms: Sequence[Term]) -> Iterator[Path]:
        """The paths through a sorted index."""
        index, space = self._index, self._space
        shard = _shard_terms(space, terms) if space.shard_key else None
        if space.kind == "colocated" and shard is None:
            return
        terms = [*(shard or ()), *terms]  # put the shard terms first, so that the key uses the same values
        equal, low, high = _match_terms(self._numbers, self._parts, space.classes, terms)
        following = _class_at(space.classes, len(equal))
        if following is not SCALARS and (found := list(searches_of(self._places, index, len(equal), self._conditions))):
            yield self._narrow_to_region(self._range_path(equal, None, None, shard), found)
        if not (low or high) and following is SCALARS and (test := self._not_null(len(equal))) is not None:
            yield self._without_nulls(self._range_path(equal, None, None, shard), test)
        elif equal or low or high or shard or (not index.primary and (self._narrowing or self._implied)):
            yield self._range_path(equal, low, high, shard)
        elif not index.primary:  # useful only for its order
            spans = BUCKETS if space.kind == "hash" else 1
            yield Path(Access(index, spans=spans), max(self._rows, 1.0), spans, guard=self._guard)

    def _not_null(self, at: int) -> Expression | None:
        """Find an IS NOT NULL condition on the index column at position `at`, if that column can be NULL."""
        index = self._index
        if at >= len(index.columns) or index.method != "btree" or self._numbers[at] in self._places.never_null:
            return None
        for condition in self._conditions:
            if isinstance(condition, tree.NullTest) and condition.negated and not condition.row:
                place = self._places.of(condition.arg)
                if place is not None and place.number == self._numbers[at]:
                    return condition
        return None

    def _without_nulls(self, path: Path, test: Expression) -> Path:
        """Narrow an equality path to the non-NULL values of the next column."""
        access = replace(path.access, not_null=True, asked=(*path.access.asked, test))
        share = 1.0 if id(test) in path.used else self._estimates.share((test,))
        return replace(path, access=access, entries=max(path.entries * share, 1.0), used=path.used | {id(test)})

    def _narrow_to_region(self, path: Path, found: Sequence[tuple[Search, Strategy]]) -> Path:
        """Narrow an equality path to the region that all searches on the next column share."""
        access, share, seeks = path.access, 1.0, math.inf
        may_place = len(access.equal) + 1 >= self._space.placing
        buckets = access.spans if not may_place or any(strategy.seeks[1] for _, strategy in found) else 1
        for search, strategy in found:
            operands, (placed, spread) = list_size(search.value) if search.many else 1.0, strategy.seeks
            share = min(share, operands * (_WIDE_SHARE if strategy.is_wide else SEARCH_SHARE))
            seeks = min(seeks, operands * (placed * (1 if may_place else buckets) + spread * buckets))
        asked = [search.condition for search, _ in found]
        return Path(
            replace(access, region=tuple(search for search, _ in found), asked=(*access.asked, *asked), spans=buckets),
            max(path.entries * share, 1.0),
            path.seeks / access.spans * seeks,
            path.used | set(map(id, asked)),
            path.guard,
        )

    def _range_path(self, equal: Sequence[Term], low: Term | None, high: Term | None, shard: list[Term] | None) -> Path:
        """Build the path for these equalities and bounds."""
        index, own, space = self._index, len(self._index.columns), self._space
        complete = len(equal) >= own
        shard_nulls = sum(term.null for term in shard or ())
        point = complete and index.unique and not shard_nulls and not any(term.null for term in equal)
        taken = [*equal, *(term for term in (low, high) if term is not None), *(shard or ())]
        taken += [other for term in taken for other in term.others]
        exact = {id(term.condition): term.condition for term in taken if term.exact}
        access = Access(
            index=index,
            equal=tuple(Match(term.value, term.many, term.null) for term in equal),
            low=self._bound(low, GREATER_EQUAL, space, len(equal)),
            high=self._bound(high, LESS_EQUAL, space, len(equal)),
            shard=None if shard is None else tuple(term.value for term in shard),
            shard_nulls=shard_nulls,
            point=point,
            conditions=tuple((exact | {id(condition): condition for condition in self._implied}).values()),
            asked=tuple({id(term.condition): term.condition for term in taken}.values()),
            spans=1 if len(equal) >= space.placing or space.kind != "hash" else BUCKETS,
        )
        keys = math.prod(list_size(term.value) for term in equal if term.many)
        seeks = keys * access.spans
        used = frozenset(id(condition) for condition in (*(term.condition for term in taken), *self._narrowing))
        guard = joined("and", (self._guard, *(term.guard for term in taken if term.guard is not None)))
        entries, present = (keys, keys) if point else self._entries(equal[:own], taken[min(len(equal), own) :], keys)
        return Path(access, max(entries, 1.0), seeks, used, guard, present)

    def _entries(self, equal: Sequence[Term], others: Sequence[Term], keys: float) -> tuple[float, float]:
        """Estimate `Path.entries` and `Path.present`."""
        estimates, mean = self._estimates, 0.0
        # A list that was derived from an OR is less selective than the OR itself.
        lists = math.prod(list_size(term.value) / DEFAULT_DISTINCT for term in equal if not term.exact)
        share = lists * math.prod(estimates.share((term.condition,)) for term in equal if term.exact)
        if equal and self._statistics is not None:  # index statistics reflect column correlation
            mean = keys / max(self._statistics.distinct[len(equal) - 1], 1.0)
            is_unknown = any(term.place < 0 or not term.exact for term in equal)
            share = mean if is_unknown else max(share, mean) if len(equal) > 1 else share
        rest = list({id(term.condition): term.condition for term in others if term not in equal}.values())
        narrowed = BOUND_SHARE if any(len(arms_of(condition)) > 1 for condition in rest) else estimates.share(rest)
        return self._rows * min(share, 1.0) * narrowed, self._rows * min(mean, 1.0) * narrowed

    def _bound(self, term: Term | None, inclusive: int, space: IndexSpace, at: int) -> Bound | None:
        if term is None:
            return None
        parts, numbers = self._parts, self._numbers
        more: list[Expression] = []
        following = range(at + 1, at + 1 if space.kind == "colocated" else len(parts))
        for (place, value, order), position in zip(term.more, following, strict=False):
            number, part = numbers[position], parts[position]
            if place != number or part.descending != parts[at].descending or recorded(order) != part.recorded_order:
                break
            if not _class_at(space.classes, position).is_ordered:
                break
            more.append(value)
        others = tuple([(other.value, other.strategy == inclusive) for other in term.others])
        return Bound(term.value, term.strategy == inclusive or not term.exact, tuple(more), others, term.order)


def _class_at(classes: Sequence[OperatorClass], position: int) -> OperatorClass:
    """The class of a key column. The primary key's columns follow the index's own, and serve only comparisons."""
    return classes[position] if position < len(classes) else SCALARS


def _match_terms(
    numbers: Sequence[int], parts: Sequence[IndexColumn], classes: Sequence[OperatorClass], terms: Sequence[Term]
) -> tuple[list[Term], Term | None, Term | None]:
    """Match equalities to the leading key columns, and a lower and an upper bound to the next one.

    The columns that have no entry in `classes` belong to the primary key. They are used only if single-value equalities
    lead up to a bound.
    """
    column_count = len(classes)
    equal: list[Term] = []
    for number, part in zip(numbers, parts, strict=True):
        column_terms = [term for term in terms if term.place == number and term.fits(part.recorded_order)]
        operator_class = _class_at(classes, len(equal))
        match = next((term for term in column_terms if term.strategy == EQUAL), None)
        if not column_terms or not (operator_class.is_lossless if match else operator_class.is_ordered):
            break
        if match is None:
            low = combined([term for term in column_terms if term.strategy > EQUAL])
            return equal, low, combined([term for term in column_terms if term.strategy < EQUAL])
        if len(equal) >= column_count and (match.many or match.null):
            break
        equal.append(match)
    return equal[:column_count], None, None


def _shard_terms(space: IndexSpace, terms: Sequence[Term]) -> list[Term] | None:
    """Return the terms that fix the shard key, if each of its columns has a single value or IS NULL."""
    single = {t.place: t for t in reversed(terms) if t.strategy == EQUAL and not t.many}
    known = all(attnum in single for attnum in space.shard_key)
    return [single[attnum] for attnum in space.shard_key] if known else None


def _unions(context: ScanContext, places: KeyColumns, conditions: Sequence[Expression]) -> Iterator[Path]:
    """Yield an index union for each OR whose arms can all use an index."""
    ors, plain = walk.partition(list(conditions), _has_arms)
    for condition in [one for one in ors if len(arms_of(one)) <= _ARMS_MAX][:_UNIONS_MAX]:
        if found := _arm_paths(context, places, condition, [], plain[:_OTHER_CONDITIONS_MAX]):
            access = Access(places.scan.table.indexes[0], arms=tuple(p.access for p in found), asked=(condition,))
            used = frozenset.intersection(*(path.used for path in found)) | {id(condition)}
            seeks = sum(path.seeks for path in found if not (path.access.point and path.access.index.primary))
            guard = joined("and", (path.guard for path in found))
            yield Path(access, sum(path.entries for path in found), seeks, used, guard)


def _has_arms(condition: Expression | Implied) -> bool:
    """Whether a condition is an OR. A copy counts even with one arm, because only a union can use it."""
    return isinstance(condition, Implied) or len(arms_of(condition)) > 1


def _arm_paths(
    context: ScanContext, places: KeyColumns, condition: Expression, before: list[Expression], plain: list[Expression]
) -> list[Path]:
    """Return paths that together find the rows of an OR, or none if some arm cannot use an index.

    `before` are the conjuncts of the enclosing arms that may be evaluated first. `plain` are the scan's other
    conditions.
    """
    found: list[Path] = []
    for arm in arms_of(condition):
        parts = walk.conjuncts(arm)
        part_ids = set(map(id, parts))
        paths = [path for path in _index_paths(context, places, [*parts, *before, *plain]) if path.used & part_ids]
        options = [[_as_arm(_best_for_arm(context, paths), [*before, *parts])]] if paths else []
        nested = [at for at, part in enumerate(parts) if 1 < len(arms_of(part)) <= _ARMS_MAX][:_UNIONS_MAX]
        for at in nested if all(path.entries > _ROWS_MIN for path in paths) else ():
            around = [*before, *parts[:at], *(part for part in parts[at + 1 :] if not may_fail(part))]
            options.append(_arm_paths(context, places, parts[at], around, plain))
        if not any(options):
            return []
        found += min([option for option in options if option], key=_rank)
    return found


def _best_for_arm(context: ScanContext, paths: Sequence[Path]) -> Path:
    """Choose the path of one arm. A cheaper one with a guard is taken in the variant for which that guard is true."""
    best, cheapest = min(paths, key=lambda path: _rank([path])), min(paths, key=Path.cost)
    is_better = cheapest.cost() < best.cost() and context.guards.settled(cheapest.guard) is TRUE
    return replace(cheapest, guard=TRUE) if is_better else best


def _rank(paths: Sequence[Path]) -> tuple[bool, float]:
    """Prefer paths that are valid for all parameter values, and then the cheapest."""
    return any(path.guard is not TRUE for path in paths), sum(path.cost() for path in paths)


def _as_arm(path: Path, parts: Sequence[Expression]) -> Path:
    """Turn a path into a union arm, guarded by the arm's conjuncts that protect its key values from errors."""
    computing = [part for part in parts if id(part) in path.used and may_fail(part)]
    only_if = guard_before(parts, computing[-1]) if computing else None
    if only_if is None:
        return path
    guard = joined("or", (tree.BooleanTest(only_if, "true", negated=True), path.guard))
    return replace(path, access=replace(path.access, only_if=only_if), guard=guard)


def readable(catalog: CatalogSnapshot, table: Table, index: Index) -> bool:
    """Whether any query may read the index, because it is fully built and contains every row of the table."""
    is_whole = index.state == "public" and index.predicate is None
    return is_whole and index.is_usable and not is_stale(catalog, table, index)


def is_covered(places: KeyColumns, access: Access, attnums: Sequence[int]) -> bool:
    """Whether these columns can be decoded from the index entries, so that no row has to be fetched."""
    if access.index.primary or access.searches:
        return False
    return places.keys_of(access.index).space.tells(attnums)
