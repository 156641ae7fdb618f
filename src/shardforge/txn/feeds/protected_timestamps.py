"""Backups and replication slots keep versions from the garbage collector by protected timestamps.

Each is a row of the meta shard, where the controller reads it for the horizon of garbage collection. Any process
may change the rows, so none keeps a copy of them.

    s hold <name>    since when something is kept, until when, and what

One that protects *versions* keeps all that readers from its timestamp on need, and the rows of tables that are dropped
meanwhile. One that protects *deletions* costs almost nothing: old versions go, and only the keys of deleted rows are
remembered (`t` in `storage.mvcc`). So a backup can bring what has changed since the last one, however old that is.

One that nobody renews ends when it has reached its age. It ends by a commit that removes its row, so that no later
controller takes it for valid again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec

from shardforge import limits
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.timeline.horizon import PROTECTED_START, ProtectedTimestamp, decode_protected
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

TICK_SECONDS: Final = limits.declare(__name__, "TICK_SECONDS", 5.0, small=1.0)
"""How often the controller looks for rows that have expired or ended."""
OF_SLOT: Final = "slot "
"""The names of the rows of replication slots begin so. They end with their slots, and not at a time."""
_PROTECTED_END: Final = prefix_end(PROTECTED_START)
_CHANGE_LOCK: Final = meta_key("changing holds")
"""Each change locks this key, so that no protection ends while another one takes over what it has kept."""

log = logging.getLogger("shardforge.garbage")

Rows = dict[str, ProtectedTimestamp]
Merge = Callable[[ProtectedTimestamp, ProtectedTimestamp], ProtectedTimestamp]


class ProtectedTimestamps:
    """The protected timestamps of the cluster."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self.ended: list[Callable[[], None]] = []
        """These are called when `oldest` has a later answer. Only the controller notices other processes' changes."""
        self._answered = INFINITY

    async def rows(self) -> Rows:
        """The protected timestamps that are in force, by their names."""
        return await transact(self._coordinator, _read)

    def rows_here(self) -> Rows:
        """The same at the controller, without a transaction, which would allocate timestamps in an idle cluster.

        Raises: ConsensusError in any other process.
        """
        leader = self._coordinator.router.shard_of(PROTECTED_START).local
        if leader is None:
            raise ConsensusError("this process is not the controller")
        stored = leader.applied.newest_in(PROTECTED_START, _PROTECTED_END)
        return {_name_of(key): decode_protected(value) for key, value in stored}

    async def oldest(self, otherwise: Timestamp) -> Timestamp:
        """Versions that readers from here on need are kept."""
        oldest = _oldest((await self.rows()).values())
        self._answered = min(self._answered, oldest)
        return otherwise if oldest == INFINITY else oldest

    async def begin(self, name: str, seconds: float) -> Timestamp:
        """Keep all versions for so long; return the timestamp from which on they are kept."""
        await self._change(name, lambda _, now: self._row(now, now, seconds, versions=True))
        return await self._coordinator.oracle.next()  # whoever removes something later than this has seen the row

    async def keep(
        self,
        name: str,
        timestamp: Timestamp,
        seconds: float,
        *,
        versions: bool,
        merged: Merge = lambda _old, new: new,
        must_exist: bool = False,
    ) -> None:
        """Let one last so long from now on, and keep less. Raises QueryError 55000 when that is gone already.

        If there is a row of that name, `merged` makes one of it and of the new one. `must_exist`: there has to be.
        """

        def renewed(rows: Rows, now: Timestamp) -> ProtectedTimestamp:
            if not keeps(rows, timestamp, versions=versions) or (must_exist and name not in rows):
                hint = "It was not heard of for too long. Begin another one."
                raise QueryError("what was kept for the backup is not kept any more", "55000", hint=hint)
            row = self._row(timestamp, now, seconds, versions=versions)
            return merged(rows[name], row) if name in rows else row

        await self._change(name, renewed)

    async def release(self, name: str) -> None:
        """End a protected timestamp, if it is there."""
        await self._change(name, lambda *_: None)

    def job(self) -> Job:
        """The job that ends the protected timestamps that nobody renews."""
        return Job("protected timestamps", Lifetime.CONTROLLER, self._expire, TICK_SECONDS)

    async def _expire(self) -> None:
        rows = self.rows_here()
        self._notice(rows)
        for name, row in rows.items():
            if self._coordinator.oracle.has_expired(row.renewed, row.expires_us):
                log.warning("the protection of old versions for backup %s has expired", name)
                await self._change(name, partial(_unless_renewed, name, row))

    def _row(self, timestamp: Timestamp, now: Timestamp, seconds: float, *, versions: bool) -> ProtectedTimestamp:
        return ProtectedTimestamp(timestamp, self._coordinator.oracle.expiry_us(now, seconds), versions, now)

    async def _change(self, name: str, decide: Callable[[Rows, Timestamp], ProtectedTimestamp | None]) -> None:
        """Store the row that `decide` makes of the present rows and time; None removes it."""

        async def write(transaction: Transaction) -> Rows:
            await lock_protected(transaction)
            transaction.begin_statement()
            rows = await _read(transaction)
            row = decide(rows, await transaction.read_timestamp())
            if rows.pop(name, None) != row:
                await write_protected(transaction, name, row)
            return rows if row is None else rows | {name: row}

        self._notice(await transact(self._coordinator, write))

    def _notice(self, rows: Rows) -> None:
        if _oldest(rows.values()) > self._answered:
            self._answered = INFINITY
            for listener in self.ended:
                listener()


async def lock_protected(transaction: Transaction) -> None:
    """Let no other transaction change a protected timestamp."""
    await transaction.lock([_CHANGE_LOCK], LockStrength.UPDATE, WaitPolicy.BLOCK)


async def write_protected(transaction: Transaction, name: str, row: ProtectedTimestamp | None) -> None:
    """Store a protected timestamp, after `lock_protected`; None removes it."""
    key = meta_key("hold", name)
    await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
    if row is None:
        transaction.delete(key)
    else:
        transaction.put(key, msgspec.msgpack.encode(row))


def keeps(rows: Rows, timestamp: Timestamp, *, versions: bool) -> bool:
    """Whether all versions from a timestamp on are kept, or at least the keys of the rows deleted after it."""
    return any(row.timestamp <= timestamp and (row.versions or not versions) for row in rows.values())


def _oldest(rows: Iterable[ProtectedTimestamp]) -> Timestamp:
    return min((row.timestamp for row in rows if row.versions), default=INFINITY)


def _unless_renewed(name: str, expired: ProtectedTimestamp, rows: Rows, _: Timestamp) -> ProtectedTimestamp | None:
    return None if rows.get(name) == expired else rows.get(name)


def _name_of(key: bytes) -> str:
    return key[len(PROTECTED_START) + 1 : -2].decode()


async def _read(transaction: Transaction) -> Rows:
    chunks = transaction.scan(PROTECTED_START, _PROTECTED_END)
    return {_name_of(key): decode_protected(value) async for chunk in chunks for key, value in chunk}
