"""Derives single-table filters from an OR over several tables, for each table that all arms restrict.

    a JOIN b ON ... AND (a.x = 1 AND b.y = 2 OR a.x = 3 AND b.y = 4)   ->   the same, with a.x = 1 OR a.x = 3 on a

The comparisons are copied as an ordinary condition, which can also prune partitions and pass a security barrier. If the
arms have anything else, such as `a.subject ILIKE $1`, a second copy includes that too. It might fail without the
conditions on other tables that guarded it, so it is marked as `Implied`.

An OR that must stay above a security barrier likewise passes a copy of its leakproof comparisons below.

Source: PostgreSQL 15, extract_restriction_or_clauses (src/backend/optimizer/util/orclauses.c).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Any

from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.comparisons import arms_of, is_discreet, is_leakproof
from shardforge.sql.plan.lazy import LazyColumn, leaves, may_run_early
from shardforge.sql.plan.logical import Apply, Implied, Relation, columns_of, is_pure, with_inputs
from shardforge.sql.plan.paths.terms import may_fail
from shardforge.sql.plan.rules.pushdown import leaky_columns, push_into


def split_or(relation: Relation) -> Relation:
    """Add the single-table filters that a relation's ORs imply."""
    return _split(relation) if any(map(_ors, walk.nodes(relation))) else relation


def _ors(node: object) -> list[Expression]:
    """Return the ORs among the conditions of a join, or of a filter above a join, an `Apply` or a barrier."""
    below = type(node.input) if type(node) is tree.Filter else None
    if isinstance(node, tree.Filter | tree.Join) and below in (None, tree.Join, Apply, tree.AllowedRows):
        return [part for part in walk.conjuncts(node.condition) if type(part) is tree.BoolOp and part.op == "or"]
    return []


def _split(relation: Relation) -> Relation:
    return with_inputs(_with_copies(relation), _split)  # top down, because a copy may itself need to be split


def _with_copies(relation: Relation) -> Relation:
    ors = _ors(relation)
    if not ors or walk.is_volatile(relation.condition):
        return relation
    if isinstance(relation, tree.Filter) and isinstance(relation.input, tree.AllowedRows):
        may_pass = partial(_may_pass, leaky_columns(relation.input.input))
        copies = [copy for one in ors if (copy := _restriction(one, may_pass)) is not None]
        return replace(relation, input=push_into(relation.input, copies))
    if isinstance(relation, tree.Filter):
        return replace(relation, input=_narrowed(relation.input, ors, set(columns_of(relation.input))))
    joined = {*columns_of(relation.left), *columns_of(relation.right)}
    # An outer or anti join also needs the rows that have no match.
    left = _narrowed(relation.left, ors, joined) if relation.kind in ("inner", "semi") else relation.left
    right = relation.right if relation.kind in ("full", "right") else _narrowed(relation.right, ors, joined)
    return replace(relation, left=left, right=right)


def _narrowed(side: Relation, ors: list[Expression], joined: set[ColumnId]) -> Relation:
    """Push into `side` the single-table conditions that the ORs imply. `joined` are the columns of all inputs."""
    implied: list[Any] = []
    for columns, condition in product(_tables(side), ors):
        if walk.references(condition) & joined <= columns:
            continue
        whole = _restriction(condition, partial(_may_copy, columns, joined))
        if whole is None or columns.isdisjoint(walk.references(whole)):
            continue
        comparisons = _restriction(whole, partial(_only_compares, columns))
        if comparisons is not None and walk.references(comparisons):
            implied.append(comparisons)
        if comparisons != whole:
            implied.append(Implied(whole))
    return push_into(side, implied)


def _restriction(condition: Expression, may_copy: Callable[[Expression], bool]) -> Expression | None:
    """Weaken an OR to the conjuncts of its arms that pass `may_copy`. Returns None if an arm then tests no row."""
    arms: list[Expression] = []
    for arm in each(arms_of(condition)):
        parts: list[Expression] = []
        for part in walk.conjuncts(arm):
            if may_copy(part):
                parts.append(part)
            elif len(arms_of(part)) > 1 and (nested := _restriction(part, may_copy)) is not None:
                parts.append(nested)
        copy = walk.conjunction(parts)
        if copy is None or not any(map(_is_about_rows, parts)):
            return None
        arms += arms_of(copy)
    return tree.BoolOp("or", tuple(arms))


def _is_about_rows(part: Expression) -> bool:
    """Whether a condition uses a column, other than the value of a subquery."""
    return any(isinstance(leaf, tree.ColumnRef) for leaf, _ in leaves(part))


def _may_copy(columns: set[ColumnId], joined: set[ColumnId], part: Expression) -> bool:
    """Whether a conjunct can be evaluated on the input with these `columns`.

    Conditions without columns qualify too, because they may keep the computation of a later index key from failing.
    Conditions on an enclosing query's row cannot guard a key in that way, so nothing may be computed from that row.
    """
    used = walk.references(part)
    if not used & joined <= columns or not is_pure(part):
        return False
    subqueries = {node.ref.column for node in walk.nodes(part) if isinstance(node, LazyColumn)}
    if not subqueries.isdisjoint(joined) or not may_run_early(part):
        return False
    enclosing = used - joined - subqueries
    computed = (node for node in walk.nodes(part) if enclosing and columns.isdisjoint(walk.references(node)))
    return not any(may_fail(node) and not enclosing.isdisjoint(walk.references(node)) for node in computed)


def _only_compares(columns: set[ColumnId], part: Expression) -> bool:
    return walk.references(part) <= columns and is_discreet(part)


def _may_pass(leaky: set[ColumnId], part: Expression) -> bool:
    return is_leakproof(part) and leaky.isdisjoint(walk.references(part))


def _tables(side: Relation) -> Iterator[set[ColumnId]]:
    """Yield the columns of each join input: a table, or a subquery that is planned as a unit."""
    if isinstance(side, tree.Filter | Apply):
        yield from _tables(side.input)
    elif isinstance(side, tree.Join):
        yield from _tables(side.left)
        if side.kind not in ("semi", "anti"):
            yield from _tables(side.right)
    else:
        yield set(columns_of(side))
