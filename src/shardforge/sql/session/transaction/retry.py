"""Retries a single-statement transaction that failed with 40001 at READ COMMITTED.

The client could only retry it anyway, and programs written for PostgreSQL do not expect that error at this isolation
level. The protocol handler determines whether the statement was the whole transaction, and whether the client has seen
any of its results.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.errors import DatabaseError, NoLeaderError, TransactionError
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.txn.coordinator import Isolation

RETRIES_MAX: Final = 8


async def repeated[T](
    session: TransactionControl,
    failure: DatabaseError,
    discard_results: Callable[[], bool],
    retry: Callable[[], Awaitable[T]],
) -> T:
    """Retry a failed statement with `retry` while its error is retryable, and return the result.

    `discard_results` discards the statement's unsent results. It returns False if the statement was not alone in its
    transaction, or if the client may have seen a result. Raises the last error.
    """
    retries = 0
    while True:
        failure = await session.cause_of(failure)
        if retries == RETRIES_MAX or not _may_retry(session, failure) or not discard_results():
            raise failure
        retries += 1
        await session.rollback()
        session.notices.clear()
        try:
            return await retry()
        except DatabaseError as error:
            failure = error


def _may_retry(session: TransactionControl, failure: DatabaseError) -> bool:
    """Whether retrying the statement is safe and may succeed.

    A 40001 raised by a user's function is a QueryError, and is not retried. Neither is a missing leader, for which the
    client has already waited long enough.
    """
    if not isinstance(failure, TransactionError) or failure.sqlstate != "40001" or isinstance(failure, NoLeaderError):
        return False
    if session.in_block or session.has_lasting_effects:
        return False
    return session.settings.isolation_level is Isolation.READ_COMMITTED
