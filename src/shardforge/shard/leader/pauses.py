"""Pauses bulk loads and large transactions so that a shard can be split or merged. Small commits continue.

The code that splits or merges runs inside `loads_paused`, which first waits for the running loads to end. Each new load
waits in `wait_for_load_admission` until the pause is over.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from shardforge.errors import ConsensusError
from shardforge.ids import TxnId
from shardforge.shard.leader.leader import Leader

POLL_SECONDS: Final = 0.01
LOADS_SECONDS_MAX: Final = 120.0
"""The maximum time for which new loads are held back while running loads finish."""


def has_open_stream(leader: Leader) -> bool:
    """Whether a large transaction has intents in the shard and is not committing, so only its client can end it."""
    return any(txn not in leader.pending.commits for txn in leader.streams)


@asynccontextmanager
async def loads_paused(leader: Leader, seconds: float) -> AsyncIterator[None]:
    """Wait until no load or large transaction is running, and block new ones until the context exits.

    While a large transaction is open and not yet committing, new work is not blocked. Raises 57P03 if such a
    transaction is still open after `seconds`.
    """
    began = leader.now()
    leader.pausing_loads += 1
    try:
        while leader.occupied:
            ends_by_itself = leader.pending.commits and not has_open_stream(leader)
            if leader.now() - began > seconds + (LOADS_SECONDS_MAX if ends_by_itself else 0):
                raise ConsensusError(
                    f"shard {leader.replica.id} has uncommitted writes of a large transaction",
                    hint="Try again when it has ended.",
                )
            await leader.clock.sleep(POLL_SECONDS)
            leader.check()
        yield
    finally:
        leader.pausing_loads -= 1


async def wait_for_load_admission(leader: Leader, txn: TxnId) -> None:
    """Wait until a load or a large transaction may start in the shard. Raises MovedError."""
    while leader.pausing_loads and not has_open_stream(leader) and txn not in leader.streams and not _awaited(leader):
        await leader.clock.sleep(POLL_SECONDS)
        leader.check()


def _awaited(leader: Leader) -> bool:
    """Whether the pause waits only for a holder of many locks.

    New loads are admitted then, because that holder may be the very load that is waiting for the pause to end.
    """
    return leader.occupied and not leader.pending.commits
