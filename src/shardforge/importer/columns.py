"""Describes the columns of a file, and derives SQL names for them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import regex

_NAME_BYTES_MAX: Final = 63


class Column(NamedTuple):
    """A column of a file: its name in the table, and the type that holds its values."""

    name: str
    type: str


class Target(NamedTuple):
    """A column of an existing table."""

    oid: int
    type: str
    category: str
    """The typcategory of pg_type."""


def column_name(name: str) -> str:
    """Convert a name to one that needs no quotes in SQL: "Unit price (EUR)" becomes unit_price_eur."""
    plain: str = regex.sub(r"\W+", "_", name.lower()).strip("_") or "column"
    return _cut(plain if not plain[0].isdigit() else f"_{plain}")


def column_names(headers: Sequence[str], existing: Collection[str]) -> list[str]:
    """Return unique column names for a file's headers. A name that the table already has is kept unchanged."""
    names: list[str] = []
    for number, original in enumerate(headers, 1):
        name = original if original in existing else column_name(original or f"column {number}")
        suffix = ""
        while _cut(name, suffix) in names:
            suffix += f"_{number}"
        names.append(_cut(name, suffix))
    return names


def _cut(name: str, suffix: str = "") -> str:
    return name.encode()[: _NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix
