"""Verifies that a finished plan evaluates no expression from above a security barrier on rows the barrier hides.

A barrier is a row security policy or a `security_barrier` view. If a user's `WHERE 1 / (salary - 100) > 0` ran before
the policy's condition, a division error would reveal a hidden salary. The planner runs this check on every plan with a
barrier, so that a planner bug causes an error instead of a leak.

A row is *pending* for a barrier from the scan that reads it up to the node that is marked as having cleared that
barrier. An operation on pending rows must be leakproof, or must occur below that barrier in the bound statement. This
also applies to subqueries and to calls without column arguments, except in the key or precondition that a scan
evaluates when it starts. The check is independent of the planner: it uses the statement as it was before the rewrite
rules, and has its own list of leakproof operations.

The check fails closed. It rejects a plan that has an unknown kind of node or has lost a barrier. An unknown kind of
expression counts as not leakproof, and a new field of a node is checked like any other.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, NoReturn

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan import nodes
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.comparisons import compares, is_silent_value
from shardforge.sql.plan.counterpart import Counterpart
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Implied, defined
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.array_bounds import ArrayBound
from shardforge.sql.plan.paths.nearest_vectors import is_leakproof_distance
from shardforge.sql.plan.paths.partitions import MayHold
from shardforge.sql.plan.paths.prefixes import PrefixBound

type _Pending = frozenset[int]
"""The numbers of the barriers that a set of rows has not passed yet."""
_NONE: Final[_Pending] = frozenset()

_LEAKPROOF: Final = frozenset(
    (
        *(tree.Const, tree.Param, tree.ColumnRef, tree.Placeholder, LazyColumn, tree.Relabel, tree.CollationKey),
        *(tree.BoolOp, tree.NullTest, tree.BooleanTest, tree.Case, tree.Coalesce, tree.MinMax),
        *(tree.SortKey, tree.Frame, Access, ArrayBound, Counterpart, Implied, MayHold, PrefixBound),
    )
)
"""The expression nodes that cannot fail or have side effects, whatever their arguments."""
_COMPARING: Final = (tree.Call, tree.ScalarArrayOp, tree.DistinctTest, tree.NullIf)

_SOURCES: Final = (nodes.TableScan, nodes.VirtualTableScan, nodes.ValuesScan, nodes.FunctionScan)
_INPUTS: Final[dict[type, tuple[str, ...]]] = {
    **dict.fromkeys((*_SOURCES, nodes.GivenRows, nodes.CteScan), ()),
    **dict.fromkeys((nodes.Filter, nodes.Project, nodes.ProjectSet, nodes.Materialize, nodes.KeptKeys), ("input",)),
    **dict.fromkeys((nodes.Sort, nodes.TieSort, nodes.Distinct, nodes.Aggregate, nodes.Window), ("input",)),
    **dict.fromkeys((nodes.Limit, nodes.LockRows, nodes.NearestVectors), ("input",)),
    **dict.fromkeys((nodes.HashJoin, nodes.NestedLoop, nodes.SetOperation), ("left", "right")),
    **dict.fromkeys((nodes.Choice, nodes.Lead), ("plans",)),
    nodes.Apply: ("input", "plan"),
    nodes.Parameter: ("input", "value"),
    nodes.IndexJoin: ("left", "scan", "hashed"),
    nodes.NearestScan: ("scan",),
    nodes.VectorScan: ("scan", "race"),
    nodes.Race: ("scan", "rivals"),
    nodes.Branch: ("then", "otherwise"),
    nodes.Append: ("inputs",),
    nodes.With: ("ctes", "body"),
}
"""The known kinds of row-producing nodes, with the fields that hold their inputs."""
_UNCHECKED: Final = frozenset(("top", "limit", "offset", "asked", "indexed", "counts", "common", "within", "leading"))
"""The fields that are not evaluated per row, or that duplicate part of another node."""
_AT_START: Final = ("access", "guard")
"""The fields that are evaluated once, before a node reads its first row."""


def check_barriers(statement: tree.BoundStatement, root: Node) -> None:
    """Raise XX000 if the plan could expose a hidden row to an expression. The barriers must already be numbered."""
    _Check(statement).whole(root)


def _refuse(reason: str) -> NoReturn:
    raise QueryError(
        "the plan of this statement does not respect a security barrier",
        "XX000",
        detail=reason,
        hint="This is a bug in the planner. The statement was not run.",
    )


def _is_leakproof(part: Any) -> bool:
    """Whether a single operation reveals nothing about its arguments except through its result."""
    if isinstance(part, _COMPARING):
        return compares(part.proc) or (isinstance(part, tree.Call) and is_leakproof_distance(part))
    if isinstance(part, tree.RowCompare):
        return all(compares(proc) for pair in part.procs for proc in pair)
    return type(part) in _LEAKPROOF or (isinstance(part, tree.ArrayExpr) and not part.nested)


def _is_harmless(part: Any) -> bool:
    """Whether an operation cannot fail or have side effects."""
    return _is_leakproof(part) or is_silent_value(part)


def _needs_row(part: Any) -> bool:
    return bool(walk.references(part)) or walk.is_volatile(part)


def _operation(part: Any) -> tuple[object, ...]:
    """Return a key that still identifies an operation after the rules have rewritten its arguments."""
    return type(part), getattr(part, "proc", 0), getattr(part, "type", 0)


def _fields(node: Any, without: Iterable[str] = ()) -> tuple[Any, ...]:
    kind: Any = type(node)
    return tuple(getattr(node, name) for name in walk.branches(kind) or () if name not in without)


def _definitions(node: Any) -> Iterator[tuple[ColumnId, set[ColumnId]]]:
    """Yield each column that a bound node computes, with the columns that a rule may substitute for it."""
    match node:
        case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs) | tree.Aggregate(keys=outputs):
            yield from ((column, walk.references(value)) for column, value in outputs)
        case tree.SetOperation():
            sides = zip(node.columns, node.left_columns, node.right_columns, strict=True)
            yield from ((column, {left, right}) for column, left, right in sides)
        case tree.CteScan(columns=pairs):
            yield from ((column, {source}) for column, source in pairs)


class _Barrier:
    """The operations that occur below one barrier in the statement, each with the columns that it may be applied to."""

    def __init__(self, relation: tree.Relation) -> None:
        parts = list(walk.nodes(relation))
        self._sources: dict[ColumnId, set[ColumnId]] = defaultdict(set)
        for part in parts:
            for column, used in _definitions(part):
                self._sources[column] |= used
        outputs = [pair for part in parts if isinstance(part, tree.Project) for pair in part.outputs]
        others = [
            _fields(part, ("input", "left", "right"))
            for part in parts
            if isinstance(part, tree.Relation) and not isinstance(part, tree.Project | tree.With)
        ]
        deciding = self._closure(walk.references(others))
        self._anywhere = self._operations((others, [value for column, value in outputs if column in deciding]))
        self._as_output = self._operations(outputs)
        """The operations in the select lists below the barrier.

        An output that nothing below the barrier uses may be computed on pending rows only in a select list. If it
        appears in a sort key, for example, that sort was pushed down from above the barrier.
        """
        self.has_exists = any(isinstance(part, tree.Subquery) and part.kind == "exists" for part in parts)

    def _closure(self, columns: set[ColumnId]) -> set[ColumnId]:
        pending = list(columns)
        while pending:
            new = self._sources.get(pending.pop(), set()) - columns
            columns |= new
            pending += new
        return columns

    def _operations(self, values: Any) -> dict[object, list[set[ColumnId]]]:
        found: dict[object, list[set[ColumnId]]] = defaultdict(list)
        for part in {id(part): part for part in walk.nodes(values)}.values():
            if isinstance(part, walk.EXPRESSIONS) and not _is_leakproof(part):
                found[_operation(part)].append(self._closure(walk.references(part)))
        return found

    def has(self, part: Any, columns: set[ColumnId], *, is_output: bool) -> bool:
        """Whether the statement itself has this operation on these columns below the barrier."""
        tables = (self._anywhere, self._as_output) if is_output else (self._anywhere,)
        return any(columns <= allowed for table in tables for allowed in table.get(_operation(part), ()))


class _Check:
    """Checks one plan."""

    def __init__(self, statement: tree.BoundStatement) -> None:
        self._bound_columns = defined(statement)
        self._barriers: dict[int, _Barrier] = {}
        self._below: dict[ColumnId, set[int]] = defaultdict(set)
        """For each column, the barriers below which it is produced."""
        for part in walk.nodes(statement):
            if isinstance(part, tree.AllowedRows) and part.number not in self._barriers:
                self._barriers[part.number] = _Barrier(part.input)
                for column in defined(part.input):
                    self._below[column].add(part.number)
        self._ctes: dict[int, _Pending] = {}
        self._subqueries: dict[ColumnId, set[int]] = {}
        """For each `Parameter`, the barriers below which its subquery occurs in the statement."""
        self._seen: dict[tuple[int, _Pending], _Pending] = {}
        """Results cached by node identity, because alternative plans share subtrees."""

    def whole(self, node: Node) -> None:
        """Check a plan whose rows go to the client or to a data-modifying node."""
        if self._rows(node, _NONE):
            _refuse(f"The rows of {type(node).__name__} have not passed their barrier.")

    def _rows(self, node: Node, outer: _Pending) -> _Pending:
        """Check a node and return the barriers pending for its rows. `outer` are those pending for its outer rows."""
        key = id(node), outer
        if key not in self._seen:
            yield_point()
            self._seen[key] = self._node(node, outer).difference(node.cleared)
        return self._seen[key]

    def _node(self, node: Node, outer: _Pending) -> _Pending:
        if type(node) in (nodes.Insert, nodes.Update, nodes.Delete, nodes.Merge):
            self._change(node)
            return _NONE
        inputs = _INPUTS.get(type(node))
        if inputs is None:
            _refuse(f"The plan node {type(node).__name__} is unknown to the check.")
        pending = self._inputs(node, inputs, outer)
        if (pending or outer) and not isinstance(node, nodes.VectorScan):  # NearestVectors computes its distance
            self._expressions(node, _fields(node, (*inputs, *_UNCHECKED, *_AT_START)), pending | outer)
            self._expressions(node, [getattr(node, name, None) for name in _AT_START], pending | outer, at_start=True)
        return pending

    def _inputs(self, node: Node, names: tuple[str, ...], outer: _Pending) -> _Pending:
        """Check a node's inputs and return the barriers pending for the rows that its own expressions see."""
        match node:
            case _ if isinstance(node, _SOURCES):
                return frozenset(number for column in node.columns for number in self._below.get(column, ()))
            case nodes.CteScan(name=name):
                return self._ctes[name]
            case nodes.With(ctes=ctes, body=body):
                for cte in ctes:
                    self._cte(cte, outer)
                return self._rows(body, outer)
            case nodes.Parameter(input=inner, value=value):
                self._rows(value, outer)  # a policy's subquery is hoisted above its barrier, and contributes no rows
                self._subqueries[value.columns[-1]] = self._barriers_above(value)
                return self._rows(inner, outer)
            case nodes.Apply(input=first, plan=second) | nodes.NestedLoop(left=first, right=second):
                pending = self._rows(first, outer)
                return pending | self._rows(second, outer | pending)
            case nodes.IndexJoin(left=left, scan=scan, hashed=hashed):
                pending = self._rows(left, outer)
                pending |= self._rows(scan, outer | pending)
                if hashed is not None:
                    pending |= self._rows(hashed.right, outer)
                    self._expressions(node, (hashed.left_keys, hashed.right_keys, hashed.condition), pending | outer)
                return pending
            case nodes.VectorScan(scan=scan, race=race, condition=condition):
                self._expressions(node, condition, self._inputs(scan, (), outer) | outer)
                return self._rows(race or scan, outer)
            case nodes.Race(scan=scan, rivals=rivals):  # whether a rival index is read depends on the scan's row count
                self._expressions(node, [rival.access for rival in rivals], self._inputs(scan, (), outer))
        plans = [one for name in names for one in _plans_in(getattr(node, name))]
        return _NONE.union(*(self._rows(plan, outer) for plan in plans))

    def _barriers_above(self, subquery: Node) -> set[int]:
        """Return the barriers below which a subquery occurs, judging by the columns that it produces.

        Only an EXISTS subquery can produce no columns.
        """
        produced = {column for node in nodes.all_below(subquery) for column in node.columns} & self._bound_columns
        if not produced:
            return {number for number, barrier in self._barriers.items() if barrier.has_exists}
        return set(self._barriers).intersection(*(self._below.get(column, ()) for column in produced))

    def _cte(self, cte: nodes.CtePlan, outer: _Pending) -> None:
        self._ctes[cte.name] = self._rows(cte.plan, outer)
        if cte.step is not None:
            self._ctes[cte.name] |= self._rows(cte.step, outer)

    def _change(self, node: Node) -> None:
        """Check a data-modifying node. SET, RETURNING and the checks on new rows see only the source's rows."""
        if isinstance(node, nodes.Merge):
            self.whole(node.merged.plan)
            self._cte(node.merged, _NONE)
        elif isinstance(node, nodes.Insert) and node.where is not None and node.visible is None:
            clause = node.statement.conflict
            if clause is not None and clause.visible and not all(map(_is_harmless, walk.nodes(clause.where))):
                _refuse("The condition of ON CONFLICT would be evaluated on a hidden row.")
        for value in _fields(node, ("merged",)):
            for plan in _plans_in(value):
                self.whole(plan)

    def _expressions(self, node: Node, values: Any, pending: _Pending, *, at_start: bool = False) -> None:
        for part in walk.nodes(values) if pending else ():
            if (
                isinstance(part, LazyColumn)
                and not at_start
                and pending - self._subqueries.get(part.ref.column, pending)
            ):
                _refuse(f"{type(node).__name__} would evaluate a subquery on hidden rows.")
            if _is_harmless(part) or (at_start and not _needs_row(part)):
                continue
            is_output = isinstance(node, nodes.Project | nodes.Apply) or not _needs_row(part)
            columns = walk.references(part) & self._bound_columns  # the rules add columns for subqueries
            if not all(self._barriers[number].has(part, columns, is_output=is_output) for number in pending):
                name = getattr(part, "name", "") or type(part).__name__
                _refuse(f"{type(node).__name__} would evaluate {name} on hidden rows.")


def _plans_in(value: Any) -> Iterator[Node]:
    """Yield the plans that a field of a node contains."""
    if isinstance(value, Node):
        yield value
    elif isinstance(value, nodes.RowTests | nodes.RowValues):
        yield from _plans_in(_fields(value))
    elif isinstance(value, tuple):
        for item in value:
            yield from _plans_in(item)
