"""The steps of a session's commit that handle cancellation, DDL, and an outcome that is not yet known.

`TransactionControl.commit` calls them in order:

1. `decide` commits the transaction and waits for the decision.
2. `publish` installs the committed DDL. If the commit is still undecided, `finish_in_background` is called instead.
3. `conclude` waits until the other processes have the DDL, and then ends the session's transaction.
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
"""How long a cancelled commit still waits for its decision. A reachable quorum needs only milliseconds."""


async def decide(instance: Instance, transaction: Transaction, parked: Parked | None) -> bool:
    """Commit the transaction, and return whether a cancellation arrived too late to stop it.

    A cancelled commit still waits briefly for its decision. It raises the cancellation if the transaction did not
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
    """Wait up to `DECISION_SECONDS` for the decision on a cancelled commit.

    A process without a lease does not wait, because it may have been declared dead and its sessions must end
    immediately.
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

    Returns the task that notifies the other processes, or None if only temporary objects have changed.
    """
    catalog, overlay = session.instance.catalog, session.overlay
    assert overlay is not None, "its changes were logged"
    session.overlay = None
    announcement = catalog.publisher.committed(logged, transaction, overlay, awaited=session.lock_owner.shared)
    catalog.locks.release_all(session.lock_owner)
    return announcement


async def conclude(announcement: asyncio.Task[None] | None, end: Callable[..., Awaitable[None]]) -> bool:
    """Wait until all processes have a committed transaction's DDL, and then call `end` to release its advisory locks.

    Returns whether the wait was cancelled. The cancellation is not raised, because the client would conclude that
    nothing was committed. Raises: 40003 if, after a cancellation, the other processes do not respond in time.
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
    """Wait until other processes have received the table locks and sequence values that the session released.

    The client's next NOWAIT or nextval on another node relies on this wait. Safety does not, so the timeout is short.
    """
    acks, owner = session.instance.catalog.sequences.give_up(session.sequences.spares), session.lock_owner
    if owner.releasing is not None:
        acks.append(owner.releasing)
        if not owner.shared:
            owner.releasing = None
    if not all(ack.done() for ack in acks):
        await asyncio.wait(acks, timeout=DECISION_SECONDS)


def keep_table_locks(session: SessionState, change: LoneChange) -> None:
    """Hold the table locks of an undecided single-row write until it is decided, while the session continues."""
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
    """Let the session continue while its commit is undecided. Locks and notifications are held until the decision.

    Otherwise another transaction could lock a table now, and be unaware of an index that the commit may still add. If
    the outcome never becomes known, the locks are held until this process leaves the cluster, and no listener is
    notified.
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
        if session.ended:  # the session could not see this commit's temporary tables when it closed
            drop_temporary()

    transaction.on_end = ended
