"""Implements FOR UPDATE and the other locking clauses, which lock each row before it is returned.

If a row was modified after the statement's snapshot, the statement is retried with a new snapshot (`Restart`). It keeps
its locks, so those rows cannot change again and the retries terminate. To make a retry possible, the executor collects
all rows of a locking statement before it returns any. An SQL cursor has already returned rows, so only its scan
restarts, and skips those rows.

SKIP LOCKED omits the rows that another transaction holds. Trying one row at a time would cost a round trip per skipped
row. So if reading ahead has no side effects, several candidates are sent to the shard's leader, which locks the first
free ones (`txn/first_free.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import QueryError, TransactionError, serialization_failure
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.effects import CHANGES, summary
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import BatchLimiter, Cursor
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.shared_keys import share_unchanged_keys
from shardforge.sql.plan import nodes
from shardforge.txn.coordinator import LockStrength, Transaction, WaitPolicy
from shardforge.txn.first_free import candidates_among, lock_first, may_lock_first
from shardforge.txn.locking import set_back
from shardforge.txn.row_locks import KEYS_A_CALL
from shardforge.txn.rows import HeldLock, Isolation, Locked

POLICIES = {"block": WaitPolicy.FOUND, "error": WaitPolicy.ERROR, "skip": WaitPolicy.SKIP}
RUNS_AVERAGED: Final = 8
_NON_ROW_ERRORS: Final = ("40", "53", "55", "57")
"""The SQLSTATE classes caused by other transactions, resource exhaustion or cancellation, and not by a row."""


class Restart(Exception):  # noqa: N818 - not an error: the statement is retried
    """A row to be locked or modified has changed since the statement's snapshot."""


class Choices:
    """Tracks the rows that SKIP LOCKED locks across a statement's retries.

    A retry can choose different rows. Those that only earlier attempts chose are released at the end.
    """

    def __init__(self) -> None:
        self._before: dict[bytes, HeldLock | None] = {}
        """For each chosen row, the lock that the transaction held on it before the statement, if any."""
        self._wanted: set[bytes] = set()
        self._is_retry = False
        self.reads_ahead = True
        """Whether the statement can read candidates that it may not use. Cleared if one of them raises an error."""

    def note(self, keys: Sequence[bytes], transaction: Transaction, *, skips: bool) -> None:
        """Record that the current attempt is about to lock these rows."""
        if self._is_retry:
            self._wanted.update(keys)
        if skips:
            for key in keys:
                self._before.setdefault(key, transaction.locks.get(key))

    def note_new(self, keys: Sequence[bytes]) -> None:
        """Record that the current attempt has locked these rows, which the transaction did not hold before."""
        self._wanted.update(keys)
        for key in keys:
            self._before.setdefault(key, None)

    def restart(self) -> None:
        """Prepare for a retry of the statement."""
        self._is_retry = True
        self._wanted.clear()

    def release_unwanted(self, transaction: Transaction) -> None:
        """After the last attempt, release the rows that only earlier attempts chose."""
        if self._is_retry and transaction.streamed is None and transaction.row_locks.spans is None:
            for key, before in each(self._before.items()):
                if key not in self._wanted and key not in transaction.writes.values:
                    set_back(transaction, key, before)


class LockRows(Operator):
    """Locks the rows of its source."""

    def __init__(self, node: nodes.LockRows, source: Operator, source_has_effects: bool) -> None:
        super().__init__(source.columns)
        self.has_effects = True
        self.source_changes = source_has_effects and bool(summary(node.input) & CHANGES)
        """Whether rereading the source would repeat a side effect."""
        self._tables = node.tables
        self._source = source
        self._keys = [source.layout[key] for key in node.keys]
        self._strength = LockStrength(node.strength)
        self._policy = POLICIES[node.policy]
        # KEY SHARE can lock a row while another transaction updates it, so a newer version is no reason to skip it.
        skips = self._policy is WaitPolicy.SKIP and self._strength is not LockStrength.KEY_SHARE
        self.sends_candidates = skips and len(self._keys) == 1 and not source_has_effects
        self.skipped = 0.0
        """The moving average of rows skipped in recent runs. It decides how many spare candidates are sent."""

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        if run.resumes:
            return _Resuming(self, self._source, self._keys, run)
        return _Locked(self, self._source.open(run), run)

    async def lock(self, rows: list[Row], run: Run) -> list[Row]:
        """Lock the rows, and return those that were granted. Can raise Restart."""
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

    async def lock_first(self, rows: list[Row], count: int, run: Run) -> list[bool]:
        """Lock the first `count` free rows. Return, for a prefix of the rows, whether each was locked.

        The result is empty if the caller must fall back to `lock` for the first row.
        """
        transaction = run.transaction
        keys = candidates_among(transaction, [row[self._keys[0]] for row in rows])
        if len(keys) < min(count, len(rows)):  # too few for one request, and `lock` can contact shards concurrently
            return []
        decided = await lock_first(transaction, keys, self._strength, count)
        choices: Choices | None = run.memo.get(Choices)
        if choices is not None:
            choices.note_new([keys[index] for index, is_locked in enumerate(decided) if is_locked])
        return decided

    async def _take(self, keys: Sequence[bytes], policy: WaitPolicy, run: Run) -> list[Locked]:
        if self._strength is LockStrength.KEY_SHARE and run.transaction.isolation is not Isolation.READ_COMMITTED:
            return await share_unchanged_keys(keys, policy, self._tables, run)
        return await run.transaction.lock(keys, self._strength, policy)

    async def _lock_nowait(self, rows: list[Row], run: Run) -> None:
        """Lock with NOWAIT, one table at a time, because nothing waits and the error must name the relation."""
        for at, table in zip(self._keys, self._tables, strict=True):
            keys = list(dict.fromkeys([row[at] for row in rows if row[at] is not None]))
            held = await self._take(keys, WaitPolicy.SKIP, run)
            if not all(lock.granted for lock in held):
                raise TransactionError(f'could not obtain lock on row in relation "{table.name}"', "55P03")
            if any(lock.changed for lock in held):
                raise Restart


class _Locked(Cursor):
    """Locks only as many rows as the consumer will fetch, because rows beyond a LIMIT must stay unlocked."""

    def __init__(self, operator: LockRows, source: Cursor, run: Run) -> None:
        self._operator = operator
        self._source = BatchLimiter(source)
        self._run = run
        self._choices: Choices | None = run.memo.get(Choices)
        self._has_read_ahead = False

    async def next(self, goal: int) -> list[Row] | None:
        operator, run, skipped = self._operator, self._run, 0
        while True:
            sends = operator.sends_candidates and goal < KEYS_A_CALL and may_lock_first(run.transaction)
            spare = min(max(int(1.5 * operator.skipped), skipped), KEYS_A_CALL - goal) if sends else 0
            batch = await self._read(goal, spare)
            if batch is None:
                return None
            decided = await operator.lock_first(batch, goal, run) if sends else []
            count = len(decided) or min(goal, len(batch))
            self._source.put_back(len(batch) - count)
            if decided:
                locked = [batch[index] for index in range(count) if decided[index]]
            else:
                locked = await operator.lock(batch[:count], run)
            skipped += count - len(locked)
            if locked:
                operator.skipped += (skipped - operator.skipped) / RUNS_AVERAGED
                return locked

    async def _read(self, goal: int, spare: int) -> list[Row] | None:
        """Read the next rows, plus `spare` more in case other transactions hold some. Can raise Restart."""
        choices = self._choices
        if choices is None or not choices.reads_ahead:
            return await self._source.next(goal)
        self._has_read_ahead |= spare > 0
        try:
            return await self._source.next(goal + spare)
        except QueryError as error:
            if not self._has_read_ahead or error.sqlstate.startswith(_NON_ROW_ERRORS):
                raise
            choices.reads_ahead = False  # the error may come from a row that the statement would never reach
            raise Restart from None

    def close(self) -> None:
        self._source.close()


class _Resuming(Cursor):
    """Locks each row when an SQL cursor fetches it."""

    def __init__(self, operator: LockRows, source: Operator, places: list[int], run: Run) -> None:
        self._operator = operator
        self._source = source
        self._places = places
        self._run = run
        self._cursor = BatchLimiter(source.open(run))
        self._scanned: dict[Row, int] = {}
        """How many rows with these row keys the current scan has read. A join can repeat a locked row."""
        self._returned: dict[Row, int] = {}
        """The count in `_scanned` of the last returned row with these keys. A restarted scan skips up to it."""

    async def next(self, goal: int) -> list[Row] | None:
        run = self._run
        while True:
            try:
                return await self._next_locked()
            except Restart:
                if self._operator.source_changes:  # the side effects of fetched rows cannot be undone
                    raise serialization_failure() from None
                self._cursor.close()
                self._cursor = BatchLimiter(self._source.open(run))
                self._scanned = {}
                hidden = run.transaction.writes.hidden
                run.transaction.begin_statement()
                run.transaction.writes.hidden = hidden
            if await run.replanned() and run.planning is not None and run.planning.has_other_tables:
                raise serialization_failure(cause="change of a definition")

    async def _next_locked(self) -> list[Row] | None:
        while (batch := await self._cursor.next(1)) is not None:
            keys = tuple([batch[0][at] for at in self._places])
            hidden = self._run.transaction.writes.hidden
            count = self._scanned[keys] = self._scanned.get(keys, 0) + 1
            if count <= self._returned.get(keys, 0):
                continue
            if hidden is not None and any(key in hidden for key in keys):
                continue  # as in PostgreSQL, skip a row that the cursor's own transaction has modified
            if await self._operator.lock(batch, self._run):
                self._returned[keys] = count
                return batch
        return None

    def close(self) -> None:
        self._cursor.close()
