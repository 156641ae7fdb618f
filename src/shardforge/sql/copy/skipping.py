"""Implements ON_ERROR ignore, with which COPY skips rows that have a field that is invalid for its column's type.

Source: PostgreSQL 18, src/backend/commands/copyfrom.c, copyfromparse.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.copy.format import OnError

_INPUT_ERROR_CLASSES: Final = ("22", "23", "3F", "42")
"""The SQLSTATE classes with which types and domains reject input. Any other error aborts the COPY."""


class SkippedRows:
    """Counts the rows that one COPY skips, and reports them to the client."""

    def __init__(self, on_error: OnError, notice: Callable[[str], None]) -> None:
        self.count = 0
        self._wanted = on_error
        self._notice = notice

    def skips(self, error: QueryError, line: int, column: str, field: str | None) -> bool:
        """Count a row with a bad field, and return whether to skip it. Raises: 22P02 beyond REJECT_LIMIT."""
        if not error.sqlstate.startswith(_INPUT_ERROR_CLASSES):
            return False
        self.count += 1
        if self._wanted.verbosity == "verbose":
            shown = "null input" if field is None else f'"{field}"'
            self._notice(f'skipping row due to data type incompatibility at line {line} for column "{column}": {shown}')
        if 0 < self._wanted.limit < self.count:
            message = f"skipped more than REJECT_LIMIT ({self._wanted.limit}) rows due to data type incompatibility"
            failure = QueryError(message, "22P02")
            failure.context = error.context
            raise failure
        return True

    def report(self) -> None:
        """Report the total number of skipped rows at the end of the COPY."""
        if self.count and self._wanted.verbosity != "silent":
            rows = "1 row was" if self.count == 1 else f"{self.count} rows were"
            self._notice(f"{rows} skipped due to data type incompatibility")
