"""Implements table locks: PostgreSQL's eight modes, held until the end of the transaction.

They synchronize DDL with other statements on the same table. A statement takes ACCESS SHARE or ROW EXCLUSIVE before it
runs, and DDL takes the same mode as in PostgreSQL. Sets of modes are bitmasks, and a `LockQueue` indexes a table's
holders, so a typical statement costs a few lookups regardless of the number of holders.

Requests are queued in FIFO order, but an owner that holds ACCESS EXCLUSIVE gets any mode immediately. `LockWaits`
detects deadlocks. A waiter in a cycle jumps the queue if it conflicts with no holder. Otherwise the youngest
transaction fails with 40P01.

The three weak modes (up to ROW EXCLUSIVE) do not conflict with one another, so ordinary statements acquire them in
their own process only. The other modes are strong, and every server process of the cluster must grant them
(`sharing.strong_locks`). A strong request carries a *ticket*, a sort key that puts strong requests in the same order in
every process. To *outlast* is to wait for a table's current holders without locking it.

Source: PostgreSQL 15, table 13.2; src/backend/storage/lmgr/lock.c.
"""

from __future__ import annotations

import asyncio
import enum
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import Final, Protocol

from shardforge.errors import QueryError
from shardforge.ids import TxnId
from shardforge.shard.locks.queue import LockQueue, Request, is_before
from shardforge.shard.locks.waits import LockWaits, Wait, lock_timeout


class TableLockMode(enum.IntEnum):
    """The eight table-lock modes, numbered as in pg_locks."""

    ACCESS_SHARE = 1
    ROW_SHARE = 2
    ROW_EXCLUSIVE = 3
    SHARE_UPDATE_EXCLUSIVE = 4
    SHARE = 5
    SHARE_ROW_EXCLUSIVE = 6
    EXCLUSIVE = 7
    ACCESS_EXCLUSIVE = 8


_M = TableLockMode

CONFLICTS: Final[dict[TableLockMode, frozenset[TableLockMode]]] = {
    _M.ACCESS_SHARE: frozenset({_M.ACCESS_EXCLUSIVE}),
    _M.ROW_SHARE: frozenset({_M.EXCLUSIVE, _M.ACCESS_EXCLUSIVE}),
    _M.ROW_EXCLUSIVE: frozenset({_M.SHARE, _M.SHARE_ROW_EXCLUSIVE, _M.EXCLUSIVE, _M.ACCESS_EXCLUSIVE}),
    _M.SHARE_UPDATE_EXCLUSIVE: frozenset(m for m in _M if m >= _M.SHARE_UPDATE_EXCLUSIVE),
    _M.SHARE: frozenset(m for m in _M if m >= _M.ROW_EXCLUSIVE and m is not _M.SHARE),
    _M.SHARE_ROW_EXCLUSIVE: frozenset(m for m in _M if m >= _M.ROW_EXCLUSIVE),
    _M.EXCLUSIVE: frozenset(m for m in _M if m >= _M.ROW_SHARE),
    _M.ACCESS_EXCLUSIVE: frozenset(_M),
}


def _bits(modes: Iterable[TableLockMode]) -> int:
    """Convert a set of modes to a bitmask, in which bit n represents mode n."""
    return sum(1 << mode for mode in modes)


_CONFLICT_BITS: Final = [0, *(_bits(CONFLICTS[mode]) for mode in TableLockMode)]
"""The conflicting modes of each mode, as bits."""
_ALL: Final = 1 << TableLockMode.ACCESS_EXCLUSIVE
"""The bit of ACCESS EXCLUSIVE, which covers all other modes."""
STRONG: Final = _CONFLICT_BITS[TableLockMode.SHARE_UPDATE_EXCLUSIVE]
"""The modes that every process has to grant."""
_BLOCKS_WRITERS: Final = _CONFLICT_BITS[TableLockMode.ROW_EXCLUSIVE]
_WRITER_MODES: Final = _bits(mode for mode in TableLockMode if mode >= TableLockMode.ROW_EXCLUSIVE)
CATALOG: Final = 0
"""A pseudo-oid that no object has. DDL locks it in SHARE mode to signal that it is about to commit (rule R9)."""
PEER_GRANT_MIN_MS: Final = 100
"""The minimum time that other processes get to grant a lock that is free here, even if lock_timeout is shorter."""

OPTIONAL_BEGAN_US: Final = 1 << 62
"""The start time given to an `optional` request (see `acquire`). It looks youngest, so it loses every deadlock."""

type Ticket = tuple[int, int]
"""A request's position in the queues of all processes: (rank, timestamp). A negative rank jumps the queue."""
_TICKET: Final = attrgetter("ticket")


def modes_of(bits: int) -> list[TableLockMode]:
    """The modes in a bitmask, weakest first."""
    return [mode for mode in TableLockMode if bits >> mode & 1]


class LockOwner:
    """The table locks of one transaction; pass it to every call, and to `release_all` at its end."""

    __slots__ = ("began_us", "held", "name", "noted", "releasing", "shared", "transaction", "waiting_for")

    def __init__(self, name: object = None) -> None:
        self.name = name
        self.transaction: TxnId | None = None
        """The owning transaction. Its id lets deadlock detection find cycles that span row and table locks."""
        self.began_us = 0
        self.held: dict[int, int] = {}
        """The bitmask of modes held on each table (see `modes_of`)."""
        self.waiting_for: Waiter | None = None
        self.noted = False
        """Whether this owner represents a transaction of another process."""
        self.shared = False
        """Whether the other processes have recorded its locks."""
        self.releasing: asyncio.Task[None] | None = None
        """The task that notifies the other processes of the locks that it has released."""

    def may_write(self, table: int) -> bool:
        """Whether it holds ROW EXCLUSIVE or higher on the table, which blocks DDL that changes how rows are written."""
        return self.held.get(table, 0) & _WRITER_MODES != 0


def _nothing() -> None:
    """The default `on_advance` callback, for a request that is queued in no other process."""


class Waiter:
    """A request in a table's queue.

    A request without a ticket is granted as soon as possible. One with a ticket stays queued until `TableLocks.take`,
    because all processes must grant it together.
    """

    def __init__(
        self,
        owner: LockOwner,
        table: int,
        mode: TableLockMode,
        began_us: int,
        ticket: Ticket | None = None,
        *,
        outlasts: bool = False,
    ) -> None:
        self.owner = owner
        self.began_us = began_us
        """Its age for choosing a deadlock victim: its transaction's start time, or `OPTIONAL_BEGAN_US`."""
        self.table = table
        self.mode = mode
        self.ticket = ticket
        self.future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.outlasts = outlasts
        """Whether it only waits for the current holders to finish, without locking. It then has a private queue."""
        self.on_advance: Callable[[], None] = _nothing
        """Called when it receives an earlier ticket to resolve a deadlock."""
        self.turn: asyncio.Future[None] | None = None
        """The future that `TableLocks.until_free` waits on. It completes when the request becomes grantable."""
        self.wait: Wait | None = None

    def request(self) -> Request[LockOwner]:
        """Its entry in the queue."""
        assert self.wait is not None, "it was queued"
        return self.wait.request

    def fail(self, error: Exception) -> None:
        """Fail the wait with an error, unless it has already ended."""
        if not self.future.done():
            self.future.set_exception(error)


class ClusterLocks(Protocol):
    """The interface for acquiring table locks in all processes."""

    async def acquire(
        self,
        owner: LockOwner,
        table: int,
        mode: TableLockMode,
        timeout_ms: int,
        refusal: Exception | None,
        began_us: int,
    ) -> None:
        """As `TableLocks.acquire_here`. On return, the catalog includes all DDL that earlier holders committed."""
        ...

    async def outlast(self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int) -> None:
        """Wait until the current holders that conflict with `mode` have released the table."""
        ...

    def released(self, owner: LockOwner) -> None:
        """Send the other processes the locks that the owner still holds, so that they release the rest."""
        ...


def _transaction_of(owner: LockOwner) -> TxnId:
    return owner.transaction or TxnId(0)


def _wake_grantable(state: LockQueue[LockOwner]) -> None:
    for request in state.free():
        request.on_turn()
    state.report_change()


class TableLocks:
    """The table lock manager of one process."""

    def __init__(self) -> None:
        self._tables: dict[int, LockQueue[LockOwner]] = {}
        self._ticketed: dict[int, list[Waiter]] = {}
        """The waiters with tickets in each table's queue, in ticket order."""
        self._outlasting: dict[int, list[Waiter]] = {}
        self.exclusive = 0
        """The number of tables locked in ACCESS EXCLUSIVE mode, which blocks even readers."""
        self.waits = LockWaits()
        """The deadlock detector. `CatalogStore` replaces it by the node's, which sees both table and row waits."""
        self.everywhere: ClusterLocks | None = None
        """Acquires strong locks in all processes. None in a catalog for stale reads."""
        self.on_writers_barred: list[Callable[[int], None]] = []
        """Called with the table whenever this process grants a lock that blocks writers."""

    def is_used(self, table: int) -> bool:
        """Whether any owner holds or is waiting for a lock on the table."""
        return table in self._tables or table in self._outlasting

    def bars_writers(self, table: int) -> bool:
        """Whether any owner holds a lock that blocks writers."""
        state = self._tables.get(table)
        return state is not None and state.granted & _BLOCKS_WRITERS != 0

    def holds(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Whether the owner already has this mode (or ACCESS EXCLUSIVE, which covers all)."""
        return owner.held.get(table, 0) & (1 << mode | _ALL) != 0

    def try_acquire(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Acquire the lock in this process if that is possible without waiting."""
        number: int = mode  # arithmetic on enum members is slow in compiled code
        held = owner.held.get(table, 0)
        if held & (1 << number | _ALL):
            return True
        state = self._tables.get(table)
        if state is None:
            state = self._tables[table] = LockQueue(_CONFLICT_BITS)
        elif (state.granted | state.wanted) & _CONFLICT_BITS[number] and self.is_blocked(owner, table, mode):
            return False
        owner.held[table] = held = held | 1 << number
        state.hold(owner, held)
        if 1 << number == _ALL:
            self.exclusive += 1
        if 1 << number & _BLOCKS_WRITERS:
            self._report_barred(table)
        return True

    def _report_barred(self, table: int) -> None:
        for listener in self.on_writers_barred:
            listener(table)

    def would_wait(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Whether `try_acquire` would fail."""
        number: int = mode
        state = self._tables.get(table)
        if state is None or not (state.granted | state.wanted) & _CONFLICT_BITS[number]:
            return False
        return not owner.held.get(table, 0) & (1 << number | _ALL) and self.is_blocked(owner, table, mode)

    def grant(self, owner: LockOwner, table: int, mode: TableLockMode) -> None:
        """Grant the lock unconditionally, without checking for conflicts."""
        state = self._tables.setdefault(table, LockQueue(_CONFLICT_BITS))
        if mode == TableLockMode.ACCESS_EXCLUSIVE and not state.granted & _ALL:
            self.exclusive += 1
        owner.held[table] = held = owner.held.get(table, 0) | 1 << mode
        state.hold(owner, held)
        if 1 << mode & _BLOCKS_WRITERS:
            self._report_barred(table)

    def is_blocked(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Whether a request would have to wait in this process."""
        state = self._tables.get(table)
        return state is not None and (state.is_held_against(owner, mode) or state.first_in_way(owner, mode) is not None)

    def is_awaited(self, owner: LockOwner, table: int) -> bool:
        """Whether a waiter in this process conflicts with the owner's lock on a table."""
        return table in owner.held and self._tables[table].first_waiting_for(owner) is not None

    def delays_writers(self, owner: LockOwner) -> bool:
        """Whether the owner blocks a queued request that in turn blocks writers."""
        return any(
            self._tables[table].holds_conflicting(owner, request.mode) and 1 << request.mode & _BLOCKS_WRITERS != 0
            for table in owner.held
            for request in self._tables[table].requests()
        )

    async def acquire(
        self,
        owner: LockOwner,
        table: int,
        mode: TableLockMode,
        *,
        timeout_ms: int = 0,
        nowait: bool = False,
        name: str = "",
        private: bool = False,
        optional: bool = False,
    ) -> None:
        """Acquire the lock, waiting for conflicting owners.

        `private` means that no session of another process can use the object. An `optional` request is one that the
        caller can do without, so it is the victim of any deadlock that it is part of. Raises: 55P03 with `nowait` or
        after `timeout_ms` (0 means no limit); 40P01 on deadlock.
        """
        refusal = QueryError(f'could not obtain lock on relation "{name}"', "55P03") if nowait else None
        began_us = OPTIONAL_BEGAN_US if optional else owner.began_us
        if self.everywhere is None or private or not 1 << mode & STRONG or self.holds(owner, table, mode):
            await self.acquire_here(owner, table, mode, timeout_ms, refusal, began_us)
        else:
            await self.everywhere.acquire(owner, table, mode, timeout_ms, refusal, began_us)

    async def acquire_here(
        self,
        owner: LockOwner,
        table: int,
        mode: TableLockMode,
        timeout_ms: int,
        nowait_error: Exception | None,
        began_us: int,
    ) -> None:
        """As `acquire`, but in this process only. If `nowait_error` is given, it is raised instead of waiting."""
        if not self.try_acquire(owner, table, mode):
            if nowait_error is not None:
                raise nowait_error
            await self.wait(Waiter(owner, table, mode, began_us), timeout_ms)

    async def outlast(
        self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int, *, private: bool = False
    ) -> None:
        """Wait until the current holders that conflict with `mode` have released the table.

        This blocks no other request. Raises: as `acquire`.
        """
        if self.everywhere is None or private:
            await self.wait(Waiter(owner, table, mode, owner.began_us, outlasts=True), timeout_ms)
        else:
            await self.everywhere.outlast(owner, table, mode, timeout_ms)

    async def wait(self, waiter: Waiter, timeout_ms: int) -> None:
        """Queue a request, and return when it is granted. Raises: as `acquire`."""
        timer = None
        try:
            self.enqueue(waiter)
            if timeout_ms:  # asyncio.timeout needs a task, and a connection's coroutine does not run in one
                seconds = max(timeout_ms, PEER_GRANT_MIN_MS if self.is_free(waiter) else 0) / 1000
                timer = asyncio.get_running_loop().call_later(seconds, waiter.fail, lock_timeout())
            await waiter.future
        finally:
            if timer is not None:
                timer.cancel()
            self.dequeue(waiter)

    def enqueue(self, waiter: Waiter) -> None:
        """Queue a request. If the owner was already granted this mode, the grant is revoked first."""
        owner, table = waiter.owner, waiter.table
        state: LockQueue[LockOwner] = LockQueue(_CONFLICT_BITS)
        if not waiter.outlasts:
            state = self._tables.setdefault(table, state)
        elif table in self._tables:
            for holder in self._tables[table].holders_against(owner, waiter.mode):
                state.hold(holder, _ALL)
        request = Request(state, owner, waiter.mode.value, partial(self._on_turn, waiter))
        overtake = partial(self._overtake, waiter)
        txn = _transaction_of(owner)
        wait = Wait(txn, waiter.began_us, "relation", request, waiter.fail, overtake, _transaction_of)
        waiter.wait, owner.waiting_for = wait, waiter
        self._place(waiter, state.first_waiting_for(owner))
        if waiter.outlasts:
            _wake_grantable(state)
        else:
            self.release(owner, table, ~(1 << waiter.mode))
        self.waits.begin(wait)

    def _place(self, waiter: Waiter, before: Request[LockOwner] | None) -> None:
        """Queue a waiter ahead of the request `before` (None means last), or as near to it as the ticket
        order allows.
        """
        state, ticket = waiter.request().queue, waiter.ticket
        if waiter.outlasts:
            self._outlasting.setdefault(waiter.table, []).append(waiter)
        elif ticket is not None:
            if ticket[0] < 0:
                before = state.first()
            ticketed = self._ticketed.setdefault(waiter.table, [])
            index = bisect_right(ticketed, ticket, key=_TICKET)
            if index and not is_before(ticketed[index - 1].request(), before):
                before = state.after(ticketed[index - 1].request())
            elif index < len(ticketed) and is_before(ticketed[index].request(), before):
                before = ticketed[index].request()
            ticketed.insert(index, waiter)
        state.add(waiter.request(), before)

    def _remove(self, waiter: Waiter) -> None:
        waiter.request().queue.remove(waiter.request())
        if waiter.outlasts or waiter.ticket is not None:
            lists = self._outlasting if waiter.outlasts else self._ticketed
            lists[waiter.table].remove(waiter)
            if not lists[waiter.table]:
                del lists[waiter.table]

    def dequeue(self, waiter: Waiter) -> None:
        """End a request, whether it was granted or not."""
        if waiter.wait is not None:
            self.waits.end(waiter.wait)
        if waiter.owner.waiting_for is waiter:
            waiter.owner.waiting_for = None
            self._remove(waiter)
            self._wake(waiter.table)

    def is_free(self, waiter: Waiter) -> bool:
        """Whether a queued request can now be granted."""
        if waiter.owner.waiting_for is not waiter or waiter.future.done():
            return False
        return waiter.request().queue.is_free(waiter.request())

    async def until_free(self, waiter: Waiter, seconds: float) -> bool:
        """Wait up to `seconds` for a request to become grantable, and return `is_free`."""
        if not self.is_free(waiter):
            if waiter.turn is None or waiter.turn.done():
                waiter.turn = asyncio.get_running_loop().create_future()
            await asyncio.wait({waiter.turn}, timeout=seconds)
        return self.is_free(waiter)

    def take(self, waiter: Waiter) -> bool:
        """Grant a request with a ticket, if it is grantable."""
        if not self.is_free(waiter):
            return False
        self._admit(waiter)
        self.dequeue(waiter)
        return True

    def _admit(self, waiter: Waiter) -> None:
        if not waiter.outlasts:
            self.grant(waiter.owner, waiter.table, waiter.mode)
        if not waiter.future.done():
            waiter.future.set_result(None)

    def advance(self, waiter: Waiter, ticket: Ticket) -> bool:
        """Move a queued request forward to the position of `ticket`, if that is earlier than its own."""
        if waiter.ticket is None or waiter.ticket <= ticket:
            return False
        waiter.ticket = ticket
        self._move_ahead(waiter)
        return True

    def _overtake(self, waiter: Waiter) -> None:
        if waiter.ticket is not None:
            best = self._ticketed[waiter.table][0].ticket or waiter.ticket
            waiter.ticket = best[0] - 1, waiter.ticket[1]
        self._move_ahead(waiter)
        waiter.on_advance()

    def _move_ahead(self, waiter: Waiter) -> None:
        self._remove(waiter)
        self._place(waiter, waiter.request().queue.first())
        self._wake(waiter.table)

    def release_all(self, owner: LockOwner) -> None:
        """Release all of the owner's locks at the end of its transaction."""
        for table in owner.held:
            state = self._tables[table]
            self._release(table, state, owner)
            if state.wanted:
                self._wake(table)
            elif not state.holders:
                del self._tables[table]
        owner.held = {}
        owner.transaction = None
        if owner.shared and self.everywhere is not None:
            self.everywhere.released(owner)

    def release_since(self, owner: LockOwner, before: dict[int, int]) -> None:
        """Release the locks that the owner has acquired since `before`, an earlier copy of its `held`."""
        released = 0
        for table, bits in list(owner.held.items()):
            released |= bits & ~before.get(table, 0)
            self.release(owner, table, before.get(table, 0))
        if released & STRONG and owner.shared and self.everywhere is not None:
            self.everywhere.released(owner)

    def release(self, owner: LockOwner, table: int, kept: int) -> None:
        """Release the owner's lock on a table in this process, except for the modes in `kept`."""
        held = owner.held.get(table, 0)
        kept &= held
        if held != kept:
            self._release(table, self._tables[table], owner, kept)
            if kept:
                owner.held[table] = kept
            else:
                del owner.held[table]
            self._wake(table)

    def _release(self, table: int, state: LockQueue[LockOwner], owner: LockOwner, retained: int = 0) -> None:
        before = state.granted & _ALL
        state.hold(owner, retained)
        if before and not state.granted & _ALL:
            self.exclusive -= 1
        if not retained and table in self._outlasting:
            for waiter in list(self._outlasting[table]):
                waiter.request().queue.hold(owner, 0)
                _wake_grantable(waiter.request().queue)

    def _wake(self, table: int) -> None:
        state = self._tables.get(table)
        if state is None:
            return
        if state.wanted:
            _wake_grantable(state)
        elif not state.holders:
            del self._tables[table]

    def _on_turn(self, waiter: Waiter) -> None:
        if waiter.ticket is None:
            self._remove(waiter)
            self._admit(waiter)
            waiter.owner.waiting_for = None  # its coroutine resumes later, but the owner is no longer blocked
        elif waiter.turn is not None and not waiter.turn.done():
            waiter.turn.set_result(None)

    def held(self) -> Iterator[tuple[object, int, TableLockMode, bool]]:
        """Yield (owner's name, table, mode, granted) for all local locks and waiters. Safe to suspend between items."""
        for table in [one for one in dict.fromkeys([*self._tables, *self._outlasting]) if one > CATALOG]:
            found: list[tuple[LockOwner, TableLockMode, bool]] = []
            state = self._tables.get(table)
            if state is not None:
                found += [(owner, mode, True) for owner, modes in state.holders.items() for mode in modes_of(modes)]
                found += [(request.owner, TableLockMode(request.mode), False) for request in state.requests()]
            found += [(waiter.owner, waiter.mode, False) for waiter in self._outlasting.get(table, [])]
            yield from [(owner.name, table, mode, granted) for owner, mode, granted in found if not owner.noted]
