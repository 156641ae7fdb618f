"""The context of a statement: the session's side (`ExecContext`) and one execution (`Run`).

Expressions are called with either as `ctx`: both have `params`, `eval` and `outer`. Operators and plans hold no
state of an execution, so one plan may run many times at once: all of it is here.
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
"""For how many rows of a query are wanted: nobody knows, and other statements run between them."""
DEFAULT_WORK_MEMORY = 256 * 1024 * 1024
BATCH_ROWS = limits.declare(__name__, "BATCH_ROWS", 1024, small=4)
"""Rows that an operator hands on at once, about."""
PORTION_ROWS = limits.declare(__name__, "PORTION_ROWS", 250, small=2)
"""Rows that are changed between two pauses: some ten milliseconds, and a heartbeat is due every fifty."""


def portions[T](changes: Sequence[T], size: int = PORTION_ROWS) -> Iterator[Sequence[T]]:
    """The changes, so many at once that a node may be busy with them; then `Run.changed` is due."""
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
        """So many rows are kept back before the first goes out, as the query may begin again until then."""
        ...

    def rows_worth(self, scans: Sequence[Scan]) -> int: ...
    def explain(self, query: Query, run: Run, scans: Sequence[Scan], rows_max: int) -> list[str]: ...
    def takes(self, query: Query, run: Run) -> bool: ...
    def is_ready(self, run: Run) -> bool: ...
    def patience(self, run: Run, seconds: float, values: float) -> float: ...
    async def wait(self, run: Run, seconds: float) -> None: ...
    def batches(self, query: Query, run: Run) -> AsyncGenerator[list[Row] | None]: ...


class ManyRowsError(Exception):
    """A query has read so many rows that columns answer it sooner. It has given out none yet."""


class OverBudgetError(Exception):
    """One of two rival plans has read all the rows that its turn allows. It has given out none."""


class ExecContext:
    """One session's statements: coordinator, evaluation context, transaction, and checks due at commit."""

    __slots__ = (
        "budget",
        "coordinator",
        "ddl_count",
        "deferral",
        "eval",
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
        self.keys_read = 0
        """The keys that scans have read since the session last took this count, those of routines too."""
        self.spill: Spill = SpillSpace() if session is None else CountedSpace(session.instance.spill, session.counts)
        self.budget: Budget = Budget() if session is None else session.instance.budget
        self.transaction: Transaction | None = None
        self.newest: Newest | None = None
        """The view of its statements that run at once, made for the first of them."""
        self.params: Sequence[object] = ()
        self.outer: dict[ColumnId, object] = {}
        self.deferral = Deferral()
        self.running: dict[Running, Node] = {}
        """The plans of the statements that have begun and not ended."""
        self.ddl_count = 0
        """How often the session has changed its catalog. A statement notices the DDL of its routines by this."""

    def account(self) -> Account:
        """An account with a `work_memory` of its own, for rows that outlive their statement. It has to be closed."""
        return Account(Allowance(self.work_memory, self.budget, self.spill))

    def spools(self) -> Spools:
        """A maker of long lists, which have a `work_memory` of their own."""
        return Spools(self.work_memory, self.budget, self.spill)

    def virtual_context(self) -> VirtualContext:
        """The context from which catalog tables make their rows."""
        return self.session.virtual_context()

    async def before_commit(self, transaction: Transaction) -> None:
        """Check what was deferred. Raises: 23503 and its kin; the transaction is then rolled back."""
        if self.deferral:
            self.transaction = transaction
            await self.check_deferred_now(everything=True)

    async def check_deferred_now(self, *, everything: bool = False) -> None:
        """Do the work that is no longer deferred, or all of it. Triggers among it may bring about more."""
        while (due := self.deferral.take(self, everything=everything)) is not None:
            run = Run(self, ())
            run.redefined = self.session.overlay
            await run.work_off(due[0], due[1])
            await run.finish()

    def transaction_ended(self) -> None:
        """Forget the transaction and what was deferred in it."""
        self.deferral.close()
        self.deferral = Deferral()
        self.running.clear()
        self.transaction = None


class Running:
    """While this is entered, a plan is among `ExecContext.running`."""

    __slots__ = ("_context", "_plan")

    def __init__(self, context: ExecContext, plan: Node) -> None:
        self._context = context
        self._plan = plan

    def __enter__(self) -> None:
        self._context.running[self] = self._plan

    def __exit__(self, *exc: object) -> None:
        self._context.running.pop(self, None)


class Planning(Protocol):
    """The way to a newer plan, for a statement that takes a newer snapshot while it runs (rule R9)."""

    @property
    def executable(self) -> Any:
        """The plan in force."""
        ...

    @property
    def has_other_tables(self) -> bool:
        """Whether it uses other tables than the one before."""
        ...

    async def renew(self, transaction: Transaction) -> bool:
        """Take the snapshot, unless there is one. Returns whether `executable` is another one now. Raises: 40001."""
        ...


class Run:
    """One execution of a plan.

    `outer` holds the current values of columns that inner plans take from enclosing ones; ids are unique in a
    statement. `memo` is private to operators, keyed by them.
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
        """`view`: what it reads by, if not by the session's transaction."""
        reader = context.transaction if view is None else view
        assert reader is not None, "a statement runs in a transaction"
        self.exec = context
        self.eval = context.eval
        self.params = params
        self.outer: dict[ColumnId, Any] = {}
        self.reader: Reader = reader
        self.memo: dict[Any, Any] = {}
        self.subqueries: dict[Any, Any] = {}
        """As `memo`, for the results of subqueries. These outlast a step of a recursion."""
        self.computed: dict[Any, Any] = {}
        """The values of the parts of expressions that no row decides, by their functions."""
        self.ctes: dict[int, Iterable[list[Row]]] = {}
        """Rows that stand in for those of a WITH query: the working table of a recursive one."""
        self.ahead: Any = None
        """The `ReadAhead` of the subquery that is about to run, until its scan takes it."""
        self.counted: Any = None
        """The `KeptEntries` of the index that has won a race, until its scan takes them."""
        self.stops = False
        """Whether the plan has side effects and rows may be left untaken. Such rows must have none."""
        self.singly = False
        """Whether the order of effects can show, so that each row passes all operators before the next is computed."""
        self.retries = 0
        """How many earlier attempts of the statement have met a changed row."""
        self.resumes = False
        """Whether locked rows go out as they are fetched, so that the statement cannot begin again."""
        self._allowance: Allowance | None = None
        self.seen = 0
        """Rows read of tables."""
        self.budget = NO_LIMIT
        """The plan that runs gives way to its rival when more have been read (`adaptive.choice`)."""
        self.seen_max = NO_LIMIT
        self.has_seen: Callable[[Run], None] | None = None
        """Told when there are more. Raises ManyRowsError, or may set another `seen_max`."""
        self._account: Account | None = None
        self._spools: Spools | None = None
        self.written: KeySet | None = None
        """The keys that it has written, where WITH has changes: a later one of these leaves those rows alone."""
        self.failed: int | None = None
        """Which of the rows being inserted the error is about."""
        self.after: WorkQueue | None = None
        """Checks, actions of foreign keys and triggers that wait until the statement has made its changes."""
        self.in_after_work = False
        """Whether it has made them, and that work is being done."""
        self.redefined: CatalogSnapshot | None = None
        """The catalog for queued work, if the transaction's own DDL may have changed its tables since the plan."""
        self.ddl_count = context.ddl_count
        self.planning: Planning | None = None
        """None where no other session can change the statement's definitions."""

    @property
    def transaction(self) -> Transaction:
        """The reader of a statement that locks or writes."""
        reader = self.reader
        assert isinstance(reader, Transaction), "only queries run without a transaction"
        return reader

    def moment(self) -> int:
        """A number that changes when the statement changes a setting that it reads. What it has kept is stale then."""
        return self.eval.settings.version if self.singly else 0

    async def replanned(self) -> bool:
        """Whether the statement has another plan for its next snapshot, which is allocated now."""
        return self.planning is not None and await self.planning.renew(self.transaction)

    def allowance(self) -> Allowance:
        """The memory that all its accounts share. Most statements keep no rows, so it is made only when needed."""
        if self._allowance is None:
            self._allowance = Allowance(self.exec.work_memory, self.exec.budget, self.exec.spill)
        return self._allowance

    def end(self) -> None:
        """Its rows are not needed any more."""
        if self._allowance is not None:
            self._allowance.end()

    @property
    def account(self) -> Account:
        """The account of what is kept to the statement's end."""
        if self._account is None:
            self._account = Account(self)
        return self._account

    @property
    def spools(self) -> Spools:
        """The maker of the lists that grow with the rows that it changes."""
        if self._spools is None:
            self._spools = self.exec.spools()
        return self._spools

    def abandon(self) -> None:
        """It has failed, or begins again: give back the memory and the files of its lists."""
        if self._spools is not None:
            self._spools.close()

    def queue(self, task: Task, items: Sequence[Any], *, alone: bool = True) -> None:
        """Have a task done for these items when the statement has made its changes. `alone`: see `WorkQueue.add`."""
        if items:
            if self.after is None:
                self.after = WorkQueue(self.spools)
            self.after.add(task, items, alone=alone)

    def put_rows(self, table: Table, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Write locked rows, which were encoded for this descriptor."""
        check_write(self.exec.session, table)
        for key, value in rows:
            if self.written is not None:
                self.written.add(key)
            self.transaction.put(key, value)

    def put_all(self, table: Table, writes: Sequence[tuple[bytes, bytes | None]], unique: Sequence[bytes]) -> None:
        """Write or delete keys, which were encoded for this descriptor. The `unique` ones are locked.

        It yields: a row may have many entries.
        """
        check_write(self.exec.session, table)
        for some in parts(writes):
            if self.written is not None:
                self.written.update([key for key, _ in some])
            self.transaction.put_all(some, unique)
            unique = ()

    async def load(self, table: Table, keys: Sequence[bytes], unique: Sequence[bytes], source: Source) -> None:
        """Add new rows that `source` has encoded for this descriptor, and keeps until COMMIT (`Transaction.load`)."""
        check_write(self.exec.session, table)
        await self.transaction.load(keys, unique, source)

    async def finish(self) -> None:
        """The end of the statement: its writes can be seen, and what waits for that is done until nothing is left."""
        self.transaction.writes.hidden = self.written = None
        while (queued := self.after) is not None:
            self.after = None
            await self.work_off(queued, self.exec.deferral.keep_deferred(queued, self.exec))

    async def work_off(self, queued: WorkQueue, tasks: set[Task]) -> None:
        """Do the work of these tasks. Each part sees all that was written before it."""
        if not tasks:
            return
        transaction = self.transaction
        self.in_after_work = True
        if transaction.isolation is Isolation.READ_COMMITTED:
            transaction.begin_statement()  # a view that is newer than the locks which led to this work
        if self.redefined is None and not self.exec.coordinator.is_alone:
            await lock_referenced(transaction, queued.referenced(tasks, self.exec.session))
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
        """Count rows that were read of a table. Raises ManyRowsError, OverBudgetError."""
        self.seen += rows
        self.exec.keys_read += rows
        if self.seen > self.budget:
            raise OverBudgetError
        if self.seen > self.seen_max:
            self.seen_max = NO_LIMIT
            if self.has_seen is not None:
                self.has_seen(self)

    async def changed(self) -> None:
        """Let others run after a portion of changes, and what a large transaction wrote leave the memory."""
        yield_point()
        await self.transaction.stream()
