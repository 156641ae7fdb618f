"""Plans nearest-neighbor index scans for points and texts, as in `ORDER BY location <-> point '(1,2)' LIMIT 5`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import TRIGRAM_CLASSES, Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.operator_classes import FORMER_TRIGRAMS, term_classes
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.geometry.extents import EXTENTS
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.indexed import numbered, stored
from shardforge.sql.plan.paths.indexes import readable
from shardforge.sql.plan.paths.nearest_vectors import is_vector_distance, with_nearest_vectors
from shardforge.sql.types import oids

_FEW_POINTS: Final = 1000
_FEW_TEXTS: Final = 100
"""Tables with fewer rows than these are scanned in full. A text distance costs far more than a point distance."""
_TRIGRAM_OPCLASSES: Final = (*TRIGRAM_CLASSES, FORMER_TRIGRAMS)
_TEXT_DISTANCES: Final = {"<->": (0, 1), "<->>": (0,), "<->>>": (0,), "<<->": (1,), "<<<->": (1,)}
"""The distance operators of pg_trgm, each with the operand positions that a trigram index can serve."""


@cache
def _distances() -> dict[int, tuple[int, ...]]:
    """Map the point-to-shape and text distance functions to the operand positions that an index can serve."""
    of_points = {
        row.oprcode: (0, 1)
        for row in pgdata.operators()
        if row.oprname == "<->"
        and oids.POINT in (row.oprleft, row.oprright)
        and {row.oprleft, row.oprright} <= {*EXTENTS}
    }
    of_texts = (row for row in pgdata.operators("pg_trgm") if row.oprname in _TEXT_DISTANCES)
    return of_points | {row.oprcode: _TEXT_DISTANCES[row.oprname] for row in of_texts}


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
    if not isinstance(key, tree.Call) or key.proc not in _distances():
        return node
    for side in _distances()[key.proc]:
        operand, around = key.args[side], key.args[1 - side]
        if not walk.references(around) & set(node.columns) and not walk.is_volatile(around):
            for index, position in _places_of(catalog, node, operand):
                if node.cost < (_FEW_TEXTS if index.inverted else _FEW_POINTS) * costs.ROW:
                    return node
                return nodes.NearestScan(
                    columns=node.columns,
                    rows=node.rows,
                    scan=node,
                    index=index,
                    place=position,
                    distance=key,
                    around=around,
                    top=top,
                )
    return node


def _places_of(catalog: CatalogSnapshot, scan: nodes.TableScan, operand: Expression) -> Iterator[tuple[Index, int]]:
    """Yield (index, column position) for indexes that start with this point or hold the trigrams of this text."""
    target = without_relabel(numbered(tuple(zip(scan.columns, scan.attnums, strict=True)), operand))
    for index in scan.table.indexes:
        if index.inverted and operand.type != oids.POINT:
            places = [place for place, (name, _) in enumerate(term_classes(index)) if name in _TRIGRAM_OPCLASSES]
        else:
            places = [0] if index.columns and index.columns[0].type_oid == operand.type == oids.POINT else []
        if places and readable(catalog, scan.table, index) and IndexSpace(scan.table, index).kind != "colocated":
            yield from (
                (index, place) for place in places if _matches_column(catalog, scan.table, index.columns[place], target)
            )


def _matches_column(catalog: CatalogSnapshot, table: Table, part: IndexColumn, target: Expression) -> bool:
    if part.expression is None:
        return isinstance(target, tree.ColumnRef) and target.column == part.column_id
    indexed = stored(table, part.expression, catalog)
    return indexed is not None and without_relabel(indexed) == target
