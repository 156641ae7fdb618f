"""Finds grouping keys that functionally depend on other keys. They are taken from a group's first row, not compared.

    SELECT p.*, min(price) FROM product p JOIN variant ... GROUP BY p.id, p.name   ->   group by p.id alone
    SELECT DISTINCT p.* FROM product p JOIN variant ...                            ->   compare p.id alone

This also holds above an outer join: if the join sets a table's primary key to NULL, it sets all of that table's columns
to NULL.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.plan.logical import Apply, Parameter, Relation, columns_of
from shardforge.sql.plan.uniqueness import has_at_most_one_match

_PASS_THROUGH = (tree.Filter, tree.AllowedRows, tree.Sort, tree.Limit, tree.Distinct, tree.Window, Apply, Parameter)


def dependent_keys(aggregate: tree.Aggregate) -> set[ColumnId]:
    """Return the grouping keys that are computed from a single table whose primary key is among the other keys."""
    found: set[ColumnId] = set()
    if len(aggregate.keys) < 2 or aggregate.sets is not None or aggregate.grouping:
        return found
    plain = {column: value.column for column, value in aggregate.keys if isinstance(value, tree.ColumnRef)}
    for table, attnums in _tables(aggregate.input):
        primary = _primary_key(table)
        key_attnums = {column: attnums[source] for column, source in plain.items() if attnums.get(source) in primary}
        if not primary or set(key_attnums.values()) != primary:
            continue
        for column, value in aggregate.keys:
            if column not in key_attnums and not walk.is_volatile(value) and walk.references(value) <= attnums.keys():
                found.add(column)
    return found


def dependent_columns(relation: Relation) -> set[ColumnId]:
    """Return the output columns that depend on a table's primary key, if that whole key is output too."""
    found: set[ColumnId] = set()
    for table, attnums in _tables(relation):
        primary = _primary_key(table)
        if primary and primary <= set(attnums.values()):
            found.update(column for column, attnum in attnums.items() if attnum not in primary)
    return found


def has_distinct_rows(relation: Relation) -> bool:
    """Whether a relation outputs each row of its first table at most once, and includes that row's primary key."""
    return _is_keyed(relation, set(columns_of(relation)))


def _is_keyed(relation: Relation, given: set[ColumnId]) -> bool:
    yield_point()
    match relation:
        case tree.Scan(table=table, columns=columns):
            primary = _primary_key(table)
            return bool(primary) and primary <= {attnum for column, attnum in columns if column in given}
        case tree.Join(kind="semi" | "anti", left=left):
            return _is_keyed(left, given)
        case tree.Join(kind="inner" | "left", left=left, right=right, condition=condition):
            return _is_keyed(left, given) and has_at_most_one_match(right, condition)
        case tree.Project(input=inner, outputs=outputs):
            return _is_keyed(inner, {v.column for c, v in outputs if c in given and isinstance(v, tree.ColumnRef)})
    return isinstance(relation, _PASS_THROUGH) and _is_keyed(relation.input, given)


def _primary_key(table: Table) -> set[int]:
    """Return the primary key's columns, or an empty set if they may not be unique.

    Duplicates are possible if the key is deferrable, or if its index has keys in an older format.
    """
    keys = (index for index in table.indexes if index.is_primary_key and index.unique and index.state == "public")
    return {part.column_id for index in keys if not index.has_older_keys for part in index.columns}


def _tables(relation: Relation) -> Iterator[tuple[Table, dict[ColumnId, int]]]:
    """Yield the tables whose columns a relation passes through unchanged, each with the attnums of those columns."""
    yield_point()
    match relation:
        case tree.Scan(table=table, columns=columns):
            yield table, dict(columns)
        case tree.Join(kind=kind, left=left, right=right):
            yield from _tables(left)
            if kind not in ("semi", "anti"):
                yield from _tables(right)
        case tree.Project(input=inner, outputs=outputs):
            passed = [(column, value.column) for column, value in outputs if isinstance(value, tree.ColumnRef)]
            for table, attnums in _tables(inner):
                yield table, {column: attnums[source] for column, source in passed if source in attnums}
        case _ if isinstance(relation, _PASS_THROUGH):
            yield from _tables(relation.input)
