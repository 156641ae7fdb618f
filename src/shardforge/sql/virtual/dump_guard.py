"""Makes pg_dump and pg_dumpall fail if their dump would silently lose or widen a privilege.

A database reports one PostgreSQL version to clients, but can use features of later versions, such as the MAINTAIN
privilege. The reported version's catalog cannot express those features, so a dump would omit them.

Each check is called by the row generator of a catalog table that the dump program always reads: pg_default_acl for
pg_dump, and pg_auth_members for pg_dumpall. Other clients are not affected.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.grants import MAINTAIN, MAINTAIN_SINCE, AccessList
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.roles import NEWER_ROLES, OPTIONS_SINCE, inherits, may_set
from shardforge.sql.catalog.snapshot import CatalogSnapshot

_NOT_VALID_SINCE: Final = 18

_Features = Iterator[tuple[int, str]]
"""Yields (oldest version whose dump preserves a feature, description of the feature)."""


def check_dump_of_roles(ctx: VirtualContext) -> None:
    """Fail if the client is a dump program and a role uses a feature that its dump would lose. Raises: 0A000."""
    _check(ctx, _role_features(ctx.snapshot))


def check_dump_of_database(ctx: VirtualContext) -> None:
    """Fail if the client is a dump program and the database uses a feature that its dump would lose. Raises: 0A000."""
    _check(ctx, _database_features(ctx.snapshot))


def _check(ctx: VirtualContext, features: _Features) -> None:
    # The dump programs are recognized by their empty search_path, whatever their application_name. They set it with
    # set_config. A client that runs SET search_path = '' gets the value '""' instead.
    if ctx.settings.get("search_path") != "":
        return
    database = ctx.snapshot.database
    needed, what = max(features, default=(0, ""))
    if needed > database.postgresql_version:
        raise QueryError(
            f"a dump of PostgreSQL {database.postgresql_version} cannot keep {what}",
            "0A000",
            hint=f'Set shardforge.postgresql_version = {needed} for database "{database.name}", and use tools of that'
            " version. Or use `shardforge backup`.",
        )


def _role_features(catalog: CatalogSnapshot) -> _Features:
    for role in each(list(catalog.roles())):
        if role.needs_admin_option:
            yield OPTIONS_SINCE, f'the limits on CREATEROLE of role "{role.name}"'
        for group in filter(None, map(catalog.role_by_id, role.member_of)):
            membership = f'the membership of "{role.name}" in "{group.name}"'
            if group.id in NEWER_ROLES:
                yield NEWER_ROLES[group.id][1], membership
            if inherits(role, group.id) != role.inherit or not may_set(role, group.id):
                yield OPTIONS_SINCE, f"the options of {membership}"


def _database_features(catalog: CatalogSnapshot) -> _Features:
    if any(_has_maintain(entry.acl) for entry in catalog.database.default_acls):
        yield MAINTAIN_SINCE, "MAINTAIN in default privileges"
    for found in each(list(catalog.relations())):
        if not isinstance(found, Table | View) or found.temporary_session:
            continue
        if _has_maintain(found.acl):
            yield MAINTAIN_SINCE, f'MAINTAIN on "{found.name}"'
        for column in found.columns:
            constraint = column.not_null_constraint
            if column.not_null and not column.dropped and constraint is not None and not constraint.validated:
                yield _NOT_VALID_SINCE, f'NOT NULL that is NOT VALID on column "{column.name}" of "{found.name}"'


def _has_maintain(acl: AccessList) -> bool:
    return any(MAINTAIN in grant.rights for grant in acl or ())
