"""Resolves the schema and table names in command-line options, such as those to exclude from a migration."""

from __future__ import annotations

import json
from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.migration.servers import Server
from shardforge.migration.tables import RELATIONS, with_descendants
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified

_PARTS: Final = """
    SELECT inhparent, inhrelid FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid WHERE relispartition
    UNION ALL
    SELECT refobjid, objid FROM pg_depend JOIN pg_class c ON c.oid = objid
    WHERE classid = 'pg_class'::regclass AND refclassid = classid AND relkind = 'S'"""


class Selection(NamedTuple):
    """A set of schemas and relations, identified by their quoted SQL names."""

    schemas: frozenset[str] = frozenset()
    relations: frozenset[str] = frozenset()

    @classmethod
    def named(cls, server: Server, schemas: Collection[str], tables: Collection[str]) -> Selection:
        """Resolve the user's names and patterns. Raises: 42704 if one matches nothing."""
        rows = server.rows("SELECT nspname FROM pg_namespace") if schemas else []
        of_schemas = _matching("schema", schemas, {quote_identifier(name): [name] for (name,) in rows})
        rows = server.rows(f"SELECT nspname, relname FROM {RELATIONS} AND relkind NOT IN ('i', 'I')") if tables else []
        of_tables = _matching("table", tables, {quote_qualified(*row): [row[1], ".".join(row)] for row in rows})
        return cls(of_schemas, of_tables).with_parts(server)

    @classmethod
    def decoded(cls, text: str) -> Selection:
        """Parse the output of `encoded`. An empty string is an empty selection."""
        return cls(*map(frozenset, json.loads(text or "[]")))

    def encoded(self) -> str:
        """Serialize the selection as JSON."""
        return json.dumps([sorted(self.schemas), sorted(self.relations)])

    def joined(self, other: Selection) -> Selection:
        """Return the union of the two selections."""
        return Selection(self.schemas | other.schemas, self.relations | other.relations)

    def with_parts(self, server: Server) -> Selection:
        """Return the selection extended by the current partitions and owned sequences of its tables."""
        if not self.relations:
            return self
        rows = server.rows(f"SELECT c.oid, nspname, relname FROM {RELATIONS}")
        names = {oid: quote_qualified(schema, name) for oid, schema, name in rows}
        oids = with_descendants((oid for oid, name in names.items() if name in self.relations), server.rows(_PARTS))
        return Selection(self.schemas, self.relations | {names[oid] for oid in oids & names.keys()})

    def others[T](self, relations: dict[str, T]) -> dict[str, T]:
        """The relations that are not selected."""
        prefixes = tuple(f"{schema}." for schema in self.schemas)
        return {
            name: one for name, one in relations.items() if not (name in self.relations or name.startswith(prefixes))
        }


def _matching(kind: str, patterns: Collection[str], spellings: dict[str, list[str]]) -> frozenset[str]:
    found: set[str] = set()
    for pattern in patterns:
        matches = {name for name, variants in spellings.items() if any(fnmatchcase(way, pattern) for way in variants)}
        if not (matches := {pattern} & spellings.keys() or matches):
            raise QueryError(f'no {kind} matches "{pattern}"', "42704")
        found |= matches
    return frozenset(found)
