"""Reads and writes the controller's rows, with fencing against a former controller.

The *controller* is the process that leads the meta shard. Any process can commit in that shard, including one that has
just lost its leadership. So each transaction here locks one common key, and then verifies that this node is still the
leader. The next controller's first read waits for that lock. If the lock was lost in the leader change, the commit is
rejected (rule R4).
"""

from __future__ import annotations

from collections.abc import Mapping

from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.errors import ConsensusError
from shardforge.ports import Clock
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact
from shardforge.txn.store import Store

LOCK = meta_key("controller")
LEASE_SECONDS = 0.02
"""How often a leader without a lease checks whether it has regained the lease or has stepped down."""


class ControllerRows:
    """Accesses the rows during one Raft term in which this node leads the meta shard. Methods raise DatabaseError."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self.term = store.controls
        self._store = store
        self._clock = clock

    async def read(self, *prefixes: bytes) -> list[list[bytes]]:
        """For each prefix, return the values of the rows whose keys start with it."""

        async def scan(transaction: Transaction) -> list[list[bytes]]:
            return [
                [value async for rows in transaction.scan(prefix, prefix_end(prefix)) for _, value in rows]
                for prefix in prefixes
            ]

        await self.write({})
        return await transact(self._store.coordinator, scan)

    async def write(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write rows atomically. A value of None deletes the row."""

        async def put(transaction: Transaction) -> None:
            await transaction.lock([LOCK, *rows], LockStrength.UPDATE, WaitPolicy.BLOCK)
            await self._confirm()
            for key, value in rows.items():
                if value is None:
                    transaction.delete(key)
                else:
                    transaction.put(key, value)

        await transact(self._store.coordinator, put)

    async def attempt(self) -> int:
        """Return the id for a new split or merge attempt.

        It is a timestamp, so it is above all earlier ids, and below those of later controllers.
        """
        number = await self._store.oracle.next()
        await self._confirm()
        return number

    async def _confirm(self) -> None:
        store = self._store
        while self.term and store.controls == self.term:
            if store.services.authority.leased_term() == self.term:
                return
            await self._clock.sleep(LEASE_SECONDS)
        raise ConsensusError(f"node {store.host.node} is not the controller any more", hint="Try again.")
