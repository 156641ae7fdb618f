"""The steps of a session's commit that deal with cancellation, with DDL, and with an outcome that is not known yet.

`TransactionControl.commit` calls them in order: `decide`, then `publish` or `finish_in_background`, then `conclude`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.resources.advisory import SessionLocks
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.txn.commit import unknown_outcome
from shardforge.txn.coordinator import Transaction
from shardforge.txn.lone_change import LoneChange

DECISION_SECONDS: Final = 1.0
"""How long a cancelled commit may still take to be decided. A majority that can be reached needs milliseconds."""


async def decide(instance: Instance, transaction: Transaction, parked: Parked | None) -> bool:
    """Commit the transaction, and return whether the commit was cancelled too late to stop it.

    A cancelled commit still waits a moment for its decision. It raises the cancellation if the transaction did not
    commit, and 40003 if there is no decision in time.
    """
    cancelled: asyncio.CancelledError | None = None
    try:
        await (transaction.commit() if parked is None else parked.answered())
    except asyncio.CancelledError as error:
        cancelled = error
    if cancelled is None:
        return False
    await await_decision(instance, transaction)
    if transaction.undecided:
        raise unknown_outcome()
    if not transaction.committed:
        raise cancelled
    return True


async def await_decision(instance: Instance, transaction: Transaction | LoneChange) -> None:
    """Wait a moment for the decision on a cancelled commit.

    A process without a lease does not wait. It may have been declared dead, and its sessions must end at once.
    """
    if not transaction.undecided or not instance.store.coordinator.holds_lease():
        return
    decided: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    transaction.on_end = lambda _: None if decided.done() else decided.set_result(None)
    try:
        await asyncio.wait({decided}, timeout=DECISION_SECONDS)
    except asyncio.CancelledError:
        return  # a second cancellation does not wait
    finally:
        transaction.on_end = None


def publish(session: SessionState, transaction: Transaction, logged: Revision) -> asyncio.Task[None] | None:
    """Install a committed transaction's definitions, and unlock its tables.

    Returns the task that tells the other processes, unless only temporary objects have changed.
    """
    catalog, overlay = session.instance.catalog, session.overlay
    assert overlay is not None, "its changes were logged"
    session.overlay = None
    announcement = catalog.publisher.committed(logged, transaction, overlay, awaited=session.lock_owner.shared)
    catalog.locks.release_all(session.lock_owner)
    return announcement


async def conclude(announcement: asyncio.Task[None] | None, end: Callable[..., Awaitable[None]]) -> bool:
    """Call `end` for a committed transaction, and so free its advisory locks, once all processes have its DDL.

    Return whether the wait was cancelled. The cancellation is not raised, because the client would conclude that
    nothing was committed. Raises: 40003 if the other processes take long after a cancellation.
    """
    cancelled = False
    try:
        if announcement is not None:
            await asyncio.wait({announcement})
        await end(committed=True)
    except asyncio.CancelledError:
        cancelled = True
    if not cancelled:
        return False
    try:
        await end(committed=True)
        if announcement is None or (await asyncio.wait({announcement}, timeout=DECISION_SECONDS))[0]:
            return True
    except asyncio.CancelledError:
        raise unknown_outcome() from None  # a second cancellation does not wait
    raise unknown_outcome()


async def given_back(session: SessionState) -> None:
    """Wait until other processes have the table locks and the values of sequences that the session has given up.

    The client's next NOWAIT or nextval at another node counts on that. Safety does not depend on it, so the wait is
    short.
    """
    answers, owner = session.instance.catalog.sequences.give_up(session.sequences.spares), session.lock_owner
    if owner.releasing is not None:
        answers.append(owner.releasing)
        if not owner.shared:
            owner.releasing = None
    if not all(answer.done() for answer in answers):
        await asyncio.wait(answers, timeout=DECISION_SECONDS)


def keep_tables(session: SessionState, change: LoneChange) -> None:
    """Keep the table locks of an undecided lone change until it is decided, while the session goes on."""
    owner, session.lock_owner = session.lock_owner, LockOwner(session.process_id)
    locks = session.instance.catalog.locks
    change.on_end = lambda _: locks.release_all(owner)


def finish_in_background(
    session: SessionState,
    transaction: Transaction,
    logged: Revision | None,
    advisory: SessionLocks,
    drop_temporary: Callable[[], None],
) -> None:
    """Let the session go on while its commit is undecided. The locks and notifications stay until the decision.

    A transaction that got one of the locks now would not know of an index that the commit may yet bring. If the outcome
    is never learned, the locks stay until this process's membership ends, and no listener is notified.
    """
    owner, session.lock_owner = session.lock_owner, LockOwner(session.process_id)
    catalog = session.instance.catalog
    unlock = advisory.keep()
    notify = session.channels.leave_behind() if session.channels.changed else None

    def ended(committed: bool) -> None:
        if committed:
            catalog.publisher.committed(logged, transaction, awaited=False)
        catalog.locks.release_all(owner)
        unlock()
        if notify is not None:
            notify(committed)
        if session.ended:  # when it closed, it could not see the temporary tables of this commit
            drop_temporary()

    transaction.on_end = ended
