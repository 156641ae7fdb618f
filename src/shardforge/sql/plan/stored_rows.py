"""Late materialization: rewrites a finished query plan so that columns stay encoded until they are needed.

`SELECT * FROM t ORDER BY a LIMIT 10` needs `a` of every row, but the other columns of only ten. After this pass, a scan
outputs (*carries*) the encoded row as one column, in addition to the values that conditions, joins and sorts need. The
other columns are decoded after a top-N sort, or not at all if the result rows are *packed*, which leaves them in their
stored encoding (`storage.rows.packing`). EXPLAIN shows the plan as it was before this pass.

Invariant: a node that this pass does not recognize receives the same decoded columns in the same order as before.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import plan_node, tree_node
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.plan import nodes
from shardforge.sql.plan.joins.tenants import outer_tenant
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.table_forms import codec_of
from shardforge.sql.types import oids
from shardforge.storage.rows.packing import VALUE, Packing
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.storage.rows.valuecodec import fixed

STORED_ROW: Final = -7
"""The attnum that represents the whole stored row."""
CARRIED_MIN: Final = 3
"""With fewer deferred columns than this, decoding them is cheaper than carrying the stored row."""


@plan_node
class CarryingScan(nodes.TableScan):
    """A scan whose last column is the stored row. Only the columns in `carried` will be decoded from it."""

    carried: tuple[int, ...]


@tree_node
class StoredField:
    """A column of the stored row in `row`, by its position in the table's newest layout."""

    row: tree.ColumnRef
    codec: RowCodec
    position: int
    type: int
    typmod: int = -1


class _Carrying(NamedTuple):
    """A rewritten node, and the columns that can be decoded from the stored rows that it outputs."""

    node: Node
    fields: dict[ColumnId, StoredField]


_INPUTS: Final[dict[type, tuple[str, ...]]] = {
    nodes.Filter: ("input",),
    nodes.Limit: ("input",),
    nodes.Sort: ("input",),
    nodes.TieSort: ("input",),
    nodes.Materialize: ("input",),
    nodes.Parameter: ("input",),
    nodes.Apply: ("input",),
    nodes.With: ("body",),
    nodes.HashJoin: ("left", "right"),
    nodes.NestedLoop: ("left", "right"),
    nodes.IndexJoin: ("left", "scan"),
}
"""The nodes that pass their inputs' columns through, with the fields that hold those inputs."""


def with_stored_rows(root: Node, *, packed: bool) -> Node:
    """Rewrite a plan for late decoding. `packed` allows its result rows to be packed."""
    if isinstance(root, nodes.Modification | nodes.Merge):
        return root
    rewriter = _Rewriter()
    if not packed or len(root.columns) < CARRIED_MIN:
        return rewriter.values(root)
    node, fields = rewriter.carrying(root, set(), kept=False)
    return _packed(node, fields, root.columns) if fields else _decoded(node, fields, root.columns)


def _packed(node: Node, fields: dict[ColumnId, StoredField], columns: Sequence[ColumnId]) -> Node:
    slots: dict[ColumnId, int] = {}
    codecs: dict[int, RowCodec] = {}
    positions = []
    for column in columns:
        field = fields.get(column)
        slot = slots.setdefault(column if field is None else field.row.column, len(slots) + 1)
        positions.append((slot, VALUE if field is None else field.position))
        if field is not None:
            codecs[slot] = field.codec
    packing = tree.Const(Packing(codecs, positions), oids.INTERNAL)
    return _projected(node, {ColumnId(STORED_ROW): packing, **{column: tree.ColumnRef(column, 0) for column in slots}})


def _decoded(node: Node, fields: dict[ColumnId, StoredField], columns: Sequence[ColumnId]) -> Node:
    """Make a node output exactly these columns, decoded."""
    if node.columns == tuple(columns):
        return node
    present = set(node.columns)
    outputs: list[Any] = [tree.ColumnRef(column, 0) if column in present else fields[column] for column in columns]
    return nodes.Project(columns=tuple(columns), rows=node.rows, order=node.order, input=node, outputs=tuple(outputs))


def _projected(node: Node, outputs: dict[ColumnId, Expression]) -> Node:
    """Project constants and some of a node's columns. Merges two projections if that drops no computation."""
    if isinstance(node, nodes.Project):
        existing = dict(zip(node.columns, node.outputs, strict=True))
        if all(column in outputs or _passed(value) is not None for column, value in existing.items()):
            merged = tuple(existing.get(column, value) for column, value in outputs.items())
            return replace(node, columns=tuple(outputs), outputs=merged)
    return nodes.Project(columns=tuple(outputs), rows=node.rows, input=node, outputs=tuple(outputs.values()))


def _passed(output: Expression) -> ColumnId | None:
    """Return the column that an output passes through unchanged, if any."""
    while isinstance(output, tree.Relabel):
        output = output.arg
    return output.column if isinstance(output, tree.ColumnRef) else None


def _others(node: Node, inputs: Sequence[str]) -> dict[str, Any]:
    """Return the fields of a node that may hold plans or expressions, except `inputs`."""
    kind: Any = type(node)
    return {name: getattr(node, name) for name in walk.branches(kind) or () if name not in inputs}


def _passed_inputs(node: Node) -> tuple[str, ...]:
    """Return the names of the input fields whose columns a node outputs."""
    names = _INPUTS[type(node)]
    return names[:1] if getattr(node, "kind", "") in ("semi", "anti") else names


def _is_pass_through(node: Node) -> bool:
    """Whether the node's columns begin with those of its inputs, and come from no other plan."""
    if type(node) not in _INPUTS:
        return False
    others = _others(node, (*_INPUTS[type(node)], "plan", "value", "hashed"))
    passed = tuple(column for name in _passed_inputs(node) for column in getattr(node, name).columns)
    return node.columns[: len(passed)] == passed and not any(map(_holds_plan, others.values()))


def _holds_plan(value: Any) -> bool:
    return isinstance(value, Node) or (isinstance(value, tuple) and any(isinstance(item, Node) for item in value))


def _buffers_input(node: Node, name: str) -> bool:
    """Whether a node buffers all rows of an input in memory, without a bound."""
    if isinstance(node, nodes.Sort):
        return node.top is None
    if isinstance(node, nodes.NestedLoop):
        return name == "right" and not node.lateral
    return isinstance(node, nodes.Materialize) or (isinstance(node, nodes.HashJoin) and name == "right")


def _is_top(node: Node) -> bool:
    """Whether a node returns only the first rows of a sort."""
    sort = node.input if isinstance(node, nodes.Limit) else node
    return type(sort) is nodes.Sort and sort.top is not None


def covers(table: Table, attnums: Iterable[int]) -> bool:
    """Whether these columns include every variable-length column in the table's newest row layout."""
    wanted = {ROWID_COLUMN, *attnums}
    return all(attnum in wanted or fixed(oid) is not None for attnum, oid in table.layouts[-1])


class _Rewriter:
    """Rewrites the nodes of one plan."""

    def __init__(self) -> None:
        self._ids = count(STORED_ROW - 1, -1)
        """Column ids for stored rows. They are negative, and the binder's are positive."""
        self._rows: dict[ColumnId, ColumnId] = {}

    def values(self, node: Node) -> Node:
        """Rewrite a node so that all its columns are decoded."""
        found, fields = self.carrying(node, set(node.columns), kept=False)
        return _decoded(found, fields, node.columns)

    def carrying(self, node: Node, needed: set[ColumnId], *, kept: bool) -> _Carrying:
        """Rewrite a node so that the `needed` columns are decoded.

        `kept` means that an ancestor buffers all its rows.
        """
        if type(node) is nodes.TableScan:
            return self._scan(node, needed, kept=kept)
        if type(node) is nodes.Project:
            return self._project(node, needed, kept=kept)
        if isinstance(node, nodes.Race | nodes.Choice | nodes.Lead | nodes.Branch):
            return self._rivals(node, needed, kept=kept)
        if isinstance(node, nodes.Aggregate) and node.carried:
            return self._groups(node, needed)
        if _is_pass_through(node):
            return self._top(node, needed, kept=kept) if _is_top(node) else self._pass_through(node, needed, kept=kept)
        if isinstance(node, nodes.Modification | nodes.Merge):
            return _Carrying(node, {})
        return _Carrying(_changed(node, self._rewrite_fields(_others(node, ()))), {})

    def _rewrite_fields(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Rewrite the plans among a node's fields."""
        return {name: self._field(value) for name, value in fields.items()}

    def _field(self, value: Any) -> Any:
        if isinstance(value, Node):
            return self.values(value)
        if isinstance(value, nodes.CtePlan):
            return value._replace(plan=self.values(value.plan), step=self._field(value.step))
        if type(value) is tuple and value and isinstance(value[0], Node | nodes.CtePlan):
            return tuple(map(self._field, value))
        return value

    def _scan(self, scan: nodes.TableScan, needed: set[ColumnId], *, kept: bool) -> _Carrying:
        attnum_of = dict(zip(scan.columns, scan.attnums, strict=True))
        stored = {column: attnum for column, attnum in attnum_of.items() if attnum > 0}
        if len(stored.keys() - needed) < CARRIED_MIN or scan.index_only or min(scan.attnums) < 0:
            return _Carrying(scan, {})
        if kept and not covers(scan.table, scan.attnums):
            return _Carrying(scan, {})
        fields = {name: getattr(scan, name) for name in walk.field_names(nodes.TableScan) or ()}
        input_needed = needed | walk.references(scan.condition)
        early = [column for column in scan.columns if column in input_needed or column not in stored]
        row = tree.ColumnRef(self._row_column(scan), oids.BYTEA)
        fields["columns"] = (*early, row.column)
        fields["attnums"] = (*[attnum_of[column] for column in early], STORED_ROW)
        table = scan.table
        codec = codec_of(table)
        layout = {attnum: (position, oid) for position, (attnum, oid) in enumerate(table.layouts[-1])}
        return _Carrying(
            CarryingScan(carried=tuple(stored.values()), **fields),
            {column: StoredField(row, codec, *layout[attnum]) for column, attnum in stored.items()},
        )

    def _row_column(self, scan: nodes.TableScan) -> ColumnId:
        """Return the column id of a scan's stored row. Rival scans of the same columns share one id."""
        known = next((self._rows[column] for column in scan.columns if column in self._rows), None)
        row = known or ColumnId(next(self._ids))
        self._rows.update(dict.fromkeys(scan.columns, row))
        return row

    def _rewrite_like(self, plan: Node, model: Node, needed: set[ColumnId], *, kept: bool) -> Node | None:
        """Rewrite an alternative plan to output the same columns as `model`. Returns None if it cannot."""
        found, fields = self.carrying(plan, needed, kept=kept)
        return _decoded(found, fields, model.columns) if set(model.columns) <= {*found.columns, *fields} else None

    def _rivals(
        self, node: nodes.Race | nodes.Choice | nodes.Lead | nodes.Branch, needed: set[ColumnId], *, kept: bool
    ) -> _Carrying:
        """Rewrite a node with alternative plans. Either all of them carry stored rows, or none does."""
        first, *others = nodes.children(node)
        model, fields = self.carrying(first, needed | {node.key} if isinstance(node, nodes.Race) else needed, kept=kept)
        plans = [plan for other in others if (plan := self._rewrite_like(other, model, needed, kept=kept)) is not None]
        if len(plans) < len(others):
            model, fields, plans = self.values(first), {}, [self.values(other) for other in others]
        changes: dict[str, Any] = {"columns": model.columns}
        if isinstance(node, nodes.Race):
            changes |= {
                "scan": model,
                "rivals": tuple(r._replace(plan=p) for r, p in zip(node.rivals, plans, strict=True)),
            }
        elif isinstance(node, nodes.Choice | nodes.Lead):
            changes["plans"] = (model, *plans)
        else:
            changes |= {"then": model, "otherwise": plans[0]}
        return _Carrying(_changed(node, changes), fields)

    def _project(self, node: nodes.Project, needed: set[ColumnId], *, kept: bool) -> _Carrying:
        passed = [_passed(output) for output in node.outputs]
        outputs = list(zip(node.columns, node.outputs, passed, strict=True))
        looked_at = walk.references([value for column, value, source in outputs if source is None or column in needed])
        below, found = self.carrying(node.input, looked_at, kept=kept)
        if below is node.input:
            return _Carrying(node, {})
        fields = {column: found[source] for column, _, source in outputs if source is not None and source in found}
        made = [(column, value) for column, value, _ in outputs if column in needed or column not in fields]
        made += {field.row.column: field.row for column, field in fields.items() if column not in needed}.items()
        columns = tuple(column for column, _ in made)
        fields = {column: field for column, field in fields.items() if field.row.column in columns}
        return _Carrying(replace(node, input=below, columns=columns, outputs=tuple(value for _, value in made)), fields)

    def _groups(self, node: nodes.Aggregate, needed: set[ColumnId]) -> _Carrying:
        """Make each group keep its first encoded row, instead of the decoded values of `Aggregate.carried`."""
        start, end = len(node.keys), len(node.keys) + len(node.carried)
        carried = dict(zip(node.columns[start:end], node.carried, strict=True))
        sources = {column: source for column, value in carried.items() if (source := _passed(value)) is not None}
        computed = [value for column, value in carried.items() if column not in sources]
        input_needed = walk.references((*node.keys, *node.calls, *node.presorted, *computed))
        below, found = self.carrying(node.input, input_needed, kept=True)
        fields = {column: found[source] for column, source in sources.items() if source not in below.columns}
        carried = {column: value for column, value in carried.items() if column not in fields}
        carried |= {field.row.column: field.row for field in fields.values()}
        columns = (*node.columns[:start], *carried, *node.columns[end:])
        groups = replace(node, input=below, columns=columns, carried=tuple(carried.values()))
        return _Carrying(
            _decoded(groups, fields, [*columns, *(column for column in fields if column in needed)]), fields
        )

    def _top(self, node: Node, needed: set[ColumnId], *, kept: bool) -> _Carrying:
        """Decode the columns that are needed above a top-N sort only for the rows that it returns."""
        found, fields = self._pass_through(node, set(), kept=kept)
        missing = [column for column in node.columns if column in needed and column not in found.columns]
        if not missing:
            return _Carrying(found, fields)
        if needed.issuperset(node.columns):
            return _Carrying(_decoded(found, fields, node.columns), {})
        return _Carrying(_decoded(found, fields, [*found.columns, *missing]), fields)

    def _pass_through(self, node: Node, needed: set[ColumnId], *, kept: bool) -> _Carrying:
        names = _INPUTS[type(node)]
        others = _others(node, (*names, "hashed"))
        changes = self._rewrite_fields(others)
        input_needed = needed | walk.references(tuple(others.values()))
        if isinstance(node, nodes.IndexJoin):
            input_needed |= walk.references(node.scan) - set(node.scan.columns)
            if (tenant := outer_tenant(node)) is not None:
                input_needed.update(tenant.columns)
            if (hashed := node.hashed) is not None:
                input_needed |= walk.references((hashed.left_keys, hashed.right_keys, hashed.condition))
        elif isinstance(node, nodes.NestedLoop):
            input_needed.update(node.lateral)
        elif isinstance(node, nodes.Apply):
            input_needed.update(node.outer)
        passed = _passed_inputs(node)
        fields: dict[ColumnId, StoredField] = {}
        columns: list[ColumnId] = []
        width = 0
        for name in names:
            below: Node = getattr(node, name)
            if name not in passed:
                changes[name] = self.values(below)
                continue
            changes[name], found = self.carrying(below, input_needed, kept=kept or _buffers_input(node, name))
            if name == "scan" and isinstance(node, nodes.IndexJoin) and node.hashed is not None:
                right = self._rewrite_like(node.hashed.right, changes[name], input_needed, kept=False)
                if right is None:
                    changes[name], found, right = below, {}, self.values(node.hashed.right)
                changes["hashed"] = node.hashed._replace(right=right)
            fields.update(found)
            columns += changes[name].columns
            width += len(below.columns)
        changes["columns"] = (*columns, *node.columns[width:])
        return _Carrying(_changed(node, changes), fields)


def _changed(node: Node, fields: dict[str, Any]) -> Node:
    """Replace fields of a node. Returns the same object if nothing changes."""
    changes = {name: value for name, value in fields.items() if not _is_same(value, getattr(node, name))}
    return replace(node, **changes) if changes else node


def _is_same(first: Any, second: Any) -> bool:
    if first is second:
        return True
    return isinstance(first, tuple) and len(first) == len(second) and all(map(_is_same, first, second))
