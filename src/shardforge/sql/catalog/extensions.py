"""Tracks the extensions installed in a database, and which names resolve to their objects.

`pgdata` lists the contents of each built-in extension. A database records only that the extension is installed, and in
which schema. Stored text references such an object by oid (`STORED_EXTENSION`), so the search path cannot change its
meaning. An extension installed from files consists of ordinary objects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec

from shardforge.sql import pgdata
from shardforge.sql.catalog.grants import Grant
from shardforge.versions import ClusterVersion, Declared

PGAUDIT: Final = "pgaudit"
STORED_EXTENSION: Final = "pg_catalog.extension_"
STORED_NEWER: Final = "pg_catalog.newer_"
"""The prefix by which stored text references a function of PostgreSQL 16 to 18 by oid.

The name alone would be ambiguous, because a user function may have the same name.
"""
EVERY: Final = pgdata.CORE | {pgdata.INFORMATION_SCHEMA, *pgdata.extensions()}
"""All sources of built-in functions and operators (core, information_schema, extensions) except `pgdata.NEWER`."""
STORED: Final = EVERY - {"intarray"}
"""The sources in which bare names in stored text resolve. intarray would shadow built-in operators such as `@>`."""


class InitialPrivileges(msgspec.Struct, frozen=True):
    """The access list that an extension set on an object or on one of its columns."""

    oid: int
    column: int
    acl: tuple[Grant, ...]


class Extension(msgspec.Struct, frozen=True):
    """An extension installed in a database."""

    id: int
    name: str
    schema_id: int
    version: str
    owner: int = 10
    comment: str | None = None
    from_files: bool = False
    """If True, the next three fields come from its control file. Otherwise the extension is built in."""
    relocatable: bool = False
    requires: tuple[str, ...] = ()
    no_relocate: tuple[str, ...] = ()
    members: tuple[int, ...] = ()
    dumped: tuple[tuple[int, str], ...] = ()
    """The member tables and sequences whose contents are dumped, each with a WHERE clause or an empty string."""
    privileges: tuple[InitialPrivileges, ...] = ()
    function_acls: Annotated[dict[int, tuple[Grant, ...]], Declared(ClusterVersion.V0_7, copied=True)] = {}
    """The access lists of a built-in extension's functions, where GRANT or REVOKE has changed them."""

    @property
    def is_relocatable(self) -> bool:
        """Whether it can move to another schema."""
        return self.relocatable if self.from_files else pgdata.extensions()[self.name].relocatable

    @property
    def required(self) -> tuple[str, ...]:
        """The names of the extensions that it requires."""
        return self.requires if self.from_files else pgdata.extensions()[self.name].requires


class Extensions:
    """An immutable set of extensions."""

    __slots__ = ("_by_id",)

    def __init__(self, found: Iterable[Extension] = ()) -> None:
        self._by_id = {extension.id: extension for extension in found}

    def __iter__(self) -> Iterator[Extension]:
        return iter(self._by_id.values())

    def get(self, oid: int) -> Extension | None:
        """Look up an extension by oid."""
        return self._by_id.get(oid)

    def named(self, name: str) -> Extension | None:
        """Look up an extension by name."""
        return next((extension for extension in self if extension.name == name), None)

    def owner_of(self, oid: int) -> Extension | None:
        """The extension that owns the object with this fixed oid, if it is installed."""
        return self.named(pgdata.extension_of(oid)) if oid in pgdata.EXTENSION_OIDS else None

    def changed(self, oid: int, extension: Extension | None) -> Extensions:
        """Return a copy with an extension added or replaced, or removed if `extension` is None."""
        others = (known for known in self if known.id != oid)
        return Extensions(others if extension is None else (*others, extension))

    def inside(self, schema_ids: Iterable[int]) -> frozenset[str]:
        """The names of the built-in extensions installed in any of the given schemas."""
        if not self._by_id:
            return frozenset()
        wanted = set(schema_ids)
        return frozenset(one.name for one in self if one.schema_id in wanted and not one.from_files)
