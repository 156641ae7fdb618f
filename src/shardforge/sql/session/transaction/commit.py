"""How a session commits, and goes on before anybody knows how that ends: what waits for the answer behind it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState
from shardforge.txn.commit import unknown_outcome
from shardforge.txn.coordinator import Transaction

DECISION_SECONDS: Final = 1.0
"""How long a commit that is cancelled has to be decided: a majority that is there needs milliseconds."""


async def decide(instance: Instance, transaction: Transaction) -> None:
    """Commit. Cancelled meanwhile it waits for the decision and tells it, and 40003 if there is none in time.

    Where another node may lead already, there is none in time: the session ends at once.
    """
    cancelled: asyncio.CancelledError | None = None
    try:
        await transaction.commit()
    except asyncio.CancelledError as error:
        cancelled = error
    if cancelled is None:
        return
    if transaction.undecided and instance.store.coordinator.serves():
        await _decision(transaction)
    if transaction.undecided:
        raise unknown_outcome()
    if not transaction.committed:
        raise cancelled


async def _decision(transaction: Transaction) -> None:
    decided: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    transaction.on_end = lambda _: None if decided.done() else decided.set_result(None)
    try:
        await asyncio.wait({decided}, timeout=DECISION_SECONDS)
    except asyncio.CancelledError:
        return  # cancelled again: who did that is in a hurry
    finally:
        transaction.on_end = None


async def conclude(instance: Instance, end: Callable[..., Awaitable[None]]) -> None:
    """`end` a committed transaction, and wait until the other nodes have heard of new definitions.

    A cancellation comes too late: raised, it would say that nothing was done. Raises 40003 if the nodes take long then.
    """
    announcements, cancelled = instance.announcements, False
    try:
        await end(committed=True)
        if announcements:
            await asyncio.wait(announcements)
    except asyncio.CancelledError:
        cancelled = True
    if not cancelled:
        return
    try:
        await end(committed=True)
        if not announcements or not (await asyncio.wait(announcements, timeout=DECISION_SECONDS))[1]:
            return
    except asyncio.CancelledError:
        raise unknown_outcome() from None  # cancelled again: who did that is in a hurry
    raise unknown_outcome()


def finish_in_background(session: SessionState, transaction: Transaction, drop_temporary: Callable[[], None]) -> None:
    """Go on without knowing whether a commit succeeds: its table locks and notifications stay until it is decided.

    Whoever got one of the locks now would not know of an index that the commit may yet bring. When nobody can tell how
    it ended, they stay as long as this leader term, and nobody is notified.
    """
    owner, session.lock_owner = session.lock_owner, LockOwner(session.process_id)
    overlay, catalog = session.overlay, session.instance.catalog
    publish = session.channels.leave_behind() if session.channels.changed else None

    def ended(committed: bool) -> None:
        if committed and overlay is not None:
            session.instance.publish(overlay)
        catalog.locks.release_all(owner)
        if committed and publish is not None:
            publish()
        if session.ended:  # it could not know of temporary tables that this commit has brought
            drop_temporary()

    transaction.on_end = ended
