"""The fate of a client's transaction when its leader is lost: it is replayed, or the client is told that it failed.

`journal` has the rules of a replay. Here it is found out what the lost leader may have committed, and what the client's
next session begins with.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.errors import DatabaseError, TransactionError
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.greeting import SavedSession
from shardforge.server.pgwire.journal import Debt, Journal
from shardforge.server.pgwire.output import Output
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.remote.transaction import ended, lost_transaction
from shardforge.sql.session.restorable import Claim

PAUSE_SECONDS: Final = 0.02
"""Before a second replay, and twice as long before each further one: a leader takes clients until it knows its loss."""


class Granted(NamedTuple):
    """A permit whose commit the leader has not answered yet."""

    number: int
    granted_ns: int
    alone: bool
    """Whether there was no other one since the last ReadyForQuery."""
    rest: bytes | None
    """The answers that are still due before ReadyForQuery if the commit happens; None: only the leader knows."""


async def settle(session: RemoteSession, journal: Journal, output: Output, granted: Granted | None) -> bool:
    """Tell the client what stands of the lost leader's answers. Whether it is known what was committed."""
    happened: bool | None = False
    if granted is not None:
        happened = await session.outcome(granted.number, granted.granted_ns) if granted.alone else None
    known = happened is False
    if granted is not None and happened and granted.rest is not None:
        known = True
        session.end_settings(committed=True)
        session.forget_replay()
        output.add(granted.rest)
        output.ready("I")
        journal.ready("I", output.queued)
    if not known:
        journal.spoil()
    output.send_due()
    if journal.whole and journal.only_own:
        output.discard()  # the replay may answer these messages as it likes
    output.flush()
    session.end_settings(committed=False)
    return known


def claimed(session: RemoteSession, journal: Journal) -> Claim:
    """The claim of the next session: what this one had before the transaction.

    Raises DatabaseError where the transaction has taken or released a lock of the session: a replay could not show
    that nobody else has had it meanwhile.
    """
    kept = session.kept
    if kept.locks != session.restorable.locks:
        raise ended()
    journal.changes_restorable |= kept != session.restorable
    return Claim(kept, session.term, session.leader_process_id)


async def replayed(session: RemoteSession, journal: Journal, debt: Debt) -> SavedSession | None:
    """The state that the next session begins with if the transaction is replayed; None: it cannot be."""
    began_us = session.transaction_us if debt.status != "I" or journal.status != "I" else 0
    number = journal.replay(debt)
    if not number:
        return None
    session.instance.telemetry.transactions_replayed_total += not journal.empty
    if number > 1:
        await session.instance.clock.sleep(PAUSE_SECONDS * 2 ** (number - 2))
    return SavedSession(session.settings.values(), journal, draws=session.draws.recorded, began_us=began_us)


def given_up(session: RemoteSession, output: Output, debt: Debt, *, known: bool) -> SavedSession:
    """Tell a client that waits that its transaction is lost, or that nobody knows its outcome.

    Raises DatabaseError where an error would not keep the rest of the client's transaction from running.
    """
    session.instance.telemetry.transactions_lost_total += 1
    if debt.status == "I" and debt.readies + debt.midway > 1:
        raise ended()  # the batch that failed may have begun a block, of which later batches are a part
    error: DatabaseError = lost_transaction()
    if not known:
        error = TransactionError(error.message, "40003", hint="Check whether it has been done.")
    status, failed = "I" if debt.status == "I" else "E", debt.failed and known
    for _ in range(debt.readies):
        if not failed:
            output.add_text(backend.error_response(error))
        output.ready(status)
        error, failed = lost_transaction(), False
    if debt.midway and not failed:
        output.add_text(backend.error_response(error))
    output.flush()
    waits = bool(debt.readies or debt.midway)
    status = status if waits else debt.status
    journal = Journal(debt.statements, status, skipping=debt.midway)
    return SavedSession(session.settings.values(), journal, status, debt.midway, lost=not waits)
