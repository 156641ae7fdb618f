"""Formats a plan for EXPLAIN in PostgreSQL's style. Nodes that PostgreSQL lacks have their own names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.indexes import shown_index
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import nodes
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.explain.expressions import Namer
from shardforge.sql.plan.explain.row_estimates import RowEstimates
from shardforge.sql.plan.paths.advice import create_index, has_constants, suggested_keys

Annotation = Callable[[nodes.Node], str]
HINT = "Hint: "
_NOT_SHOWN = (nodes.Project, nodes.With, nodes.Parameter, nodes.Race, nodes.Branch, nodes.Choice, nodes.Lead)
_JOIN_WORDS = {"inner": "", "left": " Left", "full": " Full", "semi": " Semi", "anti": " Anti"}


class Audience(NamedTuple):
    """Describes the user who reads a plan: the catalog that resolves table names, and whether constants are visible."""

    catalog: CatalogSnapshot
    sees_constants: bool = True
    sees_constants_in_hints: bool = True
    """If false, a hint that contains a constant is omitted."""
    values: Sequence[Any] | None = None
    """The values of the plan's parameters, if they are known. They are shown, and rows are estimated for them."""


def explain_lines(
    root: nodes.Node,
    estimates: Estimates,
    audience: Audience,
    annotation: Annotation | None,
    open_guards: Sequence[tree.Expression],
) -> list[str]:
    """Format a plan as the lines of EXPLAIN. `open_guards` are the conditions under which another plan runs."""
    explainer = _Explainer(root, estimates, audience, annotation)
    lines = list(explainer.lines(root, 0, ""))
    if open_guards and audience.values is None:
        lines.append(f"Replanned For: {', '.join(map(explainer.text.of, open_guards))}")
    return lines


class _Explainer:
    def __init__(
        self, root: nodes.Node, estimates: Estimates, audience: Audience, annotation: Annotation | None
    ) -> None:
        self._audience = audience
        self._estimates = estimates
        self._rows = RowEstimates(root, estimates, audience.catalog, audience.values)
        self._annotation = annotation and _without_hidden_rows(root, annotation)
        self._names = estimates.names()
        self._collect(root)
        self.text = Namer(self._names, audience.values, shows_constants=audience.sees_constants)

    def _collect(self, node: nodes.Node) -> None:
        """Add the names of the columns of catalog tables, and of the results of samples."""
        for child in nodes.children(node):
            self._collect(child)
        if isinstance(node, nodes.Parameter) and isinstance(node.value, nodes.Apply) and not node.value.lazy:
            self._names[node.value.columns[-1]] = "the sample in the InitPlan returns a row"
        if isinstance(node, nodes.VirtualTableScan):
            for column, position in zip(node.columns, node.positions, strict=True):
                name = node.table.columns[position].name if position >= 0 else "tableoid"
                self._names[column] = f"{node.alias or node.relation}.{name}"

    # ---- nodes -----------------------------------------------------------------------------------

    def lines(self, node: nodes.Node, depth: int, label: str) -> Iterator[str]:
        """Yield the lines for a node, its details and its children."""
        if isinstance(node, nodes.Project):  # PostgreSQL computes outputs in the node below
            yield from self.lines(node.input, depth, label)
            return
        if isinstance(node, _NOT_SHOWN):
            main, *others = self._parts(node)
            yield from self.lines(main[1], depth, label)
            for name, other in others:
                yield from self.lines(other, depth + 1 + bool(label), name)
            return
        indent = "" if depth == 0 else "      " * (depth - 1) + "  "
        arrow = "->  " if depth else ""
        annotation, *measured = ("" if self._annotation is None else self._annotation(node)).split("\n")
        if label:
            yield f"{'      ' * (depth - 1) + '  '}{label}"
            depth += 1
            indent = "      " * (depth - 1) + "  "
        figures = f"cost={node.startup:.2f}..{node.cost:.2f} rows={round(self._rows.of(node))}"
        yield f"{indent}{arrow}{self._title(node)}  ({figures} width={self._estimates.width(node.columns)}){annotation}"
        margin = "      " * depth + "  "
        for detail in (*self._details(node), *measured):
            yield margin + detail
        below = () if isinstance(node, nodes.NearestScan | nodes.VectorScan) else nodes.children(node)
        for number, child in enumerate(below):
            inner_label = ""
            if isinstance(node, nodes.Apply) and number == 1:
                inner_label = "SubPlan" if node.outer else "InitPlan"
            elif isinstance(node, nodes.IndexJoin) and node.hashed is not None and number == 2:
                inner_label = f"Hash join after {node.hashed.after} rows"
            yield from self.lines(child, depth + 1, inner_label)

    def _parts(self, node: nodes.Node) -> Iterator[tuple[str, nodes.Node]]:
        """For a node that is not shown, yield the plan that is shown instead, and then its other plans with labels."""
        match node:
            case nodes.With(body=body, ctes=ctes):
                yield "", body
                for cte in ctes:
                    yield f"CTE {cte.label}", cte.plan
                    if cte.step is not None:
                        yield "Recursive step", cte.step
            case nodes.Parameter(input=inner, value=nodes.Apply(input=arguments, plan=plan)):
                yield from (("", inner), ("SubPlan" if arguments.columns else "InitPlan", plan))
            case nodes.Branch(guard=guard, then=then, otherwise=otherwise):
                yield from (("", then), (f"Unless {self.text.of(guard)}", otherwise))
            case nodes.Choice(plans=(first, second), budget=budget, trial=trial, counts=counts):
                before = (
                    f", and first for up to {trial} rows" if trial else ", and first for few rows" if counts else ""
                )
                yield from (("", first), (f"Rival plan after {budget} rows{before}", second))
            case nodes.Lead(plans=plans, counts=counts, common=common):
                tests = {count.plan: f"its first scan has up to {count.most} rows" for count in counts}
                if common is not None:
                    tests[len(plans) - 1] = f"{self.text.of(common.value)} is a common value"
                yield "", plans[0]
                for number, plan in enumerate(plans[1:], 1):
                    yield f"Rival join if {tests[number]}", plan
            case nodes.Race(scan=scan, rivals=rivals, counts_first=counts_first):
                first_rival, *later = (rival.plan for rival in rivals)
                yield "", first_rival if counts_first else scan
                yield from (("Rival index", plan) for plan in (later if counts_first else (first_rival, *later)))
                if counts_first:
                    yield "If that finds many rows", scan

    def _title(self, node: nodes.Node) -> str:
        match node:
            case nodes.TableScan():
                return self._scan_title(node)
            case nodes.NearestScan(scan=scan, index=index) | nodes.VectorScan(scan=scan, index=index):
                return f"Index Scan using {index.name} on {_aliased(scan.table.name, scan.alias)}"
            case nodes.NearestVectors():
                return "Nearest Vectors"
            case nodes.VirtualTableScan(relation=relation, alias=alias):
                return f"Catalog Scan on {_aliased(relation.split('.')[-1], alias)}"
            case nodes.CteScan(label=label):
                return f"CTE Scan on {label}"
            case nodes.ValuesScan(lists=lists):
                return "Result" if len(lists) == 1 else "Values Scan"
            case nodes.FunctionScan():
                return "Function Scan"
            case nodes.HashJoin(kind=kind):
                return f"Hash{_JOIN_WORDS[kind]} Join"
            case nodes.NestedLoop(kind=kind):
                word = _JOIN_WORDS[kind]
                return f"Nested Loop{word}{' Join' if word else ''}"
            case nodes.IndexJoin(kind=kind):
                word = _JOIN_WORDS[kind]
                return f"Index{word} Join"
            case nodes.Aggregate(presorted=presorted) if presorted:
                return "GroupAggregate"
            case nodes.Append(keys=keys) if keys:
                return "Merge Append"
            case nodes.TieSort():
                return "Incremental Sort"
            case nodes.Aggregate(keys=keys):
                return "HashAggregate" if keys else "Aggregate"
            case nodes.Window():
                return "WindowAgg"
            case nodes.KeptKeys():
                return "Hash"
            case nodes.Sort(top=top):
                return "Sort" if top is None else "Top-N Sort"
            case nodes.Distinct():
                return "Unique"
            case nodes.SetOperation(op=op, all=keep_all):
                return f"SetOp {op.capitalize()}{' All' if keep_all else ''}"
            case nodes.Insert(change=change) | nodes.Update(change=change) | nodes.Delete(change=change):
                return f"{type(node).__name__} on {change.table.name}"
        return type(node).__name__

    @staticmethod
    def _scan_title(node: nodes.TableScan) -> str:
        name = _aliased(node.table.name, node.alias)
        access = node.access
        if access.arms:
            return f"Index Union on {name}"
        if access.whole and access.index.primary and not (node.ordered or access.shard):
            return f"Seq Scan on {name}"
        backward = " Backward" if access.reverse else ""
        index = shown_index(node.table.indexes, access.index)
        if not index.name:
            return f"Key Scan{backward} on {name}"
        word = "Index Only Scan" if node.index_only else "Index Get" if access.point else "Index Scan"
        return f"{word}{backward} using {index.name} on {name}"

    # ---- details ---------------------------------------------------------------------------------

    def _details(self, node: nodes.Node) -> Iterator[str]:
        text = self.text
        match node:
            case nodes.TableScan(access=access, condition=condition):
                if access.arms:
                    names = (shown_index(node.table.indexes, arm.index).name for arm in access.arms)
                    yield f"Indexes: {', '.join(dict.fromkeys(names))}"
                if index_conditions := access.asked:
                    yield f"Index Cond: {text.conjunction(index_conditions)}"
                if access.within is not None:
                    yield f"Row Key Cond: {text.conjunction(access.within.asked)}"
                if access.spans > 1:
                    merged = ", merged in order" if access.merged else ""
                    yield f"Buckets: {access.spans} seeks{merged}"
                if condition is not None:
                    yield f"Filter: {text.of(condition)}"
                advice = suggested_keys(node.advice, self._estimates, self._audience.values)
                if advice and (self._audience.sees_constants_in_hints or not has_constants(advice)):
                    yield HINT + create_index(node.table, advice, self._audience.catalog)
            case nodes.NearestScan(scan=scan, search=search):
                yield f"Order By: {text.of(search.condition)}"
                if scan.condition is not None:
                    yield f"Filter: {text.of(scan.condition)}"
            case nodes.VectorScan(condition=condition, distance=distance):
                yield f"Order By: {text.of(distance)}"
                if condition is not None:
                    yield f"Filter: {text.of(condition)}"
            case nodes.Filter(condition=condition):
                yield f"Filter: {text.of(condition)}"
            case nodes.KeptKeys(sought=sought, keys=keys):
                yield f"Hash Cond: {self._equalities(sought, keys)}"
            case nodes.HashJoin():
                yield f"Hash Cond: {self._equalities(node.left_keys, node.right_keys)}"
                if node.condition is not None:
                    yield f"Join Filter: {text.of(node.condition)}"
            case nodes.NestedLoop(condition=condition) | nodes.IndexJoin(condition=condition):
                if condition is not None:
                    yield f"Join Filter: {text.of(condition)}"
            case nodes.Sort(keys=keys) | nodes.Append(keys=keys) if keys:
                yield f"Sort Key: {self._sort_keys(keys)}"
            case nodes.TieSort(keys=keys, presorted=presorted):
                yield f"Sort Key: {self._sort_keys(keys)}"
                yield f"Presorted Key: {self._sort_keys(keys[:presorted])}"
            case nodes.Aggregate(keys=keys) if keys:
                yield f"Group Key: {', '.join(map(text.of, keys))}"
            case nodes.Window(streaming=nodes.Streaming(keys=keys, last=last)):
                if keys:
                    yield f"Presorted Key: {self._sort_keys(keys)}"
                if last is not None:
                    yield f"Run Condition: ({node.calls[last.call].name}() <= {text.of(last.bound)})"

    def _equalities(self, lefts: Sequence[tree.Expression], rights: Sequence[tree.Expression]) -> str:
        shown = [f"({self.text.of(a)} = {self.text.of(b)})" for a, b in zip(lefts, rights, strict=True)]
        return shown[0] if len(shown) == 1 else f"({' AND '.join(shown)})"

    def _sort_keys(self, keys: Sequence[tree.SortKey]) -> str:
        parts = []
        for key in keys:
            part = self.text.of(key.expression)
            if key.descending:
                part += " DESC"
            if key.nulls_first != key.descending:
                part += " NULLS FIRST" if key.nulls_first else " NULLS LAST"
            parts.append(part)
        return ", ".join(parts)


def _without_hidden_rows(root: nodes.Node, annotation: Annotation) -> Annotation:
    """Wrap `annotation` so that it omits the counts that depend on rows hidden by a security barrier."""
    hidden: set[int] = set()
    allowed: dict[int, nodes.Node] = {}
    """Maps the first printed node of a barrier's plan to the node whose counts it shows: the rows that passed."""
    for node in nodes.all_below(root):
        if id(node) in hidden or isinstance(node, nodes.Project):
            continue
        if isinstance(node, nodes.Parameter) and any(one.cleared for one in nodes.all_below(node.input)):
            hidden.update(map(id, nodes.all_below(node.value)))  # a policy's subquery may have run for a hidden row
        elif node.cleared:
            hidden.update(map(id, nodes.all_below(node)))
            allowed[id(_first_shown(node))] = node

    def censored(node: nodes.Node) -> str:
        if id(node) in allowed:
            return annotation(allowed[id(node)]).partition("\n")[0]
        return "" if id(node) in hidden else annotation(node)

    return censored


def _first_shown(node: nodes.Node) -> nodes.Node:
    while isinstance(node, _NOT_SHOWN):
        if isinstance(node, nodes.Race) and node.counts_first:
            node = node.rivals[0].plan
        else:
            node = node.body if isinstance(node, nodes.With) else nodes.children(node)[0]
    return node


def _aliased(name: str, alias: str) -> str:
    return name if alias in ("", name) else f"{name} {alias}"
