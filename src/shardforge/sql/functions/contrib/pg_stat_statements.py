"""Extension pg_stat_statements, backed by cluster-wide metrics.

Only top-level statements sent by clients are counted. Planning time is included in the first call's execution time, and
all block counters are 0.

Source: PostgreSQL 15, contrib/pg_stat_statements.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from shardforge.scheduler.yielding import each, wait_here
from shardforge.sql.catalog.privileges import check_call
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.telemetry.statement_metrics import Identity, StatementStats

_PLANNING: Final = (0, *[0.0] * 5)
_BLOCKS_WAL_AND_JIT: Final = (*[0] * 10, *[0.0] * 4, 0, 0, Decimal(0), *[0, 0.0] * 4)


def _statement_stats(context: EvalContext) -> StatementStats:
    return wait_here(context.session.statements.counted(context.session.may_watch))


@implements("pg_stat_statements_1_10", context=True)
def pg_stat_statements(context: EvalContext, show_text: bool) -> list[tuple[Any, ...]]:
    """A row for each role, database and statement."""
    snapshot = context.catalog.snapshot
    roles = {role.name: role.id for role in snapshot.roles()}
    databases = {database.name: database.id for database in snapshot.databases()}
    rows = []
    for one in each(_statement_stats(context).statements):
        user, database, query_id = one.identity
        if user in roles and database in databases:
            what = roles[user], databases[database], True, query_id or None, one.text if show_text else None
            seconds = one.total, one.least, one.most, one.total / one.calls, one.deviation
            rows.append((*what, *_PLANNING, one.calls, *[1000 * s for s in seconds], one.rows, *_BLOCKS_WAL_AND_JIT))
    return rows


@implements("pg_stat_statements_info", context=True)
def pg_stat_statements_info(context: EvalContext) -> tuple[int, int]:
    """Return the number of evictions of rarely used statements, and the time of the last reset."""
    counted = _statement_stats(context)
    return counted.evictions, counted.reset_us - UNIX_EPOCH_TO_2000_US


@implements("pg_stat_statements_reset_1_7", context=True)
def pg_stat_statements_reset(context: EvalContext, role_id: int, database_id: int, query_id: int) -> str:
    """Reset the statistics that match a role, a database and a query id. 0 matches everything."""
    check_call("pg_stat_statements_reset", context.session.access)
    snapshot = context.catalog.snapshot
    role = next((one.name for one in snapshot.roles() if one.id == role_id), "")
    database = next((one.name for one in snapshot.databases() if one.id == database_id), "")
    if bool(role) == bool(role_id) and bool(database) == bool(database_id):
        wait_here(context.session.statements.reset(Identity(role, database, query_id)))
    return ""
