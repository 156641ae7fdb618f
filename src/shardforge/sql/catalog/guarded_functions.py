"""Restricts calls to privileged built-in functions.

Source: PostgreSQL 15, src/backend/catalog/system_functions.sql.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.roles import MONITOR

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
