"""Checks privileges against an object's access list, its owner, and the roles that may read or write all data.

`access_of` returns a role's `Access`, which performs the checks. It returns None for a superuser, who needs none. A
statement's requirements are a tuple of `Need`s, which `Access.check` tests.

Privileges (`rights` in the code) are PostgreSQL's letters: r SELECT, w UPDATE, a INSERT, d DELETE, D TRUNCATE, x
REFERENCES, t TRIGGER, X EXECUTE, U USAGE, C CREATE, T TEMPORARY, c CONNECT, m MAINTAIN.

Source: PostgreSQL 15, src/backend/utils/adt/acl.c, catalog/aclchk.c.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import (
    CompositeType,
    Database,
    Domain,
    Enum,
    RangeType,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.grants import DEFAULTS, MAINTAIN, MAINTAIN_SINCE, AccessList, Grant, as_shown, spelled_out
from shardforge.sql.catalog.kinds import BY_STRUCT, kind_name
from shardforge.sql.catalog.named_objects import (
    NamedObject,
)
from shardforge.sql.catalog.roles import MAINTAIN_ALL, MONITOR, READ_ALL_DATA, WRITE_ALL_DATA, memberships
from shardforge.sql.catalog.routines import extension_function
from shardforge.sql.types.values import Array

if TYPE_CHECKING:
    from shardforge.sql.catalog.snapshot import CatalogSnapshot

Securable = Table | View | Sequence | Routine | Schema | Database | Enum | Domain | RangeType | CompositeType
Owned = Securable | NamedObject
"""An object that has an owner, other than an extension."""

ORDER: Final = "arwdDxtXUCTcsAm"
"""The order of the letters in an access list."""
_KINDS_OF_DEFAULTS: Final = {"r": "r", "S": "s", "f": "f", "n": "n", "d": "d", "T": "T"}
OWNER_RIGHTS: Final = {kind: DEFAULTS[other][1] for kind, other in _KINDS_OF_DEFAULTS.items()}
"""The owner's default privileges for each kind of object. The kinds are those of pg_default_acl."""
PUBLIC_RIGHTS: Final = {kind: DEFAULTS[other][0] for kind, other in _KINDS_OF_DEFAULTS.items()}
COLUMN_RIGHTS: Final = "arwx"
OPEN_SCHEMAS: Final = ("public", "pg_catalog", "information_schema")
"""The schemas of a new database, which all roles may use."""
_PASSED_CACHE_MAX: Final = 1000


def kind_of(found: Securable) -> str:
    """The letter of an object's kind."""
    return BY_STRUCT[type(found)].privileges


def all_rights(kind: str) -> str:
    """Every right that can be granted on a kind of object."""
    return OWNER_RIGHTS[kind] + MAINTAIN * (kind == "r")


def sorted_rights(letters: Iterable[str]) -> str:
    """Deduplicate privilege letters and sort them in PostgreSQL's order."""
    return "".join(sorted(set(letters), key=ORDER.index))


def defaults(kind: str, owner: int) -> tuple[Grant, ...]:
    """The default access list, for an object on which nothing was granted or revoked."""
    public = PUBLIC_RIGHTS[kind]
    everybody = (Grant(0, sorted_rights(public), owner),) if public else ()
    return (*everybody, Grant(owner, sorted_rights(OWNER_RIGHTS[kind]), owner))


def grants_of(found: Securable) -> tuple[Grant, ...]:
    """An object's access list."""
    if found.acl is not None:
        return found.acl
    if isinstance(found, Schema) and found.name in OPEN_SCHEMAS:
        return (Grant(found.owner, "UC", found.owner), Grant(0, "U", found.owner))
    return defaults(kind_of(found), found.owner)


def _granted_rights(grants: Iterable[Grant], roles: Set[int]) -> set[str]:
    return {letter for grant in grants if not grant.grantee or grant.grantee in roles for letter in grant.rights}


def rights_of(found: Securable, roles: Set[int]) -> set[str]:
    """The combined rights of these roles on an object."""
    rights = _granted_rights(grants_of(found), roles)
    if READ_ALL_DATA in roles or WRITE_ALL_DATA in roles:
        if isinstance(found, Schema):
            rights.add("U")
        elif isinstance(found, (Table, View, Sequence)):
            rights |= set("r" if READ_ALL_DATA in roles else "") | set("awd" if WRITE_ALL_DATA in roles else "")
    return rights


def may_maintain(catalog: CatalogSnapshot, found: Securable, roles: Set[int]) -> bool:
    """Whether these roles have MAINTAIN on a relation. Before PostgreSQL 17 the owner always has it."""
    version = catalog.database.postgresql_version
    if MAINTAIN_ALL in roles or (version < MAINTAIN_SINCE and found.owner in roles):
        return True
    return MAINTAIN in _granted_rights(spelled_out(grants_of(found), version), roles)


def column_rights(found: Table | View, attnum: int, roles: Set[int]) -> set[str]:
    """The rights granted to these roles on one column."""
    return _granted_rights(found.column_acls.get(attnum, ()), roles)


def options_of(found: Securable, roles: Set[int], grants: Iterable[Grant] | None = None) -> set[str]:
    """The rights on an object that these roles may grant to others."""
    if found.owner in roles:
        return set(all_rights(kind_of(found)))
    listed = grants_of(found) if grants is None else grants
    return {letter for grant in listed if grant.grantee in roles for letter in grant.options}


def _name(catalog: CatalogSnapshot, oid: int) -> str:
    role = catalog.role_by_id(oid)
    name = str(oid) if role is None else role.name
    return name if re.fullmatch(r"\w+", name) else '"' + name.replace('"', '""') + '"'


def item_text(catalog: CatalogSnapshot, grant: Grant) -> str:
    """An aclitem: `grantee=rights/grantor`."""
    rights = "".join(letter + "*" * (letter in grant.options) for letter in grant.rights)
    return f"{_name(catalog, grant.grantee) if grant.grantee else ''}={rights}/{_name(catalog, grant.grantor)}"


def list_text(catalog: CatalogSnapshot, grants: AccessList) -> Array | None:
    """An access list as the system catalogs show it, or None if the defaults apply."""
    if grants is None:
        return None
    return Array(tuple(item_text(catalog, grant) for grant in as_shown(grants, catalog.database.postgresql_version)))


# ---- checks ----------------------------------------------------------------------------------------


class Need(NamedTuple):
    """A right that a statement needs."""

    kind: str
    """'r' relation, 'f' routine, 'n' schema, 'c' public system catalog, 's' superuser-only system catalog."""
    oid: int
    right: str
    columns: frozenset[int] = frozenset()
    """The columns on which the right is needed, if it was not granted on the whole relation."""
    role: int = 0
    """The role that needs the right: the owner of the enclosing view, or 0 for the current user."""


def denied(found: Securable, name: str = "") -> QueryError:
    """The 42501 error for a missing privilege."""
    word = "aggregate" if isinstance(found, Routine) and found.kind == "a" else kind_name(found)
    return QueryError(f"permission denied for {word} {name or found.name}", "42501")


@dataclass(slots=True, eq=False)
class Access:
    """The privileges of a non-superuser role under one catalog snapshot."""

    catalog: CatalogSnapshot
    role: Role
    roles: frozenset[int]
    """The roles whose rights this role has."""
    path: tuple[str, ...] = ()
    """The search_path, used to qualify object names in messages."""
    present: Access | None = None
    """The role's current privileges. Set only for a read at a past timestamp, which uses an older `catalog`.

    A check must then pass with both the old and the current privileges.
    """
    _met: dict[int, tuple[Need, ...]] = field(default_factory=dict)
    """The tuples of needs that have passed `check`, by id(). Holding a tuple keeps its id from being reused."""

    def check(self, needs: tuple[Need, ...]) -> None:
        """Raises: 42501 for the first right that is missing."""
        if not needs or id(needs) in self._met:
            return
        for need in needs:
            self._check(need)
        if self.present is not None:
            self.present.check(needs)
        if len(self._met) >= _PASSED_CACHE_MAX:
            self._met.clear()
        self._met[id(needs)] = needs

    def _check(self, need: Need) -> None:
        if need.kind == "c":
            return
        if need.role:
            other = access_of(self.catalog, self.catalog.role_by_id(need.role))
            if other is not None:
                other._check(need._replace(role=0))
            return
        found = self._object(need)
        if found is None:
            return  # the object was dropped; the statement reports that error itself
        if need.right in rights_of(found, self.roles):
            return
        if isinstance(found, (Table, View)) and self._has_columns(found, need):
            return
        raise denied(found)

    def _object(self, need: Need) -> Securable | None:
        if need.kind == "r":
            relation = self.catalog.relation_by_id(need.oid)
            return relation if isinstance(relation, (Table, View, Sequence)) else None
        if need.kind == "f":
            known = self.catalog.routines.get(need.oid)
            return extension_function(self.catalog.extensions, need.oid) if known is None else known.routine
        if need.kind == "n":
            return self.catalog.schema_by_id(need.oid)
        named = next(table for table in self.catalog.virtual.values() if table.id == need.oid)
        raise QueryError(f"permission denied for {'view' if named.kind == 'v' else 'table'} {named.name}", "42501")

    def _has_columns(self, found: Table | View, need: Need) -> bool:
        if not found.column_acls or need.right not in COLUMN_RIGHTS:
            return False
        # Older releases did not remove the privileges of dropped columns.
        live = found.column_acls.keys() - {column.id for column in found.columns if column.dropped}
        granted = {attnum for attnum in live if need.right in column_rights(found, attnum, self.roles)}
        return need.columns <= granted if need.columns else bool(granted)

    def has(self, found: Securable, rights: str) -> bool:
        """Whether the role has one of these rights on the whole object."""
        present = self.present
        if present is not None and isinstance(found, (Table, View, Sequence)):
            now = present._object(Need("r", found.id, ""))
            if now is not None and not present.has(now, rights):
                return False
        return not rights_of(found, self.roles).isdisjoint(rights)

    def require(self, found: Securable, right: str) -> None:
        """Raises: 42501 unless the role has one of these rights on the whole object."""
        if not self.has(found, right):
            raise denied(found, self._display_name(found) if isinstance(found, UserType) else "")

    def maintains(self, found: Securable) -> bool:
        """Whether the role may VACUUM, ANALYZE, REINDEX, CLUSTER, REFRESH and LOCK a relation."""
        return may_maintain(self.catalog, found, self.roles)

    def require_maintain(self, found: Securable, index: str = "") -> None:
        """Raises: 42501 unless the role has MAINTAIN on the relation. The message names `index`, if given."""
        if not self.maintains(found):
            has_maintain = self.catalog.database.postgresql_version >= MAINTAIN_SINCE
            what = f"index {index}" if index else f"{kind_name(found)} {found.name}"
            raise QueryError(f"permission denied for {what}" if has_maintain else f"must be owner of {what}", "42501")

    def owns(self, found: Owned) -> bool:
        """Whether the role is the object's owner, or has its rights."""
        return found.owner in self.roles

    def require_owner(self, found: Owned) -> None:
        """Raises: 42501 unless the role has the privileges of the object's owner."""
        if not self.owns(found):
            raise QueryError(f"must be owner of {kind_name(found)} {self._display_name(found)}", "42501")

    def _display_name(self, found: Owned) -> str:
        """An object's name for messages. Functions and types outside the search path are schema-qualified."""
        schema = self.catalog.schema_by_id(found.schema_id) if isinstance(found, Routine | UserType) else None
        return found.name if schema is None or schema.name in self.path else f"{schema.name}.{found.name}"


def access_of(catalog: CatalogSnapshot, role: Role | None) -> Access | None:
    """The `Access` of a role, or None for a superuser, who is unrestricted."""
    if role is None:
        role = Role(0, "", login=False, checked=True)  # a dropped role has no privileges
    return None if role.superuser else Access(catalog, role, memberships(catalog, role, inherited=True))


def intersect_access(catalog: CatalogSnapshot, then: Access | None, now: Access | None) -> Access | None:
    """The privileges that a role had in the older `catalog` and still has now."""
    if now is None:
        return then
    if then is None:
        return Access(catalog, now.role, now.roles, present=now)
    return Access(catalog, now.role, then.roles & now.roles, then.path, now)


# ---- built-in functions --------------------------------------------------------------------------

# Source: PostgreSQL 15, src/backend/catalog/system_functions.sql.
_FOR_SUPERUSERS: Final = frozenset(
    {
        *("lo_export", "lo_import", "pg_backup_start", "pg_backup_stop", "pg_config", "pg_create_restore_point"),
        *("pg_current_logfile", "pg_hba_file_rules", "pg_ident_file_mappings", "pg_log_backend_memory_contexts"),
        *("pg_ls_dir", "pg_promote", "pg_read_binary_file", "pg_read_file", "pg_reload_conf", "pg_rotate_logfile"),
        *("pg_show_all_file_settings", "pg_show_replication_origin_status", "pg_stat_file", "pg_stat_have_stats"),
        *("pg_stat_statements_reset", "pg_switch_wal", "pg_wal_replay_pause", "pg_wal_replay_resume"),
    }
)
_FAMILIES_FOR_SUPERUSERS: Final = ("pg_replication_origin_", "pg_stat_reset")
_FAMILY_FOR_MONITORS: Final = "pg_ls_"


def may_call(name: str, roles: Container[int]) -> bool:
    """Whether a non-superuser with the privileges of `roles` may call a built-in function."""
    if name in _FOR_SUPERUSERS or name.startswith(_FAMILIES_FOR_SUPERUSERS):
        return False
    return not name.startswith(_FAMILY_FOR_MONITORS) or MONITOR in roles


def check_call(name: str, access: Access | None) -> None:
    """Raises: 42501 unless the user may call a built-in function."""
    if access is not None and not may_call(name, access.roles):
        raise QueryError(f"permission denied for function {name}", "42501")
