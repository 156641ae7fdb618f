"""Plans the scan of one table: the cheapest access path, and the alternatives that execution may switch to.

Estimates are averages over parameter values, but one tenant may have a thousand times as many rows as another. The plan
therefore includes *rivals*: paths through indexes that serve other conditions of the query. The executor counts a
rival's index entries while it scans, and switches to that rival if it has few (see `nodes.Race`).

Some paths are valid only if a row-independent condition (a *guard*) is true, as for a partial index or an *optional
filter* such as `x IS NULL OR a = x`. Most guards are settled before the statement runs (`guards`). The path of any
other becomes one side of a `nodes.Branch`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import copy
from dataclasses import replace
from itertools import islice
from typing import Final, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements, cost_of_first
from shardforge.sql.plan.logical import Relation
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.advice import advice_for
from shardforge.sql.plan.paths.implication import FALSE, TRUE, as_optional
from shardforge.sql.plan.paths.indexes import Path, is_covered
from shardforge.sql.plan.paths.order import ordered
from shardforge.sql.plan.paths.partitions import narrowed
from shardforge.sql.plan.paths.terms import KeyColumns, terms_of

RIVALS_MAX: Final = 2
_PACE: Final = 2.0
"""A rival takes over when its cost is at most this multiple of the scan's cost so far."""
_OPTIONAL_MAX: Final = 8
"""The maximum number of optional filters to try. Each one requires replanning the whole scan."""
_BRANCHES_MAX: Final = 4
_ROW_KEY: Final = 0


def read_table(context: PlanContext, scan: tree.Scan, conditions: list[Expression], want: Requirements) -> Node:
    """Plan a scan for the rows of a table that satisfy the conditions."""
    known = narrowed(scan, conditions, context.catalog)
    if known is None:
        return nodes.ValuesScan(columns=tuple(column for column, _ in scan.columns), rows=0.0, lists=())
    reader = _Reader(context, scan, known)
    plan = reader.plan(TRUE, want)
    guarded = list(_guarded(context, reader, want))
    unconditional = next((node for guard, node in guarded if guard is TRUE), None)
    if unconditional is not None or not guarded:
        return unconditional or plan
    order = want.order if any(node.order for node in (plan, *(node for _, node in guarded))) else ()

    def finished(node: Node) -> Node:
        return steps.in_order(context.estimates, node, Requirements(order, want.rows))

    taken = want.rows if order == want.order else ALL.rows
    default_plan, asked = finished(plan), _asked_by(plan)

    def is_gain(node: Node) -> bool:
        # Also keep a guarded plan that uses an additional index condition. The estimate for `default_plan` is an
        # average over all values, and an ordered scan may read far more rows when the guard is true.
        return cost_of_first(finished(node), taken) < cost_of_first(default_plan, taken) or not _asked_by(node) <= asked

    sides = [(guard, finished(node)) for guard, node in guarded if is_gain(node)]
    sides.sort(key=lambda side: cost_of_first(side[1], taken))
    return steps.branched(sides[:_BRANCHES_MAX], default_plan, reader.columns(())) if sides else plan


def _asked_by(node: Node) -> set[int]:
    """The identities of the conditions that narrow a scan, or one of its rivals."""
    scans = (one for one in nodes.all_below(node) if isinstance(one, nodes.TableScan))
    return {id(condition) for scan in scans for condition in scan.access.asked}


def may_give_order(context: PlanContext, relation: Relation, want: Requirements) -> bool:
    """Whether a relation may provide part of the requested order. False only for a table with no suitable path."""
    scan, conditions = relation, []
    if isinstance(relation, tree.Filter):
        scan, conditions = relation.input, walk.conjuncts(relation.condition)
    known = narrowed(scan, conditions, context.catalog) if isinstance(scan, tree.Scan) else None
    if known is None:
        return True
    reader = _Reader(context, scan, known)
    has_optional = any(as_optional(one, reader.places.own)[1] for one in known)  # a guarded path may provide the order
    return has_optional or any(reader.walks(reader.paths, want))


def _guarded(context: PlanContext, reader: _Reader, want: Requirements) -> Iterator[tuple[Expression, Node]]:
    """Yield the plans that are valid only for some parameter values, each with its guard."""
    guards: list[Expression] = []
    for path in reader.paths:
        if path.guard is not TRUE and path.guard not in guards:
            guards.append(path.guard)
            yield path.guard, reader.plan(path.guard, want)
    optional = [(c, *as_optional(c, reader.places.own)) for c in reader.conditions if "index_scans" not in context.off]
    narrowing = (one for one in optional if one[1] is not FALSE and _is_indexed(reader.places, one[2]))
    for condition, guard, rest in islice(narrowing, _OPTIONAL_MAX):
        conditions = [part for c in reader.conditions for part in (rest if c is condition else (c,))]
        yield guard, _Reader(context, reader.scan, conditions).plan(TRUE, want)


def _is_indexed(places: KeyColumns, conditions: Sequence[Expression]) -> bool:
    """Whether some index has an expression, or a column that the conditions reference."""
    used = walk.references(tuple(conditions))
    attnums = {0, *(attnum for column, attnum in places.scan.columns if column in used)}
    return any(part.column_id in attnums for index in places.scan.table.indexes for part in index.columns)


class LookUp(NamedTuple):
    """The scan that runs for one outer row, and the join conditions that remain to be checked."""

    scan: nodes.TableScan
    rest: list[Expression]


def look_up(context: PlanContext, scan: tree.Scan, own: list[Expression], joining: list[Expression]) -> LookUp | None:
    """Find the cheapest index lookup for an outer row. Returns None if no join condition narrows an index."""
    reader, narrowing = _Reader(context, scan, [*joining, *own]), set(map(id, joining))
    paths = [path for path in reader.paths if path.guard is TRUE and path.used & narrowing]
    paths = [path for path in paths if not (path.access.whole or path.access.arms)]
    if not paths:
        return None
    # A lookup without matches is cheap in any index, so compare the costs of lookups that have matches.
    scans = [(reader.scan_by(path, checked=own), max(path.present / path.entries, 1.0)) for path in paths]
    best, _ = min(scans, key=lambda pair: pair[0].cost * pair[1])
    return LookUp(best, [condition for condition in joining if condition not in best.access.conditions])


class _Reader:
    """Builds scan plans from the paths for one table and its conditions."""

    def __init__(self, context: PlanContext, scan: tree.Scan, conditions: list[Expression]) -> None:
        self._context, self.scan, self.conditions = context, scan, conditions
        self.places = context.paths.places(scan, context.catalog)
        self.paths, self._rows = context.paths.of(context, scan, conditions)
        self._origin = scan, tuple(conditions)

    def columns(self, conditions: Sequence[Expression]) -> tuple[ColumnId, ...]:
        """The columns that are used above the scan, or by these conditions."""
        passed = self.scan.passed
        if any(index.in_memory for index in self.scan.table.indexes):
            conditions = self.conditions  # a VectorScan may replace the scan, and checks them all
        needed = None if passed is None else passed | walk.references(tuple(conditions))
        return tuple([column for column, _ in self.scan.columns if needed is None or column in needed])

    def scan_by(self, path: Path, order: int = 0, checked: Sequence[Expression] | None = None) -> nodes.TableScan:
        """Build the scan for a path. Its filter is the conditions (or `checked`) that the path does not enforce."""
        scan, access = self.scan, path.access
        rest = _residual_conditions(access, self.conditions if checked is None else checked)
        columns, attnums = self.columns(rest), dict(scan.columns)
        numbers = tuple([attnums[column] for column in columns])
        # A data-modifying statement needs all columns, and rereads its rows by key.
        may_cover = scan.passed is not None and "index_only_scans" not in self._context.off
        index_only = may_cover and is_covered(self.places, access, numbers)
        return nodes.TableScan(
            columns=columns,
            rows=min(self._rows, path.entries),
            order=order,
            startup=path.cost(fetches=False) if access.gathers else costs.SEEK * (path.seeks if access.merged else 1),
            cost=max(path.cost(fetches=not index_only), costs.SEEK) + path.entries * costs.evaluation(rest),
            table=scan.table,
            alias=scan.alias,
            attnums=numbers,
            access=access,
            condition=walk.conjunction(rest),
            index_only=index_only,
            ordered=order > 0,
            origin=self._origin,
        )

    def plan(self, guard: Expression, want: Requirements) -> Node:
        """Build the plan for the executions in which `guard` is true."""
        paths = [path for path in self.paths if path.guard is TRUE or path.guard == guard]
        narrow = [path for path in paths if path.used]
        scans = [(path, self.scan_by(path)) for path in (*narrow, paths[0])]
        rows_needed = ALL.rows if want.order else want.rows
        path, best = min(scans, key=lambda pair: (not pair[0].access.single, cost_of_first(pair[1], rows_needed)))
        ordered_paths = list(self.walks([path] if path.access.point else paths, want)) if want.order else []
        if ordered_paths:
            scans = [(one, self.scan_by(one, provided)) for one, provided in ordered_paths]
            path, best = min(scans, key=lambda pair: self._cost(pair[1], want))
        read = path.entries * cost_of_first(best, steps.rows_to_read(self._context.estimates, best, want)) / best.cost
        if advice := advice_for(self._context, self.places, self.conditions, want, read):
            best = replace(best, advice=advice)
        if path.access.point or "rival_indexes" in self._context.off:
            return best
        rivals = _rivals(path, narrow)
        if rows_needed < ALL.rows and path.is_wide:
            # Wide bounds would read most of an inverted index to return a few rows, so count its entries first.
            return self._race(paths[0], self.scan_by(paths[0]), [path, *rivals], want)
        return self._race(path, best, rivals, want) if rivals else best

    def _cost(self, node: Node, want: Requirements) -> float:
        estimates = self._context.estimates
        return cost_of_first(steps.in_order(estimates, node, want) if node.order else node, want.rows)

    def walks(self, paths: Sequence[Path], want: Requirements) -> Iterator[tuple[Path, int]]:
        """Yield the paths that provide a prefix of the requested order, each with the length of that prefix."""
        terms = terms_of(self.places, self.conditions)
        for path in paths if "index_order" not in self._context.off else ():
            access, provided = ordered(self.places, path.access, terms, want.order)
            if provided == len(want.order) or (provided and want.few):
                yield replace(path, access=access), provided

    def _race(self, path: Path, chosen: nodes.TableScan, rivals: Sequence[Path], want: Requirements) -> Node:
        """Combine the chosen scan with the rivals that execution may switch to. All yield the same columns."""
        context, scan = self._context, self.scan
        key = next((column for column, attnum in scan.columns if attnum == _ROW_KEY), None)
        if key is None:
            key = context.ids.take()
            scan = replace(scan, columns=(*scan.columns, (key, _ROW_KEY)))
        keys = want.order[: chosen.order]
        residual = [c for rival in (path, *rivals) for c in _residual_conditions(rival.access, self.conditions)]
        passed = frozenset((*self.columns(()), key, *walk.references((*residual, *keys))))
        reader = copy(self)
        reader.scan = replace(scan, passed=None if scan.passed is None else passed)
        first = replace(reader.scan_by(path, chosen.order), advice=chosen.advice)
        plans = [steps.in_order(context.estimates, reader.scan_by(rival), Requirements(keys)) for rival in rivals]
        rows_needed = steps.rows_to_read(context.estimates, first, want)
        row_cost = max(first.cost / path.entries, costs.ROW)  # cost per row of the scan
        row_cost = min(row_cost, costs.ENTRY + costs.FETCH + costs.evaluation(self.conditions))
        rival_leads = cost_of_first(plans[0], rows_needed) < cost_of_first(first, rows_needed)
        return nodes.Race(
            columns=first.columns,
            scan=first,
            rivals=tuple(
                nodes.Rival(rival.access, plan, pace=_PACE * row_cost * rival.entries / plan.cost)
                for rival, plan in zip(rivals, plans, strict=True)
            ),
            key=key,
            counts_first=rival_leads or not (path.used or keys),
            expected=round(rivals[0].entries) if rival_leads else 0,
            **steps.streaming(plans[0] if rival_leads else first),
        )


def _residual_conditions(access: Access, conditions: Sequence[Expression]) -> list[Expression]:
    """Return the conditions that an access does not enforce."""
    enforced = set(map(id, access.conditions))
    return [condition for condition in conditions if id(condition) not in enforced]


def _rivals(chosen: Path, paths: Sequence[Path]) -> list[Path]:
    """Select the cheapest paths that use an additional condition, and so may have fewer entries than `chosen`."""
    found: list[Path] = []
    for path in sorted(paths, key=Path.cost):
        is_known = all(match.null for match in path.access.equal) and not _has_values(path.access)
        if is_known and path.entries * 2 > chosen.entries:  # no parameter can make it smaller
            continue
        if len(found) < RIVALS_MAX and not any(path.used <= other.used for other in (chosen, *found)):
            found.append(path)
    return found


def _has_values(access: Access) -> bool:
    return bool(access.low or access.high or access.region or access.gathers)
