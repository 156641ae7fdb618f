"""A session as the client's node has it, while the leader holds its transaction, its settings and all else.

The statements that `scope` lets run here run as in any session, over a `RemoteTransaction`. For the others the methods
that run statements raise `LeaderNeededError`, before anything is done. Whoever passes such a statement on calls
`hand_over` before it, and `returned` when the leader is ready for the next.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from shardforge.errors import DatabaseError, TransactionError
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.execute import ExecContext
from shardforge.sql.functions.draws import DRAWS_MAX, Draw
from shardforge.sql.remote.catalog import RemoteCatalog
from shardforge.sql.remote.messages import IN_BLOCK, Fail, News, Resume, Step, commit_number, decode_resumed
from shardforge.sql.remote.numbers import RemoteNumbers
from shardforge.sql.remote.replicas import LargeQueriesAtLeader, Outcomes, Replicas, only_reads
from shardforge.sql.remote.scans import begun
from shardforge.sql.remote.scope import draws_keys, runs_here
from shardforge.sql.remote.transaction import (
    Leader,
    LeaderLostError,
    LeaderNeededError,
    RemoteCoordinator,
    RemoteTransaction,
)
from shardforge.sql.session.gateway_work import GatewayWork, doing_of
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.leftovers import forget_leftovers
from shardforge.sql.session.outcome import Outcome, selected
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.restorable import NOTHING, Claim, Restorable
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.transaction import read_only
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.read_index import ReadIndex
from shardforge.txn.writes import WriteMemory

_GONE: Final = ("57P03", "72000")
"""What is to be read is not here any more."""
_SENT_CHARACTERS_MAX: Final = 65_536
"""Of a statement's text, for pg_stat_activity at the leading node."""
RUNS_AHEAD: Final = 100
"""The rows of so many runs of a statement are locked together."""


def _sets_modes(prepared: Prepared) -> bool:
    """Whether it is a BEGIN that names what the transaction is to be."""
    return prepared.executable is None and "options" in prepared.node["TransactionStmt"]


class RemoteSession(Session):
    """One client's session whose leader is another node."""

    def __init__(
        self,
        instance: Instance,
        leader: Leader,
        news: News,
        client: str,
        memory: WriteMemory,
        replicas: Replicas | None = None,
        outcomes: Outcomes | None = None,
    ) -> None:
        settings = Settings({name: value for name, value in news.settings.items() if value is not None})
        super().__init__(
            instance,
            user=news.user,
            database=news.database,
            secret=news.secret,
            client=client,
            settings=settings,
            process_id=news.process_id,
        )
        self.coordinator = self._remote = RemoteCoordinator(leader, memory)
        self.numbers = RemoteNumbers(self._remote)
        assert isinstance(instance.catalog, RemoteCatalog), "of sessions whose leader is another node"
        self._copy: RemoteCatalog = instance.catalog
        self._replicas = replicas
        self._outcomes = outcomes
        self.term = news.term
        columns = instance.config.columns
        self._large = LargeQueriesAtLeader(columns.rows_min) if columns.enabled else None
        self.open = news.open
        """Whether the leader lets statements run here."""
        self.tied = False
        """Whether the session cannot go on at another leader."""
        self.restorable = NOTHING
        """What the session has at the leader."""
        self.kept = NOTHING
        """What it had there before the transaction that would be replayed."""
        self._wrote = news.wrote
        """Whether the transaction has writes that are not here."""
        self._queried_us = 0
        """When the last transaction began that has run a query here."""
        self._pending = news.pending
        """What the transaction has set at the leader (`Settings.pending`)."""
        self.draws.recording = True
        self.index: ReadIndex | None = None
        """The read index for the statements that are run in this turn of the event loop, if it has been asked for."""
        self.wants_index = False
        """Whether a statement was not run for want of one."""
        self.behind = False
        """Whether the copy of the catalog is known to be older than the leader's."""
        self._lent: set[int] = set()
        """Tables that it may use without asking (`loans`)."""
        self._recalls = 0
        self.passed_us = self.statement_us
        """When the last statement began that was passed on to the leader."""
        self.next_runs: Callable[[Prepared], Iterator[Sequence[Any]]] | None = None
        """The parameters of the runs of the same statement that the client has asked for already, if any."""

    # ---- what the leader tells -------------------------------------------------------------------

    def take(self, news: News) -> None:
        """What has changed of the session at the leader."""
        if news.settings:
            self.settings.mirror(news.settings)
        if news.began_us:
            self.transaction_us = news.began_us
        self.open = news.open
        self.tied = news.tied and news.restorable is None
        self.restorable = news.restorable or NOTHING
        self._wrote = news.wrote
        self._pending = news.pending
        recorded = self.draws.recorded
        recorded += news.draws[: DRAWS_MAX - len(recorded)]

    def forget_replay(self) -> None:
        """The transaction has ended, and will not be replayed."""
        self.draws.recorded.clear()
        self.kept = self.restorable

    def end_settings(self, *, committed: bool) -> None:
        """Keep or undo what the transaction has set, where no leader has told of its end."""
        if self._pending:
            self.settings.mirror({name: values[committed] for name, values in self._pending.items()})
            self._pending = {}

    def returned(self, status: str) -> None:
        """The leader has run statements, and is ready for the next: its transaction status."""
        transaction = self._transaction
        self.status, self.passed_us = status, self.statement_us
        if isinstance(transaction, RemoteTransaction):
            if status == "T" and not self._wrote and self._is_under_way(transaction):
                transaction.resume(wrote=False)
                return
            transaction.abandon()
        self._transaction = None
        if status == "T":
            self._remote_transaction().resume(wrote=True)

    def _is_under_way(self, transaction: RemoteTransaction) -> bool:
        """Whether it still is the leader's transaction, and of the same kind."""
        if transaction.began_us != self.transaction_us:
            return False
        return transaction.isolation is self.settings.isolation_level and transaction.read_only == self.read_only

    async def resume(self, values: dict[str, str], draws: Sequence[Draw], began_us: int, claim: Claim) -> None:
        """Go on with the settings and belongings that the client had at its last leader. Raises DatabaseError.

        `draws` and `began_us` are those of the transaction that is replayed next.
        """
        leader = self._remote.leader
        settings = {name: value for name, value in values.items() if self.settings.get(name) != value}
        self.settings.resume(settings)
        self.draws.recorded += draws
        self.transaction_us = began_us or self.transaction_us
        restored = decode_resumed(await leader.ask(Step(Resume(settings, draws, began_us, claim))))
        self.kept = self.restorable = restored if isinstance(restored, Restorable) else NOTHING
        if self.status == "E":
            leader.tell(Step(Fail(), flags=IN_BLOCK))

    @property
    def is_old(self) -> bool:
        """Whether the copy of the catalog is known to be old."""
        return self._copy.is_old

    # ---- handing over ----------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Let the leader know what it has to know before it runs a statement itself."""
        self.passed_us = self.statement_us
        if self.status == "E" or (self._transaction is None and not self.in_block):
            return  # of a failed block it knows all: a new transaction here would pass for one with all its writes
        transaction = self._remote_transaction()
        if transaction.has_untold or (self.in_block and not transaction.known):
            self._prepare_step()
            await transaction.hold(queried=self._queried_us == self.transaction_us)

    async def catch_up(self) -> None:
        """Bring the copy of the catalog up to date."""
        self.behind = False
        await self._copy.catch_up(self._remote.leader)
        await run_preemptible(forget_leftovers, self.instance)

    def _remote_transaction(self) -> RemoteTransaction:
        transaction = self.transaction()
        assert isinstance(transaction, RemoteTransaction), "begun by the remote coordinator"
        return transaction

    # ---- running ---------------------------------------------------------------------------------

    def prepare(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """As in any session. Raises LeaderNeededError: the leader says what is wrong, if it thinks so too."""
        if self._copy.is_old:
            self.behind = True
            raise LeaderNeededError
        try:
            return super().prepare(text, declared_types)
        except DatabaseError:
            self.behind = True
            raise LeaderNeededError from None

    def _prepare_step(self) -> None:
        """What the next step says of the session."""
        remote = self._remote
        remote.position = self._copy.position
        remote.in_block = self.in_block
        remote.text = self.query
        remote.began_us = self.transaction_us

    def takes(self, prepared: Prepared) -> bool:
        """Whether the statement may run here: with rows that the leader gives, or with those of the replicas here."""
        executable = prepared.executable
        if executable is not None and executable.here:  # as it mostly is
            return True
        return runs_here(prepared) or self.reads_replicas(prepared)

    def reads_replicas(self, prepared: Prepared) -> bool:
        """Whether the statement is a query that has to see what is committed, and nothing else."""
        executable = prepared.executable
        if self._replicas is None or executable is None or executable.only_reads is False:
            return False
        if not (executable.only_reads or only_reads(prepared)):
            return False
        if self.settings.isolation_level is not Isolation.READ_COMMITTED:
            return False
        return self._transaction is None or self._remote_transaction().is_whole

    def ask_index(self, told: Callable[[ReadIndex], None]) -> None:
        """Call `told` with the read index for statements that have arrived by now."""
        assert self._replicas is not None, "a statement reads them"
        self.wants_index = False
        self._replicas.newest(told)

    async def _newest(self) -> ReadIndex:
        found: asyncio.Future[ReadIndex] = asyncio.get_running_loop().create_future()
        self.ask_index(lambda index: None if found.done() else found.set_result(index))
        return await found

    def _over_replicas(self, index: ReadIndex, prepared: Prepared) -> ExecContext | None:
        """What a query over the state of the index runs with; None: the leader has to be asked."""
        copy, replicas = self._copy, self._replicas
        if not index.timestamp or replicas is None:
            return None
        if index.position != copy.position or index.term != copy.term:
            copy.hear(index.term, index.position)
            return None
        context = self.context_for(prepared)
        own = None if self._transaction is None else self._transaction.writes
        context.transaction, context.large = replicas.begin(index, own), self._large
        return context

    def _read_now(self, index: ReadIndex, prepared: Prepared, params: Sequence[Any]) -> Outcome | None:
        """Answer a query for few rows from the replicas of this node; None: it takes more, or the leader."""
        executable = prepared.executable
        assert executable is not None, "a query"
        if executable.short is None:
            return None
        context = self._over_replicas(index, prepared)
        if context is None:
            return None
        assert context.transaction is not None, "just begun"
        if prepared.constants is not None:
            params = prepared.constants
        try:
            return selected(prepared.columns, executable.short.rows_now(context.transaction, context, params))
        except DatabaseError as error:
            if error.sqlstate in _GONE:
                return None
            raise

    async def _read_rows(self, index: ReadIndex, prepared: Prepared, params: Sequence[Any]) -> Outcome | None:
        """Answer any other query so."""
        executable = prepared.executable
        assert executable is not None, "a query"
        context = self._over_replicas(index, prepared)
        if context is None:
            return None
        if prepared.constants is not None:
            params = prepared.constants
        try:
            batches = await begun(executable.stream(context, params))
        except DatabaseError as error:
            if error.sqlstate in _GONE:
                return None
            raise
        return Outcome("SELECT", prepared.columns, batches=batches)

    def run_now(self, prepared: Prepared, params: Sequence[Any]) -> Outcome | None:
        """As in any session. Raises LeaderNeededError."""
        self.wants_index = False
        if not self.open or self.status == "E" or not self.takes(prepared):
            raise LeaderNeededError
        if prepared.executable is None:
            return super().run_now(prepared, params)
        if self._copy.is_old or not self.is_fresh(prepared):
            self.behind = True
            raise LeaderNeededError
        reads = self.reads_replicas(prepared)
        self._queried_us = self.transaction_us
        if self.index is None or not reads:
            self._prepare_step()
            outcome = None
            if draws_keys(prepared) and self._has_borrowed(prepared):
                self._remote_transaction().use_late(prepared.locks)
                outcome = super().run_now(prepared, params)
            elif self._transaction is not None and self._transaction.writes.values:
                outcome = super().run_now(prepared, params)
            if outcome is not None or not reads:
                return outcome
            self.wants_index = True
            return None
        return self._read_now(self.index, prepared, params)

    async def run(
        self, prepared: Prepared, params: Sequence[Any] = (), wanted: int = 0, *, declined: bool = False
    ) -> Outcome:
        """As in any session. Raises LeaderNeededError."""
        if wanted and prepared.executable is not None and prepared.executable.has_effects:
            raise LeaderNeededError  # only a cursor of the leading node locks rows as they are fetched
        outcome = None if declined else self.run_now(prepared, params)
        if outcome is None and self.reads_replicas(prepared):
            index = self.index
            if index is None:
                index = await self._newest()
            outcome = self._read_now(index, prepared, params) or await self._read_rows(index, prepared, params)
        if outcome is not None:
            return outcome
        self._prepare_step()
        if not runs_here(prepared) or _sets_modes(prepared):
            raise LeaderNeededError
        try:
            await self._lock_ahead(prepared, params)
            outcome = await super().run(prepared, params, declined=True)
            if outcome.packed_batches is not None:
                outcome.packed_batches = await begun(outcome.packed_batches)
        except LeaderNeededError:
            self.behind = self.open and runs_here(prepared)
            raise
        return outcome

    async def _lock_ahead(self, prepared: Prepared, params: Sequence[Any]) -> None:
        """Lock the row that the statement changes, and those of its next runs, with one question."""
        first = None if prepared.executable is None else prepared.executable.first_lock
        if first is None or self.next_runs is None or self.read_only or prepared.constants is not None:
            return  # one whose constants are in its text changes the same row each time
        if self.settings.isolation_level is not Isolation.READ_COMMITTED:
            return
        transaction, context = self._remote_transaction(), self.context_for(prepared)
        key = first.key(context, params)
        if key is None or transaction.lock_now(key, first.strength) is not None:
            return
        keys = {key: None}
        with suppress(DatabaseError):  # that run says it, in its turn
            for following in islice(self.next_runs(prepared), RUNS_AHEAD - 1):
                key = first.key(context, following)
                if key is not None:
                    keys[key] = None
        if len(keys) > 1:
            transaction.begin_statement()
            transaction.use(prepared.locks)
            await transaction.lock(list(keys), first.strength, first.policy)

    def _lock_tables_now(self, prepared: Prepared) -> bool:
        """Whether the transaction has locked the statement's tables before."""
        return self._remote_transaction().has_locked(prepared.locks)

    async def made_ready(self, prepared: Prepared, transaction: Transaction) -> Prepared:
        """The statement; its tables are locked with its first step. One that may take no step borrows them."""
        if self.read_only:
            read_only.refuse_writes(prepared)
        remote = self._remote_transaction()
        if draws_keys(prepared) and self._has_borrowed(prepared):
            remote.use_late(prepared.locks)
        elif remote.use(prepared.locks) and draws_keys(prepared):
            recalls = self._recalls
            if await remote.borrow(prepared.locks) and recalls == self._recalls:  # a recall may overtake the answer
                self._lent.update([table for table, _, _ in prepared.locks])
        return prepared

    def _has_borrowed(self, prepared: Prepared) -> bool:
        lent = self._lent
        return all(use.table in lent for use in prepared.locks)

    def give_back(self, table: int) -> asyncio.Future[bytes] | None:
        """The table is lent no more. If the transaction has used it, the leader's answer to the lock."""
        self._lent.discard(table)
        self._recalls += 1
        transaction = self._transaction
        locked = transaction.lock_late(table) if isinstance(transaction, RemoteTransaction) else None
        return locked or self._remote.late_step(table)

    # ---- ending ----------------------------------------------------------------------------------

    async def commit(self) -> bool:
        """Commit at the leader, if it knows of the transaction; False when that was rolled back instead."""
        transaction, self._transaction = self._transaction, None
        committed = True
        failure: BaseException | None = None
        try:
            if transaction is not None:
                self._prepare_step()
                await self._commit(transaction)
                committed = transaction.committed
        except BaseException as error:  # noqa: BLE001 - it is raised again
            failure = error
        await self._ended(committed=committed and failure is None)
        if failure is not None:
            raise failure
        if transaction is not None and committed:
            self.instance.telemetry.committed(self.database)
        return committed

    async def _ended(self, *, committed: bool) -> None:
        self.end_settings(committed=committed)
        await super()._ended(committed=committed)

    async def _commit(self, transaction: Transaction) -> None:
        """Commit. Where the leader cannot tell the outcome any more, ask the next one.

        Raises LeaderLostError when the commit has not happened because of that.
        """
        begun_ns = self.instance.clock.monotonic_ns()
        if self._outcomes is not None:
            transaction.number = commit_number(self.instance.random)
        unknown: TransactionError | None = None
        try:
            await transaction.commit()
        except TransactionError as error:
            if error.sqlstate != "40003" or not transaction.number:
                raise
            unknown = error
        if unknown is None:
            return
        try:
            committed = await self.outcome(transaction.number, begun_ns)
        except asyncio.CancelledError:
            raise unknown from None
        if committed is None:
            raise unknown
        if not committed:
            raise LeaderLostError(asked=False)
        transaction.committed = True

    async def outcome(self, number: int, begun_ns: int) -> bool | None:
        """Whether a commit has happened that the lost leader was to make; None: nobody can tell."""
        return None if self._outcomes is None else await self._outcomes.outcome(number, self.term, begun_ns)

    async def fail(self) -> None:
        """A statement has failed: so has the leader's session, which lets nothing but its end happen any more."""
        transaction, self._transaction = self._transaction, None
        known = False
        if isinstance(transaction, RemoteTransaction):
            known = transaction.holds_any
            transaction.abandon()
        if known or self.in_block:
            self._remote.leader.tell(Step(Fail(), flags=IN_BLOCK if self.in_block else 0))
        if self.in_block:
            self.status = "E"
        else:
            await self._ended(committed=False)

    async def close(self) -> None:
        """The client is gone. The leader's session ends with the connection to it."""
        transaction, self._transaction = self._transaction, None
        if isinstance(transaction, RemoteTransaction):
            transaction.abandon()
        self.instance.remove(self)


def work_of(instance: Instance, term: int) -> GatewayWork:
    """What a node's sessions have run there; of the sessions only those that a leader term knows."""
    sessions = {
        pid: doing_of(session, _SENT_CHARACTERS_MAX)
        for pid, session in instance.sessions.items()
        if isinstance(session, RemoteSession) and session.term == term and session.statement_us != session.passed_us
    }
    return GatewayWork(sessions, {oid: counts.values() for oid, counts in instance.usage.counts.items()})


async def give_back(instance: Instance, table: int) -> None:
    """End the loans of a table to a node's sessions; return when the leader has the locks that they need."""
    asked = [session.give_back(table) for session in instance.sessions.values() if isinstance(session, RemoteSession)]
    # An error says that a session has ended at the leader, and needs no lock.
    await asyncio.gather(*[answer for answer in asked if answer is not None], return_exceptions=True)
