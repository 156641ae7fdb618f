"""Rule R3: what a serializable transaction has read must be unchanged at its commit timestamp.

Others run amid the check of many rows. That does no harm: whoever sets a pending commit meanwhile draws a later
timestamp.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from shardforge.errors import TransactionError
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.router import Router
from shardforge.txn.participant import Participant
from shardforge.txn.reads import ReadSet

CHECKS_A_TURN: Final = 256
"""Keys or spans that are looked at before others run."""


async def validate_reads(
    router: Router[Participant], reads: ReadSet, txn: TxnId, since: Timestamp, until: Timestamp
) -> None:
    """Raise 40001 if another's write of what was read has, or may yet have, a timestamp in (since, until]."""
    far: list[Callable[[], Awaitable[bool]]] = []
    # A shard without a term has lost its pending commits, and may have entries that are not applied yet (rule R6).
    for number, key in enumerate(reads.keys, 1):
        participant = router.shard_of(key)
        if participant.remote is not None and participant.term:
            far.append(partial(participant.key_changed_remotely, key, txn, since, until))
        elif not participant.term or participant.key_changed(key, txn, since, until):
            raise _dependency_failure()
        if not number % CHECKS_A_TURN:
            await yield_now()
    for number, span in enumerate(reads.spans, 1):
        for participant, low, high in router.walk(*span):
            if participant.remote is not None and participant.term:
                far.append(partial(participant.span_changed, low, high, txn, since, until))
            elif not participant.term or await participant.span_changed(low, high, txn, since, until):
                raise _dependency_failure()
        if not number % CHECKS_A_TURN:
            await yield_now()
    if any([await check() for check in far]):
        raise _dependency_failure()


def _dependency_failure() -> TransactionError:
    return TransactionError(
        "could not serialize access due to read/write dependencies among transactions",
        "40001",
        hint="The transaction might succeed if retried.",
    )
