"""The holders and waiters of locks, as people see them in pg_locks and `cluster status --locks`.

Keys are not decoded for anything else; here it is told to which table one belongs, where its prefix says so.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from shardforge.sql.catalog.keyspace import table_finder
from shardforge.sql.catalog.relations import AdvisoryLock, RowLock
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.session.advisory import Tag
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Process
from shardforge.txn.locks import LockStrength

LISTED_MAX = 1000


def row_locks(instance: Instance, *snapshots: CatalogSnapshot) -> Iterator[RowLock]:
    """Every lock and waiter; tables are looked for in the snapshots."""
    finders = [table_finder(snapshot.tables()) for snapshot in snapshots]
    pids = instance.process_ids()
    locks = instance.store.coordinator.router.shards[0].locks  # those of all shards
    for key, txn, strength, granted in locks.entries():
        table = next((t for find in finders if (t := find(key)) is not None), None)
        yield RowLock(pids.get(txn), table, key.hex(), txn, strength, granted)


def advisory_locks(instance: Instance) -> Iterator[AdvisoryLock]:
    """Every advisory lock and waiter."""
    for key, number, strength, granted in instance.advisory.entries():
        session = instance.sessions.get(-number)
        if not granted:
            yield AdvisoryLock(-number, *Tag.unpack(key), strength is not LockStrength.UPDATE, granted=False)
        elif session is not None:
            for shared in session.advisory_modes(key):
                yield AdvisoryLock(-number, *Tag.unpack(key), shared, granted=True)


def document(instance: Instance) -> dict[str, Any]:
    """All locks on tables and rows as a JSON object: waiters first, and about `LISTED_MAX` of each kind."""
    databases = sorted({session.database for session in instance.sessions.values()})
    snapshots = [instance.catalog.current(name) for name in databases]
    names: dict[int, str] = {table.id: table.name for snapshot in snapshots for table in snapshot.tables()}
    tables = [
        {
            "table": names.get(table, str(table)),
            "pid": pid,
            "mode": TableLockMode(mode).name.lower().replace("_", " "),
            "granted": granted,
        }
        for pid, table, mode, granted in instance.catalog.locks.held()
    ]
    rows = [_row(lock, names) for lock in _most_wanted(row_locks(instance, *snapshots))]
    return {
        "row_locks": len(instance.store.coordinator.router.shards[0].locks),
        "rows": sorted(rows, key=_granted),
        "tables": sorted(tables, key=_granted)[:LISTED_MAX],
    }


def _most_wanted(locks: Iterable[RowLock]) -> Iterator[RowLock]:
    """Every waiter, and the first holders."""
    held = 0
    for lock in locks:
        held += lock.granted
        if not lock.granted or held <= LISTED_MAX:
            yield lock


def _row(lock: RowLock, names: dict[int, str]) -> dict[str, Any]:
    return {
        "table": None if lock.table is None else names[lock.table],
        "key": lock.key,
        "pid": lock.pid,
        "transaction": lock.transaction,
        "mode": LockStrength(lock.strength).name.lower().removeprefix("for_").replace("_", " "),
        "granted": lock.granted,
    }


def awaited_lock(instance: Instance, session: Process) -> str | None:
    """The kind of lock that a session waits for, by PostgreSQL's name of the wait event."""
    if session.lock_owner.waiting_for is not None:
        return "relation"
    transaction = session.open_transaction
    blocker = None if transaction is None else next(instance.store.coordinator.waits.blockers(transaction.id), None)
    return None if blocker is None else "advisory" if blocker < 0 else "transactionid"


def _granted(lock: dict[str, Any]) -> bool:
    return bool(lock["granted"])
