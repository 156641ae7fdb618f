"""Formats object types and names as pgaudit does. PURE."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.sql.catalog.descriptors import Database, Policy, Role, Routine, Schema, Table, Trigger, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import BY_STRUCT, KIND_OF, Descriptor, kind_name
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import declared_name

_PARTS: Final = {kind.word.upper(): kind.field for kind in map(BY_STRUCT.__getitem__, (Index, Trigger, Policy, Rule))}
"""The parts of a relation that are logged as objects of their own, with the field that holds them."""


class Named(NamedTuple):
    """The type and name of the object in an audit line."""

    type: str = ""
    name: str = ""


class Changed(NamedTuple):
    """An object that DDL has changed. `verb` is CREATE, ALTER or DROP."""

    identity: tuple[int, str]
    """The oid of the object's descriptor, and the object's name if it is only a part of that descriptor."""
    verb: str
    object: Named


def named(catalog: CatalogSnapshot, found: Descriptor | VirtualTable) -> Named:
    """Return an object's type and schema-qualified name."""
    if isinstance(found, VirtualTable):
        return Named("VIEW" if found.kind == "v" else "TABLE", quote_qualified(found.schema, found.name))
    if isinstance(found, Role | Database | Schema | Extension):
        return Named(KIND_OF[type(found)].upper(), quote_identifier(found.name))
    return Named(kind_name(found).upper(), _qualified(catalog, found.schema_id, found.name))


def _qualified(catalog: CatalogSnapshot, schema_id: int, name: str) -> str:
    schema = catalog.schema_by_id(schema_id)
    return quote_identifier(name) if schema is None else quote_qualified(schema.name, name)


def changed_by(command: str, catalog: CatalogSnapshot, old: Descriptor | None, new: Descriptor | None) -> list[Changed]:
    """Return the objects that one step of a command changes. `catalog` contains `new`, or `old` for a drop."""
    found, kind = new or old, command.rpartition(" ")[2]
    if found is None:
        return []
    object_name = named(catalog, found)
    if isinstance(found, Routine):
        types = [declared_name(one.domain or one.type_oid, None, catalog, ()) for one in inputs(found)]
        object_name = Named(object_name.type, f"{object_name.name}({','.join(types)})")
    if kind not in _PARTS or not isinstance(found, Table | View):
        return [Changed((found.id, ""), _verb(old, new), object_name)]
    before, after = ({part.name: part for part in getattr(one, _PARTS[kind], ())} for one in (old, new))
    changed = []
    for name in before | after:
        if before.get(name) != after.get(name):
            on_relation = f"{quote_identifier(name)} on {object_name.name}"
            part_name = _qualified(catalog, found.schema_id, name) if kind == "INDEX" else on_relation
            changed.append(Changed((found.id, name), _verb(before.get(name), after.get(name)), Named(kind, part_name)))
    return changed


def _verb(old: object, new: object) -> str:
    return "CREATE" if old is None else "DROP" if new is None else "ALTER"


def subjects_of(command: str, changed: Sequence[Changed]) -> list[Named]:
    """Return the objects to log for a command, excluding side effects.

    For example, DROP TABLE also alters the tables that it references, but they are not logged as dropped.
    """
    same_verb = [one for one in changed if command.startswith(one.verb) and one.verb != "ALTER"]
    last = {one.identity: one.object for one in changed}  # a materialized view is first created as a table
    return list(dict.fromkeys(last[one.identity] for one in same_verb or changed))
