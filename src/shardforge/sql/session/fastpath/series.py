"""Locks the keys for a batch (series) of INSERT executions in one round trip (docs/internals/transactions.md).

When a client sends one prepared INSERT with many sets of parameters, each execution would otherwise wait for its own
lock request. This module computes the keys of all executions in advance and requests their locks together. Each
execution then runs normally, and finds its locks already acquired. Prefetching the locks never changes a result.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.calls.locks import Wish
from shardforge.sql.session.fastpath.choice import try_begin_in_transaction
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.txn.coordinator import Isolation
from shardforge.txn.row_locks import RowLocks
from shardforge.txn.statement_locks import ask_ahead, remote_lock_requests


async def lock_series(
    session: TransactionControl, prepared: Prepared, first: Sequence[Any], further: Iterable[Sequence[Any]]
) -> RowLocks | None:
    """Prefetch the locks for the next execution and those after it. Returns None if none were requested.

    The caller must call `end_series` on the result after the last execution, or after one fails.
    """
    if prepared.executable is None or session.status == "E" or session.read_only or session.coordinator.is_alone:
        return None
    foresight = prepared.executable.foresight()
    context = None if foresight is None else try_begin_in_transaction(session, prepared)
    transaction = session.open_transaction
    if foresight is None or context is None or transaction is None:
        return None
    if transaction.isolation is not Isolation.READ_COMMITTED and not transaction.snapshot:
        return None  # the snapshot must be allocated by the statement's admission (rule R9)
    wanted: dict[bytes, Wish] = {}
    with suppress(DatabaseError):  # the same execution will fail again when it runs, ending the batch
        wanted = remote_lock_requests(transaction, foresight.keys(context, prepared.arguments(first)))
        for params in further if wanted else ():
            yield_point()
            for key, wish in foresight.keys(context, prepared.arguments(params)).items():
                wanted.setdefault(key, wish)
    if not wanted:
        return None
    try:
        await ask_ahead(transaction, wanted)
        transaction.row_locks.keeps_ahead = True
    finally:
        transaction.row_locks.drop_ahead()
    return transaction.row_locks
