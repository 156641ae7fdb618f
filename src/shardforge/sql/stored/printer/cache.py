"""Caches printed expressions, because ORMs, dumps and migrations request all of them repeatedly.

The sessions of a database share the cache. Any DDL invalidates it, since DDL can change or shadow any name.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.stored.printer.state import Style
from shardforge.sql.stored.shown import Reader

SCOPES_MAX: Final = 8
"""The maximum number of caches per database. Each combination of catalog, search path and formats has one."""
TEXTS_MAX: Final = 32_768
"""The maximum number of texts in each cache."""

type Texts = dict[tuple[str, int, Style], tuple[ExpressionContext, str]]
"""Maps (stored string, table oid, style) to the context in which it was printed and the printed text."""


def texts_for(reader: Reader) -> Texts:
    """The cache shared by all sessions with the same catalog, search path and output formats.

    The caller adds entries. If the session's settings resolve names differently from `reader`, returns an empty,
    unshared cache.
    """
    settings, seen = reader.settings, (reader.catalog.definitions_version, tuple(reader.search_path))
    names: Any = getattr(settings, "catalog", None)  # used to print labels and reg* constants
    if names is None or (names.snapshot.definitions_version, tuple(names.search_path)) != seen:
        return {}
    formats = settings.timezone, settings.datestyle, settings.intervalstyle, settings.extra_float_digits
    scope = seen, formats, settings.bytea_output
    scopes: dict[object, Texts] = reader.catalog.derived.setdefault(texts_for, {})
    texts = scopes[scope] = scopes.pop(scope, {})  # keep the dict in LRU order
    if len(scopes) > SCOPES_MAX:
        del scopes[next(iter(scopes))]
    return texts
