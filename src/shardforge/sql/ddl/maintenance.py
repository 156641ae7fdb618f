"""Implements VACUUM, ANALYZE, CHECKPOINT and CLUSTER.

Old row versions are garbage-collected in the background, so VACUUM only validates its arguments. ANALYZE stores new
statistics (`sql.statistics`). Outside a transaction block, each table is analyzed in its own transaction
(`commands.concurrently`). VACUUM FULL analyzes too, because statistics quote rows, and then requests an `erasure`.

Source: PostgreSQL 15, src/backend/commands/{vacuum,analyze}.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import QueryError, TransactionError
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.statistics import TableStatistics, encode_statistics, statistics_key
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import evaluator
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.names import find, find_table, is_on, strings
from shardforge.sql.ddl.privileges.statement_rights import maintainable
from shardforge.sql.ddl.tables.alter_options import check_clusterable, cluster_on
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.table_builder import column_named
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.statistics.analysis import Analysis
from shardforge.sql.statistics.sampling import Sampler

_WORKERS_MAX: Final = 1024
_OPTIONS: Final = {"analyze", "full", "skip_locked"} | ignored_options("VACUUM, ANALYZE")


class Target(NamedTuple):
    """A table that a statement analyzes."""

    table: Table
    columns: Sequence[str]
    """The columns to analyze. Empty means all columns."""
    skips_locked: bool
    is_named: bool
    """Whether the statement names the table explicitly, in which case skipping it produces a warning."""


def command_tag(node: Node) -> str:
    """VACUUM or ANALYZE."""
    return "VACUUM" if node.get("is_vacuumcmd") else "ANALYZE"


def is_full(node: Node) -> bool:
    """Whether a statement is VACUUM FULL."""
    options = [option["DefElem"] for option in node.get("options", [])]
    return bool(node.get("is_vacuumcmd")) and any(one["defname"] == "full" and is_on(one) for one in options)


async def vacuum(ddl: Ddl, node: Node) -> str:
    """Execute VACUUM or ANALYZE for all tables in a single transaction."""
    if is_full(node):  # an erasure covers only what has been committed
        raise TransactionError("VACUUM cannot run inside a transaction block", "25001")
    for target in targets(ddl, node):
        await analyze(ddl, node, target)
    return command_tag(node)


def targets(ddl: Ddl, node: Node) -> list[Target]:
    """Validate a VACUUM or ANALYZE and return the tables to analyze. Takes no locks."""
    is_vacuum, word = bool(node.get("is_vacuumcmd")), command_tag(node)
    if is_vacuum:
        ddl.forbid_in_block("VACUUM")
    options = [option["DefElem"] for option in node.get("options", [])]
    if unknown := {option["defname"] for option in options} - _OPTIONS:
        raise QueryError(f'unrecognized {word} option "{min(unknown)}"', "42601")
    given = {option["defname"] for option in options if is_on(option)}
    _check_options(options, given)
    if "only_database_stats" in given:
        if node.get("rels") or given - {"only_database_stats", "verbose", "process_main", "process_toast"}:
            others = "a list of tables" if node.get("rels") else "other VACUUM options"
            raise QueryError(f"ONLY_DATABASE_STATS cannot be specified with {others}", "0A000")
        return []
    tables: list[Table] = []
    named: set[int] = set()
    columns: dict[int, Sequence[str]] = {}
    for item in node.get("rels", []):
        relation = item["VacuumRelation"]
        if isinstance(find(ddl, relation["relation"]), VirtualTable):
            continue
        table = find_table(ddl, relation["relation"])
        named.add(table.id)
        names = strings(relation.get("va_cols", []))
        if names and is_vacuum and "analyze" not in given:
            raise QueryError("ANALYZE option must be specified when a column list is provided", "0A000")
        for name in names:
            if names.count(name) > 1:
                raise QueryError(f'column "{name}" of relation "{table.name}" appears more than once', "42701")
            if column_named(table, name) is None:
                raise QueryError(f'column "{name}" of relation "{table.name}" does not exist', "42703")
        for one in with_partitions(ddl.catalog, table):
            tables.append(one)
            columns[one.id] = () if "full" in given else names
    if not node.get("rels"):
        tables = list(ddl.catalog.tables())
    allowed = list(maintainable(ddl, tables, word))
    if is_vacuum and not given & {"analyze", "full"}:
        return []
    return [Target(table, columns.get(table.id, ()), "skip_locked" in given, table.id in named) for table in allowed]


def _check_options(options: list[Node], given: set[str]) -> None:
    """Raise 42601 or 0A000 for options that PostgreSQL rejects. `given` holds the names of the enabled options."""
    for option in options:
        if option["defname"] == "parallel":
            if "arg" not in option:
                raise QueryError(f"parallel option requires a value between 0 and {_WORKERS_MAX}", "42601")
            if not 0 <= option["arg"].get("Integer", {}).get("ival", 0) <= _WORKERS_MAX:
                raise QueryError(f"parallel workers for vacuum must be between 0 and {_WORKERS_MAX}", "42601")
        if "full" in given and option["defname"] == "process_toast" and "process_toast" not in given:
            raise QueryError("PROCESS_TOAST required with VACUUM FULL", "0A000")
    if {"full", "parallel"} <= given:
        raise QueryError("VACUUM FULL cannot be performed in parallel", "0A000")


async def _locked(ddl: Ddl, table: Table, word: str, *, skips: bool, named: bool) -> Table | None:
    """Lock a table. Returns None if it was dropped, or if `skips` is set and the lock is not available at once."""
    try:
        return await ddl.lock(table, TableLockMode.SHARE_UPDATE_EXCLUSIVE, nowait=skips)
    except OutdatedError as error:
        if error.sqlstate != "42P01":
            raise
        sqlstate, reason = "42P01", "relation no longer exists"
    except QueryError as error:
        if not skips or error.sqlstate != "55P03":
            raise
        sqlstate, reason = "55P03", "lock not available"
    if named:
        ddl.ctx.notice("WARNING", sqlstate, f'skipping {word.lower()} of "{table.name}" --- {reason}')
    return None


async def analyze(ddl: Ddl, node: Node, target: Target) -> None:
    """Lock one of the statement's tables, sample it and store its new statistics."""
    locked = await _locked(ddl, target.table, command_tag(node), skips=target.skips_locked, named=target.is_named)
    if locked is None:
        return
    transaction, renewer = ddl.transaction, ddl.ctx.renewer
    transaction.begin_statement()
    if renewer is None:
        sample = await Sampler(transaction, locked).take()
    else:
        sample = await renewer.sample_for_analyze(transaction, ddl.database_id, locked)
    analysis = Analysis(locked, sample)
    add_computed_indexes(ddl, locked, analysis)
    found, old = analysis.statistics, ddl.catalog.statistics_of(locked)
    if target.columns:
        named = {column.id: found.columns[column.id] for column in locked.columns if column.name in target.columns}
        found = replace(found, columns=named if old is None else old.columns | named)
    found = replace(found, analyzed_us=ddl.ctx.statement_us, autoanalyzed_us=0 if old is None else old.autoanalyzed_us)
    await store_statistics(ddl, locked, found)


async def store_statistics(ddl: Ddl, locked: Table, found: TableStatistics) -> None:
    """Replace a table's statistics in the session's transaction."""
    table_key = ddl.database_id, locked.id
    await put_locked(ddl.transaction, {statistics_key(table_key): encode_statistics(table_key, found)})
    ddl.ctx.catalog = ddl.catalog.with_statistics({locked.id: found}, committed=False)


def add_computed_indexes(ddl: Ddl, table: Table, analysis: Analysis) -> None:
    """Add expression indexes and partial indexes to the analysis. Their functions run as the table's owner."""
    for index in analysis.computed_indexes:
        texts = filter(None, [index.predicate, *(part.expression for part in index.columns)])
        with ddl.ctx.as_owner(table):
            functions = {text: evaluator(ddl, table, expressions.bind(ddl, table, text)) for text in texts}
            analysis.add_index(index, functions)


async def checkpoint(ddl: Ddl, node: Node) -> str:
    """Execute CHECKPOINT, a no-op because every acknowledged commit is already durable."""
    return "CHECKPOINT"


async def cluster(ddl: Ddl, node: Node) -> str:
    """Execute CLUSTER, which only records the index: rows stay in primary key order. Raises: 42704, 42P01."""
    options_by_name(node.get("params", []), ignored_options("CLUSTER, REINDEX"))
    if "relation" in node:
        table = find_table(ddl, node["relation"])
        if node.get("indexname"):
            table = await ddl.lock_exclusively(table)
            await refuse_in_use(ddl, table, "CLUSTER")
            check_clusterable(ddl, table, node["indexname"])
            if table.partitioning is None:
                with ddl.permitted():  # the MAINTAIN privilege is sufficient
                    await cluster_on(ddl, table, {"name": node["indexname"]})
            ddl.notice(f'rows of "{table.name}" stay in the order of their primary key')
        elif not any(index.clustered for index in table.indexes):
            raise QueryError(f'there is no previously clustered index for table "{table.name}"', "42704")
    return "CLUSTER"
