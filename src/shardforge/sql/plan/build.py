"""Builds the physical plan from the logical tree, after the rewrite rules have run.

`Builder.build` recurses from the top. Each relation (a node of the logical tree) is planned for the sort order and the
number of rows that its parent needs (`costs.Requirements`), so a parent can request several plans of one input and
compare them. For example, ORDER BY with LIMIT compares a plan that reads an index in order with one that sorts. Scans,
joins, sorts, groups and windows are delegated to their own modules.

A *barrier* is a row security policy or a `security_barrier` view. A *rival* is an alternative plan that execution may
switch to.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import costs, logical, nodes, steps
from shardforge.sql.plan.barriers import cleared, leakproof_part, sorts_too_early
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.column_order import in_column_order
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements
from shardforge.sql.plan.estimate import UNKNOWN_ROWS, Estimates, function_rows
from shardforge.sql.plan.given import returning_plan, tests_plan, with_conflict
from shardforge.sql.plan.groups import plan_aggregate, plan_distinct, through
from shardforge.sql.plan.guards import Guards
from shardforge.sql.plan.hashed_exists import hashed_exists
from shardforge.sql.plan.joins.effects import effects_in
from shardforge.sql.plan.joins.search import plan_join
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import ColumnIds, Relation, columns_of, free_columns, is_pure
from shardforge.sql.plan.materialize import materialize_independent
from shardforge.sql.plan.nested_sets import one_set_deep
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.barrier_keys import BarrierKeys
from shardforge.sql.plan.paths.indexes import KnownPaths
from shardforge.sql.plan.paths.partitions import is_empty
from shardforge.sql.plan.paths.scans import read_table
from shardforge.sql.plan.rules import Scope, apply_rules
from shardforge.sql.plan.rules.effect_order import effects_in_turn
from shardforge.sql.plan.rules.inlining import inline_with
from shardforge.sql.plan.rules.outputs import merge_without_outputs, source_without_outputs
from shardforge.sql.plan.rules.pushdown import comparisons_for, push_below
from shardforge.sql.plan.rules.subqueries import extract_from_assignments
from shardforge.sql.plan.sorts import plan_limit, plan_sort
from shardforge.sql.plan.steps import with_columns
from shardforge.sql.plan.unions import merged_parts
from shardforge.sql.plan.windows import plan_window

_RECURSIONS: Final = 10.0
"""The assumed output rows per input row of a recursive query, or of a set-returning function in a select list."""
_WORKING_ROWS_MAX: Final = 100.0
"""The most rows that a recursive step is planned for.

Its lookups switch to a hash table in a round with many rows, whereas a full scan would be repeated in every small one.
"""
_BUDGET_BASE: Final = 300
_BUDGET_PER_SCAN: Final = 30
"""The planning budget, in subplans: a base amount per statement, and an amount per scan.

Each level of subqueries requests several plans from the level below, so planning time would otherwise be exponential.
"""
_WRITE_COST: Final = 30.0
"""The cost of changing a row."""


class Builder:
    """Builds the plan of one statement."""

    def __init__(
        self,
        catalog: CatalogSnapshot,
        statement: tree.BoundStatement,
        changes: ChangePlanner,
        off: frozenset[str],
        guards: Guards,
    ) -> None:
        self.ids = ColumnIds(statement)
        self.estimates = Estimates(catalog)
        self.changes = changes
        self.catalog, self._off = catalog, off
        self._paths = KnownPaths()
        self._scope = Scope(statement, self.ids, catalog, off, guards)
        self._ctes: dict[int, tuple[str, tuple[ColumnId, ...], float]] = {}
        """The label, columns and estimated row count of each WITH query."""
        self._cte_effects: dict[int, list[Any]] = {}
        self._sought: dict[tuple[int, ...], tuple[object, Relation]] = {}
        self._built: dict[tuple[int, float], tuple[Relation, Node]] = {}
        """Unordered plans, cached by the identity of their relation, because sorts and joins request them
        repeatedly.
        """
        self.relations: list[Relation] = []
        """All parts of the statement, after the rewrite rules."""
        self._budget = _BUDGET_BASE
        """The remaining planning budget. Once it is used up, each relation gets only its simplest plan."""
        self._barriers = 0
        """The number of security barriers above the part that is being planned."""

    # ---- dispatch --------------------------------------------------------------------------------

    def build(self, relation: Relation, want: Requirements = ALL) -> Node:
        """Plan a relation that the rules have already rewritten."""
        yield_point()
        if self._budget <= 0:
            want = ALL
        if want.order:
            plan = self._build(relation, want)
            # Below a barrier, an index may provide any order, but a sort must not compute its keys for hidden rows.
            if self._barriers and (safe := leakproof_part(want)) is not want and sorts_too_early(plan):
                return self.build(relation, safe)
            return plan
        known = self._built.get((id(relation), want.rows))
        if known is None:
            known = self._built[id(relation), want.rows] = relation, self._build(relation, want)
        return known[1]

    def _context(self) -> PlanContext:
        """Create a context. Storing it as an attribute would form a reference cycle that keeps the whole tree alive."""
        return PlanContext(
            self.catalog,
            self.estimates,
            self._scope.guards,
            self._off,
            self.ids,
            self._paths,
            self.build,
            self._budget <= 0,
            self._cte_effects,
            self._sought,
        )

    def _build(self, relation: Relation, want: Requirements) -> Node:
        self._budget -= 1
        context = self._context()
        match relation:
            case tree.Scan():
                return read_table(context, relation, [], want)
            case tree.Filter(input=tree.Scan() as scan, condition=condition):
                return read_table(context, scan, walk.conjuncts(condition), want)
            case tree.Filter(input=inner, condition=condition):
                conditions = walk.conjuncts(condition)
                more = Requirements(want.order, want.rows / max(self.estimates.share(conditions), 1e-9))
                if isinstance(inner, tree.Aggregate) and not want.order:
                    more = ALL  # a HAVING that looks for duplicates rarely stops early, so hashing is faster
                if isinstance(inner, tree.Window):
                    return steps.filtered(self.estimates, plan_window(context, inner, more, conditions), conditions)
                if isinstance(inner, tree.AllowedRows) and (keyed_plan := self._by_keys(inner, conditions, want)):
                    return keyed_plan
                return steps.filtered(self.estimates, self.build(inner, more), conditions)
            case tree.Window():
                return plan_window(context, relation, want)
            case tree.AllowedRows():
                return self._plan_barrier(relation, want)
            case tree.Project():
                return self._project(relation, want)
            case tree.ProjectSet():
                return self._project_set(relation, want)
            case tree.Join():
                return plan_join(context, relation, want)
            case tree.Sort():
                return plan_sort(context, relation, want)
            case tree.Limit():
                return plan_limit(context, relation, want)
            case tree.Aggregate():
                return plan_aggregate(context, relation, want)
            case tree.Distinct():
                return plan_distinct(context, relation, want)
            case logical.Apply(input=inner, column=column):
                keys = tuple(takewhile(lambda key: column not in walk.references(key), want.order))
                below = self._asked(inner, want, keys)
                return self._apply(below, relation)
            case logical.Parameter():
                return self._parameter(relation, want)
            case tree.LockRows():
                return self._locked(relation, want)
            case tree.With():
                return self._with(relation, want)
            case tree.SetOperation() if (merged := merged_parts(context, relation, want)) is not None:
                return merged
        return self._unordered(relation, want)

    def _plan_barrier(self, barrier: tree.AllowedRows, want: Requirements) -> Node:
        self._barriers += 1
        plan = self.build(barrier.input, want)
        self._barriers -= 1
        return cleared(plan, barrier.number)

    def _by_keys(self, barrier: tree.AllowedRows, conditions: list[tree.Expression], want: Requirements) -> Node | None:
        """Plan a barrier so that comparisons from above it, such as `id = f()`, become index keys of a scan below it.

        Returns None if that could reveal hidden rows, or if the plan would not use those comparisons.
        """
        pushed = comparisons_for(barrier, conditions)
        while pushed := (keys := BarrierKeys(pushed, barrier)).comparisons:
            share = self.estimates.share([part for part in conditions if part not in pushed])
            narrowed, off = push_below(barrier, pushed), self._off
            self._off = off | {"rival_indexes", "rival_joins"}  # a switch of plans would depend on hidden rows
            plan, self._off = self.build(narrowed, Requirements(want.order, want.rows / max(share, 1e-9))), off
            plan = keys.without_filters(plan)
            if late := keys.run_by_rows(narrowed, plan):
                pushed = [part for part in pushed if part not in late]
            elif keys.used_in(plan):
                residual = [part for part in conditions if part not in pushed or part in keys.untested]
                return replace(steps.filtered(self.estimates, plan, residual), rows=max(plan.rows * share, 1.0))
            else:
                break
        return None

    def _asked(self, relation: Relation, want: Requirements, keys: tuple[tree.SortKey, ...]) -> Node:
        """Plan an input that can provide only `keys`, a prefix of the requested order."""
        is_useful = len(keys) == len(want.order) or (bool(keys) and want.few)
        return self.build(relation, Requirements(keys, want.rows) if is_useful else ALL)

    def _unordered(self, relation: Relation, want: Requirements) -> Node:
        if isinstance(relation, tree.SetOperation):
            return self._set_operation(relation, ALL if want.order else want)
        columns = columns_of(relation)
        match relation:
            case tree.VirtualScan():
                assert relation.table is not None, "the binder found the catalog table"
                return nodes.VirtualTableScan(
                    columns=columns,
                    rows=UNKNOWN_ROWS,
                    cost=UNKNOWN_ROWS * costs.FETCH,
                    relation=relation.relation,
                    alias=relation.alias,
                    table=relation.table,
                    positions=tuple(position for _, position in relation.columns),
                )
            case tree.Values(rows=lists):
                return nodes.ValuesScan(columns=columns, rows=len(lists), cost=len(lists) * costs.PASS, lists=lists)
            case logical.Given():
                return nodes.GivenRows(columns=columns, rows=1.0)
            case tree.FunctionScan():
                rows = max(map(function_rows, relation.functions), default=1.0)
                return nodes.FunctionScan(
                    columns=columns,
                    rows=rows,
                    cost=rows * costs.ROW,
                    functions=relation.functions,
                    widths=tuple(map(len, relation.columns)),
                    ordinality=relation.ordinality is not None,
                )
            case tree.CteScan():
                return self._cte_scan(relation)
        raise AssertionError(f"a relation of the bound tree: {type(relation).__name__}")

    # ---- one row at a time -----------------------------------------------------------------------

    def _project(self, project: tree.Project, want: Requirements) -> Node:
        used = walk.references(want.order)
        stable = {
            c: v for c, v in project.outputs if c in used and not (walk.is_volatile(v) or walk.has(v, LazyColumn))
        }
        if stable and (changes := observable(project)):
            stable = {c: v for c, v in stable.items() if not sees(v, changes)}
        return steps.projected(self._asked(project.input, want, through(want, stable)), project.outputs)

    def _project_set(self, project: tree.ProjectSet, want: Requirements) -> Node:
        inner, outputs = one_set_deep(project, self.ids)
        passed = {column: value for column, value in outputs if isinstance(value, tree.ColumnRef)}
        keys = through(want, passed) if want.few and is_pure(outputs) else ()
        below = self._asked(inner, want, keys) if keys else self.build(inner)
        figures = steps.streaming(below, _RECURSIONS * costs.PASS, below.rows * _RECURSIONS)
        values = tuple(value for _, value in outputs)
        return nodes.ProjectSet(columns=columns_of(project), input=below, outputs=values, **figures)

    def _apply(self, below: Node, apply: logical.Apply) -> Node:
        subquery = apply.subquery
        root, exists = subquery.query.root, subquery.kind == "exists"
        outputs = () if exists else tuple(output.column for output in subquery.query.outputs)
        if exists and isinstance(root, tree.Project):
            root = replace(root, outputs=())  # EXISTS does not need the values
        inner = with_columns(self.build(root, Requirements(rows=1.0) if exists else ALL), outputs)
        outer = free_columns(root)
        repeats = exists and bool(outer) and not steps.is_single(below)
        hashed = hashed_exists(self._context(), root, inner, outer) if repeats else None
        run_cost = costs.RERUN + (costs.cost_of_first(inner, 1.0) if exists else inner.cost)
        if hashed is not None:
            inner, figures = hashed, steps.streaming(below, costs.RERUN + hashed.cost / max(below.rows, 1.0))
        elif outer:
            inner, figures = materialize_independent(inner, outer), steps.streaming(below, run_cost)
        else:
            figures = steps.streaming(below, costs.PASS)
            figures |= {"startup": figures["startup"] + run_cost, "cost": figures["cost"] + run_cost}
        return nodes.Apply(
            columns=(*below.columns, apply.column),
            input=below,
            plan=inner,
            kind=subquery.kind,
            test=subquery.test,
            outer=tuple(sorted(outer)),
            lazy=apply.lazy,
            reached=apply.reached,
            pure=is_pure(subquery.query),
            element_type=subquery.query.outputs[0].type if subquery.kind == "array" else 0,
            **figures,
        )

    def _parameter(self, parameter: logical.Parameter, want: Requirements) -> Node:
        arguments = tuple(column for column, _ in parameter.arguments)
        for column, source in parameter.arguments:
            self.estimates.alias(column, tree.ColumnRef(source, 0))
        # This row only gives the arguments their positions. Each use supplies the values.
        one = nodes.ValuesScan(columns=arguments, rows=1.0, lists=((tree.Const(None, 0),) * len(arguments),))
        value = self._apply(one, logical.Apply(None, parameter.column, parameter.subquery, lazy=True))
        below = self.build(parameter.input, want)
        figures = steps.streaming(below)
        figures.update(startup=below.startup + value.cost, cost=below.cost + value.cost)
        return nodes.Parameter(columns=below.columns, input=below, value=value, **figures)

    def _locked(self, relation: tree.LockRows, want: Requirements) -> Node:
        below = self.build(relation.input, want)
        return nodes.LockRows(
            columns=below.columns,
            input=below,
            keys=tuple(column for column, _ in relation.keys),
            tables=tuple(table for _, table in relation.keys),
            strength=relation.strength,
            policy=relation.policy,
            **steps.streaming(below, costs.FETCH),
        )

    # ---- sets and WITH ---------------------------------------------------------------------------

    def _set_operation(self, relation: tree.SetOperation, want: Requirements) -> Node:
        # A chain of thousands of set operations is a deep tree, so iterate down its left side instead of recursing.
        chain = [(relation, want if _is_union_all(relation) else ALL)]
        while isinstance(inner := chain[-1][0].left, tree.SetOperation):
            chain.append((inner, chain[-1][1] if _is_union_all(inner) else ALL))
        plan = self.build(inner, chain[-1][1])
        for step, step_want in reversed(chain):
            right = with_columns(self.build(step.right, step_want), step.right_columns)
            plan = self._combined(step, with_columns(plan, step.left_columns), right)
        return plan

    def _combined(self, relation: tree.SetOperation, left: Node, right: Node) -> Node:
        rows, cost = max(left.rows + right.rows, 1.0), left.cost + right.cost
        if _is_union_all(relation):
            parts: list[Node] = []
            for part in (left, right):
                if isinstance(part, nodes.Append) and not part.keys:  # its empty inputs are already removed
                    parts.extend(part.inputs)
                elif not is_empty(part):
                    parts.append(part)
            first, *others = parts or [left]
            if not others:
                pairs = zip(relation.columns, first.columns, strict=True)
                return steps.projected(first, [(output, tree.ColumnRef(column, 0)) for output, column in pairs])
            return nodes.Append(
                columns=relation.columns, rows=rows, startup=first.startup, cost=cost, inputs=tuple(parts)
            )
        return nodes.SetOperation(
            columns=relation.columns,
            rows=rows,
            startup=right.cost,
            cost=cost + rows * costs.KEEP,
            op=relation.op.lower(),
            all=relation.all,
            left=left,
            right=right,
            types=relation.types,
            orders=relation.orders,
        )

    def _cte_scan(self, scan: tree.CteScan) -> Node:
        label, columns, rows = self._ctes[scan.name]
        offsets = {column: offset for offset, column in enumerate(columns)}
        for column_id, source in scan.columns:
            self.estimates.alias(column_id, tree.ColumnRef(source, 0))
        return nodes.CteScan(
            columns=tuple(column for column, _ in scan.columns),
            rows=rows,
            cost=rows * costs.PASS,
            name=scan.name,
            label=label,
            positions=tuple(offsets[source] for _, source in scan.columns),
        )

    def _with(self, relation: tree.With, want: Requirements) -> Node:
        plans = tuple(self.cte(cte) for cte in relation.ctes)
        body = self.build(relation.body, want)
        cost = sum(cte.plan.cost + (0.0 if cte.step is None else cte.step.cost * _RECURSIONS) for cte in plans)
        figures = steps.streaming(body)
        figures.update(startup=body.startup + cost, cost=body.cost + cost)
        return nodes.With(columns=body.columns, ctes=plans, body=body, **figures)

    def cte(self, cte: tree.Cte) -> nodes.CtePlan:
        """Plan a WITH query, and register it for the scans that read it."""
        if cte.recursive is not None:
            base, step, union_all = cte.recursive
            base_plan = with_columns(self.build(base), cte.columns)
            working = min(max(base_plan.rows, 2.0), _WORKING_ROWS_MAX)
            self._ctes[cte.name] = (cte.label, cte.columns, working)
            step_plan = with_columns(self.build(step), cte.step_columns)
            step_rows = step_plan.rows * max(base_plan.rows / working, 1.0)
            self._ctes[cte.name] = (cte.label, cte.columns, base_plan.rows + step_rows * _RECURSIONS)
            return nodes.CtePlan(cte.name, cte.label, base_plan, step_plan, union_all, cte.types, orders=cte.orders)
        if isinstance(cte.query, tree.Change):
            plan = self.change(cte.query)
            self._ctes[cte.name] = (cte.label, cte.columns or plan.columns, plan.rows)
            return nodes.CtePlan(cte.name, cte.label, plan, modifies=True)
        plan = with_columns(self.build(cte.query), cte.columns)
        if effects := effects_in(self._context(), cte.query):
            self._cte_effects[cte.name] = effects
        self._ctes[cte.name] = (cte.label, cte.columns, max(plan.rows, 1.0))
        return nodes.CtePlan(cte.name, cte.label, plan)

    # ---- statements ------------------------------------------------------------------------------

    def query(self, query: tree.Query) -> Node:
        """Plan a SELECT so that it yields its output columns."""
        return with_columns(self.root(query.root), tuple(output.column for output in query.outputs))

    def rewritten(self, relation: Relation) -> Relation:
        """Apply the rewrite rules to a relation from the binder."""
        relation = apply_rules(relation, self._scope)
        self.estimates.note(relation)
        self.relations.append(relation)
        self._budget += _BUDGET_PER_SCAN * sum(isinstance(node, tree.Scan) for node in walk.nodes(relation))
        return relation

    def root(self, relation: Relation) -> Node:
        """Rewrite and plan a relation from the binder."""
        return self.build(self.rewritten(relation))

    def _prepared(
        self, bound: tree.Insert | tree.Update | tree.Delete, *, of_merge: bool
    ) -> tree.Insert | tree.Update | tree.Delete:
        """Apply the rules that involve both the source of a data-modifying statement and its other clauses."""
        if isinstance(bound, tree.Insert):
            return in_column_order(bound, self.ids, of_merge=of_merge)
        if "inline_with" not in self._off:
            bound = replace(bound, source=inline_with(bound.source, self._scope.statement))
        source, outputs = source_without_outputs(bound)
        if isinstance(bound, tree.Delete):
            return replace(bound, source=source)
        assignments = logical.substitute(bound.assignments, outputs) if outputs else bound.assignments
        assignments = effects_in_turn(assignments, self.catalog)
        return extract_from_assignments(replace(bound, source=source, assignments=assignments), self.ids)

    def change(self, bound: tree.Change) -> Node:
        """Plan a data-modifying statement."""
        if not isinstance(bound, tree.Merge):
            return self._modification(bound, of_merge=False)
        if "inline_with" not in self._off:
            query = inline_with(bound.merged.query, self._scope.statement)
            bound = replace(bound, merged=replace(bound.merged, query=query))
        bound = merge_without_outputs(bound, self.ids)
        merged = self.cte(replace(bound.merged, query=self.rewritten(bound.merged.query)))
        return nodes.Merge(
            columns=tuple(output.column for output in bound.returning or ()),
            rows=merged.plan.rows,
            cost=merged.plan.cost,
            merged=merged,
            changes=tuple(self._modification(change, of_merge=True) for change in bound.changes),
            key=bound.key,
            which=bound.which,
            places=bound.places,
            changing=() if bound.table.is_view else bound.changing,
        )

    def _modification(self, bound: tree.Insert | tree.Update | tree.Delete, *, of_merge: bool) -> nodes.Modification:
        columns = tuple(output.column for output in bound.returning or ())
        bound = self._prepared(bound, of_merge=of_merge)
        source = self.root(bound.source)
        # Plan RETURNING and the checks after the source, because they may read the source's WITH queries.
        returning, given = returning_plan(self, bound)
        change = self.changes.of_statement(bound)
        if isinstance(bound, tree.Insert):
            source = with_columns(source, bound.source_columns)
            insert = nodes.Insert(
                columns=columns,
                rows=source.rows,
                cost=source.cost + source.rows * _WRITE_COST,
                statement=bound,
                source=source,
                change=change,
                returning=returning,
                given=given,
                tests=tests_plan(self, bound.tests),
                options=tests_plan(self, bound.check_options),
            )
            return with_conflict(self, insert)
        if isinstance(bound, tree.Update):
            return nodes.Update(
                columns=columns,
                rows=source.rows,
                cost=source.cost + source.rows * _WRITE_COST,
                statement=bound,
                source=source,
                change=change,
                returning=returning,
                given=given,
                tests=tests_plan(self, bound.tests),
                options=tests_plan(self, bound.check_options),
                met=tests_plan(self, bound.met),
            )
        return nodes.Delete(
            columns=columns,
            rows=source.rows,
            cost=source.cost + source.rows * _WRITE_COST,
            statement=bound,
            source=source,
            change=change,
            returning=returning,
            given=given,
            met=tests_plan(self, bound.met),
        )


def _is_union_all(relation: tree.SetOperation) -> bool:
    return relation.op.lower() == "union" and relation.all
