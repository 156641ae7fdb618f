"""From the rewritten tree to a plan: access paths, join methods, and where a sort is not needed.

`wanted` is the order that a node above would like; a node that gives it says so in `order`, and the sort is left out.
`few` says that probably only some rows will be taken (a LIMIT), which makes reading in order worth while.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.keys import BUCKETS
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import logical, nodes
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.comparisons import equal_pairs
from shardforge.sql.plan.estimate import (
    distinct_sizes,
    estimated_rows,
    filtered,
    joined_rows,
    selectivity,
)
from shardforge.sql.plan.given import returning_plan, tests_plan, with_conflict
from shardforge.sql.plan.logical import ColumnIds, Relation, column_types, columns_of, free_columns
from shardforge.sql.plan.materialize import keep_independent_parts
from shardforge.sql.plan.nested_sets import one_set_deep
from shardforge.sql.plan.nodes import Access, Node, Ordering
from shardforge.sql.plan.ordered_joins import gives, join_in_order
from shardforge.sql.plan.paths import access
from shardforge.sql.plan.paths.index_order import direction_of, readable
from shardforge.sql.plan.paths.nearest import with_nearest
from shardforge.sql.plan.paths.partitions import first_of_each, is_empty, narrowed, sought_in_partitions
from shardforge.sql.plan.paths.shapes import keeps_shapes
from shardforge.sql.plan.postponing import postponed
from shardforge.sql.plan.rules import apply_rules
from shardforge.sql.plan.rules.subqueries import extract_from

Wanted = tuple[Ordering, ...]


class Builder:
    """Builds the plan of one statement."""

    def __init__(self, catalog: CatalogSnapshot, ids: ColumnIds, changes: ChangePlanner) -> None:
        self.catalog = catalog
        self.ids = ids
        self.changes = changes
        self._ctes: dict[int, tuple[str, tuple[ColumnId, ...]]] = {}
        self._sizes: dict[ColumnId, float] = {}
        """How many values the columns of tables may have."""

    # ---- dispatch --------------------------------------------------------------------------------

    def build(self, relation: Relation, wanted: Wanted = (), *, few: bool = False) -> Node:
        """The plan of a relation to which the rules have been applied."""
        match relation:
            case tree.Scan():
                return self._scan(relation, [], wanted, few=few)
            case tree.Filter(input=tree.Scan() as scan, condition=condition):
                conditions = narrowed(scan, walk.conjuncts(condition), self.catalog)
                if conditions is None:
                    return nodes.ValuesScan(columns=columns_of(scan), rows=0.0, lists=())
                return self._scan(scan, conditions, wanted, few=few)
            case tree.Filter(input=inner, condition=condition):
                return self._filter(self.build(inner, wanted, few=few), condition)
            case tree.Project():
                return self._project(relation, wanted, few=few)
            case tree.Join():
                return self._join(relation, wanted if few else ())
            case tree.Sort():
                return self._sorted(relation, None, few=few)
            case tree.Limit():
                return self._limit(relation)
            case logical.Apply():
                return self._apply(relation, wanted, few=few)
            case tree.LockRows(input=inner):
                below = self.build(inner, wanted, few=few)
                keys = tuple(column for column, _ in relation.keys)
                tables = tuple(table.name for _, table in relation.keys)
                return nodes.LockRows(
                    columns=below.columns,
                    rows=below.rows,
                    order=below.order,
                    input=below,
                    keys=keys,
                    tables=tables,
                    strength=relation.strength,
                    policy=relation.policy,
                )
        return self._other(relation)

    def _other(self, relation: Relation) -> Node:
        if isinstance(relation, tree.SetOperation):
            return self._set_operation(relation)  # before its rows are estimated: chains of UNION ALL are deep
        columns, rows = columns_of(relation), estimated_rows(relation)
        match relation:
            case tree.VirtualScan():
                assert relation.table is not None, "the binder found the catalog table"
                return nodes.VirtualTableScan(
                    columns=columns,
                    rows=rows,
                    relation=relation.relation,
                    alias=relation.alias,
                    table=relation.table,
                    positions=tuple(position for _, position in relation.columns),
                )
            case tree.Values():
                return nodes.ValuesScan(columns=columns, rows=rows, lists=relation.rows)
            case logical.Given():
                return nodes.GivenRows(columns=columns, rows=rows)
            case tree.FunctionScan():
                return nodes.FunctionScan(
                    columns=columns,
                    rows=rows,
                    functions=relation.functions,
                    widths=tuple(map(len, relation.columns)),
                    ordinality=relation.ordinality is not None,
                )
            case tree.CteScan():
                return self._cte_scan(relation)
            case tree.ProjectSet():
                inner, outputs = one_set_deep(relation, self.ids)
                below = self.build(inner)
                return nodes.ProjectSet(
                    columns=columns, rows=below.rows * 10, input=below, outputs=tuple(e for _, e in outputs)
                )
            case tree.Aggregate():
                return self._aggregate(relation)
            case tree.Window():
                below = self.build(relation.input)  # whose columns may be in another order than the relation's
                return nodes.Window(
                    columns=(*below.columns, *(column for column, _ in relation.calls)),
                    rows=below.rows,
                    input=below,
                    partition_by=relation.partition_by,
                    order_by=relation.order_by,
                    frame=relation.frame,
                    calls=tuple(c for _, c in relation.calls),
                )
            case tree.Distinct():
                return self._distinct(relation)
            case tree.With():
                return self._with(relation)
        raise AssertionError(f"a relation of the bound tree: {type(relation).__name__}")

    # ---- tables ----------------------------------------------------------------------------------

    def _scan(self, scan: tree.Scan, conditions: Sequence[Expression], wanted: Wanted, *, few: bool) -> Node:
        path = access.best_path(scan, conditions, readable)
        chosen = path.access
        order: Wanted = ()
        if wanted:
            chosen, order = self._ordered(scan, path, wanted, few=few)
        if few and not chosen.point:
            chosen = replace(chosen, gradual=True)
        return self._table_scan(scan, conditions, chosen, path.rows, order)

    def _table_scan(
        self,
        scan: tree.Scan,
        conditions: Sequence[Expression],
        chosen: Access,
        rows: float,
        order: Wanted,
    ) -> nodes.TableScan:
        rest = [c for c in conditions if c not in chosen.conditions]
        return nodes.TableScan(
            columns=tuple(column for column, _ in scan.columns),
            rows=filtered(rows, rest),
            order=order,
            table=scan.table,
            alias=scan.alias,
            attnums=tuple(attnum for _, attnum in scan.columns),
            access=chosen,
            condition=walk.conjunction(rest),
        )

    def _ordered(self, scan: tree.Scan, path: access.Path, wanted: Wanted, *, few: bool) -> tuple[Access, Wanted]:
        """The access, perhaps another one, so that rows come as wanted; the order is empty when they do not."""
        attnums = dict(scan.columns)
        wished = [(attnums.get(o.column), o.descending, o.nulls_first) for o in wanted]
        if path.access.point and not any(match.many for match in path.access.equal):
            return path.access, wanted
        candidates = [path.access]
        if path.access.whole and few:
            candidates += [Access(index) for index in scan.table.indexes if readable(index)]
        for candidate in candidates:
            if any(match.many for match in candidate.equal):
                continue
            index = candidate.index
            space = IndexSpace(scan.table, index)
            if space.kind == "colocated" and candidate.shard is None:
                continue
            direction = direction_of(scan, index, len(candidate.equal), wished)
            if direction is None:
                continue
            spans = BUCKETS if space.kind == "hash" and len(candidate.equal) < len(index.columns) else 1
            if spans > 1 and not few:
                continue
            return (
                replace(candidate, reverse=direction < 0, merged=spans > 1, spans=spans),
                wanted,
            )
        return path.access, ()

    # ---- one row at a time -----------------------------------------------------------------------

    def _filter(self, below: Node, condition: Expression) -> Node:
        rows = max(below.rows * selectivity(condition), 1.0)
        if isinstance(below, nodes.VirtualTableScan):
            below = replace(below, asked=condition)
        return nodes.Filter(columns=below.columns, rows=rows, order=below.order, input=below, condition=condition)

    def _project(self, project: tree.Project, wanted: Wanted, *, few: bool) -> Node:
        outputs = dict(project.outputs)
        inner_wanted = []
        for ordering in wanted:
            source = outputs.get(ordering.column)
            if not isinstance(source, tree.ColumnRef):
                break
            inner_wanted.append(ordering._replace(column=source.column))
        complete = len(inner_wanted) == len(wanted)
        below = self.build(project.input, tuple(inner_wanted) if complete else (), few=few)
        order = wanted if complete and wanted and below.order else ()
        return nodes.Project(
            columns=tuple(column for column, _ in project.outputs),
            rows=below.rows,
            order=order,
            input=below,
            outputs=tuple(value for _, value in project.outputs),
        )

    def _apply(self, apply: logical.Apply, wanted: Wanted, *, few: bool) -> Node:
        below = self.build(apply.input, wanted, few=few)
        subquery = apply.subquery
        root = subquery.query.root
        outputs = tuple(output.column for output in subquery.query.outputs)
        if subquery.kind == "exists" and isinstance(root, tree.Project):
            root, outputs = replace(root, outputs=()), ()  # nobody asks for the values
        inner = self.with_columns(self.build(root, few=subquery.kind == "exists"), outputs)
        outer = free_columns(root)
        if outer:
            inner = keep_independent_parts(inner, outer)
        return nodes.Apply(
            columns=(*below.columns, apply.column),
            rows=below.rows,
            order=below.order,
            input=below,
            plan=inner,
            kind=subquery.kind,
            test=subquery.test,
            outer=tuple(sorted(outer)),
            lazy=apply.lazy,
            element_type=subquery.query.outputs[0].type if subquery.kind == "array" else 0,
        )

    def with_columns(self, below: Node, columns: tuple[ColumnId, ...]) -> Node:
        """`below` yielding exactly these columns."""
        if below.columns == columns:
            return below
        if isinstance(below, nodes.Project):
            values = dict(zip(below.columns, below.outputs, strict=True))
            return replace(below, columns=columns, outputs=tuple(values[c] for c in columns))
        outputs = tuple(tree.ColumnRef(column, 0) for column in columns)
        return nodes.Project(columns=columns, rows=below.rows, order=below.order, input=below, outputs=outputs)

    def _renamed(self, below: Node, columns: tuple[ColumnId, ...]) -> Node:
        """The rows of `below` under other ids."""
        outputs = tuple(tree.ColumnRef(column, 0) for column in below.columns)
        return nodes.Project(columns=columns, rows=below.rows, input=below, outputs=outputs)

    # ---- order and limits ------------------------------------------------------------------------

    def _sorted(self, sort: tree.Sort, top: tuple[Expression | None, Expression | None] | None, *, few: bool) -> Node:
        late = postponed(sort)
        if late is None:
            return self._sort(sort, top, few=few)
        early, outputs = late
        below = self._sort(early, top, few=few)
        return nodes.Project(columns=columns_of(sort), rows=below.rows, input=below, outputs=outputs)

    def _sort(self, sort: tree.Sort, top: tuple[Expression | None, Expression | None] | None, *, few: bool) -> Node:
        wanted: list[Ordering] = []
        for key in sort.keys:
            if not isinstance(key.expression, tree.ColumnRef):
                break
            wanted.append(Ordering(key.expression.column, key.descending, key.nulls_first))
        sortable = len(wanted) == len(sort.keys)
        source = sort.input if top is None else first_of_each(sort, top)
        below = self.build(source, tuple(wanted) if sortable else (), few=few or top is not None)
        if sortable and below.order:
            return below
        if top is not None:
            below = with_nearest(below, sort.keys[0], top)
        return nodes.Sort(columns=below.columns, rows=below.rows, input=below, keys=sort.keys, top=top)

    def _limit(self, limit: tree.Limit) -> Node:
        few = limit.limit is not None
        ties: tuple[tree.SortKey, ...] = ()
        if limit.with_ties and isinstance(limit.input, tree.Sort):
            ties = limit.input.keys
            below = self._sort(limit.input, None, few=few)
        else:
            below = self._top(limit.input, (limit.limit, limit.offset) if few else None)
        rows = below.rows
        if isinstance(limit.limit, tree.Const) and limit.limit.value is not None:
            rows = min(rows, float(limit.limit.value))
        return nodes.Limit(
            columns=below.columns,
            rows=rows,
            order=below.order,
            input=below,
            limit=limit.limit,
            offset=limit.offset,
            ties=ties,
        )

    def _top(self, relation: Relation, top: tuple[Expression | None, Expression | None] | None) -> Node:
        """What is right below a LIMIT: a sort there need only find the first rows."""
        if isinstance(relation, tree.Sort) and top is not None:
            return self._sorted(relation, top, few=True)
        if isinstance(relation, tree.Project) and isinstance(relation.input, tree.Sort) and top is not None:
            below = self._sort(relation.input, top, few=True)
            return nodes.Project(
                columns=columns_of(relation),
                rows=below.rows,
                input=below,
                outputs=tuple(value for _, value in relation.outputs),
            )
        return self.build(relation, few=top is not None)

    # ---- joins -----------------------------------------------------------------------------------

    def _join(self, join: tree.Join, wanted: Wanted) -> Node:
        """`wanted`: an order of which only the first rows will be taken."""
        conditions = walk.conjuncts(join.condition)
        kind = "inner" if join.kind == "cross" else join.kind
        if join.lateral and free_columns(join.right) & set(columns_of(join.left)):
            order = wanted if gives(join.left, wanted) else ()
            return self._lateral(join, kind, self.build(join.left, order, few=bool(order)))
        left, right = self.build(join.left), self.build(join.right)
        left_columns, right_columns = set(left.columns), set(right.columns)
        rows = joined_rows(kind, left.rows, right.rows, conditions, self._sizes)
        ordered = wanted and join_in_order(
            join,
            wanted,
            rows,
            lambda side: self.build(side, wanted, few=True),
            lambda below, other, needed: self._index_join(kind, below, other, conditions, rows, needed),
        )
        if ordered:
            return ordered
        by_index = self._index_join(kind, left, join.right, conditions, rows)
        if by_index is not None:
            return by_index
        if kind == "inner" and right.rows < left.rows:
            swapped = self._index_join(kind, right, join.left, conditions, rows)
            if swapped is not None:
                return swapped
        sought = sought_in_partitions(left, join.right, conditions) if kind != "full" else None
        if sought is not None:
            return self._lateral(replace(join, right=sought, condition=None), kind, left)
        pairs, rest = equal_pairs(conditions, left_columns, right_columns)
        if kind == "inner" and pairs and right.rows > left.rows:
            left, right = right, left
            pairs = [(b, a) for a, b in pairs]
        columns = left.columns if kind in ("semi", "anti") else left.columns + right.columns
        if pairs:
            return nodes.HashJoin(
                columns=columns,
                rows=rows,
                kind=kind,
                left=left,
                right=right,
                left_keys=tuple(a for a, _ in pairs),
                right_keys=tuple(b for _, b in pairs),
                condition=walk.conjunction(rest),
            )
        return nodes.NestedLoop(columns=columns, rows=rows, kind=kind, left=left, right=right, condition=join.condition)

    def _lateral(self, join: tree.Join, kind: str, left: Node) -> Node:
        right = self.build(join.right)
        columns = left.columns if kind in ("semi", "anti") else left.columns + right.columns
        free = free_columns(join.right)
        right = keep_independent_parts(right, free)
        taken = tuple(sorted(free))
        return nodes.NestedLoop(
            columns=columns,
            rows=left.rows * right.rows,
            order=left.order,
            kind=kind,
            left=left,
            right=right,
            condition=join.condition,
            lateral=taken,
        )

    def _index_join(
        self,
        kind: str,
        left: Node,
        right: Relation,
        conditions: list[Expression],
        rows: float,
        needed: float | None = None,
    ) -> Node | None:
        """A join that looks up each left row in an index of the right side, when that is cheaper than reading it.

        `needed`: how many of the left rows will be looked up, if not all.
        """
        if kind == "full":
            return None
        own: list[Expression] = []
        if isinstance(right, tree.Filter):
            own, right = walk.conjuncts(right.condition), right.input
        if not isinstance(right, tree.Scan):
            return None
        alone = access.best_path(right, own, readable)
        path = access.best_path(right, [*conditions, *own], readable)
        by_place = keeps_shapes(path.access) and bool(walk.references(path.access) & set(left.columns))
        if path.access.whole or not (by_place or set(path.access.conditions) & set(conditions)):
            return None
        # Rows with the same values are found by their hashes; shapes that meet, only by comparing each with each.
        compared = alone.rows if by_place else 1.0
        if (left.rows if needed is None else needed) * (path.cost + 1.0) > alone.cost + left.rows * compared:
            return None
        mine = [c for c in own if c not in path.access.conditions]
        scan = self._table_scan(right, mine, path.access, path.rows, ())
        rest = [c for c in conditions if c not in path.access.conditions]
        columns = left.columns if kind in ("semi", "anti") else left.columns + scan.columns
        return nodes.IndexJoin(
            columns=columns,
            rows=rows,
            kind=kind,
            left=left,
            scan=scan,
            condition=walk.conjunction(rest),
        )

    # ---- many rows -------------------------------------------------------------------------------

    def _aggregate(self, relation: tree.Aggregate) -> Node:
        below = self.build(relation.input)
        return nodes.Aggregate(
            columns=columns_of(relation),
            rows=estimated_rows(relation),
            input=below,
            keys=tuple(value for _, value in relation.keys),
            calls=tuple(call for _, call in relation.calls),
            sets=relation.sets,
            grouping=tuple(offsets for _, offsets in relation.grouping),
        )

    def _distinct(self, relation: tree.Distinct) -> Node:
        below = self.build(relation.input)
        types = column_types(relation.input, below.columns) if not relation.on else ()
        return nodes.Distinct(
            columns=below.columns,
            rows=max(below.rows * 0.5, 1.0),
            order=below.order,
            input=below,
            on=relation.on,
            types=types,
        )

    def _set_operation(self, relation: tree.SetOperation) -> Node:
        left = self.with_columns(self.build(relation.left), relation.left_columns)
        right = self.with_columns(self.build(relation.right), relation.right_columns)
        rows = left.rows + right.rows
        if relation.op.lower() == "union" and relation.all:
            parts: list[Node] = []
            for part in (left, right):
                if isinstance(part, nodes.Append):  # whose inputs have been looked at
                    parts.extend(part.inputs)
                elif not is_empty(part):
                    parts.append(part)
            parts = parts or [left]
            if len(parts) == 1:
                return self._renamed(parts[0], relation.columns)
            return nodes.Append(columns=relation.columns, rows=rows, inputs=tuple(parts))
        return nodes.SetOperation(
            columns=relation.columns,
            rows=rows,
            op=relation.op.lower(),
            all=relation.all,
            left=left,
            right=right,
            types=relation.types,
        )

    # ---- CTEs ------------------------------------------------------------------------------------

    def _cte_scan(self, scan: tree.CteScan) -> Node:
        label, columns = self._ctes[scan.name]
        offsets = {column: offset for offset, column in enumerate(columns)}
        return nodes.CteScan(
            columns=tuple(column for column, _ in scan.columns),
            rows=estimated_rows(scan),
            name=scan.name,
            label=label,
            positions=tuple(offsets[source] for _, source in scan.columns),
        )

    def _with(self, relation: tree.With) -> Node:
        plans = tuple(self.cte(cte) for cte in relation.ctes)
        body = self.build(relation.body)
        return nodes.With(columns=body.columns, rows=body.rows, order=body.order, ctes=plans, body=body)

    def cte(self, cte: tree.Cte) -> nodes.CtePlan:
        """The plan of a WITH query, which later parts may read."""
        if cte.recursive is not None:
            base, step, union_all = cte.recursive
            first = self.with_columns(self.build(base), cte.columns)
            self._ctes[cte.name] = (cte.label, cte.columns)
            again = self.with_columns(self.build(step), cte.step_columns)
            return nodes.CtePlan(cte.name, cte.label, first, again, union_all, cte.types)
        if isinstance(cte.query, tree.Insert | tree.Update | tree.Delete):
            plan: Node = self.statement(cte.query)
            self._ctes[cte.name] = (cte.label, cte.columns or plan.columns)
            return nodes.CtePlan(cte.name, cte.label, plan, modifies=True)
        plan = self.with_columns(self.build(cte.query), cte.columns)
        self._ctes[cte.name] = (cte.label, cte.columns)
        return nodes.CtePlan(cte.name, cte.label, plan)

    # ---- statements ------------------------------------------------------------------------------

    def query(self, query: tree.Query) -> Node:
        """The plan of a SELECT, yielding its output columns."""
        return self.with_columns(self.root(query.root), tuple(output.column for output in query.outputs))

    def root(self, relation: Relation) -> Node:
        """The plan of a relation as the binder made it."""
        root = apply_rules(relation, self.ids)
        self._sizes |= distinct_sizes(root)
        return self.build(root)

    def statement(self, bound: tree.Insert | tree.Update | tree.Delete) -> nodes.Modification:
        """The plan of a change."""
        columns = tuple(output.column for output in bound.returning or ())
        if isinstance(bound, tree.Update):
            assignments, source_tree = extract_from(bound.assignments, bound.source, self.ids)
            bound = replace(bound, assignments=assignments, source=source_tree)
        source = self.root(bound.source)
        # What follows the source may read the WITH queries above it.
        returning, given = returning_plan(self, bound)
        change = self.changes.of_statement(bound)
        if isinstance(bound, tree.Insert):
            source = self.with_columns(source, bound.source_columns)
            insert = nodes.Insert(
                columns=columns,
                rows=source.rows,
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
            statement=bound,
            source=source,
            change=change,
            returning=returning,
            given=given,
            met=tests_plan(self, bound.met),
        )
