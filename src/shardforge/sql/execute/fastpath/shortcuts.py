"""Lists every shortcut for modifying rows, with the table features that it supports. PURE.

A shortcut skips steps of the general path. It is used only if it supports all features of the table. Each list names
its features explicitly, so a new feature is unsupported by default.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.sql.execute.fastpath.features import FOREIGN_KEYS, INDEXES, Feature


class Shortcut(NamedTuple):
    """A faster method of modifying rows, which is correct only for some tables."""

    supported: Feature

    def allows(self, features: Feature, *, fast_paths: bool) -> bool:
        """Whether a table with these features can use it. `fast_paths` is false if the session has disabled them."""
        return fast_paths and features in self.supported


_REWRITING: Final = Feature.RULE | Feature.ROW_SECURITY | Feature.MATERIALIZED
"""The binder handles these features, so execution can ignore them. Policy checks on rows count as `ROW_TESTS`."""
_ROW_EXPRESSIONS: Final = Feature.CHECK | Feature.DOMAIN | Feature.PARTITION_BOUND | Feature.COMPUTED_INDEX
"""These features evaluate expressions over one row, and do not modify it."""
_COLUMNS: Final = Feature.GENERATED_COLUMN | Feature.COMPOSITE_COLUMN
_KEYS: Final = FOREIGN_KEYS | Feature.REFERENCED
_SIMPLE: Final = _REWRITING | _ROW_EXPRESSIONS | _COLUMNS | Feature.IDLE_TRIGGER | Feature.PUBLISHED
"""With only these features, modifying a row has no effect on any other row."""

# Modify one row without operators (`onerow.py`).
INSERT_ONE: Final = Shortcut(_SIMPLE)
UPDATE_BY_KEY: Final = Shortcut(_SIMPLE)
DELETE_BY_KEY: Final = Shortcut(_SIMPLE | FOREIGN_KEYS)

_WITHOUT_TRIGGERS: Final = _SIMPLE | INDEXES | _KEYS | Feature.NEW_ROW_KEY

LOCK_BEFORE_SNAPSHOT: Final = Shortcut(
    _WITHOUT_TRIGGERS | Feature.PARTITIONS | Feature.ROW_TRIGGER | Feature.BEFORE_INSERT_TRIGGER
)
"""An UPDATE by key locks its row first, and needs no snapshot.

Statement triggers are unsupported, because they would have to fire before the lock is taken.
"""

LOCKS_AHEAD: Final = Shortcut(_WITHOUT_TRIGGERS)
"""An INSERT or DELETE requests its locks in one round trip (`dml/insert_locks.py`, `dml/delete_locks.py`)."""

UPSERT_TOGETHER: Final = Shortcut(_WITHOUT_TRIGGERS & ~(Feature.GUARDED_INDEX | Feature.PARTITION_BOUND))
"""ON CONFLICT inserts all new rows at once, and then updates the others."""

# Modify many rows a portion at a time, so that they need not be kept until the statement ends.
UPDATE_IN_PORTIONS: Final = Shortcut(_WITHOUT_TRIGGERS | Feature.PARTITIONS | Feature.ROW_TESTS)
DELETE_IN_PORTIONS: Final = Shortcut(_SIMPLE | INDEXES | FOREIGN_KEYS | Feature.PARTITIONS)

DELETE_READ_ONCE: Final = Shortcut(
    _REWRITING | _ROW_EXPRESSIONS & ~Feature.COMPUTED_INDEX | _COLUMNS | FOREIGN_KEYS | Feature.UNFINISHED_INDEX
)
"""A large DELETE saves the indexed columns as it locks the rows, instead of rereading the rows later.

With these features, the DELETE needs only those columns, and they are short.
"""

_ENCODED: Final = _ROW_EXPRESSIONS | _KEYS | INDEXES | Feature.RULE | Feature.ROW_SECURITY | Feature.PUBLISHED

COPY_BY_WORKER: Final = Shortcut(_ENCODED | Feature.ROW_TRIGGER | Feature.STATEMENT_TRIGGER | Feature.IDLE_TRIGGER)
"""A worker process encodes the rows of a COPY, so nothing may modify them afterwards."""

COPY_UNREAD: Final = Shortcut(_ENCODED & ~(Feature.LATE_FOREIGN_KEY | Feature.GUARDED_INDEX))
"""The COPY worker holds the rows until the commit, so nothing may read them earlier."""

COPY_AS_FILES: Final = Shortcut(
    Feature.RULE | Feature.ROW_SECURITY | Feature.REFERENCED | Feature.INVERTED_INDEX | Feature.UNFINISHED_INDEX
)
"""The COPY worker writes the table's storage files directly, and evaluates no expression."""

EMPTY_BY_DELETE: Final = Shortcut(_ROW_EXPRESSIONS | _COLUMNS | INDEXES | FOREIGN_KEYS)
"""ON COMMIT DELETE ROWS runs a DELETE instead of a TRUNCATE. The difference must not be observable."""
