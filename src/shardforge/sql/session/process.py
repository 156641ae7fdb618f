"""Defines `Process`, the part of a session that is visible to the node and to other sessions.

The name follows PostgreSQL, where each session is a process. Here it is the base class of `Session`, and one server
process runs many of them. It is used by pg_stat_activity, pg_locks and cancel requests.

Source: PostgreSQL 15, PGPROC (src/include/storage/proc.h) and PgBackendStatus (src/include/utils/backend_status.h).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.ids import Timestamp
from shardforge.sql.catalog.replication.slots import Sending
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.session.settings.values import Settings
from shardforge.telemetry.usage import DatabaseCounts
from shardforge.txn.coordinator import Transaction

UNIX_EPOCH_TO_2000_US: Final = 946_684_800_000_000
"""Offset between the epoch of session times (1970) and that of SQL timestamps (2000)."""


class Origin(NamedTuple):
    """Describes a client's connection. Internal sessions use `NO_ORIGIN`."""

    host: str = ""
    port: int = 0
    tls: bool = False
    server: tuple[str, int] | None = None
    """The server address that accepted the connection."""
    certified: str | None = None
    """The name in the client's certificate, if it presented a valid one."""
    system_user: str | None = None
    """The authentication method and the authenticated identity, or None for trust authentication."""
    cipher: tuple[str, str, int] | None = None
    """The TLS cipher name, the TLS version, and the key length in bits."""


NO_ORIGIN: Final = Origin()


class AdvisoryHold:
    """One session's hold on one advisory lock.

    For each mode (shared or exclusive), it records the session-level hold count and whether the transaction holds the
    lock.
    """

    __slots__ = ("counts", "transactional")

    def __init__(self) -> None:
        self.counts = {True: 0, False: 0}
        self.transactional: set[bool] = set()

    def holds(self, *, shared: bool) -> bool:
        """Whether the lock is held in this mode, at session or transaction level."""
        return self.counts[shared] > 0 or shared in self.transactional


class Process:
    """A session's identity, current activity and locks."""

    def __init__(
        self,
        process_id: int,
        user: str,
        database: str,
        secret: bytes,
        origin: Origin,
        settings: Settings,
        counts: DatabaseCounts,
        now_us: int,
    ) -> None:
        self.process_id = process_id
        self.user, self.database = user, database
        """The names that the client supplied. `Instance.user_of` returns the role's current name."""
        self.secret, self.origin = secret, origin
        self.settings = settings
        self.counts = counts
        """The counters that this server process maintains for the session's database."""
        self.status, self.state, self.query = "I", "idle", ""
        self.is_spare = False
        """Whether the session is idle in the Python client's pool, and so can be terminated without an error."""
        self.in_script = False
        """Whether the statement is part of a multi-statement query string, whose statements share a transaction."""
        self.started_us = self.state_us = now_us
        self.statement_us = self.transaction_us = now_us
        settings.transaction_us = now_us - UNIX_EPOCH_TO_2000_US
        self.keeps_time = False
        """Whether the transaction's start time is already fixed, although the transaction may not have begun.

        Parsing input such as 'now' needs that time before the first statement runs (`SessionState.keep_time`).
        """
        self.lock_owner = LockOwner(process_id)
        """The transaction's table locks."""
        self.advisory_holds: dict[bytes, AdvisoryHold] = {}
        """The held advisory locks, by lock table key. Only `SessionLocks` modifies this."""
        self.overlay: CatalogSnapshot | None = None
        """The catalog including this transaction's uncommitted DDL."""
        self.sending: dict[str, Sending] = {}
        """The replication slots that this session has acquired, by name."""
        self.exported: set[Timestamp] = set()
        """The snapshots that this session has exported and keeps pinned for other sessions."""
        self._transaction: Transaction | None = None

    def renew(self, process_id: int, origin: Origin) -> None:
        """Reuse this session for another client. Each subclass replaces its own per-client state."""
        self.process_id, self.origin = process_id, origin
        self.lock_owner = LockOwner(process_id)

    def set_transaction_time(self, now_us: int) -> None:
        """Set the time that `now()` returns, and that input such as 'today' is based on."""
        self.transaction_us = now_us
        self.settings.transaction_us = now_us - UNIX_EPOCH_TO_2000_US

    @property
    def in_block(self) -> bool:
        """Whether the session is in a transaction block, opened by BEGIN."""
        return self.status != "I"

    @property
    def shares_transaction(self) -> bool:
        """Whether later statements share this one's transaction: in a transaction block or a multi-statement query."""
        return self.in_block or self.in_script

    @property
    def open_transaction(self) -> Transaction | None:
        """The open transaction, if there is one."""
        return self._transaction

    def worked(self, elapsed_us: int) -> None:
        """Account for a finished statement's duration. The caller has measured it, which saves a clock read."""
        self.counts.active_us += elapsed_us
        self.state_us += elapsed_us

    def advisory_modes(self, key: bytes) -> list[bool]:
        """Return the modes in which an advisory lock is held: True for shared, False for exclusive."""
        hold = self.advisory_holds.get(key)
        return [shared for shared in (True, False) if hold is not None and hold.holds(shared=shared)]
