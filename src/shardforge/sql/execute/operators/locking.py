"""FOR UPDATE and its kin: each row is locked before it is passed on.

A row that was changed after the statement's snapshot makes the statement start again with a new one (`Restart`); the
locks stay, so that this comes to an end. The outermost level collects the rows of such a statement before it
hands any out. A cursor has handed out rows already, so its scan alone starts again and passes over those.
Under SKIP LOCKED, rows that another transaction holds are left out.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.errors import TransactionError, serialization_failure
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Rationed
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.shared_keys import check_keys_unchanged
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.locking import set_back
from shardforge.txn.rows import HeldLock, Isolation, Locked

POLICIES = {"block": WaitPolicy.FOUND, "error": WaitPolicy.ERROR, "skip": WaitPolicy.SKIP}


class Restart(Exception):  # noqa: N818 - not an error: the statement begins again
    """A row to be locked or changed has changed since the statement's snapshot."""


class Choices:
    """The rows that SKIP LOCKED has chosen in the runs of one statement. Only those of the last run stay locked."""

    def __init__(self) -> None:
        self._before: dict[bytes, HeldLock | None] = {}
        """How the transaction held each of them before the statement."""
        self._wanted: set[bytes] = set()
        self._again = False

    def note(self, keys: Sequence[bytes], transaction: Transaction, *, skips: bool) -> None:
        """The current run is about to lock these rows."""
        if self._again:
            self._wanted.update(keys)
        if skips:
            for key in keys:
                self._before.setdefault(key, transaction.locks.get(key))

    def restart(self) -> None:
        """The statement begins again."""
        self._again = True
        self._wanted.clear()

    def release_unwanted(self, transaction: Transaction) -> None:
        """The last run is over."""
        if self._again and transaction.streamed is None and transaction.row_locks.spans is None:
            for key, before in each(self._before.items()):
                if key not in self._wanted and key not in transaction.writes.values:
                    set_back(transaction, key, before)


class LockRows(Operator):
    """The source's rows, locked."""

    def __init__(
        self,
        source: Operator,
        keys: Sequence[ColumnId],
        tables: Sequence[Table],
        strength: int,
        policy: str,
    ) -> None:
        super().__init__(source.columns)
        self.has_effects = True
        self._tables = tables
        self._source = source
        self._keys = [source.layout[key] for key in keys]
        self._strength = LockStrength(strength)
        self._policy = POLICIES[policy]

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        if run.resumes:
            return _Resuming(self, self._source, self._keys, run)
        return _Locked(self, self._source.open(run), run)

    async def lock(self, rows: list[Row], run: Run) -> list[Row]:
        """Those of the rows that it gets. Raises: Restart."""
        if self._policy is WaitPolicy.ERROR:
            await self._lock_nowait(rows, run)
            return rows
        keys = list(dict.fromkeys([row[at] for row in rows for at in self._keys if row[at] is not None]))
        choices: Choices | None = run.memo.get(Choices)
        if choices is not None:
            choices.note(keys, run.transaction, skips=self._policy is WaitPolicy.SKIP)
        held = await self._take(keys, self._policy, run)
        refused = set()
        for lock in held:
            if lock.changed:
                raise Restart
            if not lock.granted and self._policy is WaitPolicy.SKIP:
                refused.add(lock.key)
        if not refused:
            return rows
        return [row for row in rows if not any(row[at] in refused for at in self._keys)]

    async def _take(self, keys: Sequence[bytes], policy: WaitPolicy, run: Run) -> list[Locked]:
        held = await run.transaction.lock(keys, self._strength, policy)
        if self._strength is LockStrength.KEY_SHARE and run.transaction.isolation is not Isolation.READ_COMMITTED:
            await check_keys_unchanged(held, self._tables, run)
        return held

    async def _lock_nowait(self, rows: list[Row], run: Run) -> None:
        """NOWAIT: table by table, since nothing waits and the error names the relation."""
        for at, table in zip(self._keys, self._tables, strict=True):
            keys = list(dict.fromkeys([row[at] for row in rows if row[at] is not None]))
            held = await self._take(keys, WaitPolicy.SKIP, run)
            if not all(lock.granted for lock in held):
                raise TransactionError(f'could not obtain lock on row in relation "{table.name}"', "55P03")
            if any(lock.changed for lock in held):
                raise Restart


class _Locked(Cursor):
    """It locks only as many rows as will be taken: the others must stay free."""

    def __init__(self, operator: LockRows, source: Cursor, run: Run) -> None:
        self._operator = operator
        self._source = Rationed(source)
        self._run = run

    async def next(self, goal: int) -> list[Row] | None:
        while (batch := await self._source.next(goal)) is not None:
            if locked := await self._operator.lock(batch, self._run):
                return locked
        return None

    def close(self) -> None:
        self._source.close()


class _Resuming(Cursor):
    """It locks each row when that is fetched."""

    def __init__(self, operator: LockRows, source: Operator, places: list[int], run: Run) -> None:
        self._operator = operator
        self._source = source
        self._places = places
        self._run = run
        self._cursor = Rationed(source.open(run))
        self._passed: set[Row] = set()

    async def next(self, goal: int) -> list[Row] | None:
        run = self._run
        while True:
            try:
                return await self._next_locked()
            except Restart:
                self._cursor.close()
                self._cursor = Rationed(self._source.open(run))
                hidden = run.transaction.writes.hidden
                run.transaction.begin_statement()
                run.transaction.writes.hidden = hidden
            if await run.replanned() and run.planning is not None and run.planning.has_other_tables:
                raise serialization_failure(cause="change of a definition")

    async def _next_locked(self) -> list[Row] | None:
        while (batch := await self._cursor.next(1)) is not None:
            keys = tuple([batch[0][at] for at in self._places])
            hidden = self._run.transaction.writes.hidden
            if keys in self._passed or (hidden is not None and any(key in hidden for key in keys)):
                continue  # as in PostgreSQL, a row is gone for it once its own transaction has changed it
            if await self._operator.lock(batch, self._run):
                self._passed.add(keys)
                return batch
        return None

    def close(self) -> None:
        self._cursor.close()
