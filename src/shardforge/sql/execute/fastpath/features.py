"""The features of a table: all that makes a change of its rows more than storing them. PURE.

A shortcut (`shortcuts.py`) names the features that it supports. So a feature that is added here turns every shortcut
off for the tables that have it, until somebody allows it there. A test fails for a new field of a descriptor that is
neither read here nor listed as harmless.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Flag, auto
from typing import Final

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.sql.catalog.descriptors import Table, Trigger
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.plan.table_changes import TableChange


class Feature(Flag):
    """A set of features."""

    CHECK = auto()
    DOMAIN = auto()
    GENERATED_COLUMN = auto()
    COMPOSITE_COLUMN = auto()
    COMPUTED_INDEX = auto()
    """An index has an expression, a predicate or a collation's sort keys."""
    INVERTED_INDEX = auto()
    """An index has many entries for one row."""
    GUARDED_INDEX = auto()
    """A deferrable key or an exclusion constraint is checked after the rows are written."""
    UNFINISHED_INDEX = auto()
    """An index is being built or dropped beside the writers."""
    FOREIGN_KEY = auto()
    LATE_FOREIGN_KEY = auto()
    """A foreign key is deferrable, or it may refer to another row of the same statement."""
    REFERENCED = auto()
    """A foreign key refers to the table."""
    NEW_ROW_KEY = auto()
    """An UPDATE sets a column of the row's own key."""
    ROW_TRIGGER = auto()
    BEFORE_INSERT_TRIGGER = auto()
    """A row trigger may change or skip a new row."""
    STATEMENT_TRIGGER = auto()
    IDLE_TRIGGER = auto()
    """A trigger is disabled, or fires only for a replica."""
    PARTITIONS = auto()
    """Rows lie in the table's partitions, or in the tables that inherit from it."""
    PARTITION_BOUND = auto()
    """The table is a partition, so its rows must stay within a bound."""
    RULE = auto()
    ROW_SECURITY = auto()
    ROW_TESTS = auto()
    """The statement's rows must pass policies, or the CHECK OPTION of a view."""
    VIEW = auto()
    """It stands in for a view, whose INSTEAD OF triggers get the rows."""
    MATERIALIZED = auto()
    PUBLISHED = auto()


NO_FEATURES: Final = Feature(0)
INDEXES: Final = Feature.COMPUTED_INDEX | Feature.INVERTED_INDEX | Feature.GUARDED_INDEX | Feature.UNFINISHED_INDEX
FOREIGN_KEYS: Final = Feature.FOREIGN_KEY | Feature.LATE_FOREIGN_KEY


def features_of_table(table: Table) -> Feature:
    """The features that a table's own definition gives it."""
    columns, keys = [column for column in table.columns if not column.dropped], table.foreign_keys
    found = present(
        (Feature.CHECK, table.checks),
        (Feature.DOMAIN, any(column.domain for column in columns)),
        (Feature.GENERATED_COLUMN, any(column.generated for column in columns)),
        (Feature.COMPOSITE_COLUMN, any(column.type_oid in RECORD_OIDS for column in columns)),
        (Feature.FOREIGN_KEY, keys),
        # The key of a partition may refer to the partitioned table, and so to the partition's own rows.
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
    """The features of a changed table and of all its partitions.

    Foreign keys count only where the planner has found that they act on this change.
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
    """The features that these indexes give their table."""
    found = NO_FEATURES
    for index in indexes:
        found |= present(
            (Feature.COMPUTED_INDEX, not index.plain),
            (Feature.INVERTED_INDEX, index.inverted),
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
    """The features whose conditions are true."""
    found = NO_FEATURES
    for feature, condition in conditions:
        if condition:
            found |= feature
    return found
