"""Implements ALTER ROLE ... SET and ALTER DATABASE ... SET, which store default settings for new sessions.

A database stores its settings by role oid, where 0 means all roles. One setting, `VERSION_SETTING`, selects the
PostgreSQL version that the database emulates. Changing it is refused if that would break a view.

Source: PostgreSQL 15, src/backend/catalog/pg_db_role_setting.c.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.query.from_clause import bind_view
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.catalog.sharing.semantics import storable_revision
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import database_named
from shardforge.sql.ddl.privileges.role_managers import check_manager
from shardforge.sql.ddl.privileges.roles import changeable
from shardforge.sql.ddl.set_clauses import is_locked, stored_setting
from shardforge.sql.pgdata.releases import VERSION_SETTING, only_for_databases
from shardforge.sql.stored.result_changes import RESULT_CHANGES
from shardforge.sql.types import oids

SUPERUSERS: Final = frozenset(
    {"session_replication_role", "event_triggers", "log_statement", "log_min_duration_statement"}
)
"""Settings that only superusers may change, because they can disable triggers, foreign keys or logging."""
_FIXED = {
    "shardforge.commit_key": 'parameter "{}" can only be set for one transaction',
    "session_authorization": 'parameter "{}" cannot be changed',
}


async def alter_role_settings(ddl: Ddl, node: Node) -> str:
    """ALTER ROLE ... [IN DATABASE ...] SET."""
    access = ddl.ctx.access
    if "role" not in node:
        if not node.get("database"):
            raise unsupported("ALTER ROLE ALL SET for all databases")
        return await _set_in_database(ddl, node["database"], node["setstmt"], 0, "ALTER ROLE")
    if node["setstmt"].get("name", "").lower() == VERSION_SETTING:
        raise only_for_databases()
    role = changeable(ddl, ddl.role(node["role"]))
    if access is not None and role.id != access.role.id:
        check_manager(ddl, role, "alter")
    if node.get("database"):
        with ddl.permitted():  # the database only stores the role's settings, so ownership is not required
            return await _set_in_database(ddl, node["database"], node["setstmt"], role.id, "ALTER ROLE")
    await ddl.put(replace(role, settings=_changed(ddl, role.settings, node["setstmt"])))
    return "ALTER ROLE"


async def alter_database_settings(ddl: Ddl, node: Node) -> str:
    """ALTER DATABASE ... SET."""
    return await _set_in_database(ddl, node["dbname"], node["setstmt"], 0, "ALTER DATABASE")


def settings_from(template: Database) -> dict[int, dict[str, str]]:
    """Return a new database's settings. Only the PostgreSQL version is inherited: copied views rely on it."""
    version = template.settings.get(0, {}).get(VERSION_SETTING)
    return {} if version is None else {0: {VERSION_SETTING: version}}


async def _set_in_database(ddl: Ddl, name: str, setting: Node, role: int, tag: str) -> str:
    database = database_named(ddl, name)
    settings = {**database.settings, role: _changed(ddl, database.settings.get(role, {}), setting)}
    changed = replace(database, settings={role: some for role, some in settings.items() if some})
    low, high = sorted((database.postgresql_version, changed.postgresql_version))
    # Count the version changes that can alter a function's results, so that stored values can be recognized as stale.
    # They are counted as soon as the cluster can store the count, even before the database's `revision` is raised.
    has_records = storable_revision(ddl.store.coordinator.cluster_version)
    if has_records and any(low < change.postgresql_version <= high for change in RESULT_CHANGES):
        changed = replace(changed, version_changes=database.version_changes + 1)
    await ddl.put(changed)
    if changed.postgresql_version != database.postgresql_version:
        _check_views(ddl, changed)
    return tag


def _check_views(ddl: Ddl, database: Database) -> None:
    """Raise 2BP01 if a view reads a catalog column that is missing or has a different type in the new version."""
    catalog = ddl.catalog
    if database.id != ddl.database_id and (other := ddl.store.snapshot_of(database.id)) is not None:
        catalog = other.with_changes([ddl.change(database)])
    for relation, view in each(list(catalog.queries())):
        environment = BindEnvironment(catalog, view.search_path, ddl.ctx.settings).for_definition()
        try:
            outputs = bind_view(Scope(Shared(environment)), view).outputs
        except QueryError as error:
            raise _blocking_view_error(relation.name, database, error.message) from None
        for column, output in zip(relation.columns, outputs, strict=False):
            if output.type not in (column.type_oid, oids.UNKNOWN):
                raise _blocking_view_error(relation.name, database, f'column "{column.name}" has a different type')


def _blocking_view_error(view: str, database: Database, reason: str) -> QueryError:
    return QueryError(
        f'cannot change the version of database "{database.name}" because view "{view}" depends on it',
        "2BP01",
        detail=f"In version {database.postgresql_version}, {reason}.",
        hint="Drop the view, and create it again afterwards.",
    )


def _changed(ddl: Ddl, settings: Mapping[str, str], setting: Node) -> dict[str, str]:
    """Return the settings after applying a SET, RESET or RESET ALL."""
    name, value = stored_setting(ddl, setting)
    key = ascii_lower(name)
    if key in SUPERUSERS and ddl.ctx.access is not None:
        raise QueryError(f'permission denied to set parameter "{name}"', "42501")
    if value is not None and key in _FIXED:
        raise QueryError(_FIXED[key].format(name), "55P02")
    changed = {known: kept for known, kept in settings.items() if name and (known == name or ascii_lower(known) != key)}
    if ddl.ctx.access is not None:  # RESET ALL preserves superuser-only settings
        changed |= {known: kept for known, kept in settings.items() if known in SUPERUSERS or is_locked(ddl, known)}
    if value is None:
        changed.pop(name, None)
    else:
        changed[name] = value
    return changed
