"""Implements GRANT and REVOKE of privileges on objects and columns.

`grant` resolves and locks each target, computes its new access control list (ACL) with `acl`, and stores its
descriptor. Privileges are written as PostgreSQL's ACL letters, such as `r` for SELECT, and role id 0 means PUBLIC.

Superusers and owners grant on behalf of the owner. Other roles can grant only what they hold WITH GRANT OPTION.

Source: PostgreSQL 15, src/backend/catalog/aclchk.c (ExecuteGrantStmt, restrict_and_check_grant).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final, cast

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.query.from_items import TABLE_OID
from shardforge.sql.bind.rights import FOR_SUPERUSERS
from shardforge.sql.catalog.descriptors import Domain, Routine, Sequence, Table, UserType, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import MAINTAIN_SINCE, PRIVILEGES, Grant, as_stored, spelled_out
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.privileges import (
    COLUMN_RIGHTS,
    OWNER_RIGHTS,
    Securable,
    all_rights,
    denied,
    grants_of,
    kind_of,
    options_of,
    rights_of,
)
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.routines import extension_function, functions_of, with_functions
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import database_named, find_existing, require_schema_usage, sql_words, strings
from shardforge.sql.ddl.privileges.acl import Change, changed
from shardforge.sql.ddl.routines.functions import altered_routine, builtin_functions
from shardforge.sql.ddl.tables.table_builder import SYSTEM_COLUMNS
from shardforge.sql.ddl.usertypes.common import type_oid, user_type_named
from shardforge.versions import ClusterVersion

_LETTERS: Final = {word.lower(): letter for letter, word in PRIVILEGES.items()} | {"temp": "T"}
KINDS: Final = {
    "OBJECT_TABLE": "r",
    "OBJECT_SEQUENCE": "S",
    "OBJECT_FUNCTION": "f",
    "OBJECT_PROCEDURE": "f",
    "OBJECT_ROUTINE": "f",
    "OBJECT_SCHEMA": "n",
    "OBJECT_DATABASE": "d",
    "OBJECT_TYPE": "T",
    "OBJECT_DOMAIN": "T",
}
_PUBLIC_BUILTIN_RIGHTS: Final = {"OBJECT_TABLE": "r", "OBJECT_FUNCTION": "X", "OBJECT_ROUTINE": "X"}
"""The privilege that PUBLIC has on the built-in objects of each kind."""
_KIND_NAMES: Final = {"r": "relation", "S": "sequence", "f": "function", "n": "schema", "d": "database", "T": "type"}


async def grant(ddl: Ddl, node: Node) -> str:
    """GRANT and REVOKE."""
    tag = "GRANT" if node.get("is_grant") else "REVOKE"
    kind = KINDS.get(node["objtype"])
    if node["objtype"] == "OBJECT_LARGEOBJECT":
        from shardforge.sql.ddl.privileges.large_objects import (
            grant_on_large_objects,  # circular: it uses this module to parse grantees
        )

        await grant_on_large_objects(ddl, node)
        return tag
    if kind is None:
        return _grant_on_other_kind(node, tag)
    if "grantor" in node and ddl.role(node["grantor"]).name != ddl.ctx.user:
        raise QueryError("grantor must be current user", "0A000")
    object_rights, columns = rights_named(node, kind)
    change = change_of(ddl, node)
    _refuse_for_catalogs(node, change, object_rights, columns)
    extension_functions: dict[int, set[int]] = {}
    keeps_select = object_rights == "r" and not (columns or change.option) and (change.adds or 0 not in change.grantees)
    for found in list(_targets(ddl, node, skip_public_catalogs=keeps_select)):
        if (extension := ddl.catalog.extensions.owner_of(found.id)) is not None:
            extension_functions.setdefault(extension.id, set()).add(found.id)
            continue
        current = await _locked(ddl, found)
        if (updated := _changed(ddl, current, change, object_rights, columns)) is not current:
            with ddl.permitted():
                await ddl.put(updated)
    for extension in [one for one in ddl.catalog.extensions if one.id in extension_functions]:
        await _change_functions(ddl, extension, extension_functions[extension.id], change, object_rights)
    return tag


def _refuse_for_catalogs(node: Node, change: Change, object_rights: str, columns: Mapping[str, str]) -> None:
    """Raise 0A000 for a REVOKE from PUBLIC on all catalog tables or built-in functions of a system schema."""
    if node.get("targtype") != "ACL_TARGET_ALL_IN_SCHEMA" or change.adds or change.option or 0 not in change.grantees:
        return
    right = _PUBLIC_BUILTIN_RIGHTS.get(node["objtype"])
    if right is None or not (right in object_rights if object_rights else not columns):
        return
    for name in strings(node["objects"]):
        if name in ("pg_catalog", "information_schema"):
            hint = "Every role may read the catalogs and call the built-in functions. Keep secrets in tables."
            raise unsupported(f'REVOKE from PUBLIC on the built-in objects of schema "{name}"', hint=hint)


async def _change_functions(ddl: Ddl, known: Extension, oids: set[int], change: Change, letters: str) -> None:
    """Change the ACLs of the given functions of a built-in extension."""
    if change.adds and not change.option and ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:
        return  # ACLs cannot be stored yet, so every role already has the privilege
    extension = await ddl.lock_type(known, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    functions = (one for one in functions_of(extension) if one.id in oids)
    updated = with_functions(extension, (_changed(ddl, one, change, letters, {}) for one in functions))
    if updated is not extension:
        with ddl.permitted():
            await ddl.put(updated)


def _grant_on_other_kind(node: Node, tag: str) -> str:
    """Accept GRANT ON LANGUAGE as a no-op, since every role may use languages. Other such kinds are unsupported."""
    if node["objtype"] == "OBJECT_LANGUAGE" and node.get("is_grant"):
        return tag
    raise unsupported(f"{tag} ON {sql_words(node['objtype']).replace('SERVER', 'FOREIGN SERVER')}")


def change_of(ddl: Ddl, node: Node) -> Change:
    """Parse the grantees and options of a GRANT or REVOKE. Raises: 42704, 0LP01."""
    grantees = [item["RoleSpec"] for item in node["grantees"]]
    roles = [0 if spec["roletype"] == "ROLESPEC_PUBLIC" else ddl.role(spec).id for spec in grantees]
    adds, option = bool(node.get("is_grant")), bool(node.get("grant_option"))
    if adds and option and 0 in roles:
        raise QueryError("grant options can only be granted to roles", "0LP01")
    return Change(roles, adds, option, node.get("behavior") == "DROP_CASCADE")


def all_privileges(ddl: Ddl, kind: str, change: Change, owner: int) -> str:
    """The letters of ALL PRIVILEGES. An owner's REVOKE includes MAINTAIN even in PostgreSQL versions without it."""
    as_owner = ddl.ctx.access is None or owner in ddl.ctx.access.roles
    has_maintain = ddl.catalog.database.postgresql_version >= MAINTAIN_SINCE
    return all_rights(kind) if has_maintain or (as_owner and not change.adds) else OWNER_RIGHTS[kind]


def rights_named(node: Node, kind: str) -> tuple[str, Mapping[str, str]]:
    """Return (letters for the whole object, letters by column). Both are empty for ALL PRIVILEGES. Raises: 0LP01."""
    object_rights, columns = "", dict[str, str]()
    for item in node.get("privileges", []):
        part = item["AccessPriv"]
        names = strings(part.get("cols", []))
        word = part.get("priv_name")
        letter = COLUMN_RIGHTS if word is None else _LETTERS.get(word, "")
        if not letter:
            raise QueryError(f'unrecognized privilege type "{word}"', "42601")
        if names and kind != "r":
            raise QueryError("column privileges are only valid for relations", "0LP01")
        if names and not set(letter) <= set(COLUMN_RIGHTS):
            raise QueryError(f"invalid privilege type {str(word).upper()} for column", "0LP01")
        if not names and letter not in all_rights(kind) and not (kind == "r" and letter == "U"):
            raise QueryError(f"invalid privilege type {str(word).upper()} for {_KIND_NAMES[kind]}", "0LP01")
        for name in names:
            columns[name] = columns.get(name, "") + letter
        object_rights += "" if names else letter
    return object_rights, columns


# ---- resolving the targets -----------------------------------------------------------------------


def _targets(ddl: Ddl, node: Node, *, skip_public_catalogs: bool) -> Iterable[Securable]:
    """Resolve the objects that the statement names. Raises the appropriate error for a missing one.

    Catalogs have no access lists. Those that PUBLIC reads can be skipped if the statement changes nobody's access.
    """
    kind = node["objtype"]
    if node.get("targtype") == "ACL_TARGET_ALL_IN_SCHEMA":
        for name in strings(node["objects"]):
            require_schema_usage(ddl, name)
            yield from _objects_in_schema(ddl, ddl.catalog.schema_for_lookup(name, ddl.search_path).id, kind)
        return
    for item in node["objects"]:
        if "RangeVar" in item:
            found = find_existing(ddl, item["RangeVar"])
            is_public = isinstance(found, VirtualTable) and found.name not in FOR_SUPERUSERS
            if not (is_public and skip_public_catalogs and kind == "OBJECT_TABLE"):
                yield _relation(found, kind)
        elif kind == "OBJECT_SCHEMA":
            yield ddl.catalog.schema_for_lookup(item["String"]["sval"], ddl.search_path)
        elif kind == "OBJECT_DATABASE":
            yield database_named(ddl, item["String"]["sval"])
        elif "ObjectWithArgs" in item:
            yield _routine(ddl, item["ObjectWithArgs"], kind)
        else:
            yield _type(ddl, strings(item["List"]["items"]), kind)


def _routine(ddl: Ddl, target: Node, kind: str) -> Routine:
    """Resolve a user's routine or a built-in extension's function. Raises: 42725; 0A000 for a core function."""
    try:
        return altered_routine(ddl, target, kind, "GRANT or REVOKE on")
    except QueryError as error:
        rows = builtin_functions(ddl, target) if error.sqlstate == "0A000" and kind != "OBJECT_PROCEDURE" else []
        if len(rows) > 1:
            hint = "Specify the argument list to select the function unambiguously."
            name = ".".join(strings(target["objname"]))
            raise QueryError(f'function name "{name}" is not unique', "42725", hint=hint) from None
        found = extension_function(ddl.catalog.extensions, rows[0].oid) if rows else None
        if found is None:
            raise
        return found


def _type(ddl: Ddl, names: list[str], kind: str) -> UserType:
    found = user_type_named(ddl, names)
    if type_oid(ddl, names) == found.id + 1:
        hint = "Set the privileges of the element type instead."
        raise QueryError("cannot set privileges of array types", "0LP01", hint=hint)
    if kind == "OBJECT_DOMAIN" and not isinstance(found, Domain):
        raise QueryError(f'"{found.name}" is not a domain', "42809")
    return found


def _relation(found: Relation, kind: str) -> Table | View | Sequence:
    if kind == "OBJECT_SEQUENCE" and not isinstance(found, Sequence):
        raise QueryError(f'"{found.name}" is not a sequence', "42809")
    if isinstance(found, (Table, View, Sequence)):
        return found
    if hasattr(found, "table"):
        raise QueryError(f'"{found.name}" is an index', "42809")
    raise unsupported(f'GRANT or REVOKE on the system catalog "{found.name}"')


def _objects_in_schema(ddl: Ddl, schema: int, kind: str) -> Iterable[Securable]:
    catalog = ddl.catalog
    if kind == "OBJECT_TABLE":
        return [r for r in catalog.relations_of_schema(schema) if isinstance(r, (Table, View))]
    if kind == "OBJECT_SEQUENCE":
        return [r for r in catalog.relations_of_schema(schema) if isinstance(r, Sequence)]
    shipped = (functions_of(one) for one in catalog.extensions if one.schema_id == schema)
    routines = chain(catalog.routines.of_schema(schema), *shipped)
    kinds = {"OBJECT_FUNCTION": "fa", "OBJECT_PROCEDURE": "p"}.get(kind, "fap")
    return [routine for routine in routines if routine.kind in kinds]


# ---- changing one object -------------------------------------------------------------------------


async def _locked(ddl: Ddl, found: Securable) -> Securable:
    """Lock an object against other DDL until the transaction ends, and return its latest descriptor."""
    mode = TableLockMode.SHARE_UPDATE_EXCLUSIVE
    if isinstance(found, (Table, View, Sequence)):
        return await ddl.lock(found, mode)
    if isinstance(found, UserType):
        return await ddl.lock_type(found, mode)
    return await ddl.hold(found, mode)


def _changed[Secured: Securable](
    ddl: Ddl, found: Secured, change: Change, object_rights: str, columns: Mapping[str, str]
) -> Secured:
    """Return the object with its new privileges, or the same instance if they are unchanged."""
    letters = object_rights or ("" if columns else all_privileges(ddl, kind_of(found), change, found.owner))
    if isinstance(found, Sequence) and set(letters) - set(OWNER_RIGHTS["S"]):
        ddl.ctx.notice(
            "WARNING", "01000", f'sequence "{found.name}" only supports USAGE, SELECT, and UPDATE privileges'
        )
        letters = "".join(letter for letter in letters if letter in OWNER_RIGHTS["S"])
    updated: Securable = found
    grantor = found.owner
    if letters:
        version = ddl.catalog.database.postgresql_version
        before = spelled_out(grants_of(found), version)
        grantor, allowed = _grantor(ddl, found, before, letters, change)
        acl = changed(before, change, allowed, grantor, found.owner)
        if acl != before:
            updated = replace(updated, acl=as_stored(acl, version))
    if isinstance(updated, (Table, View)):
        updated = _change_columns(ddl, updated, change, (letters, grantor), columns)
    elif columns:
        raise QueryError("column privileges are only valid for relations", "0LP01")
    if updated is not found and isinstance(updated, (Table, View, Sequence)):
        updated = replace(updated, version=updated.version + 1)
    return cast("Secured", updated)


def _change_columns(
    ddl: Ddl, found: Table | View, change: Change, table_change: tuple[str, int], columns: Mapping[str, str]
) -> Table | View:
    """Apply the change to a relation's column ACLs.

    `table_change` is the (privileges, grantor) of the table-level change. A table-level REVOKE also applies to every
    column.
    """
    by_name = {c.name: c.id for c in found.columns if not (c.dropped or c.hidden)}
    if isinstance(found, Table):
        by_name["tableoid"] = TABLE_OID
    wanted: dict[int, str] = {}
    if not change.adds:
        wanted = {attnum: "".join(c for c in table_change[0] if c in COLUMN_RIGHTS) for attnum in found.column_acls}
    for name, letters in columns.items():
        if name not in by_name and name in SYSTEM_COLUMNS and isinstance(found, Table):
            raise unsupported(f'a privilege on system column "{name}"')  # system columns are derived from other columns
        if name not in by_name:
            raise QueryError(f'column "{name}" of relation "{found.name}" does not exist', "42703")
        wanted[by_name[name]] = wanted.get(by_name[name], "") + letters
    acls = dict(found.column_acls)
    for attnum, letters in wanted.items():
        before = acls.get(attnum, ())
        if not letters:
            continue
        grantor, allowed = table_change[1], set(letters)
        if columns:
            grantor, allowed = _grantor(ddl, found, (*grants_of(found), *before), letters, change)
        acls[attnum] = changed(before, change, allowed, grantor, found.owner)
        if not acls[attnum]:
            del acls[attnum]
    return found if acls == found.column_acls else replace(found, column_acls=acls)


def _grantor(
    ddl: Ddl, found: Securable, grants: tuple[Grant, ...], letters: str, change: Change
) -> tuple[int, set[str]]:
    """Choose the grantor, and return it with the requested privileges that it may grant. Raises: 42501."""
    access = ddl.ctx.access
    if access is None or access.owns(found):
        return found.owner, set(letters)
    grantable = {role: options_of(found, {role}, grants) & set(letters) for role in sorted(access.roles)}
    grantor = max(grantable, key=lambda role: (len(grantable[role]), role == access.role.id))
    allowed = grantable[grantor]
    if not allowed and not rights_of(found, access.roles):
        raise denied(found)
    if allowed != set(letters):
        amount = "not all" if allowed else "no"
        verb = "were granted" if change.adds else "could be revoked"
        sqlstate = "01007" if change.adds else "01006"
        ddl.ctx.notice("WARNING", sqlstate, f'{amount} privileges {verb} for "{found.name}"')
    return grantor, allowed
