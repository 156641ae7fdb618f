"""Implements CREATE EXTENSION and ALTER EXTENSION ... UPDATE, which run scripts in the session's transaction.

Source: PostgreSQL 15, section 38.17; `@extschema:name@` is from PostgreSQL 16.
"""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.collations import check_extension
from shardforge.sql.catalog.descriptors import SUPERUSER, Role, Schema
from shardforge.sql.catalog.extensions import PGAUDIT, Extension
from shardforge.sql.catalog.privileges import rights_of
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.schema_ddl import new_schema
from shardforge.sql.extensions import built_in, members
from shardforge.sql.extensions.built_in import PLPGSQL
from shardforge.sql.extensions.control import Control
from shardforge.sql.extensions.package import Package, Script, check_name
from shardforge.sql.parse.options import options_by_name
from shardforge.versions import ClusterVersion, too_early

_ECHO: Final = re.compile(r"^\\echo.*", re.MULTILINE)
_PLACEHOLDER: Final = re.compile(r"@extowner@|@extschema(?::([^@\n]++))?@|MODULE_PATHNAME")
_QUOTES: Final = "\"$'\\"
"""Characters rejected in substituted names, because they could break out of the quotes around a placeholder."""


class _Request(NamedTuple):
    """The options of a statement. With CASCADE, they also apply to the required extensions."""

    verb: str
    schema: str | None = None
    cascade: bool = False
    waiting: tuple[str, ...] = ()
    """The chain of extensions that require this one, used to detect cycles."""


def find_extension(ddl: Ddl, name: str) -> Extension:
    """Look up an installed extension. Raises: 42704, 0A000."""
    if name == PLPGSQL:
        raise unsupported("changing or dropping the extension plpgsql")
    found = ddl.catalog.extensions.named(name)
    if found is None:
        raise QueryError(f'extension "{name}" does not exist', "42704")
    return found


async def altered_extension(ddl: Ddl, name: str, mode: TableLockMode) -> Extension:
    """Look up an extension, check that the user owns it, and lock it. Raises: 42704, 42501."""
    found = find_extension(ddl, name)
    ddl.require_owner(found)
    return await ddl.lock_type(found, mode)


def is_installed(ddl: Ddl, name: str) -> bool:
    """Whether an extension is installed in the database."""
    return name == PLPGSQL or ddl.catalog.extensions.named(name) is not None


def _options(node: Node) -> dict[str, str]:
    given = options_by_name(node.get("options", []), ("schema", "new_version", "cascade"))
    return {name: value.get("String", {}).get("sval", "") for name, value in given.items()}


def _version(package: Package, requested_version: str | None) -> str:
    version = package.control.default_version if requested_version is None else requested_version
    if version is None:
        raise QueryError("version to install must be specified", "22023")
    check_name(version, of_version=True)
    return version


async def create_extension(ddl: Ddl, node: Node) -> str:
    """Execute CREATE EXTENSION. Raises: 42710 if it is installed, 0A000 if it is not available on this node."""
    name = node["extname"]
    if is_installed(ddl, name):
        ddl.skip_existing(f'extension "{name}" already exists', "42710", if_not_exists=bool(node.get("if_not_exists")))
    elif ddl.ctx.installing:
        raise QueryError("nested CREATE EXTENSION is not supported", "0A000")
    else:
        options = _options(node)
        request = _Request("create", options.get("schema"), "cascade" in options)
        await _create(ddl, name, options.get("new_version"), request)
    return "CREATE EXTENSION"


async def _create(ddl: Ddl, name: str, requested_version: str | None, request: _Request) -> None:
    check_extension(name, ddl.catalog.database)
    package, from_files = await ddl.ctx.extensions.package(name), name not in built_in.packages()
    version = _version(package, requested_version)
    scripts = package.installations().get(version)
    if scripts is None:
        message = f'extension "{name}" has no installation script nor update path for version "{version}"'
        raise QueryError(message, "22023")
    control = package.control_of(scripts[0][0])
    schema = await _schema(ddl, name, control, request)
    if from_files and schema.temporary_session:
        raise unsupported("an extension from files in a temporary schema")
    for row in pgdata.extension_types():
        if pgdata.extension_of(row.oid) == name and ddl.catalog.user_type(schema.name, row.typname):
            raise QueryError(f'type "{row.typname}" already exists', "42710")
    await _ensure_required(ddl, name, control, request)  # first, so that required extensions get lower oids
    if (own := pgdata.extensions().get(name)) is not None and own.since > ddl.store.coordinator.cluster_version:
        raise too_early(f'extension "{name}"', ClusterVersion(own.since))
    extension = Extension(await ddl.new_oid(), name, schema.id, version, ddl.owner, control.comment)
    if from_files:
        extension = replace(extension, from_files=True, relocatable=control.relocatable)
    for script in scripts:
        extension = await _run(ddl, extension, package, script, request)


async def update_extension(ddl: Ddl, node: Node) -> str:
    """Execute ALTER EXTENSION ... UPDATE. Raises: 22023 if there is no update path to the version."""
    if ddl.ctx.installing:
        raise QueryError("nested ALTER EXTENSION is not supported", "0A000")
    name = node["extname"]
    extension = None if name == PLPGSQL else await altered_extension(ddl, name, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    package = await ddl.ctx.extensions.package(name)
    old = built_in.PLPGSQL_VERSION if extension is None else extension.version
    new = _version(package, _options(node).get("new_version"))
    path = package.paths_from(old).get(new)
    if path is None:
        raise QueryError(f'extension "{name}" has no update path from version "{old}" to version "{new}"', "22023")
    if extension is None or new == old:
        ddl.notice(f'version "{old}" of extension "{name}" is already installed')
    else:
        for script in pairwise(path):
            extension = await _run(ddl, extension, package, script, _Request("update"))
    return "ALTER EXTENSION"


async def _schema(ddl: Ddl, name: str, control: Control, request: _Request) -> Schema:
    """Choose a new extension's schema.

    If the control file names a schema that does not exist, the schema is created but does not become a member.
    """
    named = None if request.schema is None else ddl.catalog.schema_for_lookup(request.schema, ddl.search_path)
    if control.schema is None:
        return named or ddl.catalog.creation_schema(ddl.search_path)
    if named is not None and named.name != control.schema and not request.cascade:
        raise QueryError(f'extension "{name}" must be installed in schema "{control.schema}"', "0A000")
    return ddl.catalog.schema_by_name(control.schema) or await new_schema(ddl, control.schema, ddl.owner)


async def _ensure_required(ddl: Ddl, name: str, control: Control, request: _Request) -> None:
    """Ensure that the required extensions are installed, and lock them against DROP. Raises: 42704, 42P19."""
    for required in control.requires:
        if not is_installed(ddl, required):
            if not request.cascade:
                hint = "Use CREATE EXTENSION ... CASCADE to install required extensions too."
                message = f'required extension "{required}" is not installed'
                raise QueryError(message, "42704", hint=hint if request.verb == "create" else "")
            if required in request.waiting:
                raise QueryError(f'cyclic dependency detected between extensions "{required}" and "{name}"', "42P19")
            ddl.notice(f'installing required extension "{required}"')
            await _create(ddl, required, None, request._replace(waiting=(*request.waiting, name)))
        if required != PLPGSQL:
            await ddl.lock_type(find_extension(ddl, required), TableLockMode.ACCESS_SHARE)


async def _run(ddl: Ddl, extension: Extension, package: Package, script: Script, request: _Request) -> Extension:
    """Run one script and return the extension's resulting descriptor."""
    name, control = extension.name, package.control_of(script[-1])
    await _ensure_required(ddl, name, control, request)
    role = _acting_role(ddl, extension, control, "create" if len(script) == 1 else "update")
    if extension.from_files:
        extension = replace(extension, requires=control.requires, no_relocate=control.no_relocate)
    await _put(ddl, replace(extension, version=script[-1]))
    schemas = {one: _schema_name(ddl, one) for one in (name, *control.requires)}
    text = _filled(await ddl.ctx.extensions.text_of(package, script), extension, control, schemas, ddl.ctx.user)
    path = [schema for one, schema in schemas.items() if one == name or schema != "pg_catalog"]
    await ddl.ctx.run_script(extension.id, package.file_of(script), text, [*path, "pg_temp"], role)
    extension = find_extension(ddl, name)
    known = members.objects_by_oid(ddl.catalog, (*extension.members, *(one.oid for one in extension.privileges)))
    if temporary := {oid for oid, one in known.items() if members.is_temporary(ddl.catalog, one)}:
        # Remove temporary objects from the members. Otherwise the end of the session would drop the extension with
        # them.
        await _put(ddl, members.without(extension, temporary))
    return find_extension(ddl, name)


async def _put(ddl: Ddl, extension: Extension) -> None:
    with ddl.permitted():
        await ddl.put(extension)


def _schema_name(ddl: Ddl, extension: str) -> str:
    if extension == PLPGSQL:
        return "pg_catalog"
    schema = ddl.catalog.schema_by_id(find_extension(ddl, extension).schema_id)
    assert schema is not None, "an extension's schema exists while the extension does"
    return schema.name


def _acting_role(ddl: Ddl, extension: Extension, control: Control, verb: str) -> Role | None:
    """The role to run a script as, or None for the current user. Raises: 42501.

    All built-in extensions except pgaudit are trusted, because none of them gives its owner any privileges.
    """
    access = ddl.ctx.access
    if access is None or not control.superuser or (not extension.from_files and verb == "update"):
        return None
    is_trusted = control.trusted or not (extension.from_files or extension.name == PGAUDIT)
    if is_trusted and "C" in rights_of(access.catalog.database, access.roles):
        return ddl.catalog.role_by_id(SUPERUSER) if extension.from_files else None
    need = "have CREATE privilege on current database" if is_trusted else "be superuser"
    message = f'permission denied to {verb} extension "{extension.name}"'
    raise QueryError(message, "42501", hint=f"Must {need} to {verb} this extension.")


def _filled(text: str, extension: Extension, control: Control, schemas: dict[str, str], owner: str) -> str:
    """Substitute a script's placeholders. This is a single pass, because a value may look like a placeholder."""

    def value(match: re.Match[str]) -> str:
        whose = match[1] or extension.name
        if match[0] == "MODULE_PATHNAME":
            return control.module_pathname or match[0]
        if match[0] == "@extowner@":
            name, what = owner, "extension owner"
        elif whose not in schemas or (whose == extension.name and control.relocatable and extension.from_files):
            return match[0]
        else:
            name, what = schemas[whose], f'extension "{whose}" schema'
        if extension.from_files and any(sign in name for sign in _QUOTES):
            raise QueryError(f'invalid character in {what}: must not contain any of "{_QUOTES}"', "22P02")
        return quote_identifier(name)

    return _PLACEHOLDER.sub(value, _ECHO.sub("", text))
