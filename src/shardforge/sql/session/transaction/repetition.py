"""Runs a statement again if it was a transaction by itself and has failed with 40001 at READ COMMITTED.

Its client could do no more than repeat it, and programs written for PostgreSQL do not expect that error at this level.
The protocol decides whether the statement was alone, and whether the client has seen any of its answers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.errors import DatabaseError, NoLeaderError, TransactionError
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.txn.coordinator import Isolation

REPETITIONS_MAX: Final = 8


async def repeated[T](
    session: TransactionControl,
    failure: DatabaseError,
    take_back: Callable[[], bool],
    again: Callable[[], Awaitable[T]],
) -> T:
    """Run a failed statement `again` while its error allows that, and return the result. Raises the last error.

    `take_back` withdraws the statement's answers. It returns False if the statement was not alone in its transaction,
    or if the client may have seen one of them.
    """
    repetitions = 0
    while True:
        failure = await session.cause_of(failure)
        if repetitions == REPETITIONS_MAX or not _may_repeat(session, failure) or not take_back():
            raise failure
        repetitions += 1
        await session.rollback()
        session.notices.clear()
        try:
            return await again()
        except DatabaseError as error:
            failure = error


def _may_repeat(session: TransactionControl, failure: DatabaseError) -> bool:
    """Whether running the statement again is safe, and may succeed.

    A 40001 that a user's function raises is a QueryError, and is not repeated. Nor is the lack of a leader, for which
    the client has already waited long enough.
    """
    if not isinstance(failure, TransactionError) or failure.sqlstate != "40001" or isinstance(failure, NoLeaderError):
        return False
    if session.in_block or session.has_lasting_effects:
        return False
    return session.settings.isolation_level is Isolation.READ_COMMITTED
