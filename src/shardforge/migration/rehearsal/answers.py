"""Represents a server's result for a statement, and describes how two results differ."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.types import oids

type Row = tuple[str | None, ...]

_TOLERANCES: Final = {oids.FLOAT4: 1e-4, oids.FLOAT8: 1e-11}
"""Relative tolerances for floats. A floating-point sum depends on the order of its terms."""
_WITH_FLOATS: Final = frozenset({"json", "jsonb", "record", "double precision[]"})
_LONG_FRACTION: Final = re.compile(r"(?<![\w.:])(?=[\d.]{15,22}(?![\d.]))\d+\.\d+")
_SERVER_SPECIFIC_TYPES: Final = frozenset({"oid", "oid[]", "oidvector", "xid", "xid8", "cid", "tid"})
_TYPE_NAMES: Final = {row.oid: row.display for row in pgdata.types()}
_SHOWN: Final = 60
_COLUMNS_SHOWN: Final = 4


@dataclass(slots=True)
class Answer:
    """The rows of a statement as text, or its error."""

    columns: list[tuple[str, int]] = field(default_factory=list)
    """The name and type OID of each column."""
    rows: list[Row] = field(default_factory=list)
    is_whole: bool = True
    seconds: float = 0.0
    sqlstate: str = ""
    message: str = ""

    @property
    def heading(self) -> list[str]:
        """The names and types of the columns.

        User and extension types are omitted, because their OIDs differ by side.
        """
        return [f"{name} {_TYPE_NAMES.get(oid, '')}".strip() for name, oid in self.columns]


def changed_columns(first: Answer, second: Answer) -> set[int]:
    """Return the columns whose values differ between two runs."""
    positions = range(min(len(first.columns), len(second.columns)))
    return {at for at in positions if Counter(row[at] for row in first.rows) != Counter(row[at] for row in second.rows)}


def difference(there: Answer, here: Answer, *, ordered: bool, ignored: Collection[int] = ()) -> str:
    """Describe the first difference in a sentence. Returns "" if the results match."""
    if len(there.columns) != len(here.columns):
        return f"It has {len(there.columns)} columns on the source, and {len(here.columns)} on the cluster."
    for old_column, new_column in zip(there.heading, here.heading, strict=True):
        if old_column != new_column:
            return f'A column is "{old_column}" on the source, and "{new_column}" on the cluster.'
    if len(there.rows) != len(here.rows):
        return f"The number of rows is {len(there.rows):,} on the source, and {len(here.rows):,} on the cluster."
    tolerances = {
        at: _TOLERANCES.get(oid, 0.0)
        for at, (_, oid) in enumerate(there.columns)
        if at not in ignored and _TYPE_NAMES.get(oid) not in _SERVER_SPECIFIC_TYPES
    }
    old_rows, new_rows = _rounded(there), _rounded(here)
    if not ordered:
        old_rows, new_rows = _rows_not_in(old_rows, new_rows, tolerances), _rows_not_in(new_rows, old_rows, tolerances)
    for number, (old, new) in enumerate(zip(old_rows, new_rows, strict=True), 1):
        if differing := [at for at, tolerance in tolerances.items() if not _is_same(old[at], new[at], tolerance)]:
            shown = range(len(old)) if len(old) <= _COLUMNS_SHOWN else sorted({0, *differing})[:_COLUMNS_SHOWN]
            which = f"Row {number}" if ordered else "A row"
            if len(shown) < len(old):
                which += f" ({', '.join(there.columns[at][0] for at in shown)})"
            return (
                f"{which} is ({_excerpt(old, new, shown)}) on the source,"
                f" and ({_excerpt(new, old, shown)}) on the cluster."
            )
    return ""


def _rounded(answer: Answer) -> list[Row]:
    """Return the rows with the floats inside JSON documents, records and arrays rounded."""
    places = {at for at, (_, oid) in enumerate(answer.columns) if _TYPE_NAMES.get(oid) in _WITH_FLOATS}

    def shortened(at: int, value: str | None) -> str | None:
        return _LONG_FRACTION.sub(lambda found: f"{float(found[0]):.11g}", value) if value and at in places else value

    return [tuple(shortened(*cell) for cell in enumerate(row)) for row in answer.rows] if places else answer.rows


def _rows_not_in(rows: list[Row], others: list[Row], tolerances: dict[int, float]) -> list[Row]:
    """Return the rows that are not in `others`, sorted so that rounding errors rarely affect the order."""

    def key(row: Row) -> tuple[list[str], list[float]]:
        exact = [repr(row[at]) for at, tolerance in tolerances.items() if not tolerance]
        numbers = [row[at] or "-inf" for at, tolerance in tolerances.items() if tolerance]
        return exact, [float(number.replace("NaN", "inf")) for number in numbers]

    return sorted((Counter(rows) - Counter(others)).elements(), key=key)


def _is_same(old: str | None, new: str | None, tolerance: float) -> bool:
    if old == new or not (tolerance and old and new):
        return old == new
    return math.isclose(float(old), float(new), rel_tol=tolerance, abs_tol=1e-12)


def _excerpt(row: Row, other: Row, positions: Sequence[int]) -> str:
    """Format values for display. A long value is shown starting just before its first difference."""
    texts = []
    for at in positions:
        value = row[at]
        if value is not None and len(value) > _SHOWN:
            pairs = enumerate(zip_longest(value, other[at] or ""))
            start = max(next((offset for offset, (a, b) in pairs if a != b), 0) - _SHOWN // 3, 0)
            value = "..." * bool(start) + value[start : start + _SHOWN] + "..." * (len(value) > start + _SHOWN)
        texts.append("NULL" if value is None else repr(value))
    return ", ".join(texts)
