"""Extension pg_stat_statements, as it is where PostgreSQL has not loaded its library: declared, and counting nothing.

Schemas that were dumped with it load, and a query for its statistics fails with 55000, as it does there.
Source: PostgreSQL 15, contrib/pg_stat_statements.
"""

from __future__ import annotations

from typing import Any, NoReturn

from shardforge.errors import QueryError
from shardforge.sql.functions.registry import implements


@implements("pg_stat_statements_1_10", "pg_stat_statements_info", "pg_stat_statements_reset_1_7")
def not_loaded(*args: Any) -> NoReturn:
    """Raises: 55000."""
    del args
    raise QueryError("pg_stat_statements must be loaded via shared_preload_libraries", "55000")
