"""Every shortcut for changing rows, with the features of tables that it supports. PURE.

A shortcut skips steps of the ordinary way. It is taken only if it supports all features of its table. Each list here
is made of features that are named, so a new feature is unsupported from the start.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.sql.execute.fastpath.features import FOREIGN_KEYS, INDEXES, Feature


class Shortcut(NamedTuple):
    """A quicker way to change rows, which is right only for some tables."""

    supported: Feature

    def allows(self, features: Feature, *, fast_paths: bool) -> bool:
        """Whether a table with these features may take it. `fast_paths` is false where a session has them off."""
        return fast_paths and features in self.supported


_REWRITING: Final = Feature.RULE | Feature.ROW_SECURITY | Feature.MATERIALIZED
"""These have done their work when a statement is bound. What remains of policies is `ROW_TESTS`."""
_OWN_VALUES: Final = Feature.CHECK | Feature.DOMAIN | Feature.PARTITION_BOUND | Feature.COMPUTED_INDEX
"""These evaluate expressions over one row, and leave the row as it is."""
_COLUMNS: Final = Feature.GENERATED_COLUMN | Feature.COMPOSITE_COLUMN
_KEYS: Final = FOREIGN_KEYS | Feature.REFERENCED
_SIMPLE: Final = _REWRITING | _OWN_VALUES | _COLUMNS | Feature.IDLE_TRIGGER | Feature.PUBLISHED
"""With only these features, the change of a row has no effect on any other row."""

# One row is changed without operators (`onerow.py`).
INSERT_ONE: Final = Shortcut(_SIMPLE)
UPDATE_BY_KEY: Final = Shortcut(_SIMPLE)
DELETE_BY_KEY: Final = Shortcut(_SIMPLE | FOREIGN_KEYS)

_WITHOUT_TRIGGERS: Final = _SIMPLE | INDEXES | _KEYS | Feature.NEW_ROW_KEY

LOCK_BEFORE_SNAPSHOT: Final = Shortcut(
    _WITHOUT_TRIGGERS | Feature.PARTITIONS | Feature.ROW_TRIGGER | Feature.BEFORE_INSERT_TRIGGER
)
"""An UPDATE by key locks its row, and then needs no snapshot. A statement trigger would have to fire before that."""

LOCKS_AHEAD: Final = Shortcut(_WITHOUT_TRIGGERS)
"""An INSERT or DELETE asks for its locks in one round trip (`dml/insert_locks.py`, `dml/delete_locks.py`)."""

UPSERT_TOGETHER: Final = Shortcut(_WITHOUT_TRIGGERS & ~(Feature.GUARDED_INDEX | Feature.PARTITION_BOUND))
"""ON CONFLICT inserts all new rows at once, and then updates the others."""

# Many rows are changed a portion at a time, so that they need not be kept until the statement ends.
UPDATE_IN_PORTIONS: Final = Shortcut(_WITHOUT_TRIGGERS | Feature.PARTITIONS | Feature.ROW_TESTS)
DELETE_IN_PORTIONS: Final = Shortcut(_SIMPLE | INDEXES | FOREIGN_KEYS | Feature.PARTITIONS)

DELETE_READ_ONCE: Final = Shortcut(
    _REWRITING | _OWN_VALUES & ~Feature.COMPUTED_INDEX | _COLUMNS | FOREIGN_KEYS | Feature.UNFINISHED_INDEX
)
"""A DELETE of many rows keeps their indexed columns when it locks them. These are short, and it needs no others."""

_ENCODED: Final = _OWN_VALUES | _KEYS | INDEXES | Feature.RULE | Feature.ROW_SECURITY | Feature.PUBLISHED

COPY_BY_WORKER: Final = Shortcut(_ENCODED | Feature.ROW_TRIGGER | Feature.STATEMENT_TRIGGER | Feature.IDLE_TRIGGER)
"""A worker process encodes the rows of a COPY, so nothing may change them afterwards."""

COPY_UNREAD: Final = Shortcut(_ENCODED & ~(Feature.LATE_FOREIGN_KEY | Feature.GUARDED_INDEX))
"""The worker keeps the rows until the commit, so nothing may read them before."""

COPY_AS_FILES: Final = Shortcut(
    Feature.RULE | Feature.ROW_SECURITY | Feature.REFERENCED | Feature.INVERTED_INDEX | Feature.UNFINISHED_INDEX
)
"""The worker writes the table's files, and evaluates no expression."""

EMPTY_BY_DELETE: Final = Shortcut(_OWN_VALUES | _COLUMNS | INDEXES | FOREIGN_KEYS)
"""ON COMMIT DELETE ROWS runs a DELETE in place of a TRUNCATE. Nothing may notice the difference."""
