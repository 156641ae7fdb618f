"""Determines from a table's definition which ICU library its stored keys need. PURE.

Collation sort keys differ between ICU libraries, so an index can only be searched with the library that wrote it. The
definition therefore records a digest that identifies that library. Releases up to 0.4.0 recorded no digest. Their keys
are *unchecked* until `ddl.indexes.libraries` has identified the library by comparing the keys with the rows.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.collations import former_order_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.types.collation.orders import is_available, is_current, lacks_digest, was_of_system


def check_lock(table_id: int) -> int:
    """The pseudo-oid whose table lock statements wait on while a table's keys are being checked."""
    return -table_id


def expressions_of(index: Index) -> list[str]:
    """The stored expressions that decide which entries a row has."""
    return [] if index.in_memory else index.texts


def has_unchecked_expressions(table: Table, index: Index) -> bool:
    """Whether an index that records no library may have had its expressions computed by the system's ICU.

    This is a conservative test on the text. Only binding the expressions can confirm it.
    """
    texts = expressions_of(index) if index.computed_by is None else []
    if not texts:
        return False
    if was_of_system(table.text_order or ""):
        return True
    names = [one.name.replace('"', '""') for one in table.columns if was_of_system(former_order_of(one.collation))]
    return any(word in sql_of(text) for text in texts for word in (" COLLATE ", *names))


def has_unchecked_keys(index: Index) -> bool:
    """Whether the library that produced an index's column keys is unknown."""
    return any(map(lacks_digest, index.recorded_orders))


def has_unchecked_bounds(table: Table) -> bool:
    """Whether the library that produced a table's partition bounds is unknown."""
    return table.partitioning is not None and any(
        lacks_digest(one.recorded_order) for one in table.partitioning.columns
    )


def stored_indexes(table: Table) -> tuple[Index, ...]:
    """The indexes that have entries. Those of a partitioned table are only templates for its partitions."""
    return table.indexes if table.partitioning is None else ()


def is_unchecked(table: Table) -> bool:
    """Whether a table has unchecked keys, bounds or expressions."""
    if table.temporary_session:  # only the process that created it uses it
        return False
    return has_unchecked_bounds(table) or any(
        has_unchecked_keys(index) or has_unchecked_expressions(table, index) for index in stored_indexes(table)
    )


def older_orders(table: Table) -> Iterator[tuple[int, str]]:
    """The (attnum, recorded order) of each column with a nondeterministic index that uses an older library.

    Libraries differ in which strings are equal. Queries use these orders, so that results do not depend on the plan.
    """
    for index in stored_indexes(table):
        for part in index.columns if index.state in ("public", "newer") else ():
            order = part.recorded_sort_keys
            if order and is_available(order) and not is_current(order):
                yield part.column_id, order
