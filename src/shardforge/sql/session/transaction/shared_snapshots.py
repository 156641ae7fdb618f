"""Implements pg_export_snapshot and SET TRANSACTION SNAPSHOT.

A snapshot is just a timestamp, so a session on any node can import it.

Source: PostgreSQL 15, src/backend/utils/time/snapmgr.c.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.errors import QueryError, TransactionError, unsupported
from shardforge.ids import Timestamp
from shardforge.rpc.questions import Question
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.savepoint import Savepoints
from shardforge.txn.coordinator import Isolation

_IDENTIFIER: Final = re.compile("([0-9A-F]{8})-([0-9A-F]{1,15})-1")


async def _database(instance: Instance, exported: tuple[int, int]) -> str:
    """Return the database of the session that exported this timestamp, or "" if it is no longer exported."""
    session = instance.sessions.get(exported[0])
    return session.database if session is not None and exported[1] in session.exported else ""


EXPORTER: Final = Question("exporter", tuple[int, int], str, _database)


def export(session: SessionState, timestamp: Timestamp) -> str:
    """Pin a snapshot until `end_exports`, and return its identifier."""
    if timestamp not in session.exported:
        session.coordinator.snapshots.pin(timestamp)
        session.exported.add(timestamp)
    return f"{session.process_id:08X}-{timestamp:X}-1"


def end_exports(session: SessionState) -> None:
    """Unpin the snapshots that the session has exported."""
    while session.exported:
        session.coordinator.snapshots.unpin(session.exported.pop())


def check_importing(session: SessionState, savepoints: Savepoints) -> None:
    """Raise 25001 or 0A000 unless the transaction can still take a snapshot, and will keep using it."""
    transaction = session.open_transaction
    if savepoints or (transaction is not None and (transaction.has_read or transaction.has_written)):
        raise TransactionError("SET TRANSACTION SNAPSHOT must be called before any query", "25001")
    if session.settings.isolation_level is Isolation.READ_COMMITTED:
        message = "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ"
        raise QueryError(message, "0A000")
    if session.stale is not None or session.settings.as_of:
        raise unsupported("importing a snapshot into a transaction with stale reads")


async def adopt(session: SessionState, savepoints: Savepoints, identifier: str) -> None:
    """SET TRANSACTION SNAPSHOT. Raises: 22023 unless the exporting session still has the snapshot pinned."""
    check_importing(session, savepoints)
    found = _IDENTIFIER.fullmatch(identifier)
    exporter, timestamp = (0, 0) if found is None else (int(found[1], 16), int(found[2], 16))
    database = found and await EXPORTER.ask_session_owner(session.instance, exporter, (exporter, timestamp))
    if not database:
        raise QueryError(f'invalid snapshot identifier: "{identifier}"', "22023")
    if database != session.database:
        raise QueryError("cannot import a snapshot from a different database", "0A000")
    await session.transaction().read_at(Timestamp(timestamp))
