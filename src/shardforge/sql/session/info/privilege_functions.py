"""Implements the has_..._privilege functions and pg_has_role.

Source: PostgreSQL 15, src/backend/utils/adt/acl.c (has_table_privilege_name_name and similar functions).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, Protocol

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.sql import pgdata
from shardforge.sql.bind.query.from_items import TABLE_OID
from shardforge.sql.bind.rights import FOR_SUPERUSERS
from shardforge.sql.catalog.descriptors import Role, Table, View
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.grants import MAINTAIN, spelled_out
from shardforge.sql.catalog.large_objects import LargeObject
from shardforge.sql.catalog.privileges import (
    Securable,
    column_rights,
    grants_of,
    may_call,
    may_maintain,
    options_of,
    rights_of,
)
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.roles import administers, may_become, memberships
from shardforge.sql.catalog.routines import extension_function
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.tables.table_builder import SYSTEM_COLUMNS

Wanted = set[tuple[str, bool]]
"""The requested privileges as (letter, with grant option). Holding any one of them is sufficient."""

_RELATION: Final = {
    "SELECT": "r",
    "INSERT": "a",
    "UPDATE": "w",
    "DELETE": "d",
    "TRUNCATE": "D",
    "REFERENCES": "x",
    "TRIGGER": "t",
    "MAINTAIN": MAINTAIN,
}
_COLUMN: Final = {name: _RELATION[name] for name in ("SELECT", "INSERT", "UPDATE", "REFERENCES")}
_RIGHTS: Final = {
    "table": _RELATION,
    "column": _COLUMN,
    "any_column": _COLUMN,
    "sequence": {"USAGE": "U", "SELECT": "r", "UPDATE": "w"},
    "schema": {"CREATE": "C", "USAGE": "U"},
    "database": {"CREATE": "C", "TEMPORARY": "T", "TEMP": "T", "CONNECT": "c"},
    "function": {"EXECUTE": "X"},
    "type": {"USAGE": "U"},
    "language": {"USAGE": "U"},
    "tablespace": {"CREATE": "C"},
    "largeobject": {"SELECT": "r", "UPDATE": "w"},
    "parameter": {"SET": "s", "ALTER SYSTEM": "A"},
    "server": {"USAGE": "U"},
    "foreign_data_wrapper": {"USAGE": "U"},
}
_UNCREATABLE_KINDS: Final = {"server": "server", "foreign_data_wrapper": "foreign-data wrapper"}
"""Object kinds that cannot be created here, with their names in error messages."""


def _listed(text: str) -> Iterator[str]:
    """The words of a comma-separated list."""
    return (abridged(part.strip(BLANKS)) for part in sliced.split(text, ","))


def _wanted(kind: str, text: str) -> Wanted:
    """Parse a comma-separated list of privileges. Raises: 22023."""
    found = set()
    for part in _listed(text):
        word = part.upper() if part.isascii() else part
        name = word.removesuffix(" WITH GRANT OPTION")
        if (kind, name) == ("table", "RULE"):  # an obsolete privilege that no role has, but that tools still ask for
            continue
        letter = _RIGHTS[kind].get(name)
        if letter is None:
            raise QueryError(f'unrecognized privilege type: "{part}"', "22023")
        found.add((letter, name != word))
    return found


class NameLookup(Protocol):
    """Resolves object names using a search path."""

    snapshot: CatalogSnapshot

    def regclass_in(self, text: str) -> int: ...
    def regprocedure_in(self, text: str) -> int: ...
    def regtype_in(self, text: str) -> int: ...
    def regnamespace_in(self, text: str) -> int: ...


def has_privilege(
    lookup: NameLookup, kind: str, role: str | int, target: str | int, column: str | int | None, text: str
) -> bool | None:
    """Whether a role has any of the privileges on an object, or None if there is no such object."""
    requested = _wanted(kind, text)
    who = _role(lookup.snapshot, role)
    superuser = who is not None and who.superuser and bool(requested)
    if kind in ("language", "tablespace", "parameter"):  # nothing can be granted on these
        return superuser or kind == "language"
    if kind in _UNCREATABLE_KINDS:
        if isinstance(target, str):
            raise QueryError(f'{_UNCREATABLE_KINDS[kind]} "{abridged(target)}" does not exist', "42704")
        return None
    found = _object(lookup, kind, target)
    if found is None:
        return None
    if isinstance(found, VirtualTable):
        if _columns(found, kind, column) is None:
            return None
        return superuser or (("r", False) in requested and found.name not in FOR_SUPERUSERS)
    roles = frozenset[int]() if who is None else memberships(lookup.snapshot, who, inherited=True)
    if isinstance(found, (bool, pgdata.ProcRow)):
        is_open = isinstance(found, bool) or may_call(found.proname, roles)
        return superuser or (is_open and any(not option for _, option in requested))
    attnums = _columns(found, kind, column)
    if attnums is None:
        return None
    return superuser or _holds_privilege(lookup.snapshot, found, roles, requested, attnums)


def has_large_object_privilege(
    catalog: CatalogSnapshot, role: str | int, found: LargeObject | None, text: str
) -> bool | None:
    """Like `has_privilege`, for a large object, which is stored as a row rather than in the catalog."""
    requested, who = _wanted("largeobject", text), _role(catalog, role)
    if found is None:
        return None
    if who is not None and who.superuser:
        return True
    roles = frozenset[int]() if who is None else memberships(catalog, who, inherited=True)
    grants = [grant for grant in found.grants if not grant.grantee or grant.grantee in roles]
    rights = "".join(grant.rights for grant in grants)
    options = "rw" if found.owner in roles else "".join(grant.options for grant in grants)
    return any(letter in (options if with_option else rights) for letter, with_option in requested)


def _holds_privilege(
    catalog: CatalogSnapshot, found: Securable, roles: frozenset[int], requested: Wanted, attnums: Iterable[int]
) -> bool:
    if (MAINTAIN, False) in requested and may_maintain(catalog, found, roles):
        return True
    rights = rights_of(found, roles)
    options = options_of(found, roles, spelled_out(grants_of(found), catalog.database.postgresql_version))
    if any(letter in (options if option else rights) for letter, option in requested):
        return True
    if not isinstance(found, (Table, View)):
        return False
    for attnum in attnums:
        listed = found.column_acls.get(attnum, ())
        on_column, column_options = column_rights(found, attnum, roles), options_of(found, roles, listed)
        if any(letter in (column_options if option else on_column) for letter, option in requested):
            return True
    return False


def _columns(found: Securable | VirtualTable, kind: str, column: str | int | None) -> Iterable[int] | None:
    """Return the columns whose column privileges also count, or None if there is no such column."""
    if not isinstance(found, (Table, View, VirtualTable)) or kind not in ("column", "any_column"):
        return ()
    live = {c.name: c.id for c in found.columns if not (c.dropped or c.hidden)}
    if kind == "any_column":
        return live.values()
    if isinstance(column, int):
        return (column,) if column in live.values() else None
    if column in SYSTEM_COLUMNS:
        return (TABLE_OID,) if column == "tableoid" else ()
    if any(c.dropped and c.name == column for c in found.columns):
        return None
    if column not in live:
        raise QueryError(f'column "{column}" of relation "{found.name}" does not exist', "42703")
    return (live[column],)


def _object(known: NameLookup, kind: str, given: str | int) -> Securable | VirtualTable | pgdata.ProcRow | bool | None:
    """Resolve an object. Returns True for one that every role may use. Raises if a name does not exist."""
    catalog = known.snapshot
    if kind in ("table", "column", "any_column", "sequence"):
        relation = catalog.relation_by_id(known.regclass_in(given) if isinstance(given, str) else given)
        if kind == "sequence" and relation is not None and not isinstance(relation, SequenceDescriptor):
            raise QueryError(f'"{relation.name}" is not a sequence', "42809")
        if relation is None or isinstance(relation, (Table, View, SequenceDescriptor, VirtualTable)):
            return relation
        return True  # an index, which has no privileges
    if kind == "schema":
        return catalog.schema_by_id(known.regnamespace_in(quote_identifier(given)) if isinstance(given, str) else given)
    if kind == "database":
        named = next((d for d in catalog.databases() if given in (d.id, d.name)), None)
        if named is None and isinstance(given, str):
            raise QueryError(f'database "{given}" does not exist', "3D000")
        return named
    if kind == "type":
        oid = known.regtype_in(given) if isinstance(given, str) else given
        return catalog.type_by_id(oid) or True
    oid = known.regprocedure_in(given) if isinstance(given, str) else given
    routine = catalog.routines.get(oid)
    if routine is not None:
        return routine.routine
    return extension_function(catalog.extensions, oid) or pgdata.proc_by_oid(oid)


def _role(catalog: CatalogSnapshot, given: str | int) -> Role | None:
    """Resolve the role to check. None means that only the privileges of PUBLIC count. Raises: 42704."""
    if isinstance(given, int):
        return catalog.role_by_id(given)
    if given == "public":
        return None
    role = catalog.role_named(given)
    if role is None:
        raise QueryError(f'role "{given}" does not exist', "42704")
    return role


def has_role(catalog: CatalogSnapshot, role: str | int, other: str | int, text: str) -> bool | None:
    """Implement pg_has_role."""
    who, target_role = _role(catalog, role), _role(catalog, other)
    if target_role is None:
        return None
    found = False
    for part in _listed(text):
        word = part.upper() if part.isascii() else part
        name, _, option = word.partition(" WITH ")
        if name not in ("MEMBER", "USAGE", "SET") or option not in ("", "GRANT OPTION", "ADMIN OPTION"):
            raise QueryError(f'unrecognized privilege type: "{part}"', "22023")
        if who is None:
            continue
        if option:
            found |= administers(catalog, who, target_role)
        elif name == "SET":
            found |= may_become(catalog, who, target_role)
        else:
            found |= who.superuser or target_role.id in memberships(catalog, who, inherited=name == "USAGE")
    return found
