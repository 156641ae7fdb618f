"""Detects whether a query that scans no table still returns information from the catalog. PURE.

`transaction/admission.py` calls `exposes_catalog` before running a query in a process whose catalog may be stale. A
query without tables takes no snapshot, so nothing else would detect that the process has missed DDL. A query that
depends on the catalog, such as `SELECT 't'::regclass`, must wait for an up-to-date one. Other queries, such as health
probes and monitoring queries, must keep working.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.registry import context_family
from shardforge.sql.parse import Node
from shardforge.sql.session.plan_cache.prepared import Prepared

_NODE_STATE_VIEWS: Final = frozenset(
    {
        *("pg_cursors", "pg_file_settings", "pg_locks", "pg_prepared_statements", "pg_settings", "pg_stat_activity"),
        *("pg_stat_archiver", "pg_stat_bgwriter", "pg_stat_checkpointer", "pg_stat_database", "pg_stat_gssapi"),
        *("pg_stat_database_conflicts", "pg_stat_replication", "pg_stat_ssl", "pg_stat_wal", "pg_stat_wal_receiver"),
        *("pg_hba_file_rules", "pg_timezone_abbrevs", "pg_timezone_names"),
    }
)
_CATALOG_FAMILIES: Final = ("system.", "enums", "xml.mapping", "xml.schemas")
_NODE_STATE_FAMILIES: Final = frozenset(
    f"system.{name}"
    for name in ("advisory", "other_sessions", "replication", "session_info", "sleep", "statistics", "view_functions")
)
_SCOPE: Final = frozenset({"_databases", "_role_names", "_roles", "_schema_names", "_schemas"})
"""The catalog maps that any statement may read, just to resolve its search path and its user."""


def exposes_catalog(prepared: Prepared, catalog: CatalogSnapshot) -> bool:
    """Whether a query uses a user-defined object, a catalog table, or a built-in function that looks up objects."""
    entries = prepared.dependencies.entries
    if prepared.locks or any(found and name not in _SCOPE for (name, _), found in entries.items()):
        return True
    harmless = {table.id for table in catalog.virtual.values() if table.name in _NODE_STATE_VIEWS}
    if any(need.kind != "n" and need.oid not in harmless for need in prepared.needs):
        return True
    return any(_reads_catalog(part) for part in _parts(prepared.parsed().node))


def _reads_catalog(part: Node) -> bool:
    if "typeName" in part:  # regclass and similar types
        return _last(part["typeName"]["names"]).startswith("reg")
    if "funcname" not in part:
        return False
    name = _last(part["funcname"])
    families = {context_family(proc) or "" for proc in pgdata.procs_named(name)} - _NODE_STATE_FAMILIES
    return any(family.startswith(_CATALOG_FAMILIES) for family in families)


def _last(names: list[Node]) -> str:
    return str(names[-1]["String"]["sval"])


def _parts(tree: Node) -> Iterator[Node]:
    pending: list[object] = [tree]
    while pending:
        part = pending.pop()
        if isinstance(part, dict):
            yield part
            pending.extend(part.values())
        elif isinstance(part, list):
            pending.extend(part)
        yield_point()
