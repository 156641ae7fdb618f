"""Keeps printed expressions, because ORMs, dumps and migrations ask for all of them again and again.

The sessions of a database share the texts. Any DDL invalidates them, since it may change or hide any name.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.catalog.expressions.places import Place
from shardforge.sql.stored.printer.state import Style
from shardforge.sql.stored.shown import Reader

SCOPES_MAX: Final = 8
"""The combinations of catalog, search path and formats whose texts a database keeps."""
TEXTS_MAX: Final = 32_768
"""The texts that each of them keeps."""

type Texts = dict[tuple[str, int, Style], tuple[Place, str]]
"""By the stored string, the oid of its table and the style: the place in which it was printed, and the result."""


def texts_for(reader: Reader) -> Texts:
    """The texts of all readers who see the same names and formats. The caller adds to them."""
    settings, seen = reader.settings, (reader.catalog.definitions_version, tuple(reader.search_path))
    names: Any = getattr(settings, "catalog", None)  # it prints labels and reg* constants
    if names is None or (names.snapshot.definitions_version, tuple(names.search_path)) != seen:
        return {}
    formats = settings.timezone, settings.datestyle, settings.intervalstyle, settings.extra_float_digits
    scope = seen, formats, settings.bytea_output
    scopes: dict[object, Texts] = reader.catalog.derived.setdefault(texts_for, {})
    texts = scopes[scope] = scopes.pop(scope, {})  # the least recently used one is first
    if len(scopes) > SCOPES_MAX:
        del scopes[next(iter(scopes))]
    return texts
