"""Rejects a locking clause that covers the nullable side of an outer join, unless the join reduces to an inner one.

    FROM wallet w LEFT JOIN owner o ON ... WHERE o.id = 1 FOR UPDATE    is allowed, because every row has an owner

The check reads the tree before the rewrite rules, so their switches cannot change which statements are accepted.
PostgreSQL first folds constants, including parameters, which turns `$1 IS NULL OR o.id = $1` into `o.id = $1`. A
statement that fails the check without its parameters is therefore checked again with them, before each execution.

Source: PostgreSQL 15, make_outerjoininfo (optimizer/plan/initsplan.c), reduce_outer_joins (prep/prepjointree.c).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.query.locking import LOCK_CLAUSES
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.comparisons import is_leakproof
from shardforge.sql.plan.constants import GivenConstants, constant_of
from shardforge.sql.plan.logical import Relation, columns_of, defined, rejects_null, substitute
from shardforge.sql.plan.rules.negation import negated

type Conditions = list[Expression]


def locked_side_error(bound: tree.BoundStatement, params: Sequence[Any] | None = None) -> QueryError | None:
    """Return the error for a statement that would lock rows of an outer join's nullable side, or None."""
    if not any(type(node) is tree.LockRows and node.nullable for node in walk.nodes(bound)):
        return None
    reduction = _Reduction(params)
    for node in walk.nodes(bound):
        reduction.start_at(node)
    if reduction.refused is None:
        return None
    word = list(LOCK_CLAUSES.values())[reduction.refused.strength]
    return QueryError(f"{word} cannot be applied to the nullable side of an outer join", "0A000")


class GivenLocks:
    """The check of a statement whose joins may reduce once its parameters are known."""

    def __init__(self, bound: tree.BoundStatement, constants: GivenConstants | None) -> None:
        self._bound = bound
        self._constants = constants

    def check(self, params: Sequence[Any]) -> None:
        """Raise the error, if any, that PostgreSQL raises for these parameters before it reads any rows."""
        if self._constants is not None:
            self._constants.check(params)
        if (error := locked_side_error(self._bound, params)) is not None:
            raise error


class _Reduction:
    """Carries conditions down a statement's trees, and finds the locks that cover a side that stays nullable."""

    def __init__(self, params: Sequence[Any] | None) -> None:
        self._params = params
        self._visited: set[int] = set()
        self.refused: tree.LockRows | None = None

    def start_at(self, node: Any) -> None:
        """Check the tree below a node, unless the check of a node above it has reached it. Call it outermost first."""
        if isinstance(node, tree.Filter | tree.Join | tree.LockRows) and id(node) not in self._visited:
            self._visit(node, [], ())

    def _visit(self, relation: Relation, conditions: Conditions, locks: tuple[tree.LockRows, ...]) -> None:
        """Only the rows that satisfy `conditions` are used, and `locks` are the locking clauses above them."""
        yield_point()
        self._visited.add(id(relation))
        match relation:
            case tree.Join():
                self._join(relation, conditions, locks)
            case tree.Filter(input=inner, condition=condition):
                self._visit(inner, conditions + self._parts(condition), locks)
            case tree.Project(input=inner, outputs=outputs):
                self._visit(inner, [substitute(part, dict(outputs)) for part in conditions], locks)
            case tree.LockRows(input=inner):  # a join condition is tested only after the subquery has locked its rows
                own = set(columns_of(inner))
                pushed = [part for part in conditions if walk.references(part) <= own and not walk.is_volatile(part)]
                self._visit(inner, pushed, (*locks, relation))
            case tree.AllowedRows(input=inner):
                self._visit(inner, [part for part in conditions if is_leakproof(part)], locks)
            case tree.Sort(input=inner) | tree.With(body=inner):
                self._visit(inner, conditions, locks)

    def _join(self, join: tree.Join, above: Conditions, locks: tuple[tree.LockRows, ...]) -> None:
        pads_left = join.kind in ("right", "full") and not _needs_row(above, join.left)
        pads_right = join.kind in ("left", "full") and not _needs_row(above, join.right)
        own = self._parts(join.condition)
        for side, is_nullable, is_preserved in (
            (join.left, pads_left, pads_right),
            (join.right, pads_right, pads_left),
        ):
            if is_nullable and locks and self.refused is None:
                columns = defined(side)
                self.refused = next((one for one in locks if not columns.isdisjoint(one.nullable)), None)
            self._visit(side, ([] if is_nullable else above) + ([] if is_preserved else own), locks)

    def _parts(self, condition: Expression | None) -> Conditions:
        """Split a condition into conjuncts. An EXISTS or IN contributes the conditions of its semi join."""
        found: Conditions = []
        for part in walk.conjuncts(None if condition is None else self._folded(condition)):
            match part:
                case tree.Subquery(kind="any", test=test):
                    found += self._parts(test)
                case tree.Subquery(kind="exists", query=query):
                    found += self._parts(_where_of(query.root))
                case _:
                    found.append(part)
        return found

    def _folded(self, condition: Expression) -> Expression:
        """Simplify a condition for `rejects_null`: push NOT inwards, and drop the alternatives that constants exclude.

        Knowing more values never makes the result reject fewer NULLs. So a statement that is accepted with its
        literals as parameters is also accepted as it was written.
        """
        yield_point()
        match condition:
            case tree.BoolOp(op="not", args=(tree.BoolOp(op="and" | "or" as op, args=args),)):
                opposites = tuple(tree.BoolOp("not", (arg,)) for arg in args)
                return self._folded(tree.BoolOp("or" if op == "and" else "and", opposites))
            case tree.BoolOp(op="not", args=(tree.ScalarArrayOp() as inner,)):  # the operator's negator is as strict
                return self._folded(replace(inner, use_or=not inner.use_or))
            case tree.BoolOp(op="not", args=(arg,)):
                opposite = negated(arg)
                return condition if opposite == condition else self._folded(opposite)
            case tree.BoolOp(op=op, args=args):
                kept = [arg for arg in args if op == "and" or not self._is_never_true(arg)] or args
                parts = tuple(map(self._folded, kept))
                return parts[0] if len(parts) == 1 else tree.BoolOp(op, parts)
            case tree.Case(whens=whens, otherwise=otherwise):
                when, then = next((arm for arm in whens if not self._is_never_true(arm[0])), (None, otherwise))
                if then is not None and (when is None or constant_of(when, self._params) is not None):
                    return self._folded(then)
            case tree.ScalarArrayOp(use_or=False, array=array):  # with an element, ALL rejects the same NULLs as ANY
                known = constant_of(array, self._params)
                if known is not None and known.value is not None and known.value.elements:
                    return replace(condition, use_or=True)
        return condition

    def _is_never_true(self, condition: Expression) -> bool:
        known = constant_of(condition, self._params)
        return known is not None and known.value is not True


def _needs_row(conditions: Conditions, side: Relation) -> bool:
    """Whether a condition rejects the NULLs of one of the FROM items in a side of a join."""
    return any(rejects_null(part, columns) for columns in _items(side) for part in conditions)


def _items(relation: Relation) -> Iterator[set[ColumnId]]:
    if isinstance(relation, tree.Join):
        yield from _items(relation.left)
        yield from _items(relation.right)
    else:
        yield set(columns_of(relation))


def _where_of(relation: Relation) -> Expression | None:
    """Return the WHERE clause of an EXISTS query, if PostgreSQL converts the query to a semi join."""
    match relation:
        case tree.Filter(input=inner, condition=condition) if not isinstance(inner, tree.Aggregate):
            return condition
        case tree.Project() | tree.Sort() | tree.Distinct() | tree.Limit(offset=None):
            return _where_of(relation.input)
    return None
