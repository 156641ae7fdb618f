"""Collects and formats the results of `cluster verify --constraints`.

Each check gets a `Subject` for its constraint or index and reports violations to it. The subject groups them into one
`Finding` per kind of problem, with a count and the first few keys.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Literal

import msgspec

from shardforge.errors import DatabaseError, internal_error
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.ddl.backfill.by_rows import Row
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.names import schema_of
from shardforge.sql.execute.constraints.details import Viewer
from shardforge.sql.execute.dml.rowwriter import row_codec, stored_positions
from shardforge.sql.types import oids
from shardforge.sql.types.registry import output_function
from shardforge.sql.types.tid import tid_of

KEYS_SHOWN: Final = 5
KEY_CHARACTERS_MAX: Final = 400

type State = Literal["broken", "unchecked", "skipped"]

log = logging.getLogger("shardforge.catalog")


class Finding(msgspec.Struct):
    """A constraint or index that is violated, could not be checked, or was skipped because it need not hold."""

    state: State
    database: str
    schema: str
    table: str
    kind: str
    name: str
    problem: str
    count: int = 0
    keys: list[str] = []
    """Descriptions of the first few of the `count` violations."""


class Subject:
    """A constraint or index that is being checked. It appends its findings to a shared list."""

    def __init__(self, ddl: Ddl, findings: list[Finding], table: Table, kind: str, name: str) -> None:
        self.ddl = ddl
        self.table = table
        self.has_failed = False
        self._names = ddl.catalog.database.name, schema_of(ddl, table).name, table.name, kind, name
        self._findings = findings
        self._broken: dict[str, Finding] = {}
        self._viewer = Viewer(None, ddl.ctx.execution.eval)  # unrestricted: only operators see findings

    def broken(self, problem: str, describe: Callable[..., str], *arguments: Any) -> None:
        """Count a violation. `describe` is called only for the first few."""
        finding = self._broken.get(problem)
        if finding is None:
            finding = self._broken[problem] = self.note("broken", problem)
        finding.count += 1
        if finding.count <= KEYS_SHOWN:
            finding.keys.append(describe(*arguments))

    def note(self, state: State, problem: str) -> Finding:
        """Add a finding without keys."""
        self._findings.append(Finding(state, *self._names, problem))
        return self._findings[-1]

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Turn an error into a finding, so that the other checks continue."""
        try:
            yield
        except Exception as error:  # corrupt data can make a decoder raise anything
            if not isinstance(error, DatabaseError):
                log.exception("integrity check of table %d failed with an internal error", self.table.id)
            self.has_failed = True
            self.note("unchecked", reason_of(error if isinstance(error, DatabaseError) else internal_error(error)))

    def columns(self, row: Row, attnums: Sequence[int]) -> str:
        """Describe some columns of a row, as `(a, b)=(1, 2)`."""
        position = stored_positions(self.table)
        return self.values(attnums, [row[position[attnum]] for attnum in attnums])

    def values(self, attnums: Sequence[int], values: Sequence[Any]) -> str:
        """Describe the values of some columns."""
        return shortened(self._viewer.key(self.table, attnums, values))

    def index_key(self, index: Index, values: Sequence[Any]) -> str:
        """Describe the values that a row has in an index."""
        return shortened(self._viewer.index_key(self.table, index, values))

    def row(self, key: bytes, row: Row) -> str:
        """Identify a row in a form usable in a WHERE clause: by its primary key, or else by its ctid."""
        attnums = [part.column_id for part in identifying_index(self.table.indexes).columns]
        if ROWID_COLUMN not in attnums:
            return f"row {self.columns(row, attnums)}"
        tid = tid_of(key, row[stored_positions(self.table)[ROWID_COLUMN]])
        return f"row ctid='{output_function(oids.TID, self._viewer.context.settings)(tid)}'"

    def fetch(self, key: bytes) -> Row | None:
        """Read a row by its key, in order to describe it."""
        stored = wait_here(self.ddl.transaction.get(key))
        return None if stored is None else row_codec(self.table).decode(stored)

    def scanned(self, key: bytes) -> Row:
        """Like `fetch`, for a row that a scan returned and that therefore exists."""
        row = self.fetch(key)
        assert row is not None, "the snapshot is still that of the scan"
        return row


def reason_of(error: DatabaseError) -> str:
    """Format an error as the `problem` of an unchecked finding."""
    return f"{shortened(error.message)} ({error.sqlstate})"


def shortened(text: str) -> str:
    """Truncate text that may contain an arbitrarily large value."""
    return text if len(text) <= KEY_CHARACTERS_MAX else text[:KEY_CHARACTERS_MAX] + "..."
