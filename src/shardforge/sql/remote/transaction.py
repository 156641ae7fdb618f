"""A transaction that the leader holds, as the statements of its client's node see it.

The leader is told of its writes when it has to know: at a scan, which the leader answers with the transaction's own
writes in it, at a statement that runs there, and at the commit. They stay here too, for the queries that follow.
"""

from __future__ import annotations

from asyncio import CancelledError, Future, get_running_loop
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final, Protocol, cast

from msgspec.msgpack import Decoder

from shardforge.errors import ConsensusError, DatabaseError, TransactionError
from shardforge.ids import NodeId, ShardId, Timestamp, TxnId
from shardforge.shard.descriptor import KEY_SPACE_END, KEY_SPACE_START, ShardDescriptor, Span
from shardforge.shard.router import Router
from shardforge.sql.remote import messages
from shardforge.sql.remote.messages import (
    FIRST,
    IN_BLOCK,
    ROWS_DECODER,
    TRUTH_DECODER,
    VALUES_DECODER,
    Borrow,
    Commit,
    Encoded,
    Hold,
    Leave,
    Lock,
    Newest,
    Read,
    Rollback,
    Step,
)
from shardforge.sql.remote.paged_scan import PagedScan
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.storage.newest_cache import Entry
from shardforge.txn.commit import unknown_outcome
from shardforge.txn.coordinator import Coordinator, Isolation, Locked, LockStrength, Transaction, WaitPolicy
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.scan import UNLIMITED, Scan
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.standby import FixedOracle, NoGarbage, NoLease
from shardforge.txn.writes import WriteBuffer, WriteMemory

TOLD_MAX: Final = 4_000
"""Writes that one step carries: each node needs a few milliseconds for them."""
LOCKED_MAX: Final = 256
LOCKED_BYTES_MAX: Final = 4096
"""So many locked rows, none larger than that, are remembered, so that the next statement need not ask for them."""


class LeaderNeededError(Exception):
    """The leader has to run the statement. Nothing of it has been done."""


class LeaderLostError(ConsensusError):
    """The node that held the session, or the way to it, is gone."""

    def __init__(self, *, asked: bool = True) -> None:
        """`asked`: whether it had been asked for something, which it may have done."""
        hint = "Connect again: another node leads, or will."
        super().__init__("the node that led the cluster was lost", "57P01", hint=hint)
        self.asked = asked


def lost_transaction() -> TransactionError:
    """The error of a transaction whose leader was lost: nothing of it has happened."""
    return TransactionError(LeaderLostError().message, "40001", hint="The transaction might succeed if retried.")


def ended() -> TransactionError:
    """Why a session ends that cannot go on at another leader."""
    error = LeaderLostError()
    return TransactionError(error.message, error.sqlstate, hint=error.hint)


class Leader(Protocol):
    """The way to the node that holds a session."""

    async def ask(self, step: Step, *, decides: bool = False) -> Encoded:
        """The answer to a step. Raises DatabaseError: then the leader knows that the statement has failed.

        `decides`: the step is a commit. Who cancels that is given the answer all the same if it was too late.
        """
        ...

    def tell(self, step: Step) -> None:
        """A step that is not answered."""
        ...

    def use(self, tables: list[int]) -> Future[bytes]:
        """Have tables locked that were lent, each followed by its mode: behind the steps so far, before the next."""
        ...


class _Anywhere:
    """The one shard of a map that nobody asks: the leader knows where keys are."""

    descriptor = ShardDescriptor(ShardId(0), Span(KEY_SPACE_START, KEY_SPACE_END))


_NOWHERE: Final = Router((_Anywhere(),))


LATE_STEP_SECONDS: Final = 0.5
"""How long a recall waits for a step. One that takes longer has arrived, and may wait for whoever recalls."""


def _settle(future: Future[bytes]) -> None:
    if not future.done():
        future.set_result(b"")


class RemoteCoordinator(Coordinator):
    """Begins the transactions of one session whose leader is another node."""

    def __init__(self, leader: Leader, memory: WriteMemory) -> None:
        router = cast("Router[Any]", _NOWHERE)
        super().__init__(
            NodeId(0), router, FixedOracle(Timestamp(0)), Snapshots(), NoGarbage(), NoLease(), memory=memory
        )
        self.leader = leader
        self.position = 0
        """Of the catalog that the statement under way is bound to."""
        self.in_block = False
        """Whether BEGIN has been given."""
        self.text = ""
        """The statement under way."""
        self.began_us = 0
        """When the transaction began."""
        self._late: Sequence[int] = ()
        """The lent tables that the step under way has the leader lock."""
        self._recalls: list[Future[bytes]] = []
        """Those that wait for its answer."""

    async def ask(self, step: Step, *, decides: bool = False) -> Encoded:
        """As `Leader.ask`."""
        self._late = step.late
        try:
            return await self.leader.ask(step, decides=decides)
        finally:
            self._late = ()
            while self._recalls:
                _settle(self._recalls.pop())

    def late_step(self, table: int) -> Future[bytes] | None:
        """The end of the step under way, if it locks a lent table: the answer to a recall could overtake it."""
        if table not in self._late[::2]:
            return None
        loop = get_running_loop()
        ended: Future[bytes] = loop.create_future()
        loop.call_later(LATE_STEP_SECONDS, _settle, ended)
        self._recalls.append(ended)
        return ended

    def begin(self, isolation: Isolation, *, read_only: bool = False) -> Transaction:
        """A new transaction. The leader hears of it with the first step."""
        return RemoteTransaction(self, isolation, read_only=read_only)

    def newest_now(self, key: bytes) -> Entry | None:
        """Nothing is known without asking."""
        return None

    def newest_timestamp(self) -> Timestamp:
        """0: nothing is known without asking."""
        return Timestamp(0)

    async def read_latest(self, key: bytes) -> bytes | None:
        """The newest committed value. Raises LeaderNeededError when the statement is bound to an older catalog."""
        answer = await self.leader.ask(Step(Newest(key), self.position))
        if not answer:
            raise LeaderNeededError
        values: messages.Values = VALUES_DECODER.decode(answer)
        return values[0]


class RemoteTransaction(Transaction):
    """A transaction of a session whose leader is another node."""

    def __init__(self, coordinator: RemoteCoordinator, isolation: Isolation, *, read_only: bool) -> None:
        super().__init__(coordinator, TxnId(0), isolation, read_only=read_only)
        self.reads = None  # the leader remembers them
        self._remote = coordinator
        self.known = False
        """Whether the leader knows of the transaction."""
        self.began_us = 0
        """When it began, as the leader knows it."""
        self.changes = False
        """Whether its end matters to others: it has locked or written something, or may have at the leader."""
        self._begins = True
        """Whether the next step is the first of its statement."""
        self._tables: dict[int, int] = {}
        """The tables that it has locked, by oid, with all modes as bits."""
        self._wanted: list[int] = []
        """Tables to lock with the next step, each followed by the mode."""
        self._late: list[int] = []
        """Tables that its statements have used, and that the leader does not know of yet."""
        self._late_since = 0
        self._used = False
        """Whether the leader has locked some of them, maybe without knowing of the transaction."""
        self.is_whole = True
        """Whether all that it has written is here."""
        self._untold: dict[bytes, bool] = {}
        """The written keys that the leader does not know of yet, and whether the write is blind."""
        self._held: dict[bytes, tuple[LockStrength, bytes | None]] = {}
        """Rows that it has locked: how, and what was committed of them then."""

    # ---- steps -----------------------------------------------------------------------------------

    def resume(self, *, wrote: bool) -> None:
        """The leader has run statements of the transaction itself; `wrote`: it has writes that are not here."""
        self.known = self.changes = True
        if wrote:
            self._forget_writes()
        self._held.clear()
        self._tables.clear()
        self._wanted.clear()

    def _forget_writes(self) -> None:
        """The leader alone knows what the transaction has written."""
        self.is_whole = False
        self._untold.clear()
        self.writes.forget()
        self.writes = WriteBuffer(self._remote.memory)

    @property
    def has_untold(self) -> bool:
        """Whether it has written, or used tables, without the leader's knowing."""
        return bool(self._untold or self._late)

    @property
    def holds_any(self) -> bool:
        """Whether the leader has to hear of its end."""
        return self.known or self._used

    def begin_statement(self) -> None:
        """The next step is the first of a statement."""
        self._begins = True

    def has_locked(self, uses: Sequence[TableUse]) -> bool:
        """Whether it has locked all these tables, as they are to be or in a stronger mode."""
        tables = self._tables
        return all(tables.get(table, 0) >> mode for table, mode, _ in uses)

    def use(self, uses: Sequence[TableUse]) -> bool:
        """Have tables locked with the next step; False where they are locked already."""
        tables, before = self._tables, len(self._wanted)
        for table, mode, _ in uses:
            held = tables.get(table, 0)
            if not held >> mode:
                tables[table] = held | 1 << mode
                self._wanted += (table, mode.value)
        return len(self._wanted) > before

    def use_late(self, uses: Sequence[TableUse]) -> None:
        """The statement uses tables that are lent: they are locked with the writes, or when they are recalled."""
        if not self._late:
            self._late_since = self._remote.position
        self.use(uses)
        self._late += self._wanted
        self._wanted = []

    async def borrow(self, uses: Sequence[TableUse]) -> bool:
        """Have the tables locked that it is to `use`; whether they are lent to the session from now on."""
        lent: bool = await self._ask(Borrow([table for table, _, _ in uses]), TRUTH_DECODER)
        return lent

    def lock_late(self, table: int) -> Future[bytes] | None:
        """Have the leader lock what it has used late, if the table is among that."""
        if not self._open or table not in self._late[::2]:
            return None
        self._used = True
        return self._remote.leader.use(self._late)

    def _step(self, request: messages.Request, *, written: bool) -> Step:
        remote, flags = self._remote, IN_BLOCK if self._remote.in_block else 0
        if self._begins:
            flags |= FIRST
        writes = self._told() if written and self._untold else ()
        text = remote.text if flags & FIRST else ""
        began_us = 0
        if not self.known:
            began_us = self.began_us = remote.began_us
        late = self._late if written else ()
        since = self._late_since
        step = Step(request, remote.position, flags, self._wanted, writes, began_us, text, late, since)
        if late:
            self._late = []
        self.known = True
        self._begins = False
        if self._wanted:
            self._wanted = []
        return step

    def _told(self) -> Sequence[tuple[bytes, bytes | None, bool]]:
        """The writes that the leader is told of now: TOLD_MAX at most. Many are kept there only."""
        values, untold = self.writes.values, self._untold
        if len(untold) <= TOLD_MAX:
            told = [(key, values[key], blind) for key, blind in untold.items()]
            self._untold = {}
        else:
            told = [(key, values[key], untold.pop(key)) for key in list(islice(untold, TOLD_MAX))]
        if self.writes.large and not self._untold:
            self._forget_writes()
        return told

    async def _tell_most(self) -> None:
        """Let the leader have writes, until one step can carry the rest. No statement begins with these steps."""
        begins, wanted = self._begins, self._wanted
        self._begins, self._wanted = False, []
        while len(self._untold) > TOLD_MAX:
            await self._remote.ask(self._step(Hold(False), written=True))
        self._begins, self._wanted = begins, wanted

    async def _ask(self, request: messages.Request, decoder: Decoder[Any], *, written: bool = False) -> Any:
        """The answer to a request. Raises LeaderNeededError when the catalog has changed since the binding."""
        if written and len(self._untold) > TOLD_MAX:
            await self._tell_most()
        answer = await self._remote.ask(self._step(request, written=written))
        if not answer:
            self.resume(wrote=False)
            raise LeaderNeededError
        return decoder.decode(answer)

    async def hold(self, *, queried: bool = False) -> None:
        """Let the leader know all that has happened so far: no statement begins. `queried`: see `Hold`."""
        begins, self._begins = self._begins, False
        await self._ask(Hold(queried), TRUTH_DECODER, written=True)
        self._begins = begins

    # ---- reads -----------------------------------------------------------------------------------

    async def read_timestamp(self) -> Timestamp:
        """Only the leader knows it."""
        raise AssertionError("statements that ask for a timestamp run at the leader")

    async def get(self, key: bytes) -> bytes | None:
        """The value of `key`: own write, or as the statement sees it."""
        return (await self.get_many((key,)))[0]

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order."""
        own = self.writes.values
        missing = [key for key in keys if key not in own] if own else list(keys)
        found: list[bytes | None] = []
        if missing:
            found = await self._ask(Read(missing), VALUES_DECODER)
        if len(missing) == len(keys):
            return found
        others = dict(zip(missing, found, strict=True))
        return [own[key] if key in own else others[key] for key in keys]

    def newest_now(self, key: bytes) -> Entry | None:
        """The value that the transaction has written; None when the leader has to be asked."""
        values = self.writes.values
        return (0, values[key]) if key in values else None

    def open_scan(
        self,
        spans: list[tuple[bytes, bytes]],
        most: int = UNLIMITED,
        *,
        reverse: bool,
        remote_filter: RemoteFilter | None = None,
    ) -> Scan:
        """A scan of the spans at the leader."""
        return PagedScan(self._ask, spans, most, reverse)

    # ---- locks and writes ------------------------------------------------------------------------

    async def lock(self, keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy) -> list[Locked]:
        """Lock the rows, in the order given, and return their newest values."""
        if not keys:
            return []
        proposes = policy is WaitPolicy.PROPOSE
        known = [self._known(key, strength) if proposes else self.lock_now(key, strength) for key in keys]
        if None not in known:
            return cast("list[Locked]", known)
        own, held = self.writes.values, self._held
        self.changes = True
        rows: messages.Rows = await self._ask(Lock.of(keys, strength, policy), ROWS_DECODER)
        if len(keys) <= LOCKED_MAX:
            if len(held) + len(keys) > LOCKED_MAX:
                held.clear()
            for key, (granted, changed, value) in zip(keys, rows, strict=True):
                if granted and not changed and (value is None or len(value) <= LOCKED_BYTES_MAX):
                    held[key] = LockStrength.UPDATE if proposes and value is None else strength, value
        return [
            Locked(key, granted=True, value=own[key], changed=False)
            if granted and key in own
            else Locked(key, granted=granted, value=value, changed=changed)
            for key, (granted, changed, value) in zip(keys, rows, strict=True)
        ]

    async def lock_new(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """See `Transaction`: the leader has the locks."""
        found = await self.lock(keys, LockStrength.UPDATE, WaitPolicy.NEW)
        return {lock.key: lock.value for lock in found if lock.value is not None}

    def lock_now(self, key: bytes, strength: LockStrength, policy: WaitPolicy = WaitPolicy.BLOCK) -> Locked | None:
        """A row that it has locked before, so or more strongly; None for another: the leader has to be asked.

        It is asked also where it has to lock a table first.
        """
        found = self._held.get(key)
        if found is None or found[0] < strength or self._wanted:
            return None
        own = self.writes.values
        return Locked(key, granted=True, value=own[key] if key in own else found[1], changed=False)

    def _known(self, key: bytes, existing: LockStrength) -> Locked | None:
        """What `lock` says of a key for a row to come, if the leader need not be asked."""
        locked = self.lock_now(key, existing)
        if locked is None or locked.value is not None:
            return locked
        return self.lock_now(key, LockStrength.UPDATE)

    def put(self, key: bytes, value: bytes, *, blind: bool = False) -> None:
        """Buffer a write. `blind`: of an index entry, or of a row that nobody else can know."""
        self._check_value(key, value)
        self._write(key, value, blind=blind)

    def put_all(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """See `Transaction`."""
        self._check_open()
        for key, value in writes:
            if value is not None:
                self._check_value(key, value)
        self.writes.set_all(writes)
        self.changes = True
        for key, _ in writes:
            self._untold[key] = True

    def delete(self, key: bytes, *, blind: bool = False) -> None:
        """Buffer a deletion; `blind` as for `put`."""
        self._write(key, None, blind=blind)

    def _check_open(self) -> None:
        assert self._open, "the transaction has ended"
        if self.read_only:
            raise TransactionError("cannot write in a read-only transaction", "25006")

    def _write(self, key: bytes, value: bytes | None, *, blind: bool) -> None:
        self._check_open()
        self.writes.set(key, value)
        self.changes = True
        self._untold[key] = blind

    async def stream(self) -> None:
        """Let the leader have the writes so far, if they are many."""
        if self.writes.large:
            await self.hold()

    # ---- the end ---------------------------------------------------------------------------------

    async def commit(self) -> None:
        """Make the writes durable and visible, all or none; `committed` says whether that happened.

        Raises what a commit of the leader's raises, and LeaderLostError where the commit has not been asked for.
        """
        assert self._open, "the transaction has ended"
        if len(self._untold) > TOLD_MAX:
            await self._tell_most()
        self._open = self._begins = False
        if not self.changes and self.isolation is Isolation.READ_COMMITTED:
            if self.holds_any:
                self._remote.leader.tell(Step(Leave()))
            self.committed = True
            return
        step = self._step(Commit(self.number), written=True)
        try:
            answer = await self._remote.ask(step, decides=True)
        except LeaderLostError as lost:
            raise (unknown_outcome() if lost.asked else lost) from None
        except (CancelledError, DatabaseError):
            if messages.is_large(step):  # it may have been given up before the leader knew what it asks for
                self._remote.leader.tell(Step(Rollback()))
            raise
        finally:
            self.writes.forget()
        assert answer, "a commit begins no statement"
        self.committed = TRUTH_DECODER.decode(answer)

    async def rollback(self) -> None:
        """Drop writes and locks. No effect on a transaction that has ended."""
        if self._open:
            self._open = False
            self.writes.forget()
            if self.holds_any:
                with suppress(LeaderLostError):  # the transaction has ended with its leader
                    await self._remote.leader.ask(Step(Rollback()))

    def abandon(self) -> None:
        """It goes on at the leader, or has ended there."""
        self._open = False
        self.writes.forget()
