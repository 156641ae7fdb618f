"""Enumerates the table features that make modifying a row more than just storing it. PURE.

A *shortcut* (`shortcuts.py`) is a faster method of modifying rows, and lists the features that it supports. A feature
that is added here therefore disables every shortcut for the tables that have it, until it is explicitly allowed there.
So that no feature is overlooked, a test fails if a new field of a table descriptor is neither read here nor listed as
harmless.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Flag, auto
from typing import Final

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.plan.table_changes import TableChange


class Feature(Flag):
    """A set of features."""

    CHECK = auto()
    DOMAIN = auto()
    GENERATED_COLUMN = auto()
    COMPOSITE_COLUMN = auto()
    COMPUTED_INDEX = auto()
    """An index has an expression, a predicate or collation sort keys."""
    INVERTED_INDEX = auto()
    """An index has many entries for one row."""
    GUARDED_INDEX = auto()
    """A deferrable key or an exclusion constraint is checked after the rows are written."""
    UNFINISHED_INDEX = auto()
    """An index is being built or dropped concurrently with writers."""
    FOREIGN_KEY = auto()
    LATE_FOREIGN_KEY = auto()
    """A foreign key is deferrable, or can reference another row written by the same statement."""
    REFERENCED = auto()
    """A foreign key references the table."""
    NEW_ROW_KEY = auto()
    """An UPDATE sets a column of the row's own key."""
    ROW_TRIGGER = auto()
    BEFORE_INSERT_TRIGGER = auto()
    """A row-level trigger can modify or skip a new row."""
    STATEMENT_TRIGGER = auto()
    IDLE_TRIGGER = auto()
    """A trigger is disabled, or fires only in the replica role."""
    PARTITIONS = auto()
    """Rows are stored in the table's partitions or inheritance children."""
    PARTITION_BOUND = auto()
    """The table is a partition, so its rows must stay within a bound."""
    RULE = auto()
    ROW_SECURITY = auto()
    ROW_TESTS = auto()
    """The statement's rows must pass policies, or the CHECK OPTION of a view."""
    VIEW = auto()
    """The table represents a view, whose INSTEAD OF triggers receive the rows."""
    MATERIALIZED = auto()
    PUBLISHED = auto()


NO_FEATURES: Final = Feature(0)
INDEXES: Final = Feature.COMPUTED_INDEX | Feature.INVERTED_INDEX | Feature.GUARDED_INDEX | Feature.UNFINISHED_INDEX
FOREIGN_KEYS: Final = Feature.FOREIGN_KEY | Feature.LATE_FOREIGN_KEY


def features_of_table(table: Table) -> Feature:
    """Return the features that follow from a table's own definition."""
    columns, keys = [column for column in table.columns if not column.dropped], table.foreign_keys
    found = present(
        (Feature.CHECK, table.checks),
        (Feature.DOMAIN, any(column.domain for column in columns)),
        (Feature.GENERATED_COLUMN, any(column.generated for column in columns)),
        (Feature.COMPOSITE_COLUMN, any(column.type_oid in RECORD_OIDS for column in columns)),
        (Feature.FOREIGN_KEY, keys),
        # A partition's foreign key can reference the partitioned table, and so the partition's own rows.
        (Feature.LATE_FOREIGN_KEY, any(key.deferrable or key.target == table.id or table.bound for key in keys)),
        (Feature.REFERENCED, table.referenced_by),
        (Feature.PARTITIONS, table.partitioning is not None),
        (Feature.PARTITION_BOUND, table.bound is not None),
        (Feature.RULE, table.rules),
        (Feature.ROW_SECURITY, table.row_security),
        (Feature.VIEW, table.is_view),
        (Feature.MATERIALIZED, table.query is not None),
    )
    for trigger in table.triggers:
        found |= _features_of_trigger(trigger)
    return found | features_of_indexes(table.indexes)


def features_of_change(change: TableChange) -> Feature:
    """Return the features of a modified table and all its partitions.

    Foreign keys count only if the planner found that they apply to this statement.
    """
    found = features_of_table(change.table) & ~(FOREIGN_KEYS | Feature.REFERENCED)
    found |= present(
        (FOREIGN_KEYS, change.references),
        (Feature.REFERENCED, change.referencing),
        (Feature.PARTITIONS, change.partitions is not None),
        (Feature.PUBLISHED, change.published_in is not None),
    )
    for part in () if change.partitions is None else change.partitions.changes.values():
        found |= features_of_change(part)
    return found


def features_of_indexes(indexes: Iterable[Index]) -> Feature:
    """Return the features that these indexes give their table."""
    found = NO_FEATURES
    for index in indexes:
        found |= present(
            (Feature.COMPUTED_INDEX, not index.plain),
            (Feature.INVERTED_INDEX, is_inverted(index)),
            (Feature.GUARDED_INDEX, index.guarded),
            (Feature.UNFINISHED_INDEX, index.state != "public"),
        )
    return found


def _features_of_trigger(trigger: Trigger) -> Feature:
    if trigger.enabled not in ("O", "A"):
        return Feature.IDLE_TRIGGER
    if trigger.row and trigger.timing == "b" and "i" in trigger.events:
        return Feature.ROW_TRIGGER | Feature.BEFORE_INSERT_TRIGGER
    return Feature.ROW_TRIGGER if trigger.row else Feature.STATEMENT_TRIGGER


def present(*conditions: tuple[Feature, object]) -> Feature:
    """Return the union of the features whose conditions are true."""
    found = NO_FEATURES
    for feature, condition in conditions:
        if condition:
            found |= feature
    return found
