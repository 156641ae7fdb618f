"""The leader's side: what a session does for the node that runs its statements.

Each step is taken on the session itself, as if the statement ran here. So locks, snapshots, deadlocks, deferred checks
and what ON COMMIT asks for are what they are for any other session, and the session can go on here at any statement.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Final

from shardforge.errors import ConsensusError, DatabaseError, NetworkError, QueryError, serialization_failure
from shardforge.ids import NodeId
from shardforge.scheduler.sliced import PIECE, joined
from shardforge.scheduler.yielding import preemptible, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.sequences import defined
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.statistics import encode_statistics
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.remote import messages
from shardforge.sql.remote.messages import (
    FIRST,
    IN_BLOCK,
    STALE,
    STEP_DECODER,
    Borrow,
    Commit,
    Define,
    Definition,
    Definitions,
    Draw,
    Fail,
    Hold,
    Leave,
    Lock,
    More,
    Newest,
    News,
    Page,
    Read,
    Reserve,
    Resume,
    Rollback,
    Scan,
    Step,
    encode,
)
from shardforge.sql.session.restorable import NOTHING, Restorable, restorable_of, restore
from shardforge.sql.session.session import Session
from shardforge.txn.coordinator import WaitPolicy
from shardforge.txn.writes import WriteBuffer

PAGE_ROWS: Final = 1024
"""A page of a scan has so many rows at least, unless there are fewer or they are large."""

_MODES: Final = (None, *TableLockMode)
_OF_LOST_LEADERSHIP: Final = ("40001", "40003", "57P03")

Rows = AsyncGenerator[list[tuple[bytes, bytes]], None]


def ended_session() -> ConsensusError:
    """The answer to a step of a session that has ended: neither the step nor its transaction had any effect."""
    return ConsensusError("the session has ended", "57P01")


def cancelled_step() -> QueryError:
    """The answer to a step that was given up, and had no effect."""
    return QueryError("canceling statement due to user request", "57014")


class TransactionService:
    """One session's transaction, for the node that the client is connected to."""

    def __init__(
        self, session: Session, node: NodeId, hang_up: Callable[[], None], rests: Callable[[], None] = lambda: None
    ) -> None:
        """`node` runs the session's statements; `hang_up` ends the connection to it. `rests` hears when a step ends."""
        self._session = session
        self._rests = rests
        self.busy = False
        """Whether a step is being taken."""
        self.over = False
        """Whether the session has ended, and with it the step that is being taken."""
        self.on_permit: Callable[[int], None] = lambda number: None
        """Told when the other node allows a commit."""
        self._node = node
        session.instance.copies.add(node, self, hang_up)
        self._scans: dict[int, Rows] = {}
        self._scan = 0
        self._settings: dict[str, str] = {}
        """As the other node has them."""
        self.number = session.process_id
        """What its steps begin with."""
        if session.process_id in session.instance.claims.numbers:  # a step for its last session may still come
            self.number = session.instance.take_process_id()
        self._restorable: Restorable | None = NOTHING
        self._wrote = False
        """Whether the transaction had writes that the other node lacks, after the last statement that ran here."""
        self._taken: tuple[WriteBuffer | None, int] = (None, 0)
        """The transaction's writes when the other node had all of them, and how often they had changed."""
        self._told: tuple[int, bool, bool, Restorable | None] = (-1, False, False, NOTHING)
        """Of the last `News`: the settings' version, `open`, `wrote` and the belongings."""
        self._began_us = 0
        """When the block began, if the other node knows that."""

    def close(self) -> None:
        """The connection has ended."""
        self._session.instance.copies.remove(self._node, self)
        self._session.instance.catalog.locks.loans.forget(self)

    # ---- what the other node is told -------------------------------------------------------------

    def news(self, *, ran: bool = False) -> bytes:
        """What has changed of the session since the last time; empty when nothing has. `ran`: a statement did, here."""
        session = self._session
        if ran:
            self.note_restorable()
            self._wrote = self._has_written()
            session.draws.began_us = 0  # a block has it by now
        settings = session.settings
        began_us = session.transaction_us if session.in_block else 0
        known_us, self._began_us = self._began_us, began_us
        now = settings.version, _is_open(session), self._wrote, self._restorable
        draws = session.draws.recorded
        if now == self._told and began_us in (0, known_us) and not draws:
            return b""
        session.draws.recorded = []
        changed: dict[str, str | None] = {}
        if settings.version != self._told[0]:
            before, self._settings = self._settings, settings.values()
            changed.update((name, value) for name, value in self._settings.items() if before.get(name) != value)
            changed.update((name, None) for name in before if name not in self._settings)
        self._told = now
        catalog = session.instance.catalog
        return encode(
            News(
                catalog.term,
                session.process_id,
                session.secret,
                session.user,
                session.database,
                changed,
                began_us,
                open=now[1],
                tied=self._restorable != NOTHING,
                wrote=self._wrote,
                numbers=True,
                position=catalog.position,
                permits=session.gateway is not None,
                pending=settings.pending(),
                draws=draws,
                restorable=self._restorable,
                number=self.number,
            )
        )

    def note_restorable(self) -> None:
        """Let the next news tell what the session has now."""
        self._restorable = restorable_of(self._session)

    def _has_written(self) -> bool:
        """Whether the transaction has other writes than the other node has."""
        transaction, (writes, changes) = self._session.open_transaction, self._taken
        if transaction is None:
            self._taken = None, 0
            return writes is not None  # of a transaction that has ended here
        if writes is None:
            return bool(transaction.writes.changes)
        return writes is not transaction.writes or changes != writes.changes

    def is_for_next_leader(self, error: DatabaseError, *, ending: bool) -> bool:
        """Whether a failure may come from this node's leading no more, and the other node can ask the next leader.

        `ending`: the session is about to end with this node's leader term.
        """
        session = self._session
        if error.sqlstate not in _OF_LOST_LEADERSHIP or session.gateway is None:
            return False
        restorable = restorable_of(session)
        if restorable is None:
            return False
        return ending or not (restorable.has_claims or session.coordinator.serves())  # its leader term may go on

    # ---- what it asks ----------------------------------------------------------------------------

    def use(self, tables: Sequence[int]) -> None:
        """Lock tables that were lent until now. If that fails, the writes bring the locks."""
        self._lock_tables_now(tables)

    def lock_now(self, step: Step) -> bytes | None:
        """Take a step that begins a statement by locking a row, if it need not wait. None: `take` takes it."""
        request, session = step.request, self._session
        if not isinstance(request, Lock) or not _is_plain(request) or step.writes or not step.flags & FIRST:
            return None
        if self._scans or session.overlay is not None or session.status == "E":
            return None
        try:
            self._begin(step)
            transaction = session.transaction()
            self._taken = transaction.writes, transaction.writes.changes
            transaction.begin_statement()
            if transaction.writes.large or not self._lock_tables_now(step.tables) or not self._is_bound_now(step):
                return None
            strength, policy = request.meaning()
            lock = transaction.lock_now(request.keys[0], strength, policy)
        except DatabaseError:
            return None  # it is raised again, and the statement fails then
        if lock is None or (lock.value is not None and len(lock.value) > PIECE):
            return None
        self._rests()
        return encode([(lock.granted, lock.changed, lock.value)])

    async def take(self, step: Step | memoryview) -> bytes:
        """Take a step: the session's news, and the answer. Raises what the step raises: the statement has failed.

        A large step is still to be decoded.
        """
        self.busy = True
        failure: BaseException | None = None
        answer, large = b"", False
        try:
            try:
                if isinstance(step, memoryview):
                    await asyncio.sleep(0)  # receiving it has taken a time slice
                    step = STEP_DECODER.decode(step)
                assert isinstance(step, Step), "it is decoded"
                answer = await self.answer(step)
                large = len(answer) > PIECE
                if large:  # news wait for the next answer: a cancellation here would lose them
                    answer = await run_preemptible(joined, (messages.pack_answer(b"", b""), answer))
            except (asyncio.CancelledError, Exception) as error:  # noqa: BLE001 - it is raised again
                failure = error
            if failure is not None:
                # The other node takes the block for ended when its commit fails, however early that is.
                commits = isinstance(step, Step) and isinstance(step.request, Commit)
                await (self._session.rollback() if commits else self._session.fail())
                raise self._told_of(failure)
        finally:
            self.busy = False
            self._rests()
        return answer if large else messages.pack_answer(self.news(), answer)

    def _told_of(self, failure: BaseException) -> BaseException:
        """What the other node is told of a step that has failed."""
        if isinstance(failure, asyncio.CancelledError):
            return ended_session() if self.over else cancelled_step()
        if not isinstance(failure, DatabaseError) or failure.sqlstate == "40003":  # the next leader tells the outcome
            return failure
        return ended_session() if self.is_for_next_leader(failure, ending=self.over) else failure

    async def answer(self, step: Step) -> bytes:
        """The answer to a step."""
        request = step.request
        if isinstance(request, Commit):
            await self._admitted(step)  # it begins no statement, so none can be stale
            self._taken = None, 0
            await self._end_scans()
            if self._session.open_transaction is not None:
                self._session.open_transaction.number = request.number
            return encode(await self._session.commit())
        if isinstance(request, Newest):
            return await preemptible(self._newest(step, request.key))
        if isinstance(request, (Leave, Rollback, Fail)):
            return await self._ended(request, in_block=bool(step.flags & IN_BLOCK))
        if isinstance(request, Resume):
            self._session.settings.resume(request.settings)
            self._session.draws.replay(request.draws, request.began_us)
            await run_preemptible(restore, self._session, request.claim)
            self.note_restorable()
            return encode(self._restorable)
        if isinstance(request, Draw):
            if not self._is_current(step.position):
                return STALE
            return encode(await self._drawn(request.sequence, request.count))
        if isinstance(request, Reserve):
            sequences = self._session.instance.catalog.sequences
            return encode([await sequences.rowid_block(request.storage, request.count)])
        if isinstance(request, Define):
            return encode(await self._definitions(request.since))
        if not await self._admitted(step):
            return STALE
        if isinstance(request, Hold):
            if request.queried:
                self._session.transaction()
            return encode(True)
        if isinstance(request, Borrow):
            locks = self._session.instance.catalog.locks
            may = all(locks.is_open_to_writers(table) for table in request.tables)
            return encode(may and locks.loans.lend(request.tables, self, self._node))
        return await preemptible(self._asked(request))

    async def _ended(self, request: Leave | Rollback | Fail, *, in_block: bool) -> bytes:
        session = self._session
        self._taken = None, 0
        await self._end_scans()
        if isinstance(request, Leave):
            await session.commit()
            return encode(True)
        if isinstance(request, Rollback):
            await session.rollback()
            return encode(True)
        if in_block and not session.in_block:
            session.begin_block()
        await session.fail()
        return encode(True)

    async def _newest(self, step: Step, key: bytes) -> bytes:
        session = self._session
        if not self._is_current(step.position) or not session.settled or session.in_block:
            return STALE
        if session.instance.catalog.locks.exclusive:  # the step names no table, and the statement may have to wait
            return STALE
        coordinator = session.instance.store.coordinator
        found = coordinator.newest_now(key)
        values = [found[1] if found is not None else await coordinator.read_latest(key)]
        return encode(values)

    async def _admitted(self, step: Step) -> bool:
        """Take what the step carries: writes, the beginning of a statement, table locks.

        False: the statement cannot run there, because the catalog has changed since it was bound.
        """
        session, flags = self._session, step.flags
        self._begin(step)
        if not (step.writes or step.late or flags & FIRST):
            return True
        if step.late:
            await self._confirm(step.late, step.late_since)
        transaction = session.transaction()
        for key, value, blind in step.writes:
            if value is None:
                transaction.delete(key, blind=blind)
            else:
                transaction.put(key, value, blind=blind)
        self._taken = transaction.writes, transaction.writes.changes
        if not flags & FIRST:
            return True
        if self._scans:
            await self._end_scans()
        if session.overlay is not None:
            return False
        await transaction.stream()
        transaction.begin_statement()
        await self._lock_tables(step.tables)
        return self._is_bound_now(step)

    def _begin(self, step: Step) -> None:
        """Note the beginning of what the step is a part of."""
        session, flags = self._session, step.flags
        if flags & FIRST:
            session.begin_statement(step.text)
        if flags & IN_BLOCK and not session.in_block:
            session.begin_block()
        if step.began_us:
            session.transaction_us = self._began_us = step.began_us

    def _is_bound_now(self, step: Step) -> bool:
        """Whether a statement whose tables are locked is bound to the catalog that it sees."""
        transaction, catalog = self._session.open_transaction, self._session.instance.catalog
        if transaction is not None and transaction.snapshot and transaction.snapshot < catalog.changed:
            return False
        return not step.tables or self._is_current(step.position)

    async def _confirm(self, tables: Sequence[int], since: int) -> None:
        """Lock tables that statements have used already. Raises 40001 when one has been redefined meanwhile."""
        await self._lock_tables(tables)
        changes = self._session.instance.catalog.changes_since(since)
        if changes is None or any(change.id in tables[::2] for change in changes):
            raise serialization_failure(cause="change of a definition")

    def _is_current(self, position: int) -> bool:
        """Whether a statement that was bound to this position of the catalog means the same now."""
        catalog = self._session.instance.catalog
        return catalog.defined <= position <= catalog.position

    def _lock_tables_now(self, tables: Sequence[int]) -> bool:
        """Whether all the tables are locked, without waiting."""
        session = self._session
        locks, owner = session.instance.catalog.locks, session.lock_owner
        for place in range(0, len(tables), 2):
            mode = _MODES[tables[place + 1]]
            assert mode is not None, "a mode is numbered from 1 on"
            if not locks.try_acquire(owner, tables[place], mode):
                return False
        return True

    async def _lock_tables(self, tables: Sequence[int]) -> None:
        session = self._session
        locks, owner = session.instance.catalog.locks, session.lock_owner
        for place in range(0, len(tables), 2):
            if not self._lock_tables_now(tables[place : place + 2]):
                mode = _MODES[tables[place + 1]]
                assert mode is not None, "a mode is numbered from 1 on"
                await locks.acquire(owner, tables[place], mode, timeout_ms=session.settings.lock_timeout_ms)

    async def _asked(self, request: messages.Request) -> bytes:
        transaction = self._session.transaction()
        if isinstance(request, Lock):
            (strength, policy), keys = request.meaning(), request.keys
            alone = transaction.lock_now(keys[0], strength, policy) if _is_plain(request) else None
            held = [alone] if alone else await transaction.lock(keys, strength, policy)
            return encode([(lock.granted, lock.changed, lock.value) for lock in held])
        if isinstance(request, Read):
            values = await transaction.get_many(request.keys)
            return encode(values)
        if isinstance(request, Scan):
            if request.limit is None:
                rows = transaction.scan_spans(request.spans, reverse=request.reverse)
            else:
                ((start, end),) = request.spans
                rows = transaction.scan(start, end, reverse=request.reverse, limit=request.limit)
            self._scan += 1
            self._scans[self._scan] = rows
            return await self._page(self._scan)
        if isinstance(request, More):
            return await self._page(request.scan)
        raise NetworkError(f"malformed message between nodes: a step {type(request).__name__}", "08P01")

    # ---- scans -----------------------------------------------------------------------------------

    async def _page(self, scan: int) -> bytes:
        rows = self._scans[scan]
        found: list[tuple[bytes, bytes]] = []
        size = 0
        async for chunk in rows:
            found += chunk
            size += sum([len(value) for _, value in chunk])
            if len(found) >= PAGE_ROWS or size > PIECE:
                return encode(Page(scan, found))
        del self._scans[scan]
        return encode(Page(0, found))

    async def _end_scans(self) -> None:
        """A statement may leave a scan before its end."""
        while self._scans:
            _, rows = self._scans.popitem()
            await rows.aclose()

    # ---- numbers and definitions -----------------------------------------------------------------

    async def _drawn(self, oid: int, count: int) -> messages.Numbers:
        session = self._session
        store, user, drawn = session.instance.catalog.sequences, session.sequences.user, list[int]()
        while len(drawn) < count:
            value = store.take(defined(user, oid))
            if value is None:
                await user.locked(oid, store.reserve)
            else:
                drawn.append(value)
        session.sequences.current[oid] = drawn[-1]
        session.sequences.last = oid
        return drawn

    async def _definitions(self, since: int) -> Definitions:
        catalog = self._session.instance.catalog
        position, changes = catalog.position, catalog.changes_since(since)
        renewed = catalog.statistics_since(-1 if changes is None else since)
        statistics = [encode_statistics(place, found) for place, found in renewed.items()]
        if changes is not None:
            return Definitions(position, False, [_definition(*change) for change in changes], statistics)
        return Definitions(
            position,
            True,
            [_definition(kind, database, found.id, found) for kind, database, found in await catalog.read_all()],
            statistics,
        )


def _is_plain(request: Lock) -> bool:
    """Whether one row is to be locked, as strongly as is asked. A key that is proposed may need a stronger lock."""
    return len(request.keys) == 1 and request.policy != WaitPolicy.PROPOSE.value


def _is_open(session: Session) -> bool:
    """Whether another node may run the session's statements. It does not keep the clocks of idle sessions."""
    settings = session.settings
    timed = settings.idle_timeout_ms or settings.idle_in_transaction_timeout_ms
    return session.overlay is None and not settings.as_of and not timed


def _definition(kind: str, database: int, oid: int, descriptor: Descriptor | None) -> Definition:
    return Definition(kind, database, oid, None if descriptor is None else codec.encode_row(database, descriptor))
