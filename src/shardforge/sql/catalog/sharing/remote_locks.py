"""Tracks the strong table locks of other processes, and defines the messages that acquire and release them.

A strong lock (SHARE UPDATE EXCLUSIVE or above) must be granted by every process. `strong_locks` is the requesting side,
and this module is the granting side. A *note* is this process's record of a remote transaction's locks. It is a
`LockOwner` in the local `TableLocks`, so it blocks and waits like a local transaction.

A `Request` queues or grants a lock. To release locks, a process sends a `Standing`, which lists what it still holds.
The notes of a dead process are dropped. Each sender numbers its messages, and a message that arrives after a later one
is ignored.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import TxnId
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.peers import CALL_SECONDS, PeerGroup
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode, TableLocks, Ticket, Waiter, modes_of

POLL_SECONDS: Final = 0.3
"""A request that is still waiting gets a reply after this time, and its sender repeats it."""


class Step(enum.IntEnum):
    """The kinds of lock request between processes. Each puts the request into the table's queue."""

    TAKE = 1
    """Grant the lock if it is free now."""
    WAIT = 2
    """Revoke an earlier grant because another process refused, and reply when the lock is free."""
    OUTLAST = 3
    """Reply when the current holders have finished."""


class Holder(msgspec.Struct, frozen=True, array_like=True):
    """A transaction with strong locks."""

    serial: int
    """Identifies the transaction within its process. It comes from the counter that numbers the process's messages."""
    process_id: int | None
    transaction: TxnId | None
    began_us: int
    """The age of its request for choosing a deadlock victim (`Waiter.began_us`)."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A message that performs one `Step` of acquiring a lock."""

    number: int
    position: int
    """The sender's position in the catalog log."""
    holder: Holder
    table: int
    mode: TableLockMode
    ticket: Ticket
    step: Step


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """The strong locks that a process currently holds."""

    number: int
    position: int
    serials: list[int]
    """The serials of all its holders that have not ended."""
    held: list[tuple[Holder, dict[int, int]]]
    """Some of those holders, each with the bitmask of its modes on every table. None of them is waiting."""


class Verdict(msgspec.Struct, frozen=True, array_like=True):
    """Reports to a request's sender how another process resolved a deadlock: the request fails, or moves ahead."""

    serial: int
    ticket: Ticket
    deadlock: tuple[str, str] | None
    """The detail and hint of the 40P01 error. If None, the request instead jumps the queue with this ticket."""


REQUEST: Final = Method("tables.request", Request, bool, seconds=CALL_SECONDS)
RELEASE: Final = Method("tables.release", Standing, NOTHING, seconds=CALL_SECONDS)
IN_FORCE: Final = Method("tables.in_force", NOTHING, Standing, seconds=CALL_SECONDS)
VERDICT: Final = Method("tables.verdict", Verdict, NOTHING, seconds=CALL_SECONDS)


class _Note:
    def __init__(self, holder: Holder) -> None:
        self.number = 0
        """The number of the last message that was applied."""
        self.owner = LockOwner(holder.process_id)
        self.owner.transaction, self.owner.noted = holder.transaction, True


class _Sender:
    """The notes for the transactions of one remote process."""

    def __init__(self) -> None:
        self.notes: dict[int, _Note] = {}
        self.standing = Standing(0, 0, [], [])

    def has_ended(self, serial: int) -> bool:
        return serial <= self.standing.number and serial not in self.standing.serials

    def note_for(self, holder: Holder, number: int) -> _Note | None:
        """The note that a message refers to, or None if the message is outdated."""
        if self.has_ended(holder.serial):
            return None
        note = self.notes.setdefault(holder.serial, _Note(holder))
        return note if note.number <= number else None


class RemoteLocks:
    """All notes that this process keeps, and the handlers of lock messages."""

    def __init__(self, locks: TableLocks, peers: PeerGroup, reach: Callable[[int], Awaitable[None]]) -> None:
        """`reach` installs the catalog log up to a position."""
        self._locks = locks
        self._peers = peers
        self._reach = reach
        self._senders: dict[int, _Sender] = {}
        peers.on_death.append(self._drop_all)

    async def learn(self) -> None:
        """Fetch the current locks of every process.

        After replying, a process includes this one in its lock requests.
        """
        for incarnation, standing in (await self._peers.ask(IN_FORCE, None)).items():
            if incarnation in self._peers.others:
                sender = self._senders[incarnation] = _Sender()
                sender.standing = standing
                for holder, held in standing.held:
                    note = sender.notes[holder.serial] = _Note(holder)
                    for table, bits in held.items():
                        for mode in modes_of(bits):
                            self._locks.grant(note.owner, table, mode)
        # Register the handlers only now. Earlier calls were rejected and will be retried, so the replies above cannot
        # overwrite the effect of a newer message.
        self._peers.membership.calls.answer(REQUEST, self._on_request)
        self._peers.membership.calls.answer(RELEASE, self._on_release)

    def _sender(self, incarnation: int) -> _Sender:
        if incarnation not in self._peers.others:  # the sender died while its call was waiting here
            raise ConsensusError("this process is no longer a member of the cluster")
        return self._senders.setdefault(incarnation, _Sender())

    async def _on_request(self, incarnation: int, request: Request) -> bool:
        await self._reach(request.position)  # transactions that start after an OUTLAST must see earlier DDL
        note = self._sender(incarnation).note_for(request.holder, request.number)
        if note is None:
            return False
        if note.number < request.number:
            note.number = request.number
            self._queue(incarnation, note.owner, request)
        waiter = note.owner.waiting_for
        if waiter is None:
            return self._locks.holds(note.owner, request.table, request.mode)
        if request.step is Step.TAKE:
            return self._locks.take(waiter)
        return await self._locks.until_free(waiter, POLL_SECONDS)

    def _queue(self, incarnation: int, owner: LockOwner, request: Request) -> None:
        if owner.waiting_for is not None:
            self._locks.advance(owner.waiting_for, request.ticket)
            return
        began_us, outlasts = request.holder.began_us, request.step is Step.OUTLAST
        waiter = Waiter(owner, request.table, request.mode, began_us, request.ticket, outlasts=outlasts)
        waiter.on_advance = partial(self._send_verdict, incarnation, request.holder, waiter, None)
        waiter.future.add_done_callback(partial(self._on_wait_done, incarnation, request.holder, waiter))
        self._locks.enqueue(waiter)

    def _on_wait_done(self, incarnation: int, holder: Holder, waiter: Waiter, future: asyncio.Future[None]) -> None:
        if isinstance(error := future.exception(), DatabaseError):
            self._send_verdict(incarnation, holder, waiter, (error.detail, error.hint))

    def _send_verdict(self, incarnation: int, holder: Holder, waiter: Waiter, deadlock: tuple[str, str] | None) -> None:
        assert waiter.ticket is not None, "each request of another process has one"
        verdict, peers = Verdict(holder.serial, waiter.ticket, deadlock), self._peers
        _ = peers.tasks.spawn(peers.persist(lambda: peers.membership.calls.everywhere(VERDICT, verdict, [incarnation])))

    async def _on_release(self, incarnation: int, standing: Standing) -> None:
        await self._reach(standing.position)
        sender = self._sender(incarnation)
        if sender.standing.number < standing.number:
            sender.standing = standing
        for serial in list(filter(sender.has_ended, sender.notes)):
            self._release_except(sender.notes.pop(serial), {})
        for holder, held in standing.held:
            if (note := sender.note_for(holder, standing.number)) is not None:
                note.number = standing.number
                self._release_except(note, held)

    def _release_except(self, note: _Note, held: dict[int, int]) -> None:
        if note.owner.waiting_for is not None:
            self._locks.dequeue(note.owner.waiting_for)
        self._locks.release_since(note.owner, held)

    def _drop_all(self, incarnation: int) -> None:
        for note in self._senders.pop(incarnation, _Sender()).notes.values():
            self._release_except(note, {})
