"""Converts subqueries in expressions into semi and anti joins where that is equivalent, and into an `Apply` otherwise.

An `Apply` is a node that runs a subquery for each input row, and adds its value as a column.

    WHERE EXISTS (SELECT ... WHERE inner.x = outer.x AND p)   ->  semi join on inner.x = outer.x, p inside
    WHERE NOT EXISTS (...)                                    ->  anti join
    WHERE a IN (SELECT b ...)                                 ->  semi join on a = b (in a condition, NULL is false)
    WHERE (a, b) IN (SELECT c, d ...)                         ->  semi join on a = c AND b = d
    WHERE (a, b) < (SELECT c, d ...)                          ->  a comparison with the fields of one value
    JOIN r ON r.a = (SELECT ... left side ...)                ->  Apply on the left side, so that it is a join key
    FULL JOIN ... ON (SELECT ... both sides ...)              ->  Parameter above the join, called with each pair
    anything else                                             ->  Apply below the node, referenced as a column

The innermost subquery is converted first, so that it does not prevent the conversion of the enclosing ones
(`plan.correlation`). NOT IN remains an Apply, because a NULL among the values makes it NULL, which no join can express.

A subquery must run only when the evaluation of its expression reaches it, so its Apply is lazy (`plan.lazy`). It is run
eagerly only if that is unobservable: every row reaches it, and it neither has nor sees side effects whose count or
order could be detected.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import as_comparison, is_discreet
from shardforge.sql.plan.correlation import lifted_from, pulled_up_conditions
from shardforge.sql.plan.lazy import UNTOLD, Guards, LazyColumn, is_delicate, leaves
from shardforge.sql.plan.logical import (
    Apply,
    ColumnIds,
    Parameter,
    Relation,
    columns_of,
    defined,
    effects_of,
    free_columns,
    is_pure,
    is_repeatable,
    pass_through,
    substitute,
    with_conditions,
    with_inputs,
)
from shardforge.sql.types import oids


def subqueries_as_joins(relation: Relation, ids: ColumnIds, *, nested: bool) -> Relation:
    """Extract all subqueries from expressions, as joins where possible. See `lifted_from` for `nested`."""
    if not walk.has(relation, tree.Subquery):
        return relation
    return _Extraction(ids, joins=True, nested=nested).relation(relation)


def subqueries_as_columns(relation: Relation, ids: ColumnIds) -> Relation:
    """Add an `Apply` for each subquery that is still in an expression."""
    return _Extraction(ids, joins=False).relation(relation) if walk.has(relation, tree.Subquery) else relation


def extract_from(values: Any, relation: Relation, ids: ColumnIds) -> tuple[Any, Relation]:
    """Extract the subqueries from expressions over `relation`. Returns the new expressions and the new relation."""
    return _Extraction(ids, joins=True).over(values, relation)


def extract_from_assignments(update: tree.Update, ids: ColumnIds) -> tree.Update:
    """Move the subqueries of an UPDATE's SET into its source.

    A SET value that has a lazy subquery and no side effects is computed in the source too. The subquery can then
    prefetch its rows, and reads them before any row has changed.
    """
    assignments, source = extract_from(update.assignments, update.source, ids)
    early = {attnum: ids.take() for attnum, value in assignments if walk.has(value, LazyColumn) and is_pure(value)}
    if early:
        outputs = tuple((early[attnum], value) for attnum, value in assignments if attnum in early)
        source = tree.Project(source, (*pass_through(columns_of(source)), *outputs))
        assignments = tuple(
            (attnum, tree.ColumnRef(early[attnum], value.type, value.typmod) if attnum in early else value)
            for attnum, value in assignments
        )
    return replace(update, assignments=assignments, source=source)


class _Extraction:
    def __init__(self, ids: ColumnIds, *, joins: bool, nested: bool = True) -> None:
        self._ids = ids
        self._joins = joins
        self._nested = nested
        self._roots: dict[int, tuple[Relation, Relation]] = {}
        """Subquery roots before and after rewriting, by id(), so that a failed join conversion does not repeat it."""

    # ---- relations -------------------------------------------------------------------------------

    def relation(self, relation: Relation) -> Relation:
        match relation:
            case tree.Filter(input=inner, condition=condition):
                return self._filter(self.relation(inner), walk.conjuncts(condition))
            case tree.Join():
                return self._join(relation)
            case tree.Values():
                return self._values(relation)
            case tree.FunctionScan():
                return self._function_scan(relation)
            case tree.SetOperation() | tree.With():
                return with_inputs(relation, self.relation)
            case tree.Limit():
                return self._limit(relation)
            case Apply(input=inner) | tree.LockRows(input=inner) | tree.AllowedRows(input=inner):
                return replace(relation, input=self.relation(inner))
            case tree.Aggregate():
                return self._over_fields(relation, "keys", "calls")
            case tree.Window():
                return self._over_fields(relation, "partition_by", "order_by", "calls", "frame")
            case tree.Project() | tree.ProjectSet():
                return self._over_fields(relation, "outputs")
            case tree.Sort():
                return self._keeping_columns(relation, "keys")
            case tree.Distinct():
                return self._keeping_columns(relation, "on")
        return relation

    def _over_fields(self, relation: Relation, *names: str) -> Relation:
        """Move the subqueries in the named fields of a node below it."""
        values = tuple(getattr(relation, name) for name in names)
        inner = self.relation(relation.input)
        if not walk.has(values, tree.Subquery):
            return replace(relation, input=inner)
        values, inner = self.over(values, inner)
        return replace(relation, input=inner, **dict(zip(names, values, strict=True)))

    def _keeping_columns(self, relation: Relation, name: str) -> Relation:
        """Like `_over_fields`, for a node that passes its columns through.

        Drops the subquery columns again above it.
        """
        changed = self._over_fields(relation, name)
        before = columns_of(relation.input)
        if len(columns_of(changed.input)) == len(before):
            return changed
        return tree.Project(changed, tuple((column, tree.ColumnRef(column, 0)) for column in before))

    def _values(self, relation: tree.Values) -> Relation:
        if not walk.has(relation.rows, tree.Subquery):
            return relation
        parts: list[Relation] = []
        for row in relation.rows:
            values, inner = self.over(row, tree.Values((), ((),)))
            columns = tuple(self._ids.take() for _ in row)
            parts.append(tree.Project(inner, tuple(zip(columns, values, strict=True))))
        result = parts[0]
        for part in parts[1:]:
            left, right = columns_of(result), columns_of(part)
            columns = tuple(self._ids.take() for _ in left)
            result = tree.SetOperation("union", True, result, part, left, right, columns, ())
        outputs = zip(relation.columns, columns_of(result), strict=True)
        return tree.Project(result, tuple((made, tree.ColumnRef(c, 0)) for made, c in outputs))

    def _limit(self, limit: tree.Limit) -> Relation:
        """Rewrite subqueries in LIMIT and OFFSET as a single row, to which the limited rows are joined laterally."""
        limited = replace(limit, input=self.relation(limit.input))
        bounds = (limit.limit, limit.offset)
        if not walk.has(bounds, tree.Subquery):
            return limited
        values, inner = self.over(bounds, tree.Values((), ((),)))
        columns = tuple(self._ids.take() for _ in values)
        row = tree.Project(inner, tuple((c, v) for c, v in zip(columns, values, strict=True) if v is not None))
        count, skipped = (
            None if v is None else tree.ColumnRef(c, v.type) for c, v in zip(columns, values, strict=True)
        )
        join = tree.Join("cross", row, replace(limited, limit=count, offset=skipped), None, lateral=True)
        return tree.Project(join, tuple((column, tree.ColumnRef(column, 0)) for column in columns_of(limited)))

    def _function_scan(self, relation: tree.FunctionScan) -> Relation:
        if not walk.has(relation.functions, tree.Subquery):
            return relation
        functions, inner = self.over(relation.functions, tree.Values((), ((),)))
        scan = replace(relation, functions=functions)
        columns = walk.columns_of(scan)
        join = tree.Join("cross", inner, scan, None, lateral=True)
        return tree.Project(join, tuple((column, tree.ColumnRef(column, 0)) for column in columns))

    def _join(self, join: tree.Join) -> Relation:
        left, right = self.relation(join.left), self.relation(join.right)
        nested, plain = walk.partition(walk.conjuncts(join.condition), lambda part: walk.has(part, tree.Subquery))
        if not nested:
            return replace(join, left=left, right=right)
        if join.kind in ("inner", "cross") and not (self._joins and _is_only_join_key(join, left, right)):
            joined = replace(join, kind="inner", left=left, right=right, condition=walk.conjunction(plain))
            return self._filter(joined, nested)
        before = columns_of(left) + columns_of(right)
        if any(_references_both(part, left, right) for part in nested) and join.kind in ("left", "right"):
            # Re-evaluate the nullable side for each row of the preserved side.
            preserved, other = (left, right) if join.kind == "left" else (right, left)
            result: Relation = tree.Join("left", preserved, self._filter(other, [*plain, *nested]), None, lateral=True)
        else:
            called: list[Parameter] = []
            for part in nested:
                if join.kind == "left" and (reduced := self._semi_join_nullable_side(part, left, right)) is not None:
                    right = reduced
                elif join.kind == "right" and (reduced := self._semi_join_nullable_side(part, right, left)) is not None:
                    left = reduced
                elif _references_both(part, left, right):
                    plain.append(self._with_calls(part, set(before), called))
                else:
                    condition, left, right = self._beside(part, left, right)
                    plain.append(condition)
            result = replace(join, left=left, right=right, condition=walk.conjunction(plain))
            for parameter in reversed(called):  # a subquery's test may use an earlier one, which must enclose it
                result = replace(parameter, input=result)
        return tree.Project(result, tuple((column, tree.ColumnRef(column, 0)) for column in before))

    def _semi_join_nullable_side(self, part: Expression, preserved: Relation, other: Relation) -> Relation | None:
        """Apply a condition on only the nullable side of an outer join as a semi or anti join on that side."""
        is_one_sided = self._joins and is_repeatable(part) and _outer_columns(part).isdisjoint(columns_of(preserved))
        return self._semi_join(other, part) if is_one_sided else None

    def _beside(self, part: Expression, left: Relation, right: Relation) -> tuple[Expression, Relation, Relation]:
        """Extract the subqueries of an outer join's condition into the side that they reference.

        They must reference one side only. They are made lazy, so that they run only when a pair of rows is tested.
        """
        if _outer_columns(part).isdisjoint(columns_of(right)):
            condition, left = self.over(part, left, (UNTOLD,))
        else:
            condition, right = self.over(part, right, (UNTOLD,))
        return condition, left, right

    def _with_calls(self, value: Any, joined: set[ColumnId], called: list[Parameter]) -> Any:
        """Replace the subqueries in a full join's condition by calls, which pass the `joined` columns that they use.

        Neither side can hold such a subquery, and neither can be rerun for each row of the other. The parameters that
        define the subqueries are appended to `called`, without their inputs.
        """

        def change(node: Any) -> Any:
            if not isinstance(node, tree.Subquery):
                return None
            subquery = replace(self._subquery(node), test=self._with_calls(node.test, joined, called))
            refs = (one for one in walk.nodes(subquery) if isinstance(one, tree.ColumnRef) and one.column in joined)
            args = {one.column: one for one in refs}
            own = {column: self._ids.take() for column in args}
            subquery = substitute(subquery, {column: tree.ColumnRef(own[column], 0) for column in args})
            ref = tree.ColumnRef(self._ids.take(), node.type, node.typmod)
            called.append(Parameter(None, ref.column, subquery, tuple((own[column], column) for column in args)))
            return replace(_lazy_column(ref, node, effects_of(node), shared=False), args=tuple(args.values()))

        return _each(value, change)

    # ---- conditions ------------------------------------------------------------------------------

    def _filter(self, inner: Relation, conditions: list[Expression]) -> Relation:
        columns = columns_of(inner)
        later, rest = walk.partition(conditions, lambda part: walk.has(part, tree.Subquery))
        result: Relation = inner
        if rest:
            result = tree.Filter(result, _all(rest))
        for condition in map(self._by_fields, later):
            joined = self._semi_join(result, condition) if self._joins else None
            if joined is not None:
                result = joined
                continue
            value, result = self.over(condition, result)
            result = tree.Filter(result, value)
        if len(columns_of(result)) == len(columns):
            return result
        return tree.Project(result, tuple((column, tree.ColumnRef(column, 0)) for column in columns))

    def _by_fields(self, condition: Expression) -> Expression:
        """Move the test of an uncorrelated row subquery out of it, so that an index can use the values.

        Without a row, all fields are NULL, and so is their comparison.
        """
        if not (self._joins and isinstance(condition, tree.Subquery) and condition.kind == "row"):
            return condition
        query, test = condition.query, condition.test
        if test is None or condition.outer or walk.has(test, tree.Subquery):
            return condition
        if not is_discreet(test) or not is_repeatable(condition):
            return condition
        column, outputs = self._ids.take(), query.outputs
        fields = tuple(tree.ColumnRef(one.column, one.type, one.typmod) for one in outputs)
        packed = tree.Project(query.root, ((column, tree.RowExpr(fields, tuple(one.name for one in outputs))),))
        row = tree.Subquery("scalar", tree.Query(packed, (tree.OutputColumn(column, "row", oids.RECORD),)), oids.RECORD)
        return substitute(
            test, {one.column: tree.FieldSelect(row, at, one.type, one.typmod) for at, one in enumerate(outputs)}
        )

    def _semi_join(self, left: Relation, condition: Expression) -> Relation | None:
        kind = "semi"
        if isinstance(condition, tree.BoolOp) and condition.op == "not":
            kind, condition = "anti", condition.args[0]
        if not isinstance(condition, tree.Subquery):
            return None
        pairs = walk.conjuncts(condition.test)  # one for each column of a row
        if condition.kind != "exists":
            if condition.kind != "any" or kind != "semi":
                return None
            if not all((one := as_comparison(pair)) is not None and one.strategy == EQUAL for pair in pairs):
                return None
            if walk.has(condition.test, tree.Subquery) or walk.is_volatile(condition.test):
                return None
        found = lifted_from(self._root(condition), has_values=bool(pairs), nested=self._nested)
        if found is None or not (found.conditions or pairs) or (found.beside and kind == "anti"):
            return None
        for join in found.beside:
            left = replace(join, left=left)
        pulled_up = pulled_up_conditions(condition, left) if kind == "semi" else []
        early, joining = walk.partition([*found.conditions, *pairs], pulled_up.__contains__)
        if not joining:  # an empty subquery then keeps them from being evaluated
            early, joining = [], early
        return tree.Join(kind, with_conditions(left, early), found.relation, _all(joining))

    # ---- expressions -----------------------------------------------------------------------------

    def over(self, values: Any, relation: Relation, guards: Guards = ()) -> tuple[Any, Relation]:
        """Replace the subqueries in `values` by columns, and extend `relation` to produce those columns."""
        if not walk.has(values, tree.Subquery):
            return values, relation
        uses: dict[Hashable, list[tuple[tree.Subquery, Guards]]] = {}
        for leaf, own in leaves(values, guards):
            if isinstance(leaf, tree.Subquery):
                uses.setdefault(_identity(leaf), []).append((leaf, own))
        columns: dict[Hashable, Any] = {}

        def change(node: Any) -> Any:
            return columns.get(_identity(node), node) if isinstance(node, tree.Subquery) else None

        effects = effects_of(values)
        changes = observable(effects)
        is_ordered = sees(values, changes)
        for identity, ((node, first), *others) in uses.items():
            watches = is_ordered and sees(node, changes)
            lazy = all((first, *(own for _, own in others))) or watches or not _may_run_first(node, effects, is_ordered)
            reached = walk.conjunction([] if others else _cheap_guards(_each(first, change), relation))
            subquery = replace(self._subquery(node), test=_each(node.test, change))
            ref = tree.ColumnRef(self._ids.take(), node.type, node.typmod)
            relation = Apply(relation, ref.column, subquery, lazy, reached)
            tied = effects if watches else effects_of(node)
            columns[identity] = _lazy_column(ref, node, tied, shared=bool(others)) if lazy else ref
        return _each(values, change), relation

    def _subquery(self, subquery: tree.Subquery) -> tree.Subquery:
        root = self._root(subquery)
        if subquery.kind == "exists" and is_pure(root):  # the order decides which rows a side effect applies to
            root = _unsorted(root)
        return replace(subquery, query=replace(subquery.query, root=root))

    def _root(self, subquery: tree.Subquery) -> Relation:
        before = subquery.query.root
        known = self._roots.get(id(before))
        if known is None:
            known = self._roots[id(before)] = (before, self.relation(before))
        return known[1]


def _unsorted(relation: Relation) -> Relation:
    """Remove a query's final ORDER BY, which cannot affect whether it returns a row."""
    match relation:
        case tree.Sort(input=inner):
            return inner
        case tree.Project(input=inner) | tree.Limit(input=inner, with_ties=False):
            return relation if (below := _unsorted(inner)) is inner else replace(relation, input=below)
    return relation


def _identity(subquery: tree.Subquery) -> Hashable:
    """Return a key that all copies of a subquery share. `SET (a, b) = (SELECT ...)` has one copy per column."""
    output_ids = [output.column for output in subquery.query.outputs] or sorted(defined(subquery.query))
    return tuple(output_ids) or id(subquery)


def _may_run_first(subquery: tree.Subquery, effects: list[Any], is_ordered: bool) -> bool:
    """Whether a subquery that every row reaches may run before the expressions, whose side effects are `effects`.

    `is_ordered` means that some of the expressions can observe those effects on the session.
    """
    effect_count = len(effects_of(subquery))
    return not effect_count or (effect_count == len(effects) and not is_ordered and not free_columns(subquery))


def _lazy_column(ref: tree.ColumnRef, subquery: tree.Subquery, tied: list[Any], *, shared: bool) -> LazyColumn:
    """Build the lazy reference to a subquery's value. `tied` are the side effects that it has or can observe."""
    calls = (replace(node, args=(), retset=False) for node in tied if isinstance(node, tree.Call))
    return LazyColumn(ref, ref.type, ref.typmod, tuple(calls), is_repeatable(subquery), shared)


def _cheap_guards(guards: Guards, relation: Relation) -> list[Expression]:
    """Return the guards that are cheap and safe to re-evaluate on the rows of a relation."""
    columns = set(columns_of(relation)) if guards else set()
    cheap = (guard for guard in guards if not is_delicate(guard) and not walk.has(guard, tree.Subquery))
    return [guard for guard in cheap if guard is not UNTOLD and walk.references(guard) <= columns]


def _each(value: Any, change: Callable[[Any], Any]) -> Any:
    if isinstance(value, tuple):
        return tuple(_each(item, change) for item in value)
    if isinstance(value, (*walk.EXPRESSIONS, tree.Frame)):
        return walk.rewrite(value, change)
    return value


def _all(parts: list[Expression]) -> Expression:
    condition = walk.conjunction(parts)
    assert condition is not None, "there is a condition"
    return condition


def _is_only_join_key(join: tree.Join, left: Relation, right: Relation) -> bool:
    """Whether a join has only `column = (SELECT ...)` to link its sides, where the subquery refers to the other side.

    Above the join, that subquery would be tested on every pair of rows.
    """
    sides = set(columns_of(left)), set(columns_of(right))
    parts = walk.conjuncts(join.condition)
    linking = [part for part in parts if walk.has(part, tree.Subquery) or all(walk.references(part) & s for s in sides)]
    comparison = as_comparison(linking[0]) if len(linking) == 1 and not join.lateral else None
    if comparison is None or comparison.strategy != EQUAL or not is_repeatable(join.condition):
        return False
    for _, column, value in comparison, comparison.flipped():
        if not walk.has(column, tree.Subquery) and (own := walk.references(column)):
            for ours, theirs in sides, sides[::-1]:
                if own <= ours and _outer_columns(value) & theirs and ours.isdisjoint(walk.references(value)):
                    return True
    return False


def _references_both(condition: Expression, left: Relation, right: Relation) -> bool:
    used = _outer_columns(condition)
    return not used.isdisjoint(columns_of(left)) and not used.isdisjoint(columns_of(right))


def _outer_columns(value: Any) -> frozenset[ColumnId]:
    """Return the outer columns that the subqueries under `value` reference, including in their tests."""
    found: set[ColumnId] = set()
    for node in walk.nodes(value):
        if isinstance(node, tree.Subquery):
            found |= free_columns(node)
    return frozenset(found)
