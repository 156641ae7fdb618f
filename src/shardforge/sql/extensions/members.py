"""Tracks the member objects of installed extensions as the catalog changes. PURE.

Membership is recorded in one of three ways. Normally, the extension's descriptor lists the oids of its members. The
views and domains of a built-in extension instead name their extension, because nodes of every release can read that
form. Built-in objects with fixed oids are not stored at all, and `pgdata` maps them to their extension.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import TypeGuard

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Domain, Routine, Schema, Sequence, Table, UserType, View
from shardforge.sql.catalog.extensions import Extension, InitialPrivileges
from shardforge.sql.catalog.grants import Grant
from shardforge.sql.catalog.kinds import Descriptor, declared_kind
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.routine_parts import Cast, Operator
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS, CatalogSnapshot

_Granted = Table | View | Sequence | UserType | Routine | Schema
Described = _Granted | NamedObject
"""The kinds of members that have their own descriptor. Operators and casts are stored in that of their function."""
Member = Described | Operator | Cast


def can_be_member(found: object) -> TypeGuard[Member]:
    """Whether an object is of a kind that extensions may contain."""
    return isinstance(found, Member) and declared_kind(found).in_extensions


def oid_of(member: Member) -> int:
    """The oid of an object of any kind."""
    return member.oid if isinstance(member, Operator | Cast) else member.id


def objects_in(descriptor: Descriptor | None) -> dict[int, Member]:
    """The objects in a descriptor that can be members, by their oids."""
    if not isinstance(descriptor, Routine):
        return {oid_of(descriptor): descriptor} if can_be_member(descriptor) else {}
    found: list[Member] = [descriptor, *descriptor.operators, *descriptor.casts]
    return {oid_of(one): one for one in found if oid_of(one) >= FIRST_USER_OID}


def objects_by_oid(catalog: CatalogSnapshot, oids: Iterable[int]) -> dict[int, Member]:
    """The objects that have these oids."""
    parts = {oid: one for routine in catalog.routines.called() for oid, one in objects_in(routine).items()}
    found = {
        oid: catalog.routines.stored(oid)
        or catalog.relations_by_id.get(oid)
        or catalog.type_by_id(oid)
        or catalog.objects.get(oid)
        or catalog.schema_by_id(oid)
        or parts.get(oid)
        for oid in oids
    }
    return {oid: one for oid, one in found.items() if can_be_member(one)}


def members_of(catalog: CatalogSnapshot, extension: Extension) -> list[Member]:
    """All stored members of an extension."""
    found = list(objects_by_oid(catalog, extension.members).values())
    if not extension.from_files:
        found += catalog.descriptors_referring([extension.name], _named_extension)
    return found


def _named_extension(found: Descriptor) -> list[str]:
    return [found.extension] if isinstance(found, View | Domain) and found.extension else []


def owning_extension(catalog: CatalogSnapshot, member: Member) -> Extension | None:
    """The extension of which an object is a member."""
    if isinstance(member, View | Domain) and member.extension:
        return catalog.extensions.named(member.extension)
    oid = oid_of(member)
    return next((extension for extension in catalog.extensions if oid in extension.members), None)


def is_temporary(catalog: CatalogSnapshot, member: Member) -> bool:
    """Whether an object is temporary."""
    if isinstance(member, Cast):
        return False
    schema = member if isinstance(member, Schema) else catalog.schema_by_id(member.schema_id)
    return schema is not None and bool(schema.temporary_session)


def marked(descriptor: Descriptor | None, built_in: Extension) -> Descriptor | None:
    """Mark an object that a built-in extension's script created as its member."""
    return replace(descriptor, extension=built_in.name) if isinstance(descriptor, View | Domain) else descriptor


def references_any(extension: Extension, oids: set[int]) -> bool:
    """Whether an extension has one of these objects as a member, or has initial privileges on it."""
    return not (oids.isdisjoint(extension.members) and oids.isdisjoint(map(attrgetter("oid"), extension.privileges)))


def without(extension: Extension, oids: set[int]) -> Extension:
    """A copy of the extension without any references to these objects."""
    return replace(
        extension,
        members=tuple(oid for oid in extension.members if oid not in oids),
        dumped=tuple(item for item in extension.dumped if item[0] not in oids),
        privileges=tuple(one for one in extension.privileges if one.oid not in oids),
    )


def with_member(extension: Extension, member: Member) -> Extension:
    """Add an existing object to the extension. Its current privileges become its initial privileges."""
    return _with_grants(replace(extension, members=(*extension.members, oid_of(member))), None, member)


def after_step(
    catalog: CatalogSnapshot, extension: Extension, old: Descriptor | None, new: Descriptor | None
) -> Extension:
    """Update the extension after its script has created or changed an object."""
    known = objects_in(old)
    if created := [oid for oid, one in objects_in(new).items() if oid not in known and not _is_internal(catalog, one)]:
        return replace(extension, members=(*extension.members, *created))
    if isinstance(old, _Granted) and isinstance(new, _Granted) and old.owner == new.owner:
        return _with_grants(extension, old, new)
    return extension


def _is_internal(catalog: CatalogSnapshot, member: Member) -> bool:
    """Whether a table was created implicitly by the system, as for the first large object."""
    return isinstance(member, Table) and catalog.qualified_name(member)[0] in SYSTEM_SCHEMAS


def _with_grants(extension: Extension, old: Member | None, new: Member) -> Extension:
    before, after, oid = _access_lists(old), _access_lists(new), oid_of(new)
    changed = {column for column in before | after if before.get(column) != after.get(column)}
    if not changed:
        return extension
    unchanged = (one for one in extension.privileges if one.oid != oid or one.column not in changed)
    recorded = (InitialPrivileges(oid, column, acl) for column, acl in after.items() if column in changed)
    return replace(extension, privileges=(*unchanged, *recorded))


def _access_lists(member: Member | None) -> dict[int, tuple[Grant, ...]]:
    """An object's ACLs by column number, where 0 is the object itself."""
    own = {0: member.acl} if isinstance(member, _Granted) and member.acl is not None else {}
    return own | member.column_acls if isinstance(member, Table | View) else own
