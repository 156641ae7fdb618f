"""Turns lists such as `IN (1, 2, 3)` into array parameters, so that one plan serves lists of any length.

`parse.list_lengths` shortens each list to two elements before the statement is bound. `with_arrays` then finds those
two parameters in the bound tree, and replaces them with one array parameter.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse.list_lengths import Lifted
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.types import oids

_WIDENINGS: Final = {("int4", oids.INT2), ("int8", oids.INT2), ("int8", oids.INT4)}
"""Casts that do not change the value, as (function name, argument type)."""


def with_arrays(bound: Any, lifted: Lifted, catalog: CatalogSnapshot) -> Any:
    """Return the tree with each list replaced by one array parameter, or None if some list cannot be replaced."""
    if not lifted.lists:
        return bound
    parts = list(walk.nodes(bound))
    lengths = {position: len(members) for position, members in lifted.lists}
    arrays: dict[int, tree.Param] = {}
    for part in parts:
        if not isinstance(part, tree.ScalarArrayOp):
            continue
        array = part.array
        while isinstance(array, tree.ArrayCast | tree.Relabel):
            array = array.arg
        if not isinstance(array, tree.ArrayExpr) or array.nested or len(array.elements) != 2:
            continue
        first, second = map(_parameter_in, array.elements)
        if first in lengths and second == first + 1 and not _may_match_index(part.left, parts, catalog):
            arrays[id(array)] = tree.Param(first, array.type, array.typmod, lengths[first])
    general = walk.replaced(bound, arrays)
    positions = {position + offset for position in lengths for offset in (0, 1)}
    left = [part for part in walk.nodes(general) if isinstance(part, tree.Param) and part.index in positions]
    return general if {part.index for part in left} == lengths.keys() and all(part.expected for part in left) else None


def _parameter_in(element: tree.Expression) -> int:
    """Return the index of the parameter that the element passes through unchanged, or -1 if there is none."""
    match element:
        case tree.Param(index=index):
            return index
        case tree.Relabel(arg=arg):
            return _parameter_in(arg)
        case tree.Call(proc=proc, name=name, args=(arg,)) if proc < FIRST_USER_OID and (name, arg.type) in _WIDENINGS:
            return _parameter_in(arg)
    return -1


def _may_match_index(left: tree.Expression, parts: Sequence[Any], catalog: CatalogSnapshot) -> bool:
    """Whether the individual values of a list on `left` could be needed to match a partial or expression index."""
    scans = [part for part in parts if isinstance(part, tree.Scan)]
    named: set[tree.ColumnId] = set()
    for scan in scans:
        for index in scan.table.indexes:
            if index.predicate is not None:
                named |= walk.references(over_scan(scan, index.predicate, catalog))
            keys = [over_scan(scan, key.expression, catalog) for key in index.columns if key.expression is not None]
            named |= walk.references([key for key in keys if walk.has(key, tree.ScalarArrayOp)])
    columns = walk.references(left)
    is_stored = columns <= {column for scan in scans for column, _ in scan.columns}
    return bool(named & columns if is_stored else named)  # a view or subquery column could be any column


def counted_from_end(bound: Any, count: int) -> Any:
    """Renumber a tree's `count` parameters from the end, because `Prepared.arguments` puts other values first."""
    found = (part for part in walk.nodes(bound) if isinstance(part, tree.Param))
    moved = {id(part): tree.Param(part.index - count, part.type, part.typmod, part.expected) for part in found}
    return walk.replaced(bound, moved)
