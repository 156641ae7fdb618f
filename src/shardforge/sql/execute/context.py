"""Defines the execution state of a session (`ExecContext`) and of one execution of a plan (`Run`).

Expressions accept either one as `ctx`, since both have `params`, `eval` and `outer`. All per-execution state is held
here, not in operators or plans, so one plan can run many times concurrently.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol

from shardforge import limits
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.bind.tree import ColumnId, Query, Scan
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.constraints.deferral import Deferral
from shardforge.sql.execute.constraints.work_queue import Task, WorkQueue
from shardforge.sql.execute.host import ExecHost
from shardforge.sql.execute.row_finder import RowHints
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.sql.execute.spilling.spools import KeySet, Spools
from shardforge.sql.execute.write_guard import check_write
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.plan.nodes import Node
from shardforge.storage.spill import CountedSpace, Spill, SpillSpace
from shardforge.telemetry.usage import Usage
from shardforge.txn.bulk.loaded import Source
from shardforge.txn.coordinator import Coordinator, Isolation, Transaction
from shardforge.txn.newest import Newest
from shardforge.txn.reader import Reader
from shardforge.txn.statement_locks import lock_referenced

Row = tuple[Any, ...]

NO_LIMIT = sys.maxsize
AS_FETCHED = -1
"""Passed as the number of wanted rows when that number is unknown and other statements run between fetches."""
DEFAULT_WORK_MEMORY = 256 * 1024 * 1024
BATCH_ROWS = limits.declare(__name__, "BATCH_ROWS", 1024, small=4)
"""The approximate number of rows in a batch that an operator returns."""
PORTION_ROWS = limits.declare(__name__, "PORTION_ROWS", 250, small=2)
"""Rows modified between two yields. That takes about 10 ms, and a heartbeat is due every 50 ms."""


def portions[T](changes: Sequence[T], size: int = PORTION_ROWS) -> Iterator[Sequence[T]]:
    """Split the changes into portions small enough not to stall the node. Call `Run.changed` after each one."""
    for start in range(0, len(changes), size):
        yield changes[start : start + size]


class RowNumbers(Protocol):
    """The source of row numbers for tables without a primary key (`catalog.sharing.row_numbers`)."""

    def take_rowid(self, storage_id: int, near: Transaction | None) -> int | None: ...
    async def rowid(self, storage_id: int, near: Transaction | None) -> int: ...


class LargeQueries(Protocol):
    """The engine for queries that read many rows (`sql.columnar`)."""

    @property
    def rows_min(self) -> int: ...
    @property
    def rows_held(self) -> int:
        """The number of rows to buffer before sending the first. Until then, the query can still be restarted."""
        ...

    def rows_worth(self, scans: Sequence[Scan]) -> int: ...
    def explain(self, query: Query, run: Run, scans: Sequence[Scan], rows_max: int) -> list[str]: ...
    def takes(self, query: Query, run: Run) -> bool: ...
    def is_ready(self, run: Run) -> bool: ...
    def patience(self, run: Run, seconds: float, values: float) -> float: ...
    async def wait(self, run: Run, seconds: float) -> None: ...
    def batches(self, query: Query, run: Run) -> AsyncGenerator[list[Row] | None]: ...


class ManyRowsError(Exception):
    """A query has read enough rows that the columnar engine would be faster. It has not returned any row yet."""


class OverBudgetError(Exception):
    """One of two competing plans has used up its budget of rows to read. It has not returned any row yet."""


class ExecContext:
    """The state shared by a session's statements: coordinator, evaluation context, transaction and deferred checks."""

    __slots__ = (
        "budget",
        "coordinator",
        "ddl_count",
        "deferral",
        "eval",
        "hints",
        "keys_read",
        "large",
        "newest",
        "outer",
        "params",
        "row_numbers",
        "running",
        "session",
        "spill",
        "transaction",
        "usage",
        "work_memory",
    )

    def __init__(
        self,
        *,
        coordinator: Coordinator,
        eval: EvalContext,
        session: ExecHost | None = None,
        row_numbers: RowNumbers | None = None,
        work_memory: int = DEFAULT_WORK_MEMORY,
        large: LargeQueries | None = None,
    ) -> None:
        self.coordinator = coordinator
        self.eval = eval
        self.session: ExecHost = SESSIONLESS if session is None else session
        self.row_numbers = row_numbers
        self.work_memory = work_memory
        self.large = large
        self.usage: Usage = Usage() if session is None else session.instance.usage
        self.hints: RowHints = RowHints() if session is None else session.instance.row_hints
        self.keys_read = 0
        """The keys read by scans, including those in routines, since the session last collected this count."""
        self.spill: Spill = SpillSpace() if session is None else CountedSpace(session.instance.spill, session.counts)
        self.budget: Budget = Budget() if session is None else session.instance.budget
        self.transaction: Transaction | None = None
        self.newest: Newest | None = None
        """The reader for statements that run synchronously, without yielding. It is created on first use."""
        self.params: Sequence[object] = ()
        self.outer: dict[ColumnId, object] = {}
        self.deferral = Deferral()
        self.running: dict[Running, Node] = {}
        """The plans of the statements in progress."""
        self.ddl_count = 0
        """The number of catalog changes by this session.

        A statement uses it to detect DDL in routines that it calls.
        """

    def account(self) -> Account:
        """Return a memory account with its own `work_memory`, for rows that outlive a statement.

        The caller must close the account.
        """
        return Account(Allowance(self.work_memory, self.budget, self.spill))

    def spools(self) -> Spools:
        """Return a factory for lists that can spill to disk, with its own `work_memory`."""
        return Spools(self.work_memory, self.budget, self.spill)

    def virtual_context(self) -> VirtualContext:
        """Return the context from which the system catalog tables generate their rows."""
        return self.session.virtual_context()

    async def before_commit(self, transaction: Transaction) -> None:
        """Run the deferred checks. Raises 23503 or a related error, after which the transaction is rolled back."""
        if self.deferral:
            self.transaction = transaction
            await self.check_deferred_now(everything=True)

    async def check_deferred_now(self, *, everything: bool = False) -> None:
        """Run the work that is no longer deferred, or with `everything` all of it. Its triggers can queue more work."""
        while (due := self.deferral.take(self, everything=everything)) is not None:
            run = Run(self, ())
            run.redefined = self.session.overlay
            await run.run_queued_work(due[0], due[1])
            await run.finish()

    def transaction_ended(self) -> None:
        """Discard the transaction and its deferred work."""
        self.deferral.close()
        self.deferral = Deferral()
        self.running.clear()
        self.transaction = None


class Running:
    """A context manager that registers a plan in `ExecContext.running`."""

    __slots__ = ("_context", "_plan")

    def __init__(self, context: ExecContext, plan: Node) -> None:
        self._context = context
        self._plan = plan

    def __enter__(self) -> None:
        self._context.running[self] = self._plan

    def __exit__(self, *exc: object) -> None:
        self._context.running.pop(self, None)


class Planning(Protocol):
    """Replans a statement that takes a newer snapshot while it runs (rule R9)."""

    @property
    def executable(self) -> Any:
        """The current plan."""
        ...

    @property
    def has_other_tables(self) -> bool:
        """Whether the current plan uses different tables from the previous one."""
        ...

    async def renew(self, transaction: Transaction) -> bool:
        """Take a snapshot if there is none yet, and return whether `executable` has changed. Can raise 40001."""
        ...


class Run:
    """The state of one execution of a plan.

    `outer` holds the current values of the columns that inner plans read from enclosing plans. Column ids are unique
    within a statement. `memo` holds private state of operators, keyed by operator.
    """

    __slots__ = (
        "_account",
        "_allowance",
        "_spools",
        "after",
        "ahead",
        "budget",
        "computed",
        "counted",
        "ctes",
        "ddl_count",
        "eval",
        "exec",
        "failed",
        "has_seen",
        "in_after_work",
        "memo",
        "outer",
        "params",
        "planning",
        "reader",
        "redefined",
        "resumes",
        "retries",
        "seen",
        "seen_max",
        "singly",
        "stops",
        "subqueries",
        "written",
    )

    def __init__(self, context: ExecContext, params: Sequence[Any], view: Reader | None = None) -> None:
        """If `view` is given, the run reads data from that reader instead of from the session's transaction."""
        reader = context.transaction if view is None else view
        assert reader is not None, "a statement runs in a transaction"
        self.exec = context
        self.eval = context.eval
        self.params = params
        self.outer: dict[ColumnId, Any] = {}
        self.reader: Reader = reader
        self.memo: dict[Any, Any] = {}
        self.subqueries: dict[Any, Any] = {}
        """Like `memo`, but for subquery results, which stay valid across the iterations of a recursive query."""
        self.computed: dict[Any, Any] = {}
        """Cached values of the subexpressions that do not depend on the row, keyed by compiled function."""
        self.ctes: dict[int, Iterable[list[Row]]] = {}
        """The working table of each recursive query. Scans of that WITH query read these rows instead of running it."""
        self.ahead: Any = None
        """The `ReadAhead` of the subquery that is about to run. The subquery's scan removes it from here."""
        self.counted: Any = None
        """The index entries that `adaptive.race` read while counting. The scan of that index takes them from here."""
        self.stops = False
        """Whether the plan has side effects and the consumer can stop early. Unfetched rows must cause no effects."""
        self.singly = False
        """Whether the order of side effects is observable, so each row must pass all operators before the next."""
        self.retries = 0
        """The number of earlier attempts of the statement that found a concurrently modified row."""
        self.resumes = False
        """Whether locked rows are returned as they are fetched, which means that the statement cannot be retried."""
        self._allowance: Allowance | None = None
        self.seen = 0
        """The number of rows read from tables."""
        self.budget = NO_LIMIT
        """When `seen` exceeds this, the running plan is abandoned for an alternative plan (`adaptive.choice`)."""
        self.seen_max = NO_LIMIT
        self.has_seen: Callable[[Run], None] | None = None
        """Called when `seen` exceeds `seen_max`. It can raise ManyRowsError or set a new `seen_max`."""
        self._account: Account | None = None
        self._spools: Spools | None = None
        self.written: KeySet | None = None
        """The keys written so far, if the statement has data-modifying CTEs. Later modifications skip those rows."""
        self.failed: int | None = None
        """The index, among the rows being inserted, of the row that caused the error."""
        self.after: WorkQueue | None = None
        """Checks, foreign key actions and triggers that are queued until the statement has made its changes."""
        self.in_after_work = False
        """Whether the statement has made its changes and is running the queued work."""
        self.redefined: CatalogSnapshot | None = None
        """The catalog to use for queued work, if the transaction's own DDL may have changed tables since planning."""
        self.ddl_count = context.ddl_count
        self.planning: Planning | None = None
        """Replans the statement after concurrent DDL. None if no other session can change the definitions it uses."""

    @property
    def transaction(self) -> Transaction:
        """The reader as a transaction, for a statement that locks or writes."""
        reader = self.reader
        assert isinstance(reader, Transaction), "only queries run without a transaction"
        return reader

    def moment(self) -> int:
        """Return a version number for invalidating cached values.

        It changes if the statement alters a setting that it reads.
        """
        return self.eval.settings.version if self.singly else 0

    async def replanned(self) -> bool:
        """Take the statement's next snapshot now, and return whether the statement has a new plan for it."""
        return self.planning is not None and await self.planning.renew(self.transaction)

    def allowance(self) -> Allowance:
        """Return the memory allowance shared by all accounts. It is created lazily, since most statements need none."""
        if self._allowance is None:
            self._allowance = Allowance(self.exec.work_memory, self.exec.budget, self.exec.spill)
        return self._allowance

    def end(self) -> None:
        """Release the memory allowance once the run's rows are no longer needed."""
        if self._allowance is not None:
            self._allowance.end()

    @property
    def account(self) -> Account:
        """The memory account for data that is kept until the end of the statement."""
        if self._account is None:
            self._account = Account(self)
        return self._account

    @property
    def spools(self) -> Spools:
        """The factory for lists whose size grows with the number of modified rows."""
        if self._spools is None:
            self._spools = self.exec.spools()
        return self._spools

    def abandon(self) -> None:
        """Release the memory and files of the run's lists, after a failure or before a retry."""
        if self._spools is not None:
            self._spools.close()

    def queue(self, task: Task, items: Sequence[Any], *, alone: bool = True) -> None:
        """Queue a task for these items until the statement has made its changes. See `WorkQueue.add` for `alone`."""
        if items:
            if self.after is None:
                self.after = WorkQueue(self.spools)
            self.after.add(task, items, alone=alone)

    def put_rows(self, table: Table, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Write rows that are already locked and were encoded for this table descriptor."""
        check_write(self.exec.session, table)
        for key, value in rows:
            if self.written is not None:
                self.written.add(key)
            self.transaction.put(key, value)

    def put_all(self, table: Table, writes: Sequence[tuple[bytes, bytes | None]], unique: Sequence[bytes]) -> None:
        """Write or delete keys that were encoded for this table descriptor. The `unique` keys must be locked.

        This yields to other sessions, because one row can have many index entries.
        """
        check_write(self.exec.session, table)
        for batch in parts(writes):
            if self.written is not None:
                self.written.update([key for key, _ in batch])
            self.transaction.put_all(batch, unique)
            unique = ()

    async def load(self, table: Table, keys: Sequence[bytes], unique: Sequence[bytes], source: Source) -> None:
        """Add new rows as a bulk load: `source` has encoded them, and holds them until COMMIT (`Transaction.load`)."""
        check_write(self.exec.session, table)
        await self.transaction.load(keys, unique, source)

    async def finish(self) -> None:
        """End the statement: make its writes visible to the transaction, and run queued work until none is left."""
        self.transaction.writes.hidden = self.written = None
        while (queued := self.after) is not None:
            self.after = None
            await self.run_queued_work(queued, self.exec.deferral.keep_deferred(queued, self.exec))

    async def run_queued_work(self, queued: WorkQueue, tasks: set[Task]) -> None:
        """Run the queued checks, foreign key actions and triggers of these tasks. Each sees all earlier writes."""
        if not tasks:
            return
        transaction = self.transaction
        self.in_after_work = True
        if transaction.isolation is Isolation.READ_COMMITTED:
            transaction.begin_statement()  # the snapshot must be newer than the locks that led to this work
        if self.redefined is None and not self.exec.coordinator.is_alone:
            await lock_referenced(transaction, queued.referenced(tasks, self.exec))
        try:
            for pending in queued.pending(tasks):
                transaction.writes.hidden = None
                if self.ddl_count != self.exec.ddl_count:
                    self.ddl_count, self.redefined = self.exec.ddl_count, self.exec.session.overlay
                await pending.work(self)
        except BaseException:
            self.abandon()
            raise
        transaction.writes.hidden = None

    def see(self, rows: int) -> None:
        """Count rows read from a table. Can raise ManyRowsError or OverBudgetError."""
        self.seen += rows
        self.exec.keys_read += rows
        if self.seen > self.budget:
            raise OverBudgetError
        if self.seen > self.seen_max:
            self.seen_max = NO_LIMIT
            if self.has_seen is not None:
                self.has_seen(self)

    async def changed(self) -> None:
        """Yield after a portion of changes, and let a large transaction flush its buffered writes."""
        yield_point()
        await self.transaction.stream()
