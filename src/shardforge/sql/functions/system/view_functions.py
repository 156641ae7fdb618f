"""Functions such as pg_lock_status, on which PostgreSQL defines its system views.

Here the dependency is reversed: `sql.virtual` generates the rows of the views, and these functions read those rows.

Source: PostgreSQL 15, src/backend/catalog/system_views.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from shardforge.sql import pgdata
from shardforge.sql.catalog.privileges import check_call
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.values import Record

_VIEWS: Final = {
    "pg_available_extension_versions": "pg_available_extension_versions",
    "pg_available_extensions": "pg_available_extensions",
    "pg_cursor": "pg_cursors",
    "pg_get_replication_slots": "pg_replication_slots",
    "pg_hba_file_rules": "pg_hba_file_rules",
    "pg_ident_file_mappings": "pg_ident_file_mappings",
    "pg_lock_status": "pg_locks",
    "pg_prepared_statement": "pg_prepared_statements",
    "pg_prepared_xact": "pg_prepared_xacts",
    "pg_show_all_file_settings": "pg_file_settings",
    "pg_show_all_settings": "pg_settings",
    "pg_stat_get_archiver": "pg_stat_archiver",
    "pg_stat_get_recovery_prefetch": "pg_stat_recovery_prefetch",
    "pg_stat_get_slru": "pg_stat_slru",
    "pg_stat_get_wal": "pg_stat_wal",
    "pg_stat_get_wal_senders": "pg_stat_replication",
    "pg_timezone_abbrevs": "pg_timezone_abbrevs",
    "pg_timezone_names": "pg_timezone_names",
}
"""The view behind each function that takes no arguments. Output columns have the view's column names."""
_DATABASE_COLUMNS: Final = {
    **{name: name for name in ("numbackends", "xact_commit", "xact_rollback", "deadlocks", "temp_files", "temp_bytes")},
    **{name: name for name in ("blk_read_time", "blk_write_time", "checksum_failures", "checksum_last_failure")},
    **{name: name for name in ("session_time", "active_time", "idle_in_transaction_time")},
    **{name: name for name in ("sessions", "sessions_abandoned", "sessions_fatal", "sessions_killed")},
    **{f"tuples_{done}": f"tup_{done}" for done in ("returned", "fetched", "inserted", "updated", "deleted")},
    **{f"conflict_{cause}": "conflicts" for cause in ("all", "bufferpin", "lock", "snapshot", "tablespace")},
    "conflict_startup_deadlock": "conflicts",
    "blocks_fetched": "blks_read",
    "blocks_hit": "blks_hit",
    "stat_reset_time": "stats_reset",
}
"""The column of pg_stat_database for each pg_stat_get_db_*."""
_BACKEND_COLUMNS: Final = {
    **{name: name for name in ("pid", "client_addr", "client_port", "wait_event", "wait_event_type", "xact_start")},
    "activity": "query",
    "activity_start": "query_start",
    "dbid": "datid",
    "start": "backend_start",
    "userid": "usesysid",
}
"""The column of pg_stat_activity for each pg_stat_get_backend_*. The process ID serves as the backend ID."""


def _rows(context: EvalContext, view: str) -> Iterator[dict[str, Any]]:
    source = context.session.virtual_context()
    table = source.snapshot.virtual["pg_catalog", view]
    names = [column.name for column in table.columns]
    return (dict(zip(names, row, strict=True)) for row in table.rows(source))


def _outputs(proc: pgdata.ProcRow) -> list[str]:
    return [name for name, mode in zip(proc.proargnames, proc.proargmodes, strict=True) if mode == "o"]


def _register_view_function(name: str, view: str) -> None:
    (proc,) = pgdata.procs_named(name)
    outputs = _outputs(proc)

    def read(context: EvalContext) -> list[tuple[Any, ...]] | Record:
        check_call(name, context.session.access)
        rows = [tuple(map(row.get, outputs)) for row in _rows(context, view)]
        return rows if proc.proretset else Record(rows[0], proc.proallargtypes)

    implements(proc.prosrc, context=True)(read)


def _register_column_function(name: str, view: str, key: str, column: str, default: object) -> None:
    def read(context: EvalContext, key_value: int) -> Any:
        return next((row[column] for row in _rows(context, view) if row[key] == key_value), default)

    implements(name, context=True)(read)


for _name, _view in _VIEWS.items():
    _register_view_function(_name, _view)
for _name, _column in _DATABASE_COLUMNS.items():
    _unknown = None if _column in ("stats_reset", "checksum_last_failure") else 0.0 if _name.endswith("_time") else 0
    _register_column_function(f"pg_stat_get_db_{_name}", "pg_stat_database", "datid", _column, _unknown)
for _name, _column in _BACKEND_COLUMNS.items():
    _register_column_function(f"pg_stat_get_backend_{_name}", "pg_stat_activity", "pid", _column, None)


@implements("pg_stat_get_backend_idset", context=True)
def backend_numbers(context: EvalContext) -> list[int]:
    """The backend IDs that the pg_stat_get_backend_* functions accept."""
    return [session.pid for session in context.session.virtual_context().activity()]


@implements("pg_stat_get_activity", context=True)
def activity(context: EvalContext, pid: int | None) -> Iterator[tuple[Any, ...]]:
    """pg_stat_activity joined with pg_stat_ssl, for one session or for all."""
    (proc,) = pgdata.procs_named("pg_stat_get_activity")
    encryption = {row["pid"]: row for row in _rows(context, "pg_stat_ssl")}
    for row in _rows(context, "pg_stat_activity"):
        if pid in (None, row["pid"]):
            tls = encryption.get(row["pid"], {})
            row |= {f"ssl{name}": tls.get(name) for name in ("version", "cipher", "bits")}
            row |= {"ssl": tls.get("ssl"), "gss_auth": False, "gss_enc": False}
            yield tuple(map(row.get, _outputs(proc)))
