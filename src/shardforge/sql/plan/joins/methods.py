"""Builds the methods of joining one more input to a plan, with their row estimates and costs.

    index join    an index lookup for each left row; switches to a hash join if there turn out to be many
    hash join     on equalities; either side may be the build side
    lateral       reruns the input's plan for each left row, with the join conditions pushed into it
    nested loop   on any condition

Only lateral joins, and index joins without the hash fallback, preserve row order. The others may spill to disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.barriers import cleared
from shardforge.sql.plan.comparisons import as_comparison, equal_pairs, is_discreet
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements, cost_of_first
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.joins.graph import Input
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Relation, free_columns, may_be_narrowed
from shardforge.sql.plan.materialize import materialize_independent
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.advice import advice_for
from shardforge.sql.plan.paths.barrier_keys import BarrierKeys
from shardforge.sql.plan.paths.scans import LookUp, look_up
from shardforge.sql.plan.rules.equalities import equalities
from shardforge.sql.plan.rules.pushdown import push_into

_ONE: Final = Requirements(rows=1.0)
_RERUN_MAX: Final = 200.0
"""An input up to this cost may be read in full for each left row."""
_SELECTIVITY_MIN: Final = 0.001
"""The lowest selectivity that a sample can establish for a condition."""
_SPARSE_SHARE_MAX: Final = 0.25
"""An index cannot beat a full scan at skipping NULL keys if more than this share of the rows have a key."""
_LOOKUPS_MIN: Final = 50
"""The minimum number of lookups before switching to a hash join. The statistics of a small table may be stale."""


class Step:
    """One input with its join conditions. It plans the input once per method, and reuses that for any left side."""

    def __init__(
        self,
        context: PlanContext,
        item: Input,
        conditions: list[Expression],
        fixed: list[Expression],
        factor: float = 1.0,
    ) -> None:
        """`fixed` are the columns of all inputs that the inputs' own conditions restrict to a single value.

        The input is assumed to have `factor` times its estimated rows.
        """
        self._context, self._item, self._conditions, self._factor = context, item, conditions, factor
        self._kind, self._first_only = item.kind, item.kind in ("semi", "anti")
        self._whole = self._read(item.relation, _ONE if item.lateral and self._first_only else ALL)
        self._table = None if item.lateral else _as_table(item.relation)
        self._look_up = self._looked_up()
        filtering = tuple([c for c in conditions if not _is_redundant(c, fixed)])
        lookup = None if self._look_up is None else self._look_up.scan
        self._pairing = nodes.Pairing(self._whole, filtering, lookup)
        looked_up = None if lookup is None else lookup.rows
        self._partners = partners(context.estimates, self._whole.rows, filtering, looked_up)
        self._hashed: Node | None = None
        """The plan that replaces the lookups if there are many."""
        self._tests = costs.evaluation(conditions)

    def _read(self, relation: Relation, want: Requirements) -> Node:
        node, factor = self._context.build(relation, want), self._factor
        return node if factor == 1.0 else replace(node, rows=node.rows * factor, cost=node.cost * factor)

    def _looked_up(self) -> LookUp | None:
        if self._table is None or self._kind == "full" or "join_lookups" in self._context.off:
            return None
        scan, own, barrier, late = self._table
        # Under row security, only comparisons may be evaluated on rows that have not yet passed the policy.
        early = [c for c in self._conditions if barrier is None or (is_discreet(c) and not walk.has(c, LazyColumn))]
        keys = BarrierKeys([c for c in late if is_discreet(c) and not walk.has(c, LazyColumn)], own)
        found = look_up(self._context, scan, [*own, *keys.comparisons], early)
        if found is None:
            return None
        checked = found.scan if barrier is None else cleared(keys.only_as_keys(found.scan), barrier)
        return LookUp(checked, [*found.rest, *late, *(c for c in self._conditions if c not in early)])

    def ways(self, left: Node, *, in_order: bool) -> Iterator[Node]:
        """Yield the possible joins of `left` with the input. If `in_order`, only those that preserve its order."""
        if self._item.lateral:
            yield self._lateral(left, self._whole, self._item.relation, self._conditions)
            return
        pairs, rest = equal_pairs(self._conditions, set(left.columns), set(self._whole.columns))
        if self._look_up is not None:
            yield self._index_join(left, self._look_up, [] if in_order else pairs, rest)
        elif in_order or left.rows * costs.RERUN < self._whole.cost:
            yield from self.again(left, _ONE if self._first_only else ALL)
        if in_order:
            return
        if not pairs:
            yield self._nested_loop(left)
        elif self._look_up is None or _is_certain(left):  # otherwise the index join switches to hashing itself
            yield self._hash_join(left, self._advised(left), pairs, rest)
            if self._kind == "inner" and left.rows < self._whole.rows and not self._item.waits:
                yield self._hash_join(self._advised(left), left, [(b, a) for a, b in pairs], rest, is_swapped=True)

    def again(self, left: Node, want: Requirements) -> Iterator[Node]:
        """Yield a join that reruns the input's plan for each left row, with the join conditions pushed into it."""
        relation = self._item.relation
        if self._kind == "full" or "join_lookups" in self._context.off or self._context.hurried:
            return
        if not walk.has(relation, tree.Scan) or not may_be_narrowed(relation) or walk.is_volatile(self._conditions):
            return
        narrowed = self._sought()
        right = self._context.build(narrowed, want)
        # A condition on only the left row is evaluated first, and the input is skipped if it is false.
        gates = [c for c in self._conditions if not walk.references(c) & self._item.columns]
        gate_share = max(self._context.estimates.share(gates), _SELECTIVITY_MIN)
        if gate_share < 1:
            right = replace(right, startup=right.startup * gate_share, cost=right.cost * gate_share)
        if not steps.is_single(left) and right.cost > max(self._whole.cost / 2, _RERUN_MAX):
            return  # no index helps, so if matches are rare, each left row would cost a full scan
        joined = self._lateral(left, right, narrowed, [], want.order)
        yield replace(joined, order=right.order, startup=left.cost + right.startup) if want.order else joined

    def _sought(self) -> Relation:
        """Return the input with the conditions pushed in. All searches share the object, so it is planned only once."""
        parts = (self._item.relation, *self._conditions)
        key, known = tuple(map(id, parts)), self._context.sought
        if key not in known:
            late, early = walk.partition(self._conditions, self._needs_partner)
            known[key] = parts, push_into(self._item.relation, [*early, *late])
        return known[key][1]

    def _needs_partner(self, condition: Expression) -> bool:
        """Whether a condition may fail, and a hash join would evaluate it only for rows whose keys are equal."""
        used, own = walk.references(condition), self._item.columns
        if is_discreet(condition) or used <= own or used.isdisjoint(own):
            return False
        return not equal_pairs([condition], used - own, used & own)[0]

    def _common(self, left: Node, right: Node) -> dict[str, Any]:
        columns = left.columns if self._first_only else left.columns + right.columns
        rows = joined_rows(self._kind, left.rows, self._partners)
        return {"columns": columns, "rows": rows, "kind": self._kind, "left": left, "pairing": self._pairing}

    def _index_join(
        self, left: Node, found: LookUp, pairs: list[tuple[Expression, Expression]], rest: list[Expression]
    ) -> Node:
        scan = found.scan
        lookup_cost = cost_of_first(scan, 1.0) if self._first_only else scan.cost
        lookup_cost += costs.PASS + scan.rows * costs.evaluation(found.rest)
        work, hashed = left.rows * lookup_cost, None
        if pairs and not steps.is_single(left):
            right = self._hashed = self._hashed or self._build_side(scan.columns, [key for _, key in pairs])
            build_cost = right.cost + right.rows * costs.KEEP
            # Switch to hashing once the lookups have cost half as much as building the hash table would. The join then
            # costs at most three times as much as the better method.
            after = max(round(build_cost / lookup_cost / 2), _LOOKUPS_MIN)
            pace = lookup_cost / 2 / (costs.ENTRY + costs.FETCH + costs.KEEP)
            lefts, rights = zip(*pairs, strict=True)
            unmeasured = None if self._context.estimates.is_measured(scan.table) else _full_scan_access(right)
            hashed = nodes.Hashed(
                after, right, lefts, rights, walk.conjunction(rest), _selective_accesses(right), pace, unmeasured
            )
            if left.rows > after:
                work = after * lookup_cost + build_cost + left.rows * (costs.PASS + self._tests)
        return nodes.IndexJoin(
            order=left.order if hashed is None else 0,
            startup=left.startup + lookup_cost,
            cost=left.cost + work,
            scan=scan,
            condition=walk.conjunction(found.rest),
            hashed=hashed,
            **self._common(left, scan),
        )

    def _build_side(self, columns: tuple[ColumnId, ...], keys: list[Expression]) -> Node:
        """Plan a read of all rows that may have a match, with the same columns that the input's lookups return."""
        context, relation, whole = self._context, self._item.relation, self._whole
        if not set(columns) <= set(whole.columns):
            assert self._table is not None, "only a table is looked up"
            scan = self._table.scan
            wider = replace(scan, passed=frozenset(columns))
            relation = walk.transformed(relation, lambda node: wider if node is scan else None)
            whole = self._read(relation, ALL)
        # A NULL key matches nothing, so the index of an optional reference can skip most of the table.
        tests = (tree.NullTest(key, negated=True) for key in keys if isinstance(key, tree.ColumnRef))
        sparse: list[Expression] = [test for test in tests if context.estimates.share([test]) <= _SPARSE_SHARE_MAX]
        if sparse and (present := self._read(push_into(relation, sparse), ALL)).cost < whole.cost:
            whole = present
        return steps.with_columns(whole, columns)

    def _advised(self, left: Node) -> Node:
        """Return the input's plan, with advice for an index that would allow lookups if they would be cheaper."""
        whole = self._whole
        if self._table is None or self._look_up is not None or not isinstance(whole, nodes.TableScan):
            return whole
        scan, own = self._table.scan, self._table.own
        key_columns = self._context.paths.places(scan, self._context.catalog)
        advice = advice_for(self._context, key_columns, [*self._conditions, *own], ALL, whole.rows, left.rows)
        return replace(whole, advice=whole.advice + advice)

    def _hash_join(
        self,
        left: Node,
        right: Node,
        pairs: Sequence[tuple[Expression, Expression]],
        rest: list[Expression],
        *,
        is_swapped: bool = False,
    ) -> Node:
        build_cost = right.cost + right.rows * costs.KEEP
        common = self._common(left, right)
        if is_swapped:
            common["rows"] = joined_rows(self._kind, right.rows, self._partners)
            common["pairing"] = self._pairing._replace(is_swapped=True)
        return nodes.HashJoin(
            startup=build_cost + left.startup,
            cost=build_cost + left.cost + left.rows * costs.PASS + common["rows"] * self._tests,
            right=right,
            left_keys=tuple(a for a, _ in pairs),
            right_keys=tuple(b for _, b in pairs),
            condition=walk.conjunction(rest),
            left_first=self._starts_left(left, right),
            **common,
        )

    def _starts_left(self, left: Node, right: Node) -> bool:
        """Whether a join reads its right side only once the left has a row. An inner join keeps its smaller side."""
        if self._item.waits:
            return True
        if self._kind in ("inner", "full") or 2 * left.cost > right.cost:
            return False
        # The right side's keys narrow a catalog table on the left.
        return not any(isinstance(node, nodes.VirtualTableScan) for node in nodes.all_below(left))

    def _nested_loop(self, left: Node) -> Node:
        right = self._whole
        return nodes.NestedLoop(
            startup=right.cost + left.startup,
            cost=right.cost + left.cost + left.rows * right.rows * (costs.PASS + self._tests),
            right=right,
            condition=walk.conjunction(self._conditions),
            left_first=self._starts_left(left, right),
            **self._common(left, right),
        )

    def _lateral(
        self,
        left: Node,
        right: Node,
        relation: Relation,
        conditions: list[Expression],
        order: tuple[tree.SortKey, ...] = (),
    ) -> Node:
        """Build a join that runs `right`, the plan of `relation`, for each left row. `order` may reference that row."""
        rerun_cost = costs.RERUN + (cost_of_first(right, 1.0) if self._first_only else right.cost)
        free = free_columns(relation) | (walk.references(order) & frozenset(left.columns))
        if not free:  # force a rerun, which a nested loop without outer columns would skip
            free = frozenset(left.columns[:1])
        return nodes.NestedLoop(
            order=left.order if free else 0,
            startup=left.startup + right.startup,
            cost=left.cost + left.rows * rerun_cost,
            right=right if steps.is_single(left) else materialize_independent(right, free),
            condition=walk.conjunction(conditions),
            lateral=tuple(sorted(free)),
            **self._common(left, right),
        )


def partners(estimates: Estimates, rows: float, conditions: Sequence[Expression], looked_up: float | None) -> float:
    """Estimate the matches per left row among `rows` rows. `looked_up` are the rows of an index lookup, if any."""
    matches = rows * estimates.share(conditions)
    return matches if looked_up is None else min(matches, looked_up)


def joined_rows(kind: str, left_rows: float, matches: float) -> float:
    """Estimate the rows of a join in which each left row has `matches` partners."""
    match kind:
        case "semi":
            matches = min(matches, 0.9)
        case "anti":
            matches = 1.0 - min(matches, 0.9)
        case "left" | "full":
            matches = max(matches, 1.0)
    return max(left_rows * matches, 1.0)


def fixed_columns(inputs: Sequence[Input]) -> list[Expression]:
    """Return the columns that the inputs' own conditions restrict to a single value."""
    return [column for item in inputs for column, _, _ in equalities(item.relation)]


def _is_redundant(condition: Expression, fixed: list[Expression]) -> bool:
    """Whether both sides of a comparison are already restricted to one value, so that it filters no more rows."""
    comparison = as_comparison(condition)
    return comparison is not None and comparison.left in fixed and comparison.right in fixed


class _Table(NamedTuple):
    """A table scan and its `own` conditions. The `late` conditions are evaluated above its security barrier."""

    scan: tree.Scan
    own: list[Expression]
    barrier: int | None
    late: list[Expression]


def _as_table(relation: Relation) -> _Table | None:
    barrier: int | None = None
    late: list[Expression] = []
    if isinstance(relation, tree.Filter) and isinstance(relation.input, tree.AllowedRows):
        relation, late = relation.input, walk.conjuncts(relation.condition)
    if isinstance(relation, tree.AllowedRows):
        relation, barrier = relation.input, relation.number
    own: list[Expression] = []
    if isinstance(relation, tree.Filter):
        relation, own = relation.input, walk.conjuncts(relation.condition)
    return _Table(relation, own, barrier, late) if isinstance(relation, tree.Scan) and not relation.part else None


def _selective_accesses(node: Node) -> tuple[Access, ...]:
    """Return the accesses through which a single-table plan may read far fewer rows than its average estimate."""
    match node:
        case nodes.TableScan(access=access) if not access.whole:
            return (access,)
        case nodes.Race(scan=scan, rivals=rivals):
            return (*_selective_accesses(scan), *(rival.access for rival in rivals))
        case nodes.Project(input=inner):
            return _selective_accesses(inner)
    return ()


def _full_scan_access(node: Node) -> Access | None:
    """Return the access of a single-table plan if it is a full scan."""
    if isinstance(node, nodes.Project):
        return _full_scan_access(node.input)
    return node.access if isinstance(node, nodes.TableScan) and node.access.whole else None


def _is_certain(node: Node) -> bool:
    """Whether a plan's row estimate involves no selectivity guess."""
    match node:
        case nodes.TableScan(access=access, condition=condition):
            return access.whole and access.index.primary and condition is None
        case nodes.HashJoin(left=left, right=right, condition=None):
            return _is_certain(left) and _is_certain(right)
        case nodes.Project(input=inner):
            return _is_certain(inner)
    return False
