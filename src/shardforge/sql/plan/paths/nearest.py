"""Plans nearest-neighbor index scans, as in `ORDER BY location <-> point '(1,2)' LIMIT 5`."""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.indexes import readable
from shardforge.sql.plan.paths.nearest_vectors import is_vector_distance, with_nearest_vectors
from shardforge.sql.plan.paths.searches import candidates, distances_of, is_indexed
from shardforge.sql.plan.paths.terms import KeyColumns
from shardforge.sql.plan.table_forms import space_of

type _Identity = int | tuple[str | None, int]
"""Identifies an index column across indexes: its attnum, or its expression and type."""


def with_nearest(
    context: PlanContext, node: Node, key: tree.SortKey, top: tuple[Expression | None, Expression | None]
) -> Node:
    """Rewrite `node`, the input of a top-N sort, to read its table in distance order if that is possible."""
    if key.descending or key.nulls_first:
        return node
    return _below(context, node, key.expression, top)


def _below(context: PlanContext, node: Node, key: Expression, top: tuple[Expression | None, Expression | None]) -> Node:
    if isinstance(node, nodes.Project):
        if not isinstance(key, tree.ColumnRef) or key.column not in node.columns:
            return node
        output = node.outputs[node.columns.index(key.column)]
        if is_vector_distance(output):
            outputs = tuple(zip(node.columns, node.outputs, strict=True))
            return steps.projected(with_nearest_vectors(context, node.input, output, top), outputs)
        return replace(node, input=_below(context, node.input, output, top))
    if isinstance(node, nodes.Append) and isinstance(key, tree.ColumnRef) and key.column in node.columns:
        at = node.columns.index(key.column)
        return replace(
            node, inputs=tuple(_below(context, one, replace(key, column=one.columns[at]), top) for one in node.inputs)
        )
    scan, rivals = (node.scan, node.rivals) if isinstance(node, nodes.Race) else (node, ())
    if not isinstance(scan, nodes.TableScan) or not isinstance(key, tree.Call):
        return node
    table = scan.table
    places = KeyColumns(
        tree.Scan(table, scan.alias, tuple(zip(scan.columns, scan.attnums, strict=True))), context.catalog
    )
    for index in table.indexes[1:]:
        for search, distance in distances_of(places, index, key):
            if not readable(context.catalog, table, index) or scan.cost < distance.rows_min * costs.ROW:
                continue
            # A rival that narrows by anything else may find far fewer rows, so the race stays.
            scans = (scan, *[replace(scan, access=rival.access) for rival in rivals])
            leading, *others = [_leading(places, one, index, search.column) for one in scans]
            if leading is not None and None not in others:
                return nodes.NearestScan(
                    columns=node.columns,
                    rows=node.rows,
                    scan=scan,
                    index=index,
                    search=search,
                    leading=leading,
                    top=top,
                )
    return node


def _leading(places: KeyColumns, scan: nodes.TableScan, index: Index, column: int) -> tuple[Expression, ...] | None:
    """Return the values of the index's leading columns, or None if the index cannot replace the scan.

    It can replace a scan of the whole table, or one that only equalities on those columns narrow. A sorted index needs
    a value for each column before `column`.
    """
    space, fixed = space_of(scan.table, index), _fixed_by(scan)
    if fixed is None:
        return None
    values: list[Expression] = []
    for at, part in enumerate(index.columns[: space.repeated if space.inverted else column]):
        equalities = (
            search.value
            for indexed, search in candidates(walk.conjuncts(scan.condition), at, part.type_oid)
            if search.operator.comparison == EQUAL and not search.many
            if is_indexed(places, part, indexed) and places.is_known(search.value)
        )
        value = fixed.get(_identity(part)) or next(equalities, None)
        if value is None or not space.classes[at].is_lossless:
            break
        values.append(value)
    taken = index.columns[: len(values)]
    is_placed = set(space.shard_key) <= {part.column_id for part in taken}
    is_complete = space.inverted or len(values) == column
    return tuple(values) if is_placed and is_complete and fixed.keys() <= set(map(_identity, taken)) else None


def _identity(part: IndexColumn) -> _Identity:
    return part.column_id or (part.expression, part.type_oid)


def _fixed_by(scan: nodes.TableScan) -> dict[_Identity, Expression] | None:
    """The values that a scan's access requires of columns, or None if anything other than equalities narrows it."""
    access = scan.access
    if access.low or access.high or access.region or access.not_null or access.arms or access.point or access.once:
        return None
    parts = access.index.columns
    if scan.index_only or access.index.predicate is not None or any(part.sort_keys for part in parts):
        return None
    if len(access.equal) > len(parts) or any(match.many or match.null for match in access.equal):
        return None
    if any(search.many or search.operator.comparison != EQUAL for search in access.searches):
        return None
    fixed: dict[_Identity, Expression] = {_identity(parts[search.column]): search.value for search in access.searches}
    fixed.update(zip(space_of(scan.table, access.index).shard_key, access.shard or (), strict=False))
    fixed.update(zip(map(_identity, parts), [match.expression for match in access.equal], strict=False))
    return fixed
