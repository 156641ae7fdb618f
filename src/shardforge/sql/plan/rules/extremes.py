"""min and max of columns that lead an index: its first row and its last one, in place of all rows.

SELECT min(id), max(id) FROM t   ->   SELECT (SELECT id FROM t ORDER BY id LIMIT 1), (SELECT ... ORDER BY id DESC ...)
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.paths.index_order import readable
from shardforge.sql.types import oids


def read_ends_of_indexes(relation: Relation, ids: ColumnIds) -> Relation:
    """`relation` with such aggregates replaced, at its top and below."""
    if isinstance(relation, tree.Aggregate):
        return _ends(relation, ids) or relation
    inner = getattr(relation, "input", None)
    if inner is None:
        return relation
    changed = read_ends_of_indexes(inner, ids)
    return relation if changed is inner else replace(relation, input=changed)


def _ends(aggregate: tree.Aggregate, ids: ColumnIds) -> Relation | None:
    scan = aggregate.input
    if aggregate.keys or aggregate.sets is not None or aggregate.grouping or not isinstance(scan, tree.Scan):
        return None
    attnums = dict(scan.columns)
    outputs: list[tuple[ColumnId, tree.Expression]] = []
    for column, call in aggregate.calls:
        argument = call.args[0] if call.name in ("min", "max") and len(call.args) == 1 else None
        if not isinstance(argument, tree.ColumnRef) or call.filter is not None or argument.column not in attnums:
            return None
        end = _end(scan, attnums[argument.column], argument, ids, last=call.name == "max")
        if end is None:
            return None
        outputs.append((column, end))
    return tree.Project(tree.Values((), ((),)), tuple(outputs)) if outputs else None


def _end(scan: tree.Scan, attnum: int, argument: tree.ColumnRef, ids: ColumnIds, *, last: bool) -> tree.Subquery | None:
    """A subquery for the first value that is not NULL, or the last."""
    leading = [i.columns[0] for i in scan.table.indexes if readable(i) and not i.inverted]
    if not any(part.column_id == attnum and not part.sort_keys for part in leading):
        return None
    stored = next((column for column in scan.table.columns if column.id == attnum), None)
    if stored is None:
        return None
    column = ids.take()
    value = replace(argument, column=column)
    read: tree.Relation = replace(scan, columns=((column, attnum),))
    if not stored.not_null:
        read = tree.Filter(read, tree.NullTest(value, negated=True))
    ordered = tree.Sort(read, (tree.SortKey(value, descending=last, nulls_first=last),))
    output = tree.OutputColumn(column, "", argument.type, argument.typmod)
    first = tree.Limit(ordered, tree.Const(1, oids.INT8), None)
    return tree.Subquery("scalar", tree.Query(first, (output,)), argument.type)
