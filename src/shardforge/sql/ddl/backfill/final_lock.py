"""Takes the locks that end an online rewrite, without stalling writers behind a long transaction.

A waiting request for a table lock blocks every later statement on the table. The rewrite therefore waits only briefly.
If that is not enough, it withdraws, waits for the current holders without blocking anything, and tries again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count, repeat
from typing import Final

from shardforge import limits
from shardforge.errors import TransactionError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl

WAIT_MS: Final = limits.declare(__name__, "WAIT_MS", 300, small=10)
"""How long a request for one of the locks stays in its queue."""
SHORT_WAITS: Final = limits.declare(__name__, "SHORT_WAITS", 10, small=2)
"""After this many attempts the wait doubles each time, or overlapping long transactions would starve the rewrite."""

type Lock = tuple[Table, TableLockMode]


def waits_ms() -> Iterator[int]:
    """The time limits of successive attempts. The sequence does not end."""
    yield from repeat(WAIT_MS, SHORT_WAITS)
    yield from (WAIT_MS << doublings for doublings in count(1))


def key_check_locks(ddl: Ddl, table: Table) -> list[Lock]:
    """The locks that exclude transactions whose foreign key checks have locked rows of this partition.

    Row locks do not move to the new storage. The partition's own table lock does not exclude those transactions,
    because they lock the referenced ancestor instead.
    """
    if table.bound is None:
        return []
    parent = ddl.existing_table(table.bound.parent)
    above = key_check_locks(ddl, parent)
    return [*above, (parent, TableLockMode.EXCLUSIVE)] if parent.referenced_by else above


async def try_locks(ddl: Ddl, wanted: Sequence[Lock], wait_ms: int) -> bool:
    """Take all the locks, or none. Raises: 55P03 after `lock_timeout`; 40P01 if a holder waits for this transaction.

    Returns False once the transactions that prevented a lock have ended.
    """
    locks, owner, timeout_ms = ddl.store.locks, ddl.ctx.lock_owner, ddl.transaction.lock_timeout_ms
    before, limit_ms = dict(owner.held), min(wait_ms, timeout_ms or wait_ms)
    for table, mode in wanted:
        try:
            # The request is optional, so that a deadlock over these locks never fails a client's transaction.
            await locks.acquire(owner, table.id, mode, timeout_ms=limit_ms, optional=True)
        except TransactionError as error:
            if error.sqlstate != "40P01" and (error.sqlstate != "55P03" or limit_ms == timeout_ms):
                raise
            locks.release_since(owner, before)
            await locks.outlast(owner, table.id, mode, timeout_ms)
            return False
    ddl.ctx.catalog = ddl.store.refresh(ddl.ctx.catalog)
    return True
