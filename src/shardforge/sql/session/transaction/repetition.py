"""A statement that is a transaction by itself is run again when it fails with 40001 at READ COMMITTED.

Its client could do no more than that, and programs written for PostgreSQL do not expect the error at this level. Each
protocol knows whether its statement was alone, and whether the client has heard anything of it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from shardforge.errors import DatabaseError, NoLeaderError, TransactionError
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.txn.coordinator import Isolation

T = TypeVar("T")

REPETITIONS_MAX: Final = 8


async def repeated(
    session: TransactionControl,
    failure: DatabaseError,
    take_back: Callable[[], bool],
    again: Callable[[], Awaitable[T]],
) -> T:
    """The result of `again`, after a statement or its implicit commit has failed. Raises the error for the client.

    `take_back` withdraws the statement's answers. It returns False if the statement was not alone in its transaction,
    or if the client may have seen one of them.
    """
    repetitions = 0
    while True:
        failure = await session.cause_of(failure)
        if repetitions == REPETITIONS_MAX or not _may_pass(session, failure) or not take_back():
            raise failure
        repetitions += 1
        await session.rollback()
        session.notices.clear()
        try:
            return await again()
        except DatabaseError as error:
            failure = error


def _may_pass(session: TransactionControl, failure: DatabaseError) -> bool:
    """A 40001 that a function raises is a QueryError. Without a leader, the client has waited long enough."""
    if not isinstance(failure, TransactionError) or failure.sqlstate != "40001" or isinstance(failure, NoLeaderError):
        return False
    if session.in_block or session.has_lasting_effects:
        return False
    return session.settings.isolation_level is Isolation.READ_COMMITTED
