"""Implements CREATE, ALTER and DROP DATABASE.

Source: PostgreSQL 15, src/backend/commands/dbcommands.c.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import POSTGRES_DATABASE, Database
from shardforge.sql.catalog.sharing.semantics import storable_revision
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import database_locales
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.database_copies import copy_database
from shardforge.sql.ddl.names import checked_name, database_named
from shardforge.sql.ddl.replication.dependents import check_no_slots
from shardforge.sql.ddl.session_defaults import settings_from
from shardforge.sql.parse.options import constant_text, options_by_name

_FIXED_OPTIONS: Final = {
    "encoding": ("utf8", "utf-8", "unicode", "default"),
    "tablespace": ("pg_default", "default"),
    "strategy": ("wal_log", "file_copy", "default"),
}

_FLAGS: Final = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


def _text(arg: Node | None) -> str:
    return constant_text(arg) if arg and arg.keys() & {"String", "Boolean", "Integer"} else "default"


def _flag(option: str, arg: Node | None) -> bool:
    text = _text(arg).lower()
    if text not in _FLAGS:
        raise QueryError(f"{option} requires a Boolean value", "42601")
    return _FLAGS[text]


def _connection_limit(arg: Node | None) -> int:
    if arg is None:
        return -1
    if "Integer" not in arg:
        raise QueryError("connection_limit requires an integer value", "42601")
    limit = int(_text(arg))
    if limit < -1:
        raise QueryError(f"invalid connection limit: {limit}", "22023")
    return limit


async def _template(ddl: Ddl, name: str) -> Database:
    """Resolve the template and lock it against DROP and RENAME. Raises: 3D000, 42501, OutdatedError."""
    found = ddl.catalog.database_named(name)
    if found is None:
        raise QueryError(f'template database "{name}" does not exist', "3D000")
    if not found.template and ddl.ctx.access is not None and not ddl.ctx.access.owns(found):
        raise QueryError(f'permission denied to copy database "{name}"', "42501")
    if await ddl.hold(found, TableLockMode.ACCESS_SHARE) != found:
        raise OutdatedError
    return found


async def create_database(ddl: Ddl, node: Node) -> str:
    """Execute CREATE DATABASE, copying the template. Raises: 0A000 for an encoding other than UTF-8."""
    ddl.forbid_in_block("CREATE DATABASE")
    name = checked_name(node["dbname"])
    owner, source, limit = ddl.owner, "template1", -1
    flags = {}
    locale: dict[str, str] = {}
    for option, arg in options_by_name(node.get("options", [])).items():
        if option == "owner":
            owner = ddl.role({"rolename": _text(arg)}).id
        elif option == "template":
            source = source if arg is None else _text(arg)
        elif option in ("allow_connections", "is_template"):
            flags[option] = _flag(option, arg)
        elif option == "connection_limit":
            limit = _connection_limit(arg)
        elif option in database_locales.OPTIONS:
            locale |= {} if arg is None else {option: _text(arg)}
        elif option not in _FIXED_OPTIONS:
            raise QueryError(f'option "{option}" not recognized', "42601")
        elif _text(arg).lower() not in _FIXED_OPTIONS[option]:
            raise unsupported(f"{option} {_text(arg)} of a database")
    if ddl.catalog.database_named(name) is not None:
        raise QueryError(f'database "{name}" already exists', "42P04")
    template = await _template(ddl, source)
    database = Database(
        await ddl.new_oid(),
        name,
        owner,
        template=flags.get("is_template", False),
        closed=not flags.get("allow_connections", True),
        settings=settings_from(template),
        connection_limit=limit,
        revision=storable_revision(ddl.store.coordinator.cluster_version),
        version_changes=template.version_changes,
    )
    database = database_locales.with_locale(ddl, database, template, locale)
    await ddl.put(database)
    await copy_database(ddl, template, database)
    return "CREATE DATABASE"


async def alter_database(ddl: Ddl, node: Node) -> str:
    """ALTER DATABASE with IS_TEMPLATE, ALLOW_CONNECTIONS and CONNECTION LIMIT."""
    database = database_named(ddl, node["dbname"])
    for option, arg in options_by_name(node.get("options", [])).items():
        if option == "is_template":
            database = replace(database, template=_flag(option, arg))
        elif option == "allow_connections":
            if database.id == ddl.database_id and not _flag(option, arg):
                raise QueryError("cannot disallow connections for current database", "22023")
            database = replace(database, closed=not _flag(option, arg))
        elif option == "connection_limit":
            database = replace(database, connection_limit=_connection_limit(arg))
        elif option != "tablespace":
            raise QueryError(f'option "{option}" not recognized', "42601")
        elif _text(arg).lower() not in _FIXED_OPTIONS[option]:
            raise unsupported(f"{option} {_text(arg)} of a database")
    await ddl.put(database)
    return "ALTER DATABASE"


async def refresh_collation_version(ddl: Ddl, node: Node) -> str:
    """ALTER DATABASE ... REFRESH COLLATION VERSION. A no-op, because versions are recorded per index."""
    database = database_named(ddl, node["dbname"])
    ddl.require_owner(database)
    ddl.notice("version has not changed")
    return "ALTER DATABASE"


async def drop_database(ddl: Ddl, node: Node) -> str:
    """Drop a database and all its contents. FORCE terminates its sessions first."""
    ddl.forbid_in_block("DROP DATABASE")
    name = node["dbname"]
    database = ddl.catalog.database_named(name)
    if database is None:
        ddl.skip_missing(f'database "{name}" does not exist', "3D000", missing_ok=bool(node.get("missing_ok")))
        return "DROP DATABASE"
    if database.id == ddl.database_id:
        raise QueryError("cannot drop the currently open database", "55006")
    if database.template:
        raise QueryError("cannot drop a template database", "42809")
    if database.id == POSTGRES_DATABASE:
        raise unsupported('dropping database "postgres"')
    force = bool(options_by_name(node.get("options", []), ("force",)))
    check_no_slots(ddl.store.current(name).objects)
    await _lock_out_sessions(ddl, database, force=force)
    await ddl.store.catch_up()  # the last sessions may have created temporary tables
    catalog = ddl.store.current(name)
    for table in catalog.tables():
        await ddl.mark_dropped(table)
    changes = [ddl.change(database, gone=True)]
    changes += ddl.store.contents(name)
    with ddl.permitted():  # the database's owner may drop its contents regardless of who owns them
        await ddl.apply(changes)
    return "DROP DATABASE"


async def rename_database(ddl: Ddl, old: str, new: str) -> None:
    """ALTER DATABASE RENAME TO."""
    database = database_named(ddl, old)
    if database.id == ddl.database_id:
        raise QueryError("current database cannot be renamed", "0A000")
    await _lock_out_sessions(ddl, database)
    if ddl.catalog.database_named(new) is not None:
        raise QueryError(f'database "{new}" already exists', "42P04")
    await ddl.put(replace(database, name=new))


async def _lock_out_sessions(ddl: Ddl, database: Database, *, force: bool = False) -> None:
    """Block logins until the transaction ends. Raises: 42501; 55006 if sessions remain; OutdatedError."""
    ddl.require_owner(database)
    if await ddl.hold(database, TableLockMode.ACCESS_EXCLUSIVE) != database:
        raise OutdatedError
    if force:
        await ddl.ctx.end_sessions(database.name)
    users = await ddl.ctx.sessions_left(database.name)
    if users:
        plural = "is 1 other session" if users == 1 else f"are {users} other sessions"
        raise QueryError(
            f'database "{database.name}" is being accessed by other users',
            "55006",
            detail=f"There {plural} using the database.",
        )
