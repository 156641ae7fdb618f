"""Determines which extensions' functions and operators a name can refer to.

Each built-in object has a *source*: core PostgreSQL, or one of the extensions that ship with ShardForge. A lookup
considers only the sources installed in the schemas that it searches. Stored text (SQL kept in the catalog) can instead
refer to such an object by a generated name that contains its oid, and this module parses those names.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind.scope import Shared
from shardforge.sql.catalog.extensions import EVERY, STORED, STORED_EXTENSION, STORED_NEWER
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types.registry import stored_type

_STORED: Final = re.compile(rf"(?:{STORED_EXTENSION}|{STORED_NEWER})(\d+)".replace("pg_catalog.", ""))


def sources(shared: Shared, name: Sequence[str]) -> frozenset[str]:
    """The sources in which to look up a possibly qualified name: core PostgreSQL ("") and extensions."""
    catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
    if catalog is None or shared.is_stored:
        return STORED if len(name) == 1 or name[-2] == "pg_catalog" else EVERY
    if len(name) == 1:
        return pgdata.CORE | catalog.sources(shared.env.search_path)
    return pgdata.CORE if name[-2] == "pg_catalog" else catalog.sources(name[-2:-1])


def stored_type_name(name: Sequence[str]) -> int:
    """The oid of the user-defined type that stored text names by oid; 0 for any other name."""
    found = stored_type(name[-1]) if len(name) == 2 and name[0] == "pg_catalog" else None
    return 0 if found is None else found.oid


def stored_name(name: Sequence[str]) -> int:
    """The oid in a generated name of an extension's object or of a function newer than PostgreSQL 15; else 0."""
    found = _STORED.fullmatch(name[-1]) if len(name) == 2 and name[0] == "pg_catalog" else None
    return 0 if found is None else int(found[1])
