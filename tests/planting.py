"""Plants damage in a table past all constraints, and asks the check of constraints what it finds."""

from __future__ import annotations

from typing import Any

from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.ddl.backfill.by_rows import row_writer
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.integrity.findings import Finding
from shardforge.sql.session.background.integrity import IntegrityCheck
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.txn.internal import transact


async def findings_of(instance: Instance) -> list[Finding]:
    check = IntegrityCheck(instance)
    await preemptible(check.run())
    return check.findings


async def write(session: Session, writes: dict[bytes, bytes | None]) -> None:
    await transact(session.coordinator, lambda transaction: put_locked(transaction, writes))


async def entries(session: Session, table: str, index: str) -> list[tuple[bytes, bytes]]:
    """The stored pairs of an index. Those of a primary key are the rows."""
    found = session.catalog.table("public", table, ())
    space = IndexSpace(found, next(one for one in found.indexes if one.name == index))

    async def read(transaction: Any) -> list[tuple[bytes, bytes]]:
        return [pair async for chunk in transaction.scan_index(space) for pair in chunk]

    return await transact(session.coordinator, read)


async def plant(session: Session, table: str, values: str) -> None:
    """Store the rows of `SELECT values` with their index entries. The values must have the columns' types."""
    rows, _ = await session.execute(f"SELECT {values}")
    ddl = Ddl(begin_ddl(session))
    writer = row_writer(ddl, session.catalog.table("public", table, ()))
    made = writer.new_writes(rows, [writer.row_key(row) for row in rows], ddl.ctx.execution, numbered=False)
    await session.rollback()
    await write(session, dict(made.writes))
