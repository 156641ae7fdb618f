"""Functions that read and reset cluster-wide statistics counters, and that list the cluster's files.

Source: PostgreSQL 15, src/backend/utils/adt/{pgstatfuncs,genfile}.c.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NoReturn

from shardforge.errors import QueryError, abridged, unsupported
from shardforge.scheduler.yielding import each, wait_here
from shardforge.sql.catalog.privileges import check_call
from shardforge.sql.catalog.relations import DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, ListedFile
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US

_SHARED_VIEWS: Final = ("archiver", "bgwriter", "checkpointer", "io", "recovery_prefetch", "slru", "wal")

# ---------------------------------------------------------------- per-table counters


def _register_counter(position: int, *names: str) -> None:
    """Register functions that return one counter of a table or index, given its position in `Counts.values`."""

    def ask(context: EvalContext, oid: int) -> int:
        return context.session.statistics.relation(context.catalog.snapshot, oid, context.statement_us)[position]

    implements(*names, context=True)(ask)


_register_counter(0, "pg_stat_get_numscans")
_register_counter(1, "pg_stat_get_tuples_returned", "pg_stat_get_tuples_fetched")
_register_counter(2, "pg_stat_get_tuples_inserted")
_register_counter(3, "pg_stat_get_tuples_updated")
_register_counter(4, "pg_stat_get_tuples_deleted")


def _register_analyze_metric(name: str, unknown: int | None) -> None:
    def ask(context: EvalContext, oid: int) -> Any:
        table = context.catalog.snapshot.table_by_id(oid)
        if table is None:
            return unknown
        return getattr(context.session.virtual_context().only([oid], None).analysis_metrics(table), name)

    implements(f"pg_stat_get_{name}", context=True)(ask)


for _name in ("mod_since_analyze", "analyze_count", "autoanalyze_count"):
    _register_analyze_metric(_name, 0)
for _name in ("last_analyze_time", "last_autoanalyze_time"):
    _register_analyze_metric(_name, None)


def _rows(context: EvalContext, oid: int) -> tuple[int, int]:
    table = context.catalog.snapshot.table_by_id(oid)
    return (0, 0) if table is None else context.session.instance.sizes(context.catalog.snapshot).rows(table)


implements("pg_stat_get_live_tuples", context=True)(lambda context, oid: _rows(context, oid)[0])
implements("pg_stat_get_dead_tuples", context=True)(lambda context, oid: _rows(context, oid)[1])
implements(
    "pg_stat_get_tuples_hot_updated",
    "pg_stat_get_ins_since_vacuum",
    "pg_stat_get_blocks_fetched",
    "pg_stat_get_blocks_hit",
    "pg_stat_get_vacuum_count",
    "pg_stat_get_autovacuum_count",
)(lambda oid: 0)
implements(
    "pg_stat_get_last_vacuum_time",
    "pg_stat_get_last_autovacuum_time",
    "pg_stat_get_function_calls",  # as in PostgreSQL while `track_functions` is none
    "pg_stat_get_function_self_time",
    "pg_stat_get_function_total_time",
)(lambda oid: None)


@implements("pg_stat_clear_snapshot", "pg_stat_force_next_flush", context=True)
def look_again(context: EvalContext) -> str:
    """Discard the statement's cached counters. No flush is needed, because readers query every process."""
    context.session.statistics.forget()
    return ""


implements("pg_stat_get_snapshot_timestamp")(lambda: None)  # a transaction keeps no snapshot of the counters

# ---------------------------------------------------------------- resets


@implements("pg_stat_reset", context=True)
def reset_database(context: EvalContext) -> str:
    """Reset the counters of the session's database, and of its tables and indexes. Raises: 42501, 55000."""
    check_call("pg_stat_reset", context.session.access)
    catalog = context.catalog.snapshot
    oids = [oid for table in each(list(catalog.tables())) for oid in (table.id, *(one.id for one in table.indexes))]
    wait_here(context.session.statistics.reset(relations=oids, database=catalog.database.id))
    return ""


@implements("pg_stat_reset_single_table_counters", context=True)
def reset_relation(context: EvalContext, oid: int) -> str:
    """Reset the counters of one table or index of the session's database. Raises: 42501, 55000."""
    check_call("pg_stat_reset_single_table_counters", context.session.access)
    if context.catalog.snapshot.relation_by_id(oid) is not None:
        wait_here(context.session.statistics.reset(relations=[oid]))
    return ""


@implements("pg_stat_reset_shared", context=True)
def reset_shared(context: EvalContext, target: str | None) -> str:
    """Reset one cluster-wide statistics view, or all of them. Raises: 42501, 22023, 55000."""
    check_call("pg_stat_reset_shared", context.session.access)
    if target is not None and target not in _SHARED_VIEWS:
        hint = 'Target must be "archiver", "bgwriter", "recovery_prefetch", or "wal".'
        raise QueryError(f'unrecognized reset target: "{abridged(target)}"', "22023", hint=hint)
    wait_here(context.session.statistics.reset(views=_SHARED_VIEWS if target is None else [target]))
    return ""


# ---------------------------------------------------------------- files


def _listing(files: Iterable[ListedFile]) -> list[tuple[str, int, int]]:
    return [(name, size, (changed_us - UNIX_EPOCH_TO_2000_US) // 10**6 * 10**6) for name, size, changed_us in files]


@implements("pg_ls_waldir", context=True)
def log_files(context: EvalContext) -> list[tuple[str, int, int]]:
    """The segments of the Raft logs of all replicas."""
    check_call("pg_ls_waldir", context.session.access)
    return _listing(wait_here(context.session.statistics.log_files()))


@implements("pg_ls_tmpdir_noargs", "pg_ls_tmpdir_1arg", context=True)
def temporary_files(context: EvalContext, tablespace: int = DEFAULT_TABLESPACE) -> list[tuple[str, int, int]]:
    """The temporary files of all processes. Raises: 42501, 42704."""
    check_call("pg_ls_tmpdir", context.session.access)
    if tablespace not in (DEFAULT_TABLESPACE, GLOBAL_TABLESPACE):
        raise QueryError(f"tablespace with OID {tablespace} does not exist", "42704")
    return _listing(wait_here(context.session.statistics.spill_files())) if tablespace == DEFAULT_TABLESPACE else []


@implements("pg_ls_archive_statusdir", context=True)
def archive_status(context: EvalContext) -> list[tuple[str, int, int]]:
    """Return no rows, because no log segment is ever pending archival."""
    check_call("pg_ls_archive_statusdir", context.session.access)
    return []


@implements("pg_current_logfile", "pg_current_logfile_1arg", context=True)
def current_logfile(context: EvalContext, destination: str | None = None) -> None:
    """NULL, as in PostgreSQL without `logging_collector`: SQL cannot read a node's log."""
    check_call("pg_current_logfile", context.session.access)


@implements("pg_stat_file", "pg_stat_file_1arg", context=True)
def stat_file(context: EvalContext, path: str, missing_ok: bool = False) -> NoReturn:
    """Always fail, because SQL cannot access a node's files. Raises: 42501, 0A000.

    The function is implemented so that queries can mention it. pgAdmin passes it the NULL result of pg_current_logfile,
    in which case it is never called.
    """
    check_call("pg_stat_file", context.session.access)
    raise unsupported("access to a node's files")
