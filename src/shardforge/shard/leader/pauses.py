"""A moment without large work, in which a shard can be split or merged. Small commits go on meanwhile."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from shardforge.errors import ConsensusError
from shardforge.ids import TxnId
from shardforge.shard.leader.leader import Leader

POLL_SECONDS: Final = 0.01
LOADS_SECONDS_MAX: Final = 120.0
"""How long new loads are held back for those under way."""


def has_open_stream(leader: Leader) -> bool:
    """Whether a large transaction has intents in the shard and is not committing: only its client can end it."""
    return any(txn not in leader.pending.commits for txn in leader.streams)


@asynccontextmanager
async def loads_paused(leader: Leader, seconds: float) -> AsyncIterator[None]:
    """Wait until no load and no large transaction is under way, and let none begin while this lasts.

    Nobody is held back for a transaction that is still open. Raises 57P03 when one is open after so many seconds.
    """
    began = leader.now()
    leader.pausing_loads += 1
    try:
        while leader.occupied:
            ends_by_itself = leader.pending.commits and not has_open_stream(leader)
            if leader.now() - began > seconds + (LOADS_SECONDS_MAX if ends_by_itself else 0):
                raise ConsensusError(
                    f"shard {leader.replica.id} holds what a large transaction has written",
                    hint="Try again when it has ended.",
                )
            await leader.clock.sleep(POLL_SECONDS)
            leader.check()
        yield
    finally:
        leader.pausing_loads -= 1


async def load_admitted(leader: Leader, txn: TxnId) -> None:
    """Return when a load or a large transaction may begin in the shard. Raises MovedError."""
    while leader.pausing_loads and not has_open_stream(leader) and txn not in leader.streams and not _awaited(leader):
        await leader.clock.sleep(POLL_SECONDS)
        leader.check()


def _awaited(leader: Leader) -> bool:
    """Whether the pause waits for nothing but many locks, which may be those of the load that it holds back."""
    return leader.occupied and not leader.pending.commits
