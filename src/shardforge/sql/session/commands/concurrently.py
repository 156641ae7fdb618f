"""Runs DDL that needs a sequence of transactions, and so cannot start inside an open one.

This covers CREATE INDEX, DROP INDEX and DETACH PARTITION with CONCURRENTLY, and REINDEX when it is concurrent or spans
many tables. ANALYZE uses one transaction per table where possible, so that it holds no table lock while it waits for
the next table.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from shardforge.errors import QueryError, TransactionError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.ddl import erasure, execute_ddl, maintenance
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.statements import dropped_indexes
from shardforge.sql.ddl.indexes import concurrently, reindex
from shardforge.sql.ddl.indexes.concurrently import IndexId
from shardforge.sql.ddl.names import find
from shardforge.sql.ddl.privileges import statement_rights
from shardforge.sql.ddl.tables.alter_locks import detaches_concurrently
from shardforge.sql.objects.addresses import address_of
from shardforge.sql.objects.cascade import Cascade
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.state import SessionState
from shardforge.versions import too_early


async def run(session: SessionState, statement: Node, text: str) -> str | None:
    """Run a statement that needs several transactions and return its tag. Returns None for any other statement.

    Raises: 25001 if a transaction is open.
    """
    ((name, node),) = statement.items()
    if name == "ReindexStmt":
        return await _reindex(session, node)
    if name == "VacuumStmt" and _starts_transaction(session) and not session.in_script:
        return await _analyze(session, node)
    if name == "IndexStmt" and node.get("concurrent"):
        return await _create_index(session, node)
    if name == "DropStmt" and node.get("concurrent"):
        return await _drop_index(session, node)
    if name == "AlterTableStmt" and detaches_concurrently(node["cmds"][0]["AlterTableCmd"]):
        return await _detach(session, statement, text)
    return None


async def _step[T](session: SessionState, work: Callable[[Ddl], Awaitable[T]], *, midway: bool = False) -> T:
    """Run `work` in its own transaction, and return its result.

    `midway` means that more steps follow. A cancel request that arrives during the commit then stops the statement.
    Otherwise it would be ignored.
    """
    with session.transaction().as_of_now():
        ddl = Ddl(begin_ddl(session))
        result = await work(ddl)
    await session.runner.commit(midway=midway)
    return result


async def _analyze(session: SessionState, node: Node) -> str:
    if session.instance.catalog.peers.others:
        await session.instance.catalog.catch_up()
    ddl = _authorized_ddl(session, "VacuumStmt", node)
    targets, is_full = maintenance.targets(ddl, node), maintenance.is_full(node)
    for target in targets:
        midway = is_full or target is not targets[-1]
        await _step(session, partial(maintenance.analyze, node=node, target=target), midway=midway)
    if is_full:
        await _request_erasure(session, ddl, [target.table for target in targets], is_whole=not node.get("rels"))
    return maintenance.command_tag(node)


async def _request_erasure(session: SessionState, ddl: Ddl, tables: list[Table], *, is_whole: bool) -> None:
    """Request an erasure. Temporary tables do not count, or every role could cause work in all shards."""
    access, tables = ddl.ctx.access, [table for table in tables if not table.temporary_session]
    with_dropped = is_whole and (access is None or access.owns(access.catalog.database))
    if not session.instance.catalog.coordinator.client.host.gate.allows(erasure.SINCE):
        early = too_early("erasure", erasure.SINCE)  # not raised, because the statement succeeds in 0.6.0
        ddl.ctx.notice("WARNING", early.sqlstate, f"no deleted values are erased: {early.message}", hint=early.hint)
    elif tables or with_dropped:
        retention = session.instance.config.storage.gc_retention_sec
        due = await _step(session, lambda ddl: erasure.request(ddl, tables, retention, with_dropped=with_dropped))
        message, detail = due.notice()
        ddl.notice(message, detail=detail)


async def _build(session: SessionState, index: IndexId) -> None:
    await _step(session, lambda ddl: concurrently.start_writing(ddl, index))
    await _step(session, lambda ddl: concurrently.complete(ddl, index))


async def _retire(session: SessionState, work: Callable[[Ddl], Awaitable[bool]]) -> None:
    """Run `work` in one transaction after another, until it reports that the index is gone."""
    gone = False
    while not gone:
        gone = await _step(session, work)


async def _create_index(session: SessionState, node: Node) -> str:
    _require_own_transaction(session, "CREATE INDEX CONCURRENTLY")
    _authorized_ddl(session, "IndexStmt", node)
    declared = await _step(session, lambda ddl: concurrently.declare(ddl, node))
    if declared is not None:
        await _build(session, declared)
    return "CREATE INDEX"


async def _drop_index(session: SessionState, node: Node) -> str | None:
    """Run DROP INDEX CONCURRENTLY. Returns None for indexes of temporary tables, which no other session uses."""
    _require_own_transaction(session, "DROP INDEX CONCURRENTLY")
    if len(node["objects"]) > 1:
        raise QueryError("DROP INDEX CONCURRENTLY does not support dropping multiple objects", "0A000")
    if node.get("behavior") == "DROP_CASCADE":
        raise QueryError("DROP INDEX CONCURRENTLY does not support CASCADE", "0A000")
    for index in dropped_indexes(Ddl(begin_ddl(session)), node):  # none if IF EXISTS skips it
        if index.table.temporary_session:
            return None
        if index.table.partitioning is not None:
            raise QueryError(f'cannot drop partitioned index "{index.name}" concurrently', "0A000")
        await _retire(session, partial(_retire_unused, index=index))
    return "DROP INDEX"


async def _retire_unused(ddl: Ddl, index: IndexRelation) -> bool:
    """Run one step of the drop. Each step checks for dependent objects, since one may be created between steps."""
    gone = await concurrently.retire(ddl, IndexId(index.table.id, index.id))
    Cascade(ddl.before, ddl.search_path, [address_of(index)]).report(cascade=False)
    return gone


async def _reindex(session: SessionState, node: Node) -> str | None:
    """Run REINDEX with one transaction per index. Returns None if it does not need separate transactions."""
    starts_transaction = _starts_transaction(session)
    plan = reindex.plan(_authorized_ddl(session, "ReindexStmt", node), node)
    if not plan.apart:
        return None
    if not starts_transaction:
        raise _in_block_error(plan.apart)
    for index in plan.rebuilds:
        await _rebuild(session, index, plan)
    return "REINDEX"


async def _rebuild(session: SessionState, index: IndexId, plan: reindex.Plan) -> None:
    if not plan.concurrently:
        await _step(session, lambda ddl: reindex.rebuild(ddl, index, verbose=plan.verbose))
        return
    twin = await _step(session, lambda ddl: reindex.declare_twin(ddl, index))
    if twin is not None:
        await _build(session, twin)
        await _step(session, lambda ddl: reindex.exchange(ddl, index, twin, verbose=plan.verbose))
        await _retire(session, lambda ddl: concurrently.retire(ddl, twin))


async def _detach(session: SessionState, statement: Node, text: str) -> str:
    _require_own_transaction(session, "ALTER TABLE ... DETACH CONCURRENTLY")
    with session.transaction().as_of_now():
        tag = await execute_ddl(statement, begin_ddl(session), text)
    await session.runner.commit()
    ddl = Ddl(begin_ddl(session))
    table = find(ddl, statement["AlterTableStmt"]["relation"])
    if isinstance(table, Table):  # transactions that began meanwhile may still commit rows to the old partition
        await ddl.outlast(table)
    return tag


def _authorized_ddl(session: SessionState, name: str, node: Node) -> Ddl:
    """Check the statement's privileges, and return its initial DDL context. Raises: 42501."""
    ddl = Ddl(begin_ddl(session))
    if ddl.ctx.access is not None:
        statement_rights.check(ddl, ddl.ctx.access, name, node)
    return ddl


def _starts_transaction(session: SessionState) -> bool:
    """Whether the statement is the first in an implicit transaction. Its event triggers may have begun that."""
    if session.in_block or session.routines.running:
        return False
    record = session.ddl_record
    return not session.has_implicit_transaction or (record is not None and record.starts_transaction)


def _require_own_transaction(session: SessionState, statement: str) -> None:
    if not _starts_transaction(session):
        raise _in_block_error(statement)


def _in_block_error(statement: str) -> TransactionError:
    return TransactionError(f"{statement} cannot run inside a transaction block", "25001")
