"""Plans nearest-neighbor index scans, as in `ORDER BY location <-> point '(1,2)' LIMIT 5`."""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.indexes import readable
from shardforge.sql.plan.paths.nearest_vectors import is_vector_distance, with_nearest_vectors
from shardforge.sql.plan.paths.searches import distances_of
from shardforge.sql.plan.paths.terms import KeyColumns
from shardforge.sql.plan.table_forms import space_of


def with_nearest(
    catalog: CatalogSnapshot, node: Node, key: tree.SortKey, top: tuple[Expression | None, Expression | None]
) -> Node:
    """Rewrite `node`, the input of a top-N sort, to read its table in distance order if that is possible."""
    if key.descending or key.nulls_first:
        return node
    return _below(catalog, node, key.expression, top)


def _below(
    catalog: CatalogSnapshot, node: Node, key: Expression, top: tuple[Expression | None, Expression | None]
) -> Node:
    if isinstance(node, nodes.Project):
        if not isinstance(key, tree.ColumnRef) or key.column not in node.columns:
            return node
        output = node.outputs[node.columns.index(key.column)]
        if is_vector_distance(output):
            outputs = tuple(zip(node.columns, node.outputs, strict=True))
            return steps.projected(with_nearest_vectors(catalog, node.input, output, top), outputs)
        return replace(node, input=_below(catalog, node.input, output, top))
    if isinstance(node, nodes.Append) and isinstance(key, tree.ColumnRef) and key.column in node.columns:
        at = node.columns.index(key.column)
        return replace(
            node, inputs=tuple(_below(catalog, one, replace(key, column=one.columns[at]), top) for one in node.inputs)
        )
    if not isinstance(node, nodes.TableScan) or not node.access.whole:
        return node
    # NearestScan reads another index, which would not enforce the access's conditions.
    if node.access.conditions or not node.access.index.primary:
        return node
    if not isinstance(key, tree.Call):
        return node
    table = node.table
    places = KeyColumns(tree.Scan(table, node.alias, tuple(zip(node.columns, node.attnums, strict=True))), catalog)
    for index in table.indexes[1:]:
        for search, distance in distances_of(places, index, key):
            if not readable(catalog, table, index) or node.cost < distance.rows_min * costs.ROW:
                continue
            space = space_of(table, index)
            if space.inverted or (search.column == 0 and space.kind != "colocated"):
                return nodes.NearestScan(
                    columns=node.columns, rows=node.rows, scan=node, index=index, search=search, top=top
                )
    return node
