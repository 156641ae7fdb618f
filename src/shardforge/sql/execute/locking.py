"""FOR UPDATE and its kin: each row is locked before it is passed on.

A row that was changed after the statement's snapshot makes the statement start again with a new one (`Restart`); the
locks stay, so that this comes to an end. The outermost level collects the rows of such a statement before it
hands any out. A cursor has handed out rows already, so its scan alone starts again and passes over those.
Under SKIP LOCKED, rows that another transaction holds are left out.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing

from shardforge.errors import TransactionError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.operators import Batches, Operator
from shardforge.txn.conditional_locks import set_back
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.rows import HeldLock

POLICIES = {"block": WaitPolicy.BLOCK, "error": WaitPolicy.ERROR, "skip": WaitPolicy.SKIP}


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
        if self._again and transaction.streamed is None:
            for key, before in each(self._before.items()):
                if key not in self._wanted and key not in transaction.writes.values:
                    set_back(transaction, key, before)


class LockRows(Operator):
    """The source's rows, locked."""

    has_effects = True

    def __init__(
        self,
        source: Operator,
        keys: Sequence[ColumnId],
        tables: Sequence[str],
        strength: int,
        policy: str,
    ) -> None:
        super().__init__(source.columns)
        self._tables = tables
        self._source = source
        self._keys = [source.layout[key] for key in keys]
        self._strength = LockStrength(strength)
        self._policy = POLICIES[policy]

    def batches(self, run: Run, goal: int | None = None) -> Batches:
        return self._resuming(run) if run.resumes else self._at_once(run, goal)

    async def _at_once(self, run: Run, goal: int | None) -> Batches:
        rows = self._source.batches(run)
        async with aclosing(self.as_needed(rows, run) if goal is None else rows) as source:
            left = goal
            async for batch in source:
                start = 0
                while start < len(batch):
                    # Only as many as will be taken: the others must not be locked.
                    part = batch[start:] if left is None else batch[start : start + left]
                    start += len(part)
                    locked = await self._lock(part, run)
                    if locked:
                        yield locked
                    if left is not None:
                        left -= len(locked)
                        if left <= 0:
                            return

    async def _resuming(self, run: Run) -> Batches:
        """Lock each row when it is fetched."""
        passed: set[Row] = set()
        writes = run.transaction.writes
        while True:
            try:
                async with aclosing(self.as_needed(self._source.batches(run), run)) as source:
                    async for batch in source:
                        keys = tuple([batch[0][at] for at in self._keys])
                        if keys in passed or (writes.hidden and any(key in writes.hidden for key in keys)):
                            continue  # as in PostgreSQL, a row is gone for it once its own transaction has changed it
                        if await self._lock(batch, run):
                            passed.add(keys)
                            yield batch
            except Restart:
                hidden = writes.hidden
                run.transaction.begin_statement()
                writes.hidden = hidden
            else:
                return

    async def _lock(self, rows: list[Row], run: Run) -> list[Row]:
        if self._policy is WaitPolicy.ERROR:
            await self._lock_at_once(rows, run)
            return rows
        keys = list(dict.fromkeys([row[at] for row in rows for at in self._keys if row[at] is not None]))
        choices: Choices | None = run.memo.get(Choices)
        if choices is not None:
            choices.note(keys, run.transaction, skips=self._policy is WaitPolicy.SKIP)
        held = await run.transaction.lock(keys, self._strength, self._policy)
        refused = set()
        for lock in held:
            if not lock.granted:
                refused.add(lock.key)
            elif lock.changed:
                raise Restart
        if not refused:
            return rows
        return [row for row in rows if not any(row[at] in refused for at in self._keys)]

    async def _lock_at_once(self, rows: list[Row], run: Run) -> None:
        """NOWAIT: table by table, since nothing waits and the error names the relation."""
        for at, table in zip(self._keys, self._tables, strict=True):
            keys = list(dict.fromkeys([row[at] for row in rows if row[at] is not None]))
            held = await run.transaction.lock(keys, self._strength, WaitPolicy.SKIP)
            if not all(lock.granted for lock in held):
                raise TransactionError(f'could not obtain lock on row in relation "{table}"', "55P03")
            if any(lock.changed for lock in held):
                raise Restart
