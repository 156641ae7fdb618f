"""Turns conditions into *terms*: constraints on one column or index expression that an index can evaluate on its keys.

The constrained column or index expression is called a *place*. A term compares it with a value that is known before any
row is read: a constant, a parameter, or a column of an outer row. Both must have the same key encoding. `indexes` then
matches the terms to each index's columns. Conditions and their terms:

    a = 1, a < 1, a IN (1, 2), a IS NULL, flag, NOT flag      unchanged
    a = 1 OR a = 2                                            a IN (1, 2)
    a < 1 OR (a = 2 AND b < 3)                                a <= GREATEST(1, 2), and the condition is rechecked
    a < ANY ($1)                                              a <= the greatest element, and the condition is rechecked
    (a, b) < (1, 2)                                           a bound over two columns
    a LIKE 'abc%', a ~ '^abc'                                 a >= 'abc' AND a < 'abd'

A range bound on text needs an index in the same collation. An equality can use an index in any collation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import takewhile
from typing import Final, NamedTuple, cast

from shardforge.encoding.keys import can_be_key
from shardforge.encoding.storedtypes import element_of, form_of, is_composite, kind_of
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.tree.node import tree_node
from shardforge.sql.catalog.descriptors import fields_of
from shardforge.sql.catalog.indexes import KEYS_CHANGED, Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.datetime.counterparts import are_mixed, is_later
from shardforge.sql.pgdata import EQUAL, GREATER, GREATER_EQUAL, LESS, LESS_EQUAL
from shardforge.sql.plan.comparisons import (
    Comparison,
    arms_of,
    as_comparison,
    is_infallible,
    same_key,
    strategy_of,
    without_key,
    without_relabel,
)
from shardforge.sql.plan.counterpart import counterpart
from shardforge.sql.plan.lazy import is_delicate, leaves
from shardforge.sql.plan.logical import is_computed
from shardforge.sql.plan.paths.array_bounds import ArrayBound
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.plan.paths.prefixes import PrefixBound, prefix_bounds
from shardforge.sql.plan.table_forms import space_of
from shardforge.sql.stored.staleness import is_stale
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import is_available, is_current, recorded, unrecorded, without_digest
from shardforge.sql.types.collation.weights import WEIGHTS
from shardforge.sql.types.registry import is_array, type_by_oid

_ROW_STRATEGIES: Final = {"<": LESS_EQUAL, "<=": LESS_EQUAL, ">": GREATER_EQUAL, ">=": GREATER_EQUAL}


@tree_node
class Term:
    """A comparison of `place` with `value` by a btree `strategy`, or with each element of that array if `many`.

    A term that is not `exact` matches more rows than its `condition`, which must then be rechecked.
    """

    place: int
    strategy: int
    value: Expression
    condition: Expression
    many: bool = False
    exact: bool = True
    null: bool = False
    """Whether the term is IS NULL."""
    more: tuple[tuple[int, Expression, str], ...] = ()
    """The remaining (place, value, collation) entries of a row comparison."""
    guard: Expression | None = None
    """The term holds only in executions in which this is true."""
    order: str = ""
    """The collation in which a bound holds."""
    others: tuple[Term, ...] = ()
    """Further exact bounds on the same side of the place (`combined`)."""

    def fits(self, order: str) -> bool:
        """Whether keys in the recorded collation `order` can be used for the term."""
        return is_available(order) if self.strategy == EQUAL else recorded(self.order) == order


class KeyColumn(NamedTuple):
    """A column (by attnum) or an index expression (by a negative number), with the type of its keys."""

    number: int
    type: int


class IndexKeys(NamedTuple):
    """An index's key space, the key columns that can bound a span, and the `KeyColumn.number` of each."""

    space: IndexSpace
    parts: tuple[IndexColumn, ...]
    numbers: list[int]


class KeyColumns:
    """Numbers the columns and index expressions of one scan, and caches the terms of conditions and the index keys."""

    def __init__(self, scan: tree.Scan, catalog: CatalogSnapshot | None = None) -> None:
        """`catalog` may be omitted if only terms on plain columns that are not composite are needed."""
        self.scan, self.catalog = scan, catalog
        self.own = frozenset(column for column, _ in scan.columns)
        self.never_null = {column.id for column in scan.table.columns if column.never_stores_null}
        types = {column.id: column.type_oid for column in scan.table.columns}
        self._columns = {column: KeyColumn(attnum, types[attnum]) for column, attnum in scan.columns if attnum > 0}
        self._computed: dict[IndexColumn, KeyColumn] = {}
        self._expressions: list[tuple[Expression, KeyColumn]] = []
        self._terms: dict[int, tuple[Expression, list[Term]]] = {}
        """Keyed by the id() of the condition, which the entry keeps alive so that the id cannot be reused."""
        self._keys: dict[int, IndexKeys] = {}
        for index in scan.table.indexes:
            for part in () if is_inverted(index) else index.columns:
                if part.expression is not None or part.sort_keys:
                    self.add(part)

    @cached_property
    def usable_indexes(self) -> list[Index]:
        """The indexes that are fully built and up to date, including the partial ones."""
        assert self.catalog is not None, "only the planner chooses among indexes"
        table = self.scan.table
        built = (index for index in table.indexes if (index.state == "public" or index.primary) and index.is_usable)
        return [index for index in built if not is_stale(self.catalog, table, index)]

    def add(self, part: IndexColumn) -> KeyColumn:
        """Register the value that an index column computes, and return its `KeyColumn`."""
        expression = None if part.expression is None else over_scan(self.scan, part.expression, self.catalog)
        if part.sort_keys:
            column = next((column for column, attnum in self.scan.columns if attnum == part.column_id), None)
            order = part.recorded_sort_keys  # queries name only older libraries (`sharing.libraries.older_orders`)
            named = unrecorded(order) if is_current(order) else order
            expression = tree.CollationKey(tree.ColumnRef(column, 0), named) if column else None
        elif expression is not None and expression.type != part.type_oid:  # a column, or another type's class
            expression = tree.Relabel(expression, part.type_oid)
        new = self._same_column(expression) if isinstance(expression, tree.Relabel) else None
        new = new or KeyColumn(-1 - len(self._computed), oids.BYTEA if part.sort_keys else part.type_oid)
        place = self._computed.setdefault(part, next((p for e, p in self._expressions if e == expression), new))
        if expression is not None:
            self._expressions.append((expression, place))
        return place

    def of_index(self, index: Index) -> list[int]:
        """Return the `KeyColumn.number` of each column of an index."""
        return self._of_parts(index.columns)

    def keys_of(self, index: Index) -> IndexKeys:
        """Return the key structure of one of the table's indexes."""
        known = self._keys.get(id(index))
        if known is None:
            space = space_of(self.scan.table, index)
            parts = space.ordering_parts()
            known = self._keys[id(index)] = IndexKeys(space, parts, self._of_parts(parts))
        return known

    def terms(self, condition: Expression) -> Sequence[Term]:
        """Return all terms that one condition implies."""
        yield_point()
        known = self._terms.get(id(condition))
        if known is None:
            known = self._terms[id(condition)] = condition, [term for term in _terms(self, condition) if _bounds(term)]
        return known[1]

    def _of_parts(self, parts: Sequence[IndexColumn]) -> list[int]:
        return [self._computed[part].number if part in self._computed else part.column_id for part in parts]

    def of(self, expression: Expression) -> KeyColumn | None:
        """Return the column or index expression that an expression matches, if any."""
        if (key_column := self._same_column(expression)) is not None:
            return key_column
        plain = without_relabel(expression)
        if isinstance(plain, tree.ColumnRef):
            key_column = self._columns.get(plain.column)
        elif isinstance(plain, tree.CollationKey) and isinstance(column := without_relabel(plain.arg), tree.ColumnRef):
            plain = tree.CollationKey(tree.ColumnRef(column.column, 0), plain.order)
        return next((place for indexed, place in self._expressions if indexed in (expression, plain)), key_column)

    def _same_column(self, expression: Expression) -> KeyColumn | None:
        """Return the column that an expression references.

        Returns None if a cast changes the column's key encoding, as the cast from citext to text does.
        """
        plain = without_relabel(expression)
        own = self._columns.get(plain.column) if isinstance(plain, tree.ColumnRef) else None
        return own if own is not None and (plain is expression or same_key(own.type, expression.type)) else None

    def keyed(self, expression: Expression) -> KeyColumn | None:
        """Like `of`, but only if the expression's type sorts and compares as the keys do."""
        place = self.of(expression)
        return place if place is not None and same_key(place.type, expression.type) else None

    def ordered(self, expression: Expression) -> tuple[KeyColumn | None, str]:
        """Like `keyed`, but unwraps a collation key and also returns its collation."""
        value, order = without_key(expression)
        return self.keyed(value), order

    def is_known(self, value: Expression) -> bool:
        """Whether a value is known before a row is read."""
        return self.own.isdisjoint(walk.references(value)) and not walk.is_volatile(value)


def terms_of(places: KeyColumns, conditions: Sequence[Expression]) -> list[Term]:
    """Return all terms that the conditions imply, the exact ones first."""
    found = [term for condition in conditions for term in places.terms(condition)]
    return sorted(found, key=lambda term: (not term.exact, term.many))


def combined(bounds: Sequence[Term]) -> Term | None:
    """Return the bound to use among those on one side of a place, in the order of `terms_of`.

    Parameters decide which of `a > $1 AND a > $2` is the tighter, so the first has the second among its `others`.
    """
    if len(bounds) < 2 or not _is_plain_bound(first := bounds[0]):
        return bounds[0] if bounds else None
    others = [term for term in bounds[1:] if _is_plain_bound(term) and term.order == first.order]
    return replace(first, others=tuple([term for term in others if term.condition != first.condition]))


def _is_plain_bound(term: Term) -> bool:
    """Whether a bound is exact, and needs neither an outer row nor a subquery, so that it may be computed early."""
    return term.exact and not walk.references(term.value) and not is_delicate(term.value)


def column_terms(scan: tree.Scan, conditions: Sequence[Expression]) -> list[Term]:
    """The terms that compare a column with a value in every execution."""
    terms = terms_of(KeyColumns(scan), conditions)
    return [term for term in terms if term.place > 0 and not term.null and term.guard is None and _has_value(term)]


def sort_key_terms(scan: tree.Scan, conditions: Sequence[Expression], attnum: int, order: str) -> list[Term]:
    """Like `column_terms`, for one column's sort keys in a recorded nondeterministic collation.

    The values of the returned terms are sort keys too.
    """
    sort_keys, digest = without_digest(order)
    places = KeyColumns(scan)
    place = places.add(IndexColumn(attnum, sort_keys=sort_keys, digest=digest))
    terms = [term for term in terms_of(places, conditions) if term.place == place.number]
    return [replace(term, place=attnum) for term in terms if not term.null and term.guard is None and _has_value(term)]


def _has_value(term: Term) -> bool:
    """Whether a term's value is a value of the column's type, and not a pattern's prefix."""
    return not isinstance(term.value, PrefixBound)


def keys_are_ordered(type_oid: int) -> bool:
    """Whether keys sort as the type's values do. Otherwise they serve only `=`."""
    oid = element_of(type_oid) or type_oid
    form = form_of(oid)
    return oid not in (oids.TSQUERY, oids.TSVECTOR) if form is None else form.is_ordered


def _bounds(term: Term) -> bool:
    if term.strategy == EQUAL:
        return True
    return keys_are_ordered(term.value.type) and all(keys_are_ordered(value.type) for _, value, _ in term.more)


def _terms(places: KeyColumns, condition: Expression) -> Iterator[Term]:
    match condition:
        case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True) if left.type == oids.RECORD:
            if strategy_of(proc) == EQUAL:
                yield from _from_composites(places, Comparison(EQUAL, left, array), condition)
        case tree.ScalarArrayOp():
            yield from _from_list(places, condition)
        case tree.NullTest(arg=arg, negated=False, row=False) if (place := places.of(arg)) is not None:
            yield Term(place.number, EQUAL, tree.Const(None, place.type), condition, null=True)
        case tree.BoolOp(op="or"):
            yield from _from_arms(places, condition)
        case tree.RowCompare():
            yield from _from_rows(places, condition)
        case tree.BoolOp(op="not", args=(arg,)) | tree.BooleanTest(arg=arg, test="false", negated=False):
            yield from _from_flag(places, arg, condition, value=False)
        case tree.BooleanTest(arg=arg, test="true", negated=False) | (tree.ColumnRef() as arg):
            yield from _from_flag(places, arg, condition, value=True)
        case tree.Call() if (comparison := as_comparison(condition)) is not None:
            yield from _from_comparison(places, comparison, condition)
            yield from _from_comparison(places, comparison.flipped(), condition)
        case tree.Call():
            yield from _from_pattern(places, condition)


def _from_flag(places: KeyColumns, flag: Expression, condition: Expression, *, value: bool) -> Iterator[Term]:
    place = places.keyed(flag)
    if place is not None:
        yield Term(place.number, EQUAL, tree.Const(value, oids.BOOL), condition)


def _from_comparison(places: KeyColumns, comparison: Comparison, condition: Expression) -> Iterator[Term]:
    strategy, left, right = comparison
    if left.type == oids.RECORD:
        yield from _from_composites(places, comparison, condition)
        return
    (place, order), (value, _) = places.ordered(left), without_key(right)
    if place is None or not places.is_known(value):
        return
    if same_key(place.type, value.type):
        yield Term(place.number, strategy, value, condition, order=order)
    elif place.type == left.type and are_mixed(place.type, value.type):  # date, timestamp and timestamptz
        if is_later(place.type, value.type):
            yield Term(place.number, strategy, counterpart(value, place.type, "same"), condition)
        elif strategy == EQUAL:
            yield Term(place.number, strategy, counterpart(value, place.type, "any"), condition, many=True)
        else:
            limit = counterpart(value, place.type, "low" if strategy > EQUAL else "high")
            yield Term(place.number, strategy, limit, condition, exact=False)


def _from_composites(places: KeyColumns, comparison: Comparison, condition: Expression) -> Iterator[Term]:
    """Yield the term of a comparison of two values of one composite type, which the operators take as `record`.

    The term is not exact, because `*=` distinguishes some values that have equal keys.
    """
    catalog = places.catalog
    if catalog is None or catalog.database.revision < KEYS_CHANGED:  # the keys of a citext field may be outdated
        return
    place, value = places.keyed(without_relabel(comparison.left)), without_relabel(comparison.right)
    many = isinstance(condition, tree.ScalarArrayOp)
    if place is None or not is_composite(place.type) or not places.is_known(value):
        return
    is_served = comparison.strategy == EQUAL or _sorts_as_keys(catalog, place.type, condition)
    if is_served and place.type == (element_of(value.type) if many else value.type):
        yield Term(place.number, comparison.strategy, value, condition, many=many, exact=False)


def _sorts_as_keys(catalog: CatalogSnapshot, type_oid: int, condition: Expression) -> bool:
    """Whether an inequality orders a composite type as its keys do. `*<` has an order of its own."""
    function = pgdata.proc_by_oid(condition.proc) if isinstance(condition, tree.Call) else None
    row = catalog.row_type(type_oid)
    if row is None or function is None or function.prosrc.startswith("record_image_"):
        return False
    return all(can_be_key(field.type_oid) and keys_are_ordered(field.type_oid) for field in fields_of(row))


def _from_list(places: KeyColumns, condition: tree.ScalarArrayOp) -> Iterator[Term]:
    place, array, strategy = places.keyed(condition.left), condition.array, strategy_of(condition.proc)
    if place is None or not condition.use_or or strategy is None:
        return
    if not places.is_known(array) or not is_array(array.type):
        return
    element_type = type_by_oid(array.type).element
    if strategy != EQUAL:
        if same_key(place.type, element_type):
            widest = cast("Expression", ArrayBound(array, strategy < EQUAL, element_type))
            yield Term(place.number, LESS_EQUAL if strategy < EQUAL else GREATER_EQUAL, widest, condition, exact=False)
    elif (
        place.type == condition.left.type and are_mixed(place.type, element_type) and is_later(place.type, element_type)
    ):
        yield Term(place.number, EQUAL, counterpart(array, place.type, "same"), condition, many=True)
    elif same_key(place.type, element_type):
        yield Term(place.number, EQUAL, array, condition, many=True)


def _from_arms(places: KeyColumns, condition: Expression) -> Iterator[Term]:
    """Yield the terms that hold regardless of which arm of an OR is true."""
    arms, found = arms_of(condition), []
    for arm in arms:
        parts = walk.conjuncts(arm)
        terms = terms_of(places, parts)
        found.append([_guarded(t, parts) for t in terms if not (t.many or t.null or t.guard) and _has_value(t)])
        if not found[-1]:
            return
    for place in dict.fromkeys(term.place for term in found[0]):
        equal = _one_per_arm(found, place, (EQUAL,))
        if equal and not is_array(oid := equal[0].value.type) and type_by_oid(oid).array:
            values = tree.ArrayExpr(tuple(term.value for term in equal), type_by_oid(oid).array)
            exact = all(term.exact and term.condition is arm for term, arm in zip(equal, arms, strict=True))
            yield Term(place, EQUAL, values, condition, many=True, exact=exact)
            continue
        for strategy, strict in ((LESS_EQUAL, LESS), (GREATER_EQUAL, GREATER)):
            bounds = _one_per_arm(found, place, (strict, strategy, EQUAL))
            order, *others = {term.order for term in bounds if term.strategy != EQUAL} or {""}
            if bounds and not others:
                oid = bounds[0].value.type
                # GREATEST ignores NULL, and an arm that compares with NULL matches no rows.
                widest = tree.MinMax(strategy == LESS_EQUAL, tuple(term.value for term in bounds), oid, order=order)
                yield Term(place, strategy, widest, condition, exact=False, order=order)


def guard_before(parts: Sequence[Expression], condition: Expression) -> Expression | None:
    """Return the column-free conjuncts that precede a condition, as in `$1 <> '' AND a = $1::int`.

    They must be evaluated before the condition's value is computed as an index key, because they may prevent an error.
    After a conjunct on a column, only those that cannot fail are included, because no row might reach them.
    """
    guard, is_reached = [], True
    for part in takewhile(lambda part: part is not condition, parts):
        if any(leaves(part)) or walk.is_volatile(part):
            is_reached = False
        elif is_reached or not may_fail(part):
            guard.append(part)
    return walk.conjunction(guard)


def may_fail(condition: Expression) -> bool:
    """Whether a condition does more than compare columns, constants and parameters."""
    return not all(isinstance(node, tree.ColumnRef) or is_infallible(node) for node in walk.nodes(condition))


def _guarded(term: Term, parts: Sequence[Expression]) -> Term:
    """Make the value of an arm's term NULL whenever the arm would have short-circuited before computing it."""
    guard = guard_before(parts, term.condition) if is_computed(term.value) else None
    return term if guard is None else replace(term, value=tree.Case(((guard, term.value),), None, term.value.type))


def _one_per_arm(arms: Sequence[Sequence[Term]], place: int, strategies: tuple[int, ...]) -> list[Term]:
    """Return one matching term from each arm, or an empty list unless every arm has one."""
    found = [next((t for t in terms if t.place == place and t.strategy in strategies), None) for terms in arms]
    return [] if None in found else cast("list[Term]", found)


def _from_rows(places: KeyColumns, condition: tree.RowCompare) -> Iterator[Term]:
    strategy = _ROW_STRATEGIES[condition.op]
    flipped = LESS_EQUAL + GREATER_EQUAL - strategy
    for ours, theirs, way in ((condition.left, condition.right, strategy), (condition.right, condition.left, flipped)):
        pairs: list[tuple[int, Expression, str]] = []
        for side, other, (less, _) in zip(ours, theirs, condition.procs, strict=True):
            (place, order), (value, _) = places.ordered(side), without_key(other)
            if place is None or strategy_of(less) != LESS:
                break
            if not same_key(place.type, value.type) or not places.is_known(value):
                break
            pairs.append((place.number, value, order))
        if pairs:
            yield Term(pairs[0][0], way, pairs[0][1], condition, exact=False, more=tuple(pairs[1:]), order=pairs[0][2])


def _from_pattern(places: KeyColumns, condition: tree.Call) -> Iterator[Term]:
    place = places.keyed(condition.args[0]) if len(condition.args) == 2 else None
    if place is None or kind_of(place.type) not in ("text", "bpchar") or not places.is_known(condition.args[1]):
        return
    has_weights = any(part.order == WEIGHTS for index in places.scan.table.indexes for part in index.columns)
    for order in ("", WEIGHTS) if has_weights else ("",):
        bounds = prefix_bounds(condition, weighed=bool(order))
        if bounds is not None:
            low, high = bounds
            # A NULL pattern matches nothing, and its NULL bounds select nothing.
            tests = tree.NullTest(high, negated=True), tree.NullTest(condition.args[1], negated=False)
            guard = None if isinstance(condition.args[1], tree.Const) else tree.BoolOp("or", tests)
            term = Term(place.number, GREATER_EQUAL, low, condition, exact=False, guard=guard, order=order)
            yield from (term, replace(term, strategy=LESS_EQUAL, value=high))
