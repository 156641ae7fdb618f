"""Parses the search_path setting into schema names."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from shardforge.encoding.letters import BLANKS, ascii_lower
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import unbroken, yield_point
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.tokens import quoted_name, skip_blanks


def is_long(text: str) -> bool:
    """Whether the text is long enough that parsing it yields."""
    return len(text) > sliced.STRETCH


def names_in(text: str) -> Iterator[str]:
    """Iterate over the names. Raises: 22023 if the text is not a valid list of names."""
    return _names(text) if is_long(text) else iter(_short_names(text))


@lru_cache(maxsize=256)
def _short_names(text: str) -> tuple[str, ...]:
    return unbroken(tuple, _names(text))


def _names(text: str) -> Iterator[str]:
    at = 0
    while (at := skip_blanks(text, at)) < len(text):
        name: str | None
        if text[at] == '"':
            name, end = quoted_name(text, at)
            end = skip_blanks(text, end)
            if name is None or text[end : end + 1] not in (",", ""):
                raise QueryError(f'invalid value for parameter "search_path": "{abridged(text)}"', "22023")
        else:
            end = text.find(",", at)
            end = len(text) if end < 0 else end
            name = ascii_lower(abridged(text[at:end].strip(BLANKS)))
        if name:
            yield name
        at = end + 1
        yield_point()


def has_definitions(catalog: CatalogSnapshot, schema_id: int) -> bool:
    """Whether a schema contains a routine, an operator, a type or another named object."""
    if any(operator.schema_id == schema_id for _, operator in catalog.routines.operators()):
        return True
    return any(index.of_schema(schema_id) for index in (catalog.routines, catalog.user_types, catalog.objects))
