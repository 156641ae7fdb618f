"""Lists lock holders and waiters for pg_locks and `cluster status --locks`.

Row lock keys are decoded only far enough to find their table, where the key prefix identifies one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from shardforge.rpc.questions import Question
from shardforge.scheduler.yielding import each, wait_here
from shardforge.shard.locks.locks import LockStrength, LockTable
from shardforge.sql.catalog.keyspace import table_finder
from shardforge.sql.catalog.relations import AdvisoryLock, RowLock
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.shared.advisory_table import Tag
from shardforge.txn.store import Store

LISTED_MAX = 1000
SENT_MAX: Final = 50_000
"""Maximum number of held row locks, and of held advisory locks, that a process sends. All waiters are sent."""


class Locks(NamedTuple):
    """The locks in one process. The last field of each entry is true if the lock is granted."""

    tables: list[tuple[int, int, int, bool]]
    rows: list[tuple[bytes, int, int, bool]]
    advisory: list[AdvisoryLock]
    row_count: int
    owners: dict[int, int]
    """Maps each transaction of the process to its session's process id."""


class LockView:
    """The locks of the whole cluster. The constructor waits for other processes, so it must run preemptibly."""

    def __init__(self, instance: Instance, held_max: int = SENT_MAX) -> None:
        self._instance = instance
        self._others = wait_here(LOCKS.ask_others(instance, held_max))

    def row_count(self) -> int:
        """Return the number of locked rows."""
        return sum(map(len, _row_tables(self._instance))) + sum(other.row_count for other in self._others)

    def tables(self) -> Iterator[tuple[int, int, int, bool]]:
        """Return (pid, table oid, mode, granted) for every table lock and waiter."""
        return chain(_tables(self._instance), *(other.tables for other in self._others))

    def rows(self, *snapshots: CatalogSnapshot) -> Iterator[RowLock]:
        """Yield every row lock and waiter. Tables are looked up in the given catalog snapshots."""
        finders = [table_finder(snapshot.tables()) for snapshot in snapshots]
        pids = self._instance.transaction_owners()
        for other in self._others:
            pids.update(other.owners)
        for key, txn, strength, granted in chain(_rows(self._instance), *(each(one.rows) for one in self._others)):
            table = next((t for find in finders if (t := find(key)) is not None), None)
            yield RowLock(pids.get(txn), table, key.hex(), txn, strength, granted)

    def advisory(self) -> Iterator[AdvisoryLock]:
        """Every advisory lock and waiter."""
        return chain(_advisory(self._instance), *(other.advisory for other in self._others))


def _tables(instance: Instance) -> Iterator[tuple[int, int, int, bool]]:
    for name, table, mode, granted in instance.catalog.locks.held():
        if isinstance(name, int):
            yield name, table, int(mode), granted


def _row_tables(instance: Instance) -> list[LockTable]:
    store = instance.store
    return [leader.locks for leader in store.services.leaders.led.values()] if isinstance(store, Store) else []


def _rows(instance: Instance) -> Iterator[tuple[bytes, int, int, bool]]:
    return chain.from_iterable(table.entries() for table in _row_tables(instance))


def _advisory(instance: Instance) -> Iterator[AdvisoryLock]:
    for pid, session in list(instance.sessions.items()):
        for key in each(list(session.advisory_holds)):
            for shared in session.advisory_modes(key):
                yield AdvisoryLock(pid, *Tag.unpack(key), shared, granted=True)
    for one in instance.advisory.awaited():
        yield AdvisoryLock(-one.session, *Tag.unpack(one.key), one.strength is LockStrength.SHARE, granted=False)


async def _locks(instance: Instance, held_max: int) -> Locks:
    return Locks(
        list(_tables(instance)),
        list(_capped_holders(_rows(instance), held_max)),
        list(_capped_holders(_advisory(instance), held_max)),
        sum(map(len, _row_tables(instance))),
        instance.transaction_owners(),
    )


LOCKS: Final = Question("locks", int, Locks, _locks)


def document(instance: Instance) -> dict[str, Any]:
    """Return table and row locks as a JSON object, with waiters first and about `LISTED_MAX` of each kind."""
    view = LockView(instance, LISTED_MAX)
    snapshots = [instance.catalog.current(database.name) for database in instance.catalog.databases()]
    names: dict[int, str] = {table.id: table.name for snapshot in snapshots for table in snapshot.tables()}
    tables = [
        {
            "table": names.get(table, str(table)),
            "pid": pid,
            "mode": TableLockMode(mode).name.lower().replace("_", " "),
            "granted": granted,
        }
        for pid, table, mode, granted in view.tables()
    ]
    rows = [_row(lock, names) for lock in _capped_holders(view.rows(*snapshots), LISTED_MAX)]
    return {
        "row_locks": view.row_count(),
        "rows": sorted(rows, key=itemgetter("granted")),
        "tables": sorted(tables, key=itemgetter("granted"))[:LISTED_MAX],
    }


def _capped_holders[L: tuple[Any, ...]](locks: Iterable[L], held_max: int) -> Iterator[L]:
    """Yield every waiter and the first `held_max` holders."""
    held = 0
    for lock in locks:
        granted = lock[-1]
        held += granted
        if not granted or held <= held_max:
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
