"""Checks the privileges needed to create, change and drop objects, and assigns new objects their initial ACL.

`Ddl.apply` calls `check` and `with_rights` for every descriptor change. Statements with their own rules (GRANT, DROP,
TRUNCATE, CREATE TRIGGER) first check the objects that they name, and then write under `Ddl.permitted`, which skips
`check`.

Source: PostgreSQL 15, src/backend/catalog/aclchk.c; the reference pages of the SQL commands.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Database, Role, Routine, Schema, Sequence, Table, UserType, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import as_stored, spelled_out
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.privileges import (
    Access,
    Securable,
    access_of,
    defaults,
    kind_of,
    rights_of,
)
from shardforge.sql.catalog.roles import OPTIONS_SINCE, may_become
from shardforge.sql.catalog.snapshot import PG_CATALOG, CatalogSnapshot
from shardforge.sql.ddl.privileges.acl import Change, changed, with_owner

if TYPE_CHECKING:
    from shardforge.sql.catalog.kinds import Descriptor


InSchema = Table | View | Sequence | Routine | UserType | NamedObject


def check(access: Access, old: Descriptor | None, new: Descriptor | None) -> None:
    """Raise 42501 unless the role may change `old` into `new`. `old` is None for CREATE, and `new` for DROP."""
    if isinstance(old or new, Role):
        return  # checked in `roles`
    if old is None:
        assert new is not None, "old and new cannot both be None"
        _check_created(access, new)
    elif new is None:
        check_dropped(access, old)
    elif not _only_referrers_changed(old, new):
        _check_changed(access, old, new)


def _check_created(access: Access, new: Descriptor) -> None:
    catalog, database = access.catalog, access.catalog.database
    if isinstance(new, Database):
        if not access.role.create_database:
            raise QueryError("permission denied to create database", "42501")
    elif isinstance(new, Schema):
        if new.database_id != database.id:
            return  # it belongs to a database being created
        if new.temporary_session:
            if "T" not in rights_of(database, access.roles):
                message = f'permission denied to create temporary tables in database "{database.name}"'
                raise QueryError(message, "42501")
            return
        access.require(database, "C")
    elif not isinstance(new, Role):
        check_create_in_schema(access, catalog, new.schema_id)
    if isinstance(new, Database | Schema) or (not isinstance(new, Role) and new.owner not in access.roles):
        check_can_set_role(access, new.owner)


def check_create_in_schema(access: Access, catalog: CatalogSnapshot, schema_id: int) -> None:
    """Raise 42501 unless the role may create objects in a schema."""
    schema = catalog.schema_by_id(schema_id)
    if schema is not None and not schema.temporary_session:
        access.require(schema, "C")


def check_can_set_role(access: Access, owner: int) -> None:
    """Raise 42501 unless the current role may SET ROLE to the intended owner."""
    role = access.catalog.role_by_id(owner)
    if role is None or not may_become(access.catalog, access.role, role):
        need = "able to SET ROLE" if access.catalog.database.postgresql_version >= OPTIONS_SINCE else "member of role"
        raise QueryError(f'must be {need} "{owner if role is None else role.name}"', "42501")


def check_new_owner(access: Access, owner: int, schema_id: int) -> None:
    """Raise 42501 unless the role may transfer an object to `owner`, who needs CREATE on the object's schema."""
    check_can_set_role(access, owner)
    owner_access = access_of(access.catalog, access.catalog.role_by_id(owner))
    if owner_access is not None:
        check_create_in_schema(owner_access, access.catalog, schema_id)


def check_dropped(access: Access, old: Descriptor) -> None:
    """Raises: 42501 unless the role may drop an object."""
    schema = access.catalog.schema_by_id(old.schema_id) if isinstance(old, InSchema) else None
    if schema is None or not access.owns(schema):
        require_owner(access, old)


def require_owner(access: Access, found: Descriptor) -> None:
    """Raise 42501 unless the role owns the object."""
    if isinstance(found, Extension):
        if found.owner not in access.roles:
            raise QueryError(f"must be owner of extension {found.name}", "42501")
    elif not isinstance(found, Role):
        access.require_owner(found)


def _only_referrers_changed(old: Descriptor, new: Descriptor) -> bool:
    """Whether only a table's list of referencing tables changed, which does not require ownership."""
    if not isinstance(old, Table) or not isinstance(new, Table):
        return False
    noted = replace(new, version=old.version, referenced_by=old.referenced_by)
    return noted == old


def _check_changed(access: Access, old: Descriptor, new: Descriptor) -> None:
    require_owner(access, old)
    if isinstance(new, Role) or isinstance(old, Role):
        return
    if new.owner != old.owner:
        check_new_owner(access, new.owner, new.schema_id if isinstance(new, InSchema) else 0)
    if isinstance(new, InSchema) and isinstance(old, InSchema):
        renamed = new.name != old.name and not isinstance(new, UserType)  # PostgreSQL exempts types
        # All roles search pg_catalog first, so no statement is exempt there: a new name could capture their queries.
        claims_name = new.schema_id == PG_CATALOG and not _names(new) <= _names(old)
        if renamed or claims_name or new.schema_id != old.schema_id:
            check_create_in_schema(access, access.catalog, new.schema_id)


def _names(holder: InSchema) -> set[str]:
    """The names that an object and its indexes occupy in their schema."""
    indexes = holder.indexes if isinstance(holder, Table) else ()
    return {holder.name, *(index.name for index in indexes)}


# ---- access lists --------------------------------------------------------------------------------


def with_rights(catalog: CatalogSnapshot, old: Descriptor | None, new: Descriptor) -> Descriptor:
    """Fill in a descriptor's ACL: from default privileges for a new object, or adjusted for a new owner."""
    if isinstance(new, Extension) and isinstance(old, Extension) and old.owner != new.owner:
        acls = {oid: with_owner(acl, old.owner, new.owner) for oid, acl in new.function_acls.items()}
        return replace(new, function_acls=acls)
    if isinstance(new, Role | Extension | NamedObject) or isinstance(old, Role | Extension | NamedObject):
        return new
    if old is None:
        return _with_default_acl(catalog, new) if new.acl is None and catalog.database.default_acls else new
    # The statement is storing its new object again, from a copy that was made before the ACL was filled in.
    if new.acl is None and old.acl is not None:
        new = replace(new, acl=old.acl)
    if old.owner == new.owner:
        return new
    updated, version = new, catalog.database.postgresql_version
    if new.acl is not None:
        updated = replace(new, acl=as_stored(with_owner(spelled_out(new.acl, version), old.owner, new.owner), version))
    if isinstance(updated, (Table, View)) and updated.column_acls:
        columns = {n: with_owner(acl, old.owner, new.owner) for n, acl in updated.column_acls.items()}
        updated = replace(updated, column_acls=columns)
    return updated


def _with_default_acl[Kind: Securable](catalog: CatalogSnapshot, new: Kind) -> Kind:
    kind = kind_of(new)
    schema = new.schema_id if isinstance(new, InSchema) else 0
    default_acl = defaults(kind, new.owner)
    version = catalog.database.postgresql_version
    acl = spelled_out(default_acl, version)
    for entry in sorted(catalog.database.default_acls, key=lambda e: e.schema != 0):
        if entry.role == new.owner and entry.kind == kind and entry.schema in (0, schema):
            if not entry.schema:
                acl = spelled_out(entry.acl, version)
                continue
            for grant in spelled_out(entry.acl, version):
                change = Change((grant.grantee,), adds=True)
                acl = changed(acl, change, grant.rights, grant.grantor, new.owner)
                if grant.options:
                    acl = changed(acl, change._replace(option=True), grant.options, grant.grantor, new.owner)
    acl = as_stored(acl, version)
    if set(acl) == set(default_acl):
        return new
    return replace(new, acl=tuple(sorted(acl, key=lambda g: (g.grantee, g.grantor))))
