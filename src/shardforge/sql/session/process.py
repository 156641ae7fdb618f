"""A session as the node and other sessions see it: for pg_stat_activity, pg_locks and cancel requests.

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
"""A session's times count from 1970, and SQL's timestamps from 2000."""


class Origin(NamedTuple):
    """The connection of a client. A session of the node's own has none."""

    host: str = ""
    port: int = 0
    tls: bool = False
    server: tuple[str, int] | None = None
    """The address at which it has arrived."""
    certified: str | None = None
    """The name in the client's certificate, if it has shown a valid one."""
    system_user: str | None = None
    """The method of the login and the identity that it has proved; None for a client that was trusted."""
    cipher: tuple[str, str, int] | None = None
    """The cipher of its TLS, the version of that, and the bits of its key."""


NO_ORIGIN: Final = Origin()


class AdvisoryHold:
    """One session's hold on one advisory lock: for each mode, how often, and whether its transaction has it."""

    __slots__ = ("counts", "transactional")

    def __init__(self) -> None:
        self.counts = {True: 0, False: 0}
        self.transactional: set[bool] = set()

    def holds(self, *, shared: bool) -> bool:
        """Whether the lock is held in this way at all."""
        return self.counts[shared] > 0 or shared in self.transactional


class Process:
    """The identity of a session, its present activity, and its locks."""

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
        """The names that the client gave. `Instance.user_of` has the role's present one."""
        self.secret, self.origin = secret, origin
        self.settings = settings
        self.counts = counts
        """The counters of its database in this process."""
        self.status, self.state, self.query = "I", "idle", ""
        self.is_spare = False
        """Whether it waits for the next call of the Python client, which logs in again unnoticed if it is ended."""
        self.in_script = False
        """Whether the statement is one of several in a text, which share a transaction."""
        self.started_us = self.state_us = now_us
        self.statement_us = self.transaction_us = now_us
        settings.transaction_us = now_us - UNIX_EPOCH_TO_2000_US
        self.keeps_time = False
        """Whether the transaction has its time, although it may not have begun: its statements come one by one."""
        self.lock_owner = LockOwner(process_id)
        """The transaction's table locks."""
        self.advisory_holds: dict[bytes, AdvisoryHold] = {}
        """The advisory locks, by their keys in the lock table. Only `SessionLocks` changes them."""
        self.overlay: CatalogSnapshot | None = None
        """The catalog as this transaction's own DDL has made it."""
        self.sending: dict[str, Sending] = {}
        """The replication slots that it has, by name."""
        self.exported: set[Timestamp] = set()
        """The snapshots that it keeps for others."""
        self._transaction: Transaction | None = None

    def renew(self, process_id: int, origin: Origin) -> None:
        """Take the identity of another client. Each class replaces what it knows of the last one."""
        self.process_id, self.origin = process_id, origin
        self.lock_owner = LockOwner(process_id)

    def set_transaction_time(self, now_us: int) -> None:
        """Set the time that `now()` gives, and that input such as 'today' reads."""
        self.transaction_us = now_us
        self.settings.transaction_us = now_us - UNIX_EPOCH_TO_2000_US

    @property
    def in_block(self) -> bool:
        """Whether BEGIN has been given (and the block has not ended)."""
        return self.status != "I"

    @property
    def shares_transaction(self) -> bool:
        """Whether the statement is in a block or a script, so that what it sets or locks can serve later ones."""
        return self.in_block or self.in_script

    @property
    def open_transaction(self) -> Transaction | None:
        """The transaction, if one is under way."""
        return self._transaction

    def worked(self, elapsed_us: int) -> None:
        """A statement has ended after so much time. Its caller has measured that, so no clock is read again."""
        self.counts.active_us += elapsed_us
        self.state_us += elapsed_us

    def advisory_modes(self, key: bytes) -> list[bool]:
        """The ways in which an advisory lock is held: shared (True), exclusively, or both."""
        hold = self.advisory_holds.get(key)
        return [shared for shared in (True, False) if hold is not None and hold.holds(shared=shared)]
