"""Which library ICU the stored keys of a table need, as far as its descriptor tells. PURE.

Releases up to 0.4.0 recorded no digest.
Their keys are *unchecked* until `ddl.indexes.libraries` has compared them with the rows.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.collations import former_order_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.indexes import NEAREST, Index
from shardforge.sql.types.collation.orders import is_available, is_current, lacks_digest, was_of_system


def check_lock(table_id: int) -> int:
    """The key among the table locks at which a table's statements wait for its check. No object has it."""
    return -table_id


def expressions_of(index: Index) -> list[str]:
    """The stored expressions that decide which entries a row has."""
    return [] if index.method in NEAREST else index.texts


def has_unchecked_expressions(table: Table, index: Index) -> bool:
    """Whether a system's library may have computed an index's entries. Only binding them tells for sure."""
    texts = expressions_of(index) if index.computed_by is None else []
    if not texts:
        return False
    if was_of_system(table.text_order or ""):
        return True
    names = [one.name.replace('"', '""') for one in table.columns if was_of_system(former_order_of(one.collation))]
    return any(word in sql_of(text) for text in texts for word in (" COLLATE ", *names))


def has_unchecked_keys(index: Index) -> bool:
    """Whether it is not known which library has made the keys of an index's columns."""
    return any(map(lacks_digest, index.recorded_orders))


def has_unchecked_bounds(table: Table) -> bool:
    """The same for the bounds of a table's partitions."""
    return table.partitioning is not None and any(
        lacks_digest(one.recorded_order) for one in table.partitioning.columns
    )


def stored_indexes(table: Table) -> tuple[Index, ...]:
    """The indexes that have entries. Those of a partitioned table only tell what its partitions get."""
    return table.indexes if table.partitioning is None else ()


def is_unchecked(table: Table) -> bool:
    """Whether a check has anything to find out about a table."""
    if table.temporary_session:  # only the process that has made it uses it
        return False
    return has_unchecked_bounds(table) or any(
        has_unchecked_keys(index) or has_unchecked_expressions(table, index) for index in stored_indexes(table)
    )


def older_orders(table: Table) -> Iterator[tuple[int, str]]:
    """(attnum, recorded order) of the columns whose nondeterministic indexes have another library than new ones.

    Libraries differ in which texts are equal. Queries take these orders, so that no plan changes an answer.
    """
    for index in stored_indexes(table):
        for part in index.columns if index.state in ("public", "newer") else ():
            order = part.recorded_sort_keys
            if order and is_available(order) and not is_current(order):
                yield part.column_id, order
