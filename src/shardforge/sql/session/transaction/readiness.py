"""A statement's plan and its snapshot, made to fit each other (rule R9).

The plan comes first, because it names the tables to lock, and the snapshot has to be newer than those locks. Allocating
the snapshot brings this process's catalog up to it (`Transaction.definitions`). If that changes anything, the statement
is planned again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import serialization_failure
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute import Executable
from shardforge.sql.execute.reshaping import ReshapedError
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.reading import as_of
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import older_snapshot, read_only
from shardforge.sql.session.transaction.table_locks import locked
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy

ALLOCATIONS_MAX: Final = 4
"""If DDL overtakes so many snapshots of one statement, it runs at the last of them with the newer catalog."""


async def made_ready(
    session: SessionState, prepared: Prepared, transaction: Transaction, params: Sequence[Any] | None = None
) -> Prepared:
    """The statement as the transaction can run it now: its tables locked, and seen as its snapshot sees them.

    With its `params`, an UPDATE of one row in a cluster may do without a snapshot.
    """
    catalog = session.instance.catalog
    prepared = await locked(session, prepared)
    if transaction.as_of:
        as_of.check_tables(catalog, prepared, await transaction.past_timestamp())
    elif not transaction.snapshot and session.stale is None and _needs_snapshot(prepared, transaction):
        if params is not None and await _lock_only_row(session, prepared, transaction, params):
            return prepared
        allocations = 1
        while True:
            snapshot = await transaction.read_timestamp()
            if not session.is_current(prepared):
                prepared = await locked(session, prepared)
            if catalog.changed <= snapshot or allocations == ALLOCATIONS_MAX:
                break
            transaction.drop_snapshot()
            allocations += 1
    if session.read_only:
        read_only.check_writes(session, prepared)
    if 0 < transaction.snapshot < catalog.changed and not transaction.as_of:
        prepared = older_snapshot.adapted(session, prepared, transaction.snapshot)
    return prepared


async def _lock_only_row(
    session: SessionState, prepared: Prepared, transaction: Transaction, params: Sequence[Any]
) -> bool:
    """Whether the plan suits its only row, which is locked now. The lock has brought the catalog up to that row."""
    if prepared.executable is None or session.coordinator.is_alone or session.read_only or not transaction.sees_newest:
        return False
    key = prepared.executable.only_key(session.context(), params)
    if key is None:
        return False
    [row] = await transaction.lock([key], LockStrength.NO_KEY_UPDATE, WaitPolicy.EXISTING)
    return row.value is not None and session.is_current(prepared)


def _needs_snapshot(prepared: Prepared, transaction: Transaction) -> bool:
    """Whether it would allocate one anyway. Above READ COMMITTED a write does so, and so may the body of a function."""
    if prepared.reads or transaction.isolation is Isolation.READ_COMMITTED:
        return prepared.reads
    return bool(prepared.locks) or any(need.kind == "f" and need.oid >= FIRST_USER_OID for need in prepared.needs)


class Replanner:
    """The plan of a statement that is under way; see `execute.context.Planning`."""

    def __init__(self, session: SessionState, prepared: Prepared, executable: Executable) -> None:
        self.executable = executable
        self.has_other_tables = False
        self._session = session
        self._prepared = prepared
        self._defined = session.instance.catalog.defined

    async def renew(self, transaction: Transaction) -> bool:
        """See `Planning`."""
        if transaction.snapshot:
            return False
        session, before = self._session, self._prepared
        await transaction.read_timestamp()
        if session.instance.catalog.defined == self._defined:
            return False
        transaction.drop_snapshot()
        try:
            self._prepared = await made_ready(session, before, transaction)
        except ReshapedError:
            raise serialization_failure(cause="change of a definition") from None
        executable = self._prepared.executable
        if executable is None:  # a rule was made meanwhile
            raise serialization_failure(cause="change of a definition")
        self.executable, self._defined = executable, session.instance.catalog.defined
        self.has_other_tables = self._prepared.locks != before.locks
        return self._prepared is not before
