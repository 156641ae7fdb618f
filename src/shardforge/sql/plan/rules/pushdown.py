"""Predicate pushdown: moves conditions as far down as possible, through joins, projections and groupings to the scans.

- A volatile condition is not moved.
- An outer join becomes an inner join if a filter or a join above rejects its NULL-extended rows.
- Right joins become left joins.
- A comparison of the USING column of a full join moves to both sides.
- A condition that can distinguish equal values, as `n::text = '1.0'` distinguishes 1.0 from 1.00, stays above any node
  that groups them. Below, it would remove only some rows of a group.
- A condition moves below grouping sets only if its keys are in every set.
- A condition moves below a window or DISTINCT ON only if it removes whole partitions.
- Only leakproof conditions move below a security barrier (a row security policy or a `security_barrier` view).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import CHANGES, summary
from shardforge.sql.bind.equality import same
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import (
    as_comparison,
    distinguishes_equals,
    is_discreet,
    is_leakproof,
    same_key,
    without_relabel,
)
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import (
    RANKS,
    Apply,
    Parameter,
    Relation,
    acts_on,
    columns_of,
    is_computed,
    padded_columns,
    rejects_null,
    substitute,
    with_conditions,
    with_query,
)

Conditions = list[Expression]
Push = Callable[[Relation, Conditions], Relation]
"""Adds conditions to a relation, each pushed down as far as possible."""


def push_down_conditions(relation: Relation) -> Relation:
    """Push every condition in `relation` down as far as possible."""
    return _everywhere(relation, [])


def push_into(relation: Relation, conditions: Conditions) -> Relation:
    """Push more conditions into an already rewritten relation. Subtrees that they do not reach are reused."""
    return _push(push_into, relation, conditions) if conditions else relation


def _everywhere(relation: Relation, conditions: Conditions) -> Relation:
    return _push(_everywhere, relation, conditions)


def _push(push: Push, relation: Relation, conditions: Conditions) -> Relation:
    yield_point()
    if conditions and (compared := _compared(relation)):
        staying = [part for part in conditions if distinguishes_equals(part, compared)]
        if staying:
            return with_conditions(push(relation, [part for part in conditions if part not in staying]), staying)
    match relation:
        case tree.Filter(input=inner, condition=condition):
            parts = _parts(condition)
            staying = [part for part in parts if walk.is_volatile(part)]
            moving = [part for part in parts if not walk.is_volatile(part)]
            return with_conditions(push(inner, moving + conditions), staying)
        case tree.AllowedRows():
            down = [part for part in comparisons_for(relation, conditions) if is_leakproof(part)]
            return with_conditions(push_below(relation, down, push), [part for part in conditions if part not in down])
        case tree.Project(input=tree.Window() as window, outputs=outputs) if conditions and summary(outputs) & CHANGES:
            values = dict(outputs)
            early, late = walk.partition(conditions, lambda part: _precedes_outputs(substitute(part, values), window))
            down, up = _split_through_outputs(early, values, set(values))
            return with_conditions(replace(relation, input=push(window, down)), up + late)
        case tree.Project(input=inner, outputs=outputs) | tree.ProjectSet(input=inner, outputs=outputs):
            down, up = _split_through_outputs(conditions, dict(outputs), set(dict(outputs)))
            return with_conditions(replace(relation, input=push(inner, down)), up)
        case tree.Join():
            return _join(push, relation, conditions)
        case Apply(input=inner, column=column):
            down, up = walk.partition(
                conditions, lambda part: column not in walk.references(part) and not acts_on(part, inner)
            )
            return with_conditions(_apply(push, replace(relation, input=push(inner, down))), up)
        case tree.Aggregate(input=inner, keys=keys, sets=sets):
            common = dict(key for offset, key in enumerate(keys) if all(offset in one for one in sets or ()))
            down, up = _split_through_outputs(conditions, common, set(columns_of(relation)))
            return with_conditions(replace(relation, input=push(inner, down)), up)
        case tree.Window(input=inner) | tree.Distinct(input=inner, on=(_, *_)):
            by = _partition_keys(relation) if isinstance(relation, tree.Window) else relation.on
            own = set(columns_of(relation)) if conditions else set()
            down, up = walk.partition(conditions, lambda part: _depends_only_on_keys(part, by, own))
            return with_conditions(replace(relation, input=push(inner, down)), up)
        case Parameter(input=inner):
            return _apply(push, replace(relation, input=push(inner, conditions)))
        case tree.Sort(input=inner) | tree.LockRows(input=inner) | tree.Distinct(input=inner, on=()):
            return replace(relation, input=push(inner, conditions))
        case tree.SetOperation(orders=orders) if orders:  # a condition may distinguish values that collate as equal
            return with_conditions(_set_operation(push, relation, []), conditions)
        case tree.SetOperation():
            return _set_operation(push, relation, conditions)
        case tree.With(ctes=ctes, body=body):
            pushed = tuple(with_query(cte, lambda query: push(query, [])) for cte in ctes)
            return replace(relation, ctes=pushed, body=push(body, conditions))
        case tree.Limit(input=inner):
            return with_conditions(replace(relation, input=push(inner, [])), conditions)
    return with_conditions(relation, conditions)


def _compared(relation: Relation) -> Collection[ColumnId]:
    """Return the columns on whose equality a node groups or matches rows."""
    match relation:
        case tree.SetOperation(op="union", all=True):
            return ()
        case tree.SetOperation() | tree.Distinct(on=()) | tree.Aggregate():
            return set(columns_of(relation))
    return ()


def _precedes_outputs(condition: Expression, window: tree.Window) -> bool:
    """Whether PostgreSQL may test a condition before it computes the select list above a window.

    That holds for a condition on the window's partition keys or on a rank.
    """
    ranks = {column for column, call in window.calls if call.aggregate is None and call.name in RANKS}
    about_ranks = not ranks.isdisjoint(walk.references(condition))
    return about_ranks or _depends_only_on_keys(condition, _partition_keys(window), set(columns_of(window)))


def _partition_keys(window: tree.Window) -> tuple[Expression, ...]:
    """Return a window's partition keys, plus the defining expressions of those that are computed below it."""
    keys, inner = window.partition_by, window.input
    used = {key.column for key in keys if isinstance(key, tree.ColumnRef)}
    while used and isinstance(inner, tree.Project):
        values = [value for column, value in inner.outputs if column in used]
        keys += tuple(value for value in values if is_computed(value) and not _costly(value))
        inner = inner.input
    return keys


def _depends_only_on_keys(condition: Expression, keys: tuple[Expression, ...], own: set[ColumnId]) -> bool:
    """Whether a condition has the same result for all rows with equal `keys`. `own` are the columns of these rows."""
    stand_ins = {ColumnId(-1 - position): key for position, key in enumerate(keys)}

    def change(node: Any) -> Any:
        own_id = node.column if isinstance(node, tree.ColumnRef) else None
        for column, key in stand_ins.items():
            if key.column == own_id if isinstance(key, tree.ColumnRef) else same(node, key):
                return tree.ColumnRef(column, node.type, node.typmod)
        return None

    over_keys = walk.rewrite(condition, change)
    used = walk.references(over_keys)
    return bool(used) and used.isdisjoint(own) and not distinguishes_equals(over_keys, stand_ins)


def _parts(condition: Expression | None) -> Conditions:
    """Return the conjuncts of a condition, without a constant TRUE as in `ON true`."""
    return [part for part in walk.conjuncts(condition) if not (isinstance(part, tree.Const) and part.value is True)]


def _apply(push: Push, apply: Apply | Parameter) -> Relation:
    subquery = apply.subquery
    query = replace(subquery.query, root=push(subquery.query.root, []))
    return replace(apply, subquery=replace(subquery, query=query))


def _split(conditions: Conditions, goes_down: Callable[[set[ColumnId]], bool]) -> tuple[Conditions, Conditions]:
    return walk.partition(conditions, lambda condition: goes_down(walk.references(condition)))


def comparisons_for(barrier: tree.AllowedRows, conditions: Conditions) -> Conditions:
    """Return the conditions that would only compare columns if they were pushed below a security barrier.

    Their other operands may still not be leakproof (see `barrier_keys`).
    """
    leaky = leaky_columns(barrier.input) if conditions else set()
    return [part for part in conditions if is_discreet(part) and leaky.isdisjoint(walk.references(part))]


def push_below(barrier: tree.AllowedRows, comparisons: Conditions, push: Push = push_into) -> tree.AllowedRows:
    """Push comparisons from above a barrier into its input."""
    compared = walk.references(comparisons)
    for node in walk.nodes(barrier.input) if compared else ():  # outputs come before their inputs
        if isinstance(node, tree.Project | tree.ProjectSet | tree.Aggregate):
            outputs = node.keys if isinstance(node, tree.Aggregate) else node.outputs
            compared |= walk.references([value for column, value in outputs if column in compared])
        elif isinstance(node, tree.SetOperation):
            sides = zip(node.columns, node.left_columns, node.right_columns, strict=True)
            compared.update([source for column, *sources in sides if column in compared for source in sources])
    return replace(barrier, input=push(barrier.input, comparisons), compared=barrier.compared | compared)


def leaky_columns(relation: Relation) -> set[tree.ColumnId]:
    """Return the columns whose computation may leak a row, as through an error.

    Pushing down a condition on such a column would move that computation to rows that the barrier hides.
    """
    found: set[tree.ColumnId] = set()
    for node in reversed(list(walk.nodes(relation))):  # inputs come first
        if isinstance(node, tree.Project | tree.ProjectSet | tree.Aggregate):
            for column, value in node.keys if isinstance(node, tree.Aggregate) else node.outputs:
                if not is_leakproof(value) or not found.isdisjoint(walk.references(value)):
                    found.add(column)
        elif isinstance(node, tree.SetOperation):
            sides = zip(node.columns, node.left_columns, node.right_columns, strict=True)
            found.update([column for column, left, right in sides if left in found or right in found])
    return found


def _split_through_outputs(
    conditions: Conditions, outputs: dict[ColumnId, Expression], own: set[ColumnId]
) -> tuple[Conditions, Conditions]:
    """Split conditions on a node's `own` columns into (pushed, kept). Pushed ones have `outputs` substituted."""
    down: Conditions = []
    up: Conditions = []
    for condition in conditions:
        used = [outputs[column] for column in walk.references(condition) if column in outputs]
        known = walk.references(condition) & own <= outputs.keys()
        if known and used and not any(_costly(value) for value in used):
            down.append(substitute(condition, outputs))
        else:
            up.append(condition)
    return down, up


def _costly(value: Expression) -> bool:
    return walk.is_volatile(value) or walk.has(value, LazyColumn, tree.Subquery)


# ---------------------------------------------------------------- joins


def _join(push: Push, join: tree.Join, conditions: Conditions) -> Relation:
    if join.kind == "right":
        join = replace(join, kind="left", left=join.right, right=join.left)
    left_columns, right_columns = set(columns_of(join.left)), set(columns_of(join.right))
    kind = join.kind
    if kind == "left" and any(rejects_null(c, right_columns) for c in conditions):
        kind = "inner"
    elif kind == "full":
        keeps_left = any(rejects_null(c, left_columns) for c in conditions)
        keeps_right = any(rejects_null(c, right_columns) for c in conditions)
        if keeps_left and keeps_right:
            kind = "inner"
        elif keeps_left:
            kind = "left"
        elif keeps_right and not join.lateral:
            return _join(push, replace(join, kind="right"), conditions)
    on_conditions = _parts(join.condition)
    if kind in ("inner", "cross"):
        # Row-independent conditions stay above, so that they are evaluated once, before either side is read.
        varying, fixed = walk.partition(
            on_conditions + conditions, lambda part: bool(walk.references(part)) or walk.is_volatile(part)
        )
        return with_conditions(_inner(push, join, varying, left_columns, right_columns), fixed)
    to_left, staying = _split(conditions, lambda used: not used & right_columns and bool(used))
    if kind == "full":
        to_left, to_right, staying = _split_at_full_join(join, conditions, left_columns, right_columns)
        at_join = on_conditions
    else:
        to_right, at_join = _split(on_conditions, lambda used: not used & left_columns)
        volatile = [part for part in to_right if walk.is_volatile(part)]
        if volatile:
            to_right, at_join = [], on_conditions
        if kind == "semi" and any(walk.references(part) & right_columns for part in at_join) and not volatile:
            # Push down the comparisons on only the left row, so that the semi join may start with its right side.
            left_only, at_join = walk.partition(
                at_join, lambda c: not walk.references(c) & right_columns and is_discreet(c)
            )
            to_left += left_only
        to_left += _not_null_conditions(join.left, at_join) if kind == "semi" else ()
        to_right += _not_null_conditions(join.right, at_join)
    joined = replace(
        join,
        kind=kind,
        left=push(join.left, to_left),
        right=push(join.right, to_right),
        condition=walk.conjunction(at_join),
    )
    return with_conditions(joined, staying)


def _split_at_full_join(
    join: tree.Join, conditions: Conditions, left: set[ColumnId], right: set[ColumnId]
) -> tuple[Conditions, Conditions, Conditions]:
    """Split conditions into those for the left side, those for the right side, and those that stay above.

    If the join requires `a = b`, then `coalesce(a, b)` is `a` in each row that comes from a left row, and `b` in each
    that comes from a right row. A condition on that value alone removes a row together with all its partners.
    """
    to_left: Conditions = []
    to_right: Conditions = []
    for one, other in () if join.lateral else _identical_columns(join.condition, left, right):
        staying: Conditions = []
        for condition in conditions:
            pair = {one.column, other.column}
            ours, theirs = _with_merged(condition, pair, one), _with_merged(condition, pair, other)
            used = walk.references(ours) & (left | right), walk.references(theirs) & (left | right)
            if used == ({one.column}, {other.column}) and is_discreet(ours):
                to_left.append(ours)
                to_right.append(theirs)
            else:
                staying.append(condition)
        conditions = staying
    return to_left, to_right, conditions


def _identical_columns(
    condition: Expression | None, left: set[ColumnId], right: set[ColumnId]
) -> Iterator[tuple[tree.ColumnRef, tree.ColumnRef]]:
    """Yield the pairs of a left and a right column whose values a condition requires to be indistinguishable."""
    for comparison in map(as_comparison, walk.conjuncts(condition)):
        for strategy, ours, theirs in () if comparison is None else (comparison, comparison.flipped()):
            one, other = without_relabel(ours), without_relabel(theirs)
            if not (strategy == EQUAL and isinstance(one, tree.ColumnRef) and isinstance(other, tree.ColumnRef)):
                continue
            is_alike = (one.type, one.typmod) == (other.type, other.typmod) and same_key(one.type, ours.type)
            is_joining = one.column in left and other.column in right
            if is_alike and is_joining and not distinguishes_equals(one, (one.column,)):
                yield one, other


def _with_merged(condition: Expression, pair: set[ColumnId], value: tree.ColumnRef) -> Expression:
    """Replace the COALESCE of two columns by `value`."""

    def change(node: Any) -> Any:
        is_plain = isinstance(node, tree.Coalesce) and all(isinstance(arg, tree.ColumnRef) for arg in node.args)
        return value if is_plain and walk.references(node) == pair else None

    rewritten: Expression = walk.rewrite(condition, change)
    return rewritten


def _inner(push: Push, join: tree.Join, conditions: Conditions, left: set[ColumnId], right: set[ColumnId]) -> Relation:
    to_left: Conditions = []
    to_right: Conditions = []
    here: Conditions = []
    for condition in conditions:
        used = walk.references(condition)
        if walk.is_volatile(condition):
            here.append(condition)
        elif not used & right:
            to_left.append(condition)
        elif not used & left:
            to_right.append(condition)
        else:
            here.append(condition)
    return replace(
        join,
        kind="inner",
        left=push(join.left, to_left + _not_null_conditions(join.left, here)),
        right=push(join.right, to_right + _not_null_conditions(join.right, here)),
        condition=walk.conjunction(here),
    )


def _not_null_conditions(side: Relation, conditions: Conditions) -> Conditions:
    """Derive IS NOT NULL conditions for the columns that an outer join within `side` may set to NULL.

    A column qualifies if `conditions`, which belong to a join above, reject its NULLs. Pushing the result down turns
    the outer join into an inner join.
    """
    padded = padded_columns(side) if conditions else set()
    if not padded or walk.is_volatile(tuple(conditions)):
        return []
    found = {
        node.column: tree.NullTest(node, negated=True)
        for condition in conditions
        for node in walk.nodes(condition)
        if type(node) is tree.ColumnRef and node.column in padded and rejects_null(condition, {node.column})
    }
    return list(found.values())


# ---------------------------------------------------------------- set operations


def for_sides(operation: tree.SetOperation, conditions: Conditions) -> tuple[Conditions, Conditions]:
    """Rewrite conditions on a set operation into conditions on its left input and on its right input."""

    def renamed(names: Iterable[ColumnId]) -> dict[ColumnId, Expression]:
        pairs = zip(operation.columns, names, strict=True)
        types = operation.types or (0,) * len(operation.columns)
        return {output: tree.ColumnRef(column, oid) for (output, column), oid in zip(pairs, types, strict=True)}

    left = renamed(operation.left_columns)
    right = renamed(operation.right_columns)
    return [substitute(c, left) for c in conditions], [substitute(c, right) for c in conditions]


def _set_operation(push: Push, operation: tree.SetOperation, conditions: Conditions) -> Relation:
    left, right = for_sides(operation, conditions)
    return replace(operation, left=push(operation.left, left), right=push(operation.right, right))
