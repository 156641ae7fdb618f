"""Provides PostgreSQL-style transaction ids (*numbers*) for pg_current_xact_id, pg_current_snapshot and `xmin`.

Rows store commit timestamps, not numbers, and numbers are assigned only on demand (`txn.numbers`). To find a row's
xmin, this module reads the row's commit timestamp and looks up the number for it. Most transactions never ask for a
number, so their rows get one later from a *cut*. A cut assigns one shared number to all row versions that such
transactions have committed since the previous cut.

These methods are called during expression evaluation and may wait, so a statement that calls them leaves its fast path
and runs on the general path.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final
from zlib import crc32

from shardforge.config.live import ClusterRole
from shardforge.errors import ConsensusError, DatabaseError, unsupported
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.yielding import each, takes_long, wait_here
from shardforge.sql.catalog.codec import descriptor_key
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.journal import POSITION_KEY
from shardforge.sql.catalog.tablelocks import TableLockMode, modes_of
from shardforge.sql.plan.table_forms import codec_of
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import LockStrength, Transaction
from shardforge.txn.locking import may_write
from shardforge.txn.numbers.calls import NEXT, SNAPSHOT, STATUS, Status
from shardforge.txn.numbers.counter import EPOCH, Entry
from shardforge.txn.point_reads import versions_at

INTERRUPTIBLE = False  # it uses state that the process's transactions share

_NO_TXN: Final = TxnId(-1)
_UNCOMMITTED: Final = Timestamp(1 << 64)


class SessionNumbers:
    """The transaction numbers as seen by one session."""

    def __init__(self, session: SessionState) -> None:
        self._session = session
        self._client = session.instance.store.numbers
        self._snapshot = _NO_TXN, Timestamp(0), ""
        self._newest = _NO_TXN, 0
        """`_snapshot` and `_newest` cache the last result, preceded by the key that it is valid for."""

    def _transaction(self) -> Transaction:
        transaction = self._session.open_transaction
        if transaction is None:
            takes_long()
        return transaction or self._session.transaction()

    @property
    def _is_standby(self) -> bool:
        return self._session.instance.live.role is ClusterRole.STANDBY

    def _may_fall_back(self, error: DatabaseError) -> bool:
        """Whether a read may use the next unassigned number as a fallback, after this error has prevented a cut.

        That is allowed when the disk is full (53100), and for a stale read without a quorum. Several versions of a row
        then share that number, so a transaction that locks or writes must not see it.
        """
        if error.sqlstate == "53100":
            held = self._session.lock_owner.held.values()
            return all(mode is TableLockMode.ACCESS_SHARE for bits in held for mode in modes_of(bits))
        return isinstance(error, ConsensusError) and self._session.instance.is_stale

    # ---- transactions ----------------------------------------------------------------------------

    def own(self) -> int:
        """Return the number of the session's transaction, assigning one if necessary."""
        transaction = self._transaction()
        if not transaction.number:
            takes_long()
            wait_here(self._client.assign(transaction))
        return transaction.number

    def snapshot(self) -> str:
        """Return the statement's snapshot as a pg_snapshot value."""
        transaction = self._transaction()
        if self._snapshot[:2] != (transaction.id, transaction.snapshot):
            self._refuse_on_standby("pg_current_snapshot")
            timestamp = wait_here(transaction.read_timestamp())
            end, running = wait_here(self._client.ask(SNAPSHOT, timestamp))
            text = f"{min(running, default=end)}:{end}:{','.join(map(str, running))}"
            self._snapshot = transaction.id, timestamp, text
        return self._snapshot[2]

    def status(self, number: int) -> Status:
        """Return the current status of the transaction with this number."""
        self._refuse_on_standby("pg_xact_status")
        return wait_here(self._client.ask(STATUS, number))

    def _refuse_on_standby(self, function: str) -> None:
        """Reject the function on a standby cluster, which does not know which transactions are running."""
        takes_long()
        if self._is_standby:
            raise unsupported(f"{function} on a standby", hint="Call it on the primary cluster.")

    def newest(self) -> int:
        """Return the number from which `age()` measures transaction ids during this transaction."""
        transaction = self._transaction()
        if self._newest[0] != transaction.id:
            takes_long()
            self._newest = transaction.id, wait_here(self._find_newest(transaction))
        return self._newest[1]

    async def _find_newest(self, transaction: Transaction) -> int:
        if transaction.is_counted:
            return transaction.number
        timestamp = await transaction.read_timestamp()
        try:
            return await self._client.ask(NEXT, timestamp)
        except DatabaseError as error:
            if not self._may_fall_back(error):
                raise
        return await self._client.next_seen() + 1

    # ---- rows ------------------------------------------------------------------------------------

    def xmins(self, table: Table, pairs: Sequence[tuple[bytes, bytes]], *, are_locked: bool) -> list[int]:
        """Return the xmin of stored rows that the statement has just read, at its snapshot or under their locks."""
        takes_long()
        own_keys = wait_here(_own_written_keys(self._transaction(), [key for key, _ in pairs]))
        others = [key for key, _ in pairs if key not in own_keys]
        numbers = wait_here(self._committed(table, others, are_locked=are_locked))
        return [numbers[key] % EPOCH if key in numbers else self._own_xmin(value) for key, value in each(pairs)]

    def timestamps(self, table: Table, pairs: Sequence[tuple[bytes, bytes]], *, are_locked: bool) -> list[int]:
        """Return the commit timestamps of stored rows. The arguments are the same as for `xmins`.

        The transaction's own uncommitted rows get a timestamp above all others.
        """
        takes_long()
        own = wait_here(_own_written_keys(self._transaction(), [key for key, _ in pairs]))
        times = wait_here(self._commit_times(table, [key for key, _ in pairs if key not in own], are_locked=are_locked))
        return [times.get(key, _UNCOMMITTED) for key, _ in each(pairs)]

    def xmins_to_replace(self, table: Table, keys: Sequence[bytes]) -> list[int]:
        """Return the xmin of the latest version of locked rows, which the statement has yet to update or delete."""
        takes_long()
        transaction = self._transaction()
        unbuffered = [key for key in keys if key not in transaction.writes.values]
        streamed = wait_here(transaction.intents_on(unbuffered))
        numbers = wait_here(self._committed(table, [key for key in unbuffered if key not in streamed], are_locked=True))
        return [(numbers[key] if key in numbers else self.own()) % EPOCH for key in keys]

    def xmin_at_hand(self, table: Table, key: bytes, value: bytes) -> int:
        """Return the xmin of a row that the statement writes or replaces."""
        takes_long()
        transaction, codec = self._transaction(), codec_of(table)
        if may_write(transaction, key, LockStrength.NO_KEY_UPDATE) and wait_here(_written(transaction, key)) != value:
            stored = wait_here(transaction.coordinator.read_latest(key))
            if stored is not None and codec.encode(codec.decode(stored)) == value:
                numbers = wait_here(self._committed(table, [key], are_locked=True))
                if numbers:
                    return numbers[key] % EPOCH
        return self._own_xmin(value)

    def _own_xmin(self, value: bytes) -> int:
        number = self.own()
        return number % EPOCH if self._transaction().is_counted else _digest(value)

    async def _commit_times(self, table: Table, rows: Sequence[bytes], *, are_locked: bool) -> dict[bytes, Timestamp]:
        """Return the commit timestamps of stored rows, or {} if this transaction created the table's storage."""
        shown = await self._visible_since(table) if rows else None
        if shown is None:
            return {}
        versions = await (_locked_versions if are_locked else _seen_versions)(self._transaction(), rows)
        return {key: Timestamp(max(at, shown)) for key, at in zip(rows, versions, strict=True)}

    async def _committed(self, table: Table, rows: Sequence[bytes], *, are_locked: bool) -> dict[bytes, int]:
        """Return the numbers of those stored rows that have a commit timestamp."""
        times = await self._commit_times(table, rows, are_locked=are_locked)
        if not times:
            return {}
        try:
            return await self._numbers(times, are_locked=are_locked)
        except DatabaseError as error:
            if not self._may_fall_back(error):
                raise
            is_full = error.sqlstate == "53100"
        numbers = dict.fromkeys(rows, await self._client.next_seen())
        if is_full:  # older rows keep their numbers, or a client that copies rows by xmin would miss them
            cut = await self._client.last_cut()
            numbers |= await self._numbers({key: at for key, at in times.items() if at <= cut}, are_locked=are_locked)
        return numbers

    async def _numbers(self, times: Mapping[bytes, Timestamp], *, are_locked: bool) -> dict[bytes, int]:
        """Return the numbers of rows whose versions have these timestamps."""
        transaction, is_standby = self._transaction(), self._is_standby
        known = await self._client.entries(times.values(), keeps=not is_standby)
        entries = {key: known[timestamp] for key, timestamp in times.items()}
        outdated = set(times) if is_standby else set() if are_locked else await _replaced(transaction, entries)
        return {key: entry.number - (key in outdated) for key, entry in entries.items()}

    async def _visible_since(self, table: Table) -> int | None:
        """Return the commit timestamp at which the table's storage became visible, or None if it is not committed.

        A bulk load stores its rows with earlier timestamps than this.
        """
        catalog = self._session.catalog
        shown = (catalog.table_by_id(table.id) or table).readable_from.get(storage_number(table))
        if shown is None and self._session.overlay is None:  # a stale-read catalog has only the stored timestamps
            [shown] = await _seen_versions(
                self._transaction(), [descriptor_key("relation", catalog.database.id, table.id)]
            )
        return shown


def _digest(value: bytes) -> int:
    """Return the xmin for a row whose commit a stale reader cannot find. It is odd, so it matches no current row."""
    return crc32(value) | 1


async def _written(transaction: Transaction, key: bytes) -> bytes | None:
    values = transaction.writes.values
    return values[key] if key in values else (await transaction.intents_on([key])).get(key)


async def _own_written_keys(transaction: Transaction, keys: Sequence[bytes]) -> set[bytes]:
    """Return the keys for which the running statement sees a write of its own transaction."""
    if not transaction.has_written:
        return set()
    seen = {key: transaction.writes.seen(key)[0] for key in each(keys)}
    streamed = await transaction.intents_on([key for key, is_own in seen.items() if is_own is None])
    return {key for key, is_own in seen.items() if is_own or key in streamed}


async def _seen_versions(transaction: Transaction, keys: Sequence[bytes]) -> list[int]:
    coordinator, timestamp = transaction.coordinator, await transaction.read_timestamp()
    if coordinator.stale is not None:
        return [(await coordinator.stale.version(key, timestamp))[0] for key in each(keys)]
    return [at for at, _ in await versions_at(coordinator, keys, timestamp)]


async def _locked_versions(transaction: Transaction, keys: Sequence[bytes]) -> list[int]:
    coordinator, locks = transaction.coordinator, transaction.locks
    if all(key in locks and locks[key].strength >= LockStrength.NO_KEY_UPDATE for key in keys):
        return [locks[key].version for key in keys]
    return [at for at, _ in await versions_at(coordinator, keys, await coordinator.oracle.next())]


async def _replaced(transaction: Transaction, entries: Mapping[bytes, Entry]) -> set[bytes]:
    """Return the keys of the rows that changed again between the snapshot and their cut.

    The cut's number belongs to the newer version of such a row, so the caller gives the older version a lower number.
    """
    coordinator, snapshot = transaction.coordinator, transaction.snapshot
    keys = [key for key, entry in entries.items() if entry.timestamp > snapshot]
    if not keys:
        return set()
    cut = max(entries[key].timestamp for key in keys)
    coordinator.oracle.hear(cut)
    # A stale reader holds no table locks, so DDL may have moved the rows to other keys.
    if coordinator.stale is not None and (await versions_at(coordinator, [POSITION_KEY], cut))[0][0] > snapshot:
        return set(keys)
    later = await versions_at(coordinator, keys, cut)
    return {key for key, (at, value) in zip(keys, later, strict=True) if at > snapshot or value is None}
