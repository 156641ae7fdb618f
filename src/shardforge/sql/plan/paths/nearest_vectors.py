"""Plans vector searches such as `ORDER BY embedding <-> $1 LIMIT 10`.

Distances are computed in batches, and a vector index, if there is one, supplies the candidate rows.

    Sort over Project over Filter over Seq Scan   ->   Sort over Project over NearestVectors over Filter over VectorScan

NearestVectors is above all nodes that may drop rows, so it knows when enough rows have passed them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.operator_classes import index_layout
from shardforge.sql.opclasses.base import Operator
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.nodes import Node, Top
from shardforge.sql.plan.paths.implication import FALSE, TRUE, guard_for
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.plan.paths.searches import is_indexed
from shardforge.sql.plan.paths.terms import KeyColumns
from shardforge.sql.stored.staleness import is_stale
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.vector_classes import DISTANCES

_SEARCH_COST: Final = 1000.0
"""The cost of one index search, including fetching its rows, in the unit of `costs`."""
_PASSED_ROWS: Final = 100.0
"""The estimated number of rows that are passed to the sort."""
_DISTANCE: Final = tree.ColumnRef(nodes.DISTANCE, oids.FLOAT8)
_SLOPES: Final = {
    "float8lt": (-1, 1),
    "float8le": (-1, 1),
    "float8gt": (1, -1),
    "float8ge": (1, -1),
    "float8pl": (1, 1),
    "float8mi": (1, -1),
    "float8um": (-1,),
}
"""Whether a function's result increases (1) or decreases (-1) with each argument. True counts as greater than false."""


def _function(expression: Any) -> str:
    """The `prosrc` of the built-in function that an expression calls, or ""."""
    row = pgdata.proc_by_oid(expression.proc) if isinstance(expression, tree.Call) else None
    return "" if row is None else row.prosrc


def is_vector_distance(key: Expression) -> bool:
    """Whether an expression calls one of the distance functions of the `vector` extension."""
    return _function(key) in DISTANCES.values()


def is_leakproof_distance(call: tree.Call) -> bool:
    """Whether a call is a distance that fails for all rows or for none, because the dimensions are declared."""
    return is_vector_distance(call) and all(
        arg.typmod > 0 if isinstance(arg, tree.ColumnRef) else not walk.references(arg) for arg in call.args
    )


def with_nearest_vectors(context: PlanContext, node: Node, distance: Expression, top: Top) -> Node:
    """Reduce `node` to a superset of its first `top` rows by distance. The order of its columns may change."""
    assert isinstance(distance, tree.Call), "the caller has checked `is_vector_distance`"
    if walk.is_volatile(distance):
        return node
    for vector, around in (distance.args, distance.args[::-1]):
        if not walk.references(vector).intersection(node.columns):
            continue
        if walk.references(around).isdisjoint(node.columns):
            return _nearest(context, node, distance, vector, around, top)
        if (
            isinstance(node, nodes.Apply)
            and node.test is None
            and walk.references(around).union(node.outer).isdisjoint(node.input.columns)
            and node.columns[-1] not in walk.references(vector)
        ):
            return _subquery_first(node, _nearest(context, node.input, distance, vector, around, top))
    return node


def searches_first(plan: Node) -> bool:
    """Whether a plan sorts the result of a single vector index search."""
    while isinstance(plan, nodes.Sort | nodes.Project):
        plan = plan.input
    return isinstance(plan, nodes.NearestVectors) and plan.indexed is not None


def _subquery_first(apply: nodes.Apply, nearest: Node) -> Node:
    """For `ORDER BY embedding <-> (SELECT ...)`, run the subquery before the scan that needs its value."""
    column = apply.columns[-1:]
    value = replace(apply, columns=column, rows=1.0, input=nodes.ValuesScan(columns=(), rows=1.0, lists=((),)))
    return nodes.NestedLoop(
        columns=column + nearest.columns,
        **steps.blocking(nearest, apply.plan.cost),
        kind="inner",
        left=value,
        right=nearest,
        condition=None,
        lateral=column,
    )


def _nearest(
    context: PlanContext, node: Node, distance: tree.Call, vector: Expression, around: Expression, top: Top
) -> Node:
    if isinstance(node, nodes.TableScan) and node.access.point:
        return node
    if isinstance(node, nodes.Append):  # the overall top rows are among the top rows of each partition
        inputs = []
        for one in node.inputs:
            outputs = tuple(tree.ColumnRef(column, 0) for column in one.columns)
            renaming = nodes.Project(columns=node.columns, rows=one.rows, input=one, outputs=outputs)
            input_distance = _over_input(renaming, distance)
            assert isinstance(input_distance, tree.Call), "only its columns have changed"
            inputs.append(_nearest(context, one, input_distance, _over_input(renaming, vector), around, top))
        return replace(node, inputs=tuple(inputs))
    if isinstance(node, nodes.Branch):
        then, otherwise = (
            _nearest(context, side, distance, vector, around, top) for side in (node.then, node.otherwise)
        )
        return replace(node, then=then, otherwise=otherwise, **steps.streaming(otherwise))
    exact = nodes.NearestVectors(
        columns=node.columns,
        input=node,
        metric=_function(distance),
        vector=vector,
        around=around,
        top=top,
        **steps.blocking(node, node.rows * costs.ROW, min(node.rows, _PASSED_ROWS)),
    )
    search = _IndexSearch(context, distance)
    below = None if walk.is_volatile(node) else search.below(node, vector)
    if below is None:
        return exact
    within = tuple(_distance_limits(search.conditions, distance, vector, around, node))
    cost = min(exact.cost, _SEARCH_COST)
    indexed = replace(exact, input=below, indexed=search.scan, within=within, startup=cost, cost=cost)
    if search.guard is TRUE:
        return indexed
    return nodes.Branch(
        columns=node.columns, guard=search.guard, then=indexed, otherwise=exact, **steps.streaming(exact)
    )


class _IndexSearch:
    """Finds the scan that a vector comes from, descending through nodes that process each row independently."""

    def __init__(self, context: PlanContext, distance: tree.Call) -> None:
        self._catalog, self._guards = context.catalog, context.guards
        self._distance = distance
        self.conditions: list[Expression] = []
        """The conditions of the nodes that were traversed."""
        self.scan: nodes.VectorScan | None = None
        self.guard: Expression = TRUE
        """The condition under which the scan's index contains all needed rows."""

    def below(self, node: Node, vector: Expression) -> Node | None:
        """Return the node with its scan replaced by a VectorScan, or None if no index applies."""
        name = "input"
        match node:
            case nodes.TableScan():
                return self._scan(node, None, vector)
            case nodes.Race(scan=scan):
                return self._scan(scan, node, vector)
            case nodes.IndexJoin(kind="inner", hashed=nodes.Hashed() as hashed) if (
                node.rows * costs.FETCH > _SEARCH_COST and walk.references(vector) <= set(node.scan.columns)
            ):
                return self.below(_hash_join(node, hashed), vector)
            case nodes.Materialize(input=inner):  # drop it, or it would replay the first batch of candidates
                return self.below(inner, vector)
            case nodes.Lead(plans=(inner, *_)):  # the index drives the join, however small another input is
                return self.below(inner, vector)
            case nodes.Sort(input=inner, top=None):  # the sort above does not need this order
                return self.below(inner, vector)
            case nodes.Filter(condition=condition):
                self.conditions += walk.conjuncts(condition)
            case nodes.Project():
                vector = _over_input(node, vector)
            case nodes.HashJoin() | nodes.NestedLoop() | nodes.IndexJoin() if node.kind != "full":
                name = "left" if walk.references(vector) <= set(node.left.columns) else "right"
                lateral = isinstance(node, nodes.NestedLoop) and bool(node.lateral)
                if name == "right" and (node.kind != "inner" or isinstance(node, nodes.IndexJoin) or lateral):
                    return None
            case nodes.Apply() | nodes.Parameter():
                pass
            case _:
                return None
        found = self.below(getattr(node, name), vector)
        changes: dict[str, Any] = {name: found}
        return None if found is None else replace(node, **changes)

    def _scan(self, scan: nodes.TableScan, race: nodes.Race | None, vector: Expression) -> Node | None:
        conditions = [*scan.access.conditions, *walk.conjuncts(scan.condition)]
        if scan.access.point or scan.access.once or not walk.references(vector) <= set(scan.columns):
            return None
        columns = tuple(zip(scan.columns, scan.attnums, strict=True))
        places = KeyColumns(tree.Scan(table=scan.table, alias=scan.alias, columns=columns), self._catalog)
        operator = Operator(self._distance.proc, 0)
        known = [*conditions, tree.NullTest(vector, negated=True)]  # NULL vectors are never indexed
        candidates = [
            (index, guard)
            for index in scan.table.indexes
            if index_layout(index).classes[0].distance(operator) is not None
            and index.state == "public"
            and not is_stale(self._catalog, scan.table, index)
            and is_indexed(places, index.columns[0], vector)
            and (guard := self._guards.settled(_guard(places, index, known))) is not FALSE
        ]
        if not candidates:
            return None
        # Prefer an index that needs no guard, and then a partial index, which has fewer rows to skip.
        index, self.guard = min(candidates, key=lambda pair: (pair[1] is not TRUE, pair[0].predicate is None))
        self.conditions += conditions
        self.scan = nodes.VectorScan(
            columns=scan.columns,
            rows=scan.rows,
            cost=min(scan.cost, _SEARCH_COST),
            scan=scan,
            race=race,
            index=index,
            condition=walk.conjunction(conditions),
            distance=self._distance,
        )
        return self.scan


def _hash_join(join: nodes.IndexJoin, hashed: nodes.Hashed) -> nodes.HashJoin:
    """Convert an index join to a hash join, so that a vector index can supply the rows of its right side."""
    return nodes.HashJoin(
        columns=join.columns,
        kind=join.kind,
        left=join.left,
        right=hashed.right,
        left_keys=hashed.left_keys,
        right_keys=hashed.right_keys,
        condition=hashed.condition,
        **steps.streaming(join),
    )


def _over_input(project: nodes.Project, expression: Expression) -> Expression:
    """Rewrite an expression over a projection's outputs into one over its input."""
    outputs = dict(zip(project.columns, project.outputs, strict=True))

    def change(part: Any) -> Any:
        if not isinstance(part, tree.ColumnRef) or part.column not in outputs:
            return None
        output = outputs[part.column]
        return replace(part, column=output.column) if isinstance(output, tree.ColumnRef) else output

    changed: Expression = walk.rewrite(expression, change)
    return changed


def _guard(places: KeyColumns, index: Index, conditions: Sequence[Expression]) -> Expression:
    """Return the guard under which an index has all matching rows: TRUE, FALSE, or a row-independent expression."""
    if index.predicate is None:
        return TRUE
    predicate = over_scan(places.scan, index.predicate, places.catalog)
    return FALSE if predicate is None else guard_for(places, predicate, conditions)


def _distance_limits(
    conditions: Sequence[Expression], distance: tree.Call, vector: Expression, around: Expression, node: Node
) -> Iterator[Expression]:
    """Yield the upper limits on the distance, such as `1 - (embedding <=> $2) > $3`.

    Once such a condition is false, it is false for all more distant rows, so the search can stop. Drivers send the
    query vector of ORDER BY and that of WHERE as two parameters, so a limit applies only if the two are equal at run
    time.
    """
    row_columns = {column for below in nodes.all_below(node) for column in below.columns}
    distance_proc = pgdata.proc_by_oid(distance.proc)
    assert distance_proc is not None, "`is_vector_distance` has found it"
    unequal = pgdata.operators_named("<>", pgdata.CORE | {"vector"})
    differs = next(row.oprcode for row in unequal if (row.oprleft, row.oprright) == distance_proc.proargtypes)
    for condition in conditions:
        for part in walk.nodes(condition):
            if isinstance(part, tree.Call) and part.proc == distance.proc and vector in part.args:
                other = part.args[1 - part.args.index(vector)]
                bound = walk.replaced(condition, {id(part): _DISTANCE})
                if _slope(bound) < 0 and walk.references((bound, other)).isdisjoint(row_columns):
                    yield tree.BoolOp("or", (bound, tree.Call(differs, (other, around), oids.BOOL, name="<>")))


def _slope(expression: Expression) -> int:
    """Return 1 if an expression increases with DISTANCE, -1 if it decreases, and 0 if that is unknown."""
    if expression == _DISTANCE:
        return 1
    if not isinstance(expression, tree.Call):
        return 0
    varying = [at for at, arg in enumerate(expression.args) if nodes.DISTANCE in walk.references(arg)]
    slopes = _SLOPES.get(_function(expression))
    return slopes[varying[0]] * _slope(expression.args[varying[0]]) if slopes and len(varying) == 1 else 0
