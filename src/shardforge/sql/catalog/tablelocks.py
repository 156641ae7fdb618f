"""Table locks: PostgreSQL's eight modes, held to the end of the transaction.

They keep DDL and statements on the same table apart: a statement takes ACCESS SHARE or ROW EXCLUSIVE before it runs, a
DDL takes what PostgreSQL's takes. Sets of modes are bits of a number, and a table knows how often each mode is held, so
that the common statement pays a few look-ups however many hold the table. Requests queue first come, first served; a
request that the owner's ACCESS EXCLUSIVE covers is free. `LockWaits` finds deadlocks: a waiter in a cycle goes ahead
of the queue if nobody holds what it wants, or else the youngest transaction gets 40P01.

The three weak modes do not conflict with one another, so they are taken in this process alone. The others are strong:
every process has to grant them (`sharing.strong_locks`).
Source: PostgreSQL 15, table 13.2; src/backend/storage/lmgr/lock.c.
"""

from __future__ import annotations

import asyncio
import enum
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol, TypeAlias

from shardforge.errors import QueryError
from shardforge.ids import TxnId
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
    """A set of modes as a number: bit n is the mode numbered n."""
    return sum(1 << mode for mode in modes)


_CONFLICT_BITS: Final = [0, *(_bits(CONFLICTS[mode]) for mode in TableLockMode)]
"""The conflicting modes of each mode, as bits."""
_ALL: Final = 1 << TableLockMode.ACCESS_EXCLUSIVE
"""The bit that covers all others."""
STRONG: Final = _CONFLICT_BITS[TableLockMode.SHARE_UPDATE_EXCLUSIVE]
"""The modes that every process has to grant."""
_AGAINST_WRITERS: Final = _CONFLICT_BITS[TableLockMode.ROW_EXCLUSIVE]
CATALOG: Final = 0
"""No object has this oid. A commit of definitions locks it in SHARE mode, to mark the catalog (rule R9)."""
ANSWER_MS: Final = 100
"""A shorter lock timeout leaves the other processes so long to grant a lock that is free in this one."""

Ticket: TypeAlias = tuple[int, int]
"""A request's place in the queues of all processes: a rank, below 0 if it goes ahead, and a timestamp."""


def modes_of(bits: int) -> list[TableLockMode]:
    """The modes of a set, weakest first."""
    return [mode for mode in TableLockMode if bits >> mode & 1]


class LockOwner:
    """The table locks of one transaction; pass it to every call, and to `release_all` at its end."""

    __slots__ = ("began_us", "held", "name", "noted", "releasing", "shared", "transaction", "waiting_for")

    def __init__(self, name: object = None) -> None:
        self.name = name
        self.transaction: TxnId | None = None
        """The transaction that holds them: how deadlocks over rows and tables together are found."""
        self.began_us = 0
        self.held: dict[int, int] = {}
        """The modes held of each table, as bits: see `modes_of`."""
        self.waiting_for: Waiter | None = None
        self.noted = False
        """Whether it stands for a transaction of another process."""
        self.shared = False
        """Whether the other processes have notes of its locks."""
        self.releasing: asyncio.Task[None] | None = None
        """The task that makes them drop what it has given up."""


def _nothing() -> None:
    """No other process has the request in its queue."""


class Waiter:
    """A request in a table's queue. One with a ticket stays there when its turn has come, until `TableLocks.take`."""

    def __init__(
        self, owner: LockOwner, table: int, mode: TableLockMode, ticket: Ticket | None = None, *, outlasts: bool = False
    ) -> None:
        self.owner = owner
        self.table = table
        self.mode = mode
        self.ticket = ticket
        self.future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.outlasts: list[LockOwner] | None = [] if outlasts else None
        """The holders whose end this waiter awaits, if it wants no lock itself."""
        self.on_advance: Callable[[], None] = _nothing
        """Called when it has got a better ticket to end a deadlock."""
        self.turn: asyncio.Future[None] | None = None
        """The future of `TableLocks.until_free`."""
        self.wait: Wait | None = None

    def bars(self, mode: TableLockMode) -> bool:
        """Whether a later request has to wait behind it."""
        return self.mode in CONFLICTS[mode] and self.outlasts is None

    def fail(self, error: Exception) -> None:
        """End the wait with an error, unless it is over."""
        if not self.future.done():
            self.future.set_exception(error)


class Everywhere(Protocol):
    """The way to the table locks of all processes."""

    async def acquire(
        self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int, refusal: Exception | None
    ) -> None:
        """As `TableLocks.acquire_here`. The catalog then has all that earlier holders have committed."""
        ...

    async def outlast(self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int) -> None:
        """Return when the present holders that conflict with `mode` have given the table up."""
        ...

    def released(self, owner: LockOwner) -> None:
        """Tell the other processes what a `shared` owner still holds."""
        ...


class _TableState:
    __slots__ = ("counts", "granted", "holders", "queue")

    def __init__(self) -> None:
        self.holders: dict[LockOwner, int] = {}
        self.counts = [0] * len(_CONFLICT_BITS)
        """The number of holders of each mode."""
        self.granted = 0
        """The modes that anybody holds."""
        self.queue: deque[Waiter] = deque()

    def grant(self, owner: LockOwner, mode: int) -> int:
        """Let the owner hold the mode too; all that it holds now."""
        before = self.holders.get(owner, 0)
        after = before | 1 << mode
        if after != before:
            self.holders[owner] = after
            self.counts[mode] += 1
            self.granted |= 1 << mode
        return after

    def release(self, owner: LockOwner, kept: int = 0) -> None:
        """The owner holds nothing any more but the modes `kept`."""
        bits, mode = self.holders.pop(owner) & ~kept, 0
        if kept:
            self.holders[owner] = kept
        while bits:
            if bits & 1:
                self.counts[mode] -= 1
                if not self.counts[mode]:
                    self.granted &= ~(1 << mode)
            bits >>= 1
            mode += 1


class TableLocks:
    """Every table lock of the process."""

    def __init__(self) -> None:
        self._tables: dict[int, _TableState] = {}
        self.exclusive = 0
        """The number of tables locked in ACCESS EXCLUSIVE mode, which others may not even read."""
        self.waits = LockWaits()
        """The catalog puts the node's own here, so that one graph has the waits for tables and rows."""
        self.everywhere: Everywhere | None = None
        """None for stale reads."""

    def is_used(self, table: int) -> bool:
        """Whether anybody holds or wants a lock on it."""
        return table in self._tables

    def bars_writers(self, table: int) -> bool:
        """Whether somebody holds a lock that keeps writers out."""
        state = self._tables.get(table)
        return state is not None and state.granted & _AGAINST_WRITERS != 0

    def holds(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Whether the owner already has this mode (or ACCESS EXCLUSIVE, which covers all)."""
        return owner.held.get(table, 0) & (1 << mode | _ALL) != 0

    def try_acquire(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Take the lock in this process, if that needs no waiting."""
        number: int = mode  # compiled code computes slowly with the members of an enumeration
        if owner.held.get(table, 0) & (1 << number | _ALL):
            return True
        state = self._tables.get(table)
        if state is None:
            state = self._tables[table] = _TableState()
        elif (state.granted & _CONFLICT_BITS[number] or state.queue) and self._blocked(state, owner, mode):
            return False
        owner.held[table] = state.grant(owner, number)
        if 1 << number == _ALL:
            self.exclusive += 1
        return True

    def grant(self, owner: LockOwner, table: int, mode: TableLockMode) -> None:
        """Let the owner hold a lock, whoever else does."""
        state = self._tables.setdefault(table, _TableState())
        if mode == TableLockMode.ACCESS_EXCLUSIVE and not state.granted & _ALL:
            self.exclusive += 1
        owner.held[table] = state.grant(owner, mode)

    def is_blocked(self, owner: LockOwner, table: int, mode: TableLockMode) -> bool:
        """Whether a request would have to wait in this process."""
        return table in self._tables and self._blocked(self._tables[table], owner, mode)

    def _blocked(self, state: _TableState, owner: LockOwner, mode: TableLockMode) -> bool:
        if any(True for _ in self._conflicting_holders(state, owner, mode)):
            return True
        # An owner that already holds the table would wait for itself behind the queue: it goes first.
        if owner in state.holders:
            return False
        return any(waiter.bars(mode) for waiter in state.queue)

    def _conflicting_holders(self, state: _TableState, owner: LockOwner, mode: TableLockMode) -> Iterator[LockOwner]:
        conflicts = _CONFLICT_BITS[mode]
        if state.granted & conflicts:
            for holder, modes in state.holders.items():
                if holder is not owner and modes & conflicts:
                    yield holder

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
    ) -> None:
        """Take the lock, waiting for conflicting owners. `private`: no session of another process can use the object.

        Raises: 55P03 with `nowait` or after `timeout_ms` (0: no limit); 40P01 when waiting would never end.
        """
        refusal = QueryError(f'could not obtain lock on relation "{name}"', "55P03") if nowait else None
        if self.everywhere is None or private or not 1 << mode & STRONG or self.holds(owner, table, mode):
            await self.acquire_here(owner, table, mode, timeout_ms, refusal)
        else:
            await self.everywhere.acquire(owner, table, mode, timeout_ms, refusal)

    async def acquire_here(
        self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int, refusal: Exception | None
    ) -> None:
        """As `acquire`, in this process alone. A `refusal` is raised instead of waiting."""
        if not self.try_acquire(owner, table, mode):
            if refusal is not None:
                raise refusal
            await self.wait(Waiter(owner, table, mode), timeout_ms)

    async def outlast(
        self, owner: LockOwner, table: int, mode: TableLockMode, timeout_ms: int, *, private: bool = False
    ) -> None:
        """Return when the present holders that conflict with `mode` have given the table up.

        Nobody waits behind this. Raises: as `acquire`.
        """
        if self.everywhere is None or private:
            await self.wait(Waiter(owner, table, mode, outlasts=True), timeout_ms)
        else:
            await self.everywhere.outlast(owner, table, mode, timeout_ms)

    async def wait(self, waiter: Waiter, timeout_ms: int) -> None:
        """Queue a request, and return when it is granted. Raises: as `acquire`."""
        timer = None
        try:
            self.enqueue(waiter)
            if timeout_ms:  # a connection's flow is no task, which asyncio's timeouts need
                seconds = max(timeout_ms, ANSWER_MS if self.is_free(waiter) else 0) / 1000
                timer = asyncio.get_running_loop().call_later(seconds, waiter.fail, lock_timeout())
            await waiter.future
        finally:
            if timer is not None:
                timer.cancel()
            self.dequeue(waiter)

    def enqueue(self, waiter: Waiter) -> None:
        """Put a request into its queue. If it was granted before, it gives the lock back and has its place again."""
        owner, table = waiter.owner, waiter.table
        state = self._tables.setdefault(table, _TableState())
        self._place(state, waiter, ahead=owner in state.holders)
        owner.waiting_for = waiter
        if waiter.outlasts is None:
            self.release(owner, table, ~(1 << waiter.mode))
        else:
            waiter.outlasts = list(self._conflicting_holders(state, owner, waiter.mode))
        waiter.wait = Wait(
            owner.transaction or TxnId(0),
            owner.began_us,
            "relation",
            lambda _every: [other.transaction for other in self.blockers(owner) if other.transaction is not None],
            waiter.fail,
            lambda: not self._still_waits(state, waiter, []),
            lambda: self._overtake(state, waiter),
        )
        self.waits.begin(waiter.wait)
        if waiter.outlasts is not None:
            self._wake(table)

    def _place(self, state: _TableState, waiter: Waiter, *, ahead: bool) -> None:
        """Insert a waiter as far ahead, or as far behind, as the order of tickets allows."""
        first, last, ticket = 0, len(state.queue), waiter.ticket
        if ticket is not None:
            ahead = ahead or ticket[0] < 0
            for place, other in enumerate(state.queue):
                if other.ticket is not None:
                    if other.ticket > ticket:
                        last = place
                        break
                    first = place + 1
        state.queue.insert(first if ahead else last, waiter)

    def dequeue(self, waiter: Waiter) -> None:
        """End a request, whether it was granted or not."""
        if waiter.wait is not None:
            self.waits.end(waiter.wait)
        if waiter.owner.waiting_for is waiter:
            waiter.owner.waiting_for = None
            self._tables[waiter.table].queue.remove(waiter)
            self._wake(waiter.table)

    def is_free(self, waiter: Waiter) -> bool:
        """Whether the turn of a queued request has come."""
        return waiter.owner.waiting_for is waiter and not waiter.future.done() and not self.blockers(waiter.owner)

    async def until_free(self, waiter: Waiter, seconds: float) -> bool:
        """As `is_free`, after waiting for it so long at most."""
        if not self.is_free(waiter):
            if waiter.turn is None or waiter.turn.done():
                waiter.turn = asyncio.get_running_loop().create_future()
            await asyncio.wait({waiter.turn}, timeout=seconds)
        return self.is_free(waiter)

    def take(self, waiter: Waiter) -> bool:
        """Grant a request with a ticket, if its turn has come."""
        if not self.is_free(waiter):
            return False
        self._admit(waiter)
        self.dequeue(waiter)
        return True

    def _admit(self, waiter: Waiter) -> None:
        if waiter.outlasts is None:
            self.grant(waiter.owner, waiter.table, waiter.mode)
        if not waiter.future.done():
            waiter.future.set_result(None)

    def advance(self, waiter: Waiter, ticket: Ticket) -> bool:
        """Move a queued request to the place of another ticket, if that is a better one."""
        if waiter.ticket is None or waiter.ticket <= ticket:
            return False
        waiter.ticket = ticket
        self._move_ahead(self._tables[waiter.table], waiter)
        return True

    def _overtake(self, state: _TableState, waiter: Waiter) -> None:
        if waiter.owner.waiting_for is waiter:
            if waiter.ticket is not None:
                best = min([other.ticket[0] for other in state.queue if other.ticket is not None])
                waiter.ticket = best - 1, waiter.ticket[1]
            self._move_ahead(state, waiter)
            waiter.on_advance()

    def _move_ahead(self, state: _TableState, waiter: Waiter) -> None:
        state.queue.remove(waiter)
        self._place(state, waiter, ahead=True)
        self._wake(waiter.table)

    def blockers(self, owner: LockOwner) -> list[LockOwner]:
        """The owners that `owner` waits for: conflicting holders, and conflicting waiters before it."""
        waiter = owner.waiting_for
        if waiter is None:
            return []
        if waiter.outlasts is not None:
            return list(waiter.outlasts)
        state = self._tables[waiter.table]
        found = list(self._conflicting_holders(state, owner, waiter.mode))
        for other in state.queue:
            if other is waiter:
                break
            if other.bars(waiter.mode):
                found.append(other.owner)
        return found

    def release_all(self, owner: LockOwner) -> None:
        """Give up every lock of the owner: its transaction is over."""
        for table in owner.held:
            state = self._tables[table]
            self._release(state, owner)
            if state.queue:
                self._wake(table)
            elif not state.holders:
                del self._tables[table]
        owner.held = {}
        owner.transaction = None
        if owner.shared and self.everywhere is not None:
            self.everywhere.released(owner)

    def release_since(self, owner: LockOwner, before: dict[int, int]) -> None:
        """Give up what the owner has locked since it held what `before` says."""
        given_up = 0
        for table, bits in list(owner.held.items()):
            given_up |= bits & ~before.get(table, 0)
            self.release(owner, table, before.get(table, 0))
        if given_up & STRONG and owner.shared and self.everywhere is not None:
            self.everywhere.released(owner)

    def release(self, owner: LockOwner, table: int, kept: int) -> None:
        """Give up the owner's lock on a table in this process, but for the modes `kept`."""
        held = owner.held.get(table, 0)
        kept &= held
        if held != kept:
            self._release(self._tables[table], owner, kept)
            if kept:
                owner.held[table] = kept
            else:
                del owner.held[table]
            self._wake(table)

    def _release(self, state: _TableState, owner: LockOwner, kept: int = 0) -> None:
        before = state.granted & _ALL
        state.release(owner, kept)
        if before and not state.granted & _ALL:
            self.exclusive -= 1

    def _wake(self, table: int) -> None:
        state = self._tables.get(table)
        if state is None:
            return
        passed: list[Waiter] = []
        while state.queue:
            waiter = state.queue.popleft()
            if self._still_waits(state, waiter, passed):
                passed.append(waiter)
            elif waiter.ticket is None:
                self._admit(waiter)
                waiter.owner.waiting_for = None  # it resumes later, but waits for nobody any more
            else:
                passed.append(waiter)
                if waiter.turn is not None and not waiter.turn.done():
                    waiter.turn.set_result(None)
        state.queue.extend(passed)
        if not state.holders and not state.queue:
            del self._tables[table]

    def _still_waits(self, state: _TableState, waiter: Waiter, before: list[Waiter]) -> bool:
        if waiter.outlasts is not None:
            # Who has gone is forgotten at once, since a session's next transaction has the same owner.
            waiter.outlasts = [holder for holder in waiter.outlasts if holder in state.holders]
            return bool(waiter.outlasts)
        held = any(True for _ in self._conflicting_holders(state, waiter.owner, waiter.mode))
        return held or any(other.bars(waiter.mode) for other in before)

    def held(self) -> Iterator[tuple[object, int, TableLockMode, bool]]:
        """(owner's name, table, mode, granted) of every lock and waiter but notes. Others may run between two."""
        for table, state in [one for one in self._tables.items() if one[0] > CATALOG]:
            found = [(owner, mode, True) for owner, modes in state.holders.items() for mode in modes_of(modes)]
            found += [(waiter.owner, waiter.mode, False) for waiter in state.queue]
            yield from [(owner.name, table, mode, granted) for owner, mode, granted in found if not owner.noted]
