"""Manages protected timestamps, with which backups and replication slots prevent garbage collection of old versions.

Each is a row in the meta shard, under the key `meta_key("hold", name)`. It holds the timestamp, its expiry, and what it
protects. The controller (the meta shard's leader) computes the garbage collection horizon from these rows. Any process
may change them, so no process caches them.

Protecting *versions* retains everything that a reader at or after the timestamp needs, including the rows of tables
that are dropped in the meantime. Protecting only *deletions* costs almost nothing: old versions are collected, and only
the keys of deleted rows are retained (the `t` keys of `storage.mvcc`). An incremental backup can thus find everything
that has changed since the previous backup, however old that is.

A protected timestamp expires unless it is renewed. Expiry commits the removal of its row, so that no later controller
treats it as valid again.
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
"""How often the controller checks for rows that have expired or were removed."""
DELETIONS_SECONDS: Final = 35 * 86400.0
"""How long deleted keys are retained for the next backup."""
SLOT_PREFIX: Final = "slot "
"""The name prefix of the rows of replication slots. These do not expire, and are removed with their slots."""
_PROTECTED_END: Final = prefix_end(PROTECTED_START)
_CHANGE_LOCK: Final = meta_key("changing holds")
"""Every change locks this key, so that a protection cannot end while a new one is being created that relies on it."""

log = logging.getLogger("shardforge.garbage")

Rows = dict[str, ProtectedTimestamp]
Merge = Callable[[ProtectedTimestamp, ProtectedTimestamp], ProtectedTimestamp]


class ProtectedTimestamps:
    """The protected timestamps of the cluster."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self.ended: list[Callable[[], None]] = []
        """Called when the result of `oldest` advances. Only the controller detects changes made by other processes."""
        self._answered = INFINITY

    async def rows(self) -> Rows:
        """Return the current protected timestamps by name."""
        return await transact(self._coordinator, read_protected)

    def local_rows(self) -> Rows:
        """Like `rows`, for the controller. It avoids a transaction, which would allocate timestamps in an idle cluster.

        Raises: ConsensusError in any other process.
        """
        leader = self._coordinator.router.shard_of(PROTECTED_START).local
        if leader is None:
            raise ConsensusError("this process is not the controller")
        stored = leader.applied.newest_in(PROTECTED_START, _PROTECTED_END)
        return {_name_of(key): decode_protected(value) for key, value in stored}

    async def oldest(self, otherwise: Timestamp) -> Timestamp:
        """Return the oldest timestamp whose versions are protected, or `otherwise` if there is none."""
        oldest = _oldest((await self.rows()).values())
        self._answered = min(self._answered, oldest)
        return otherwise if oldest == INFINITY else oldest

    async def begin(self, name: str, seconds: float) -> Timestamp:
        """Protect all versions for `seconds`, and return the timestamp from which they are retained."""
        await self._change(name, lambda _, now: self._row(now, now, seconds, versions=True))
        return await self._coordinator.oracle.next()  # any garbage collection past this timestamp sees the new row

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
        """Protect `timestamp` for `seconds` from now. Raises QueryError 55000 unless it is still protected.

        This renews or narrows an existing protection. If a row with this name exists, `merged` combines it with the new
        one. With `must_exist`, such a row is required.
        """

        def renewed(rows: Rows, now: Timestamp) -> ProtectedTimestamp:
            if not keeps(rows, timestamp, versions=versions) or (must_exist and name not in rows):
                hint = "The backup was inactive for too long. Start a new one."
                raise QueryError("the row versions that the backup needs are no longer retained", "55000", hint=hint)
            row = self._row(timestamp, now, seconds, versions=versions)
            return merged(rows[name], row) if name in rows else row

        await self._change(name, renewed)

    async def release(self, name: str) -> None:
        """Remove a protected timestamp, if it exists."""
        await self._change(name, lambda *_: None)

    def job(self) -> Job:
        """Return the background job that removes expired protected timestamps."""
        return Job("protected timestamps", Lifetime.CONTROLLER, self._expire, TICK_SECONDS)

    async def _expire(self) -> None:
        rows = self.local_rows()
        self._notify_if_advanced(rows)
        for name, row in rows.items():
            if self._coordinator.oracle.has_expired(row.renewed, row.expires_us):
                log.warning("the protection of old versions for backup %s has expired", name)
                await self._change(name, partial(_unless_renewed, name, row))

    def _row(self, timestamp: Timestamp, now: Timestamp, seconds: float, *, versions: bool) -> ProtectedTimestamp:
        return ProtectedTimestamp(timestamp, self._coordinator.oracle.expiry_us(now, seconds), versions, now)

    async def _change(self, name: str, decide: Callable[[Rows, Timestamp], ProtectedTimestamp | None]) -> None:
        """Store the row that `decide` returns for the current rows and timestamp, or remove it if that is None."""

        async def write(transaction: Transaction) -> Rows:
            await lock_protected(transaction)
            transaction.begin_statement()
            rows = await read_protected(transaction)
            row = decide(rows, await transaction.read_timestamp())
            if rows.pop(name, None) != row:
                await write_protected(transaction, name, row)
            return rows if row is None else rows | {name: row}

        self._notify_if_advanced(await transact(self._coordinator, write))

    def _notify_if_advanced(self, rows: Rows) -> None:
        if _oldest(rows.values()) > self._answered:
            self._answered = INFINITY
            for listener in self.ended:
                listener()


async def lock_protected(transaction: Transaction) -> None:
    """Lock out all other transactions from changing protected timestamps."""
    await transaction.lock([_CHANGE_LOCK], LockStrength.UPDATE, WaitPolicy.BLOCK)


async def read_protected(transaction: Transaction) -> Rows:
    """Return the protected timestamps by name."""
    chunks = transaction.scan(PROTECTED_START, _PROTECTED_END)
    return {_name_of(key): decode_protected(value) async for chunk in chunks for key, value in chunk}


async def write_protected(transaction: Transaction, name: str, row: ProtectedTimestamp | None) -> None:
    """Write a protected timestamp, or remove it if `row` is None. Call `lock_protected` first."""
    key = meta_key("hold", name)
    await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
    if row is None:
        transaction.delete(key)
    else:
        transaction.put(key, msgspec.msgpack.encode(row))


def keeps(rows: Rows, timestamp: Timestamp, *, versions: bool) -> bool:
    """Whether `rows` protect all versions from a timestamp onward or, without `versions`, at least the deletions."""
    return any(row.timestamp <= timestamp and (row.versions or not versions) for row in rows.values())


def _oldest(rows: Iterable[ProtectedTimestamp]) -> Timestamp:
    return min((row.timestamp for row in rows if row.versions), default=INFINITY)


def _unless_renewed(name: str, expired: ProtectedTimestamp, rows: Rows, _: Timestamp) -> ProtectedTimestamp | None:
    return None if rows.get(name) == expired else rows.get(name)


def _name_of(key: bytes) -> str:
    return key[len(PROTECTED_START) + 1 : -2].decode()
