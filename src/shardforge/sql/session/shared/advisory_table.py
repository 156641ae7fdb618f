"""The in-memory table of advisory locks on the controller, the process that manages the cluster for one Raft term.

Nothing is persisted, because each process knows which locks its sessions hold. A new controller starts with a *lock
reclaim*. It sends `LockReclaim` to every process, which answers with a `Hold` for each lock and then `Reported`, and
from then on ignores earlier controllers. A lock is requested with `Take`, granted with `Taken` and released with
`Hold`. Processes are identified by their *incarnation*, a number that changes whenever a process rejoins the cluster.

Invariant: no lock is granted until every process has either reported its locks or been declared dead.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import TxnId
from shardforge.scheduler.yielding import ROWS, yield_now
from shardforge.shard.locks.locks import LockStrength, LockTable
from shardforge.shard.locks.waits import LockWaits

LOCKS_MAX: Final = 1_000_000
"""Maximum number of advisory locks in the cluster."""

type Held = dict[TxnId, dict[bytes, LockStrength]]
"""The locks of one process's sessions. A lock's holder is identified by its session's negated process id."""


class Tag(NamedTuple):
    """The identity of a lock, in the columns that pg_locks shows."""

    database: int
    classid: int
    objid: int
    objsubid: int

    def packed(self) -> bytes:
        """Return the lock's key in the lock table."""
        return _PACK(*self)

    @staticmethod
    def unpack(key: bytes) -> Tag:
        """Decode a lock table key."""
        return Tag(*_UNPACK(key))


_PACK: Final = struct.Struct(">IIIB").pack
_UNPACK: Final = struct.Struct(">IIIB").unpack


class _Message(msgspec.Struct, array_like=True, gc=False):
    term: int


class LockReclaim(_Message, tag=1):
    """The controller's request that a process report its locks."""


class Hold(_Message, tag=2):
    """Declares that a session holds a lock with this strength (None if not at all), and is not waiting for it."""

    session: TxnId
    key: bytes
    strength: LockStrength | None


class Reported(_Message, tag=3):
    """Declares that a process has reported all of its locks."""


class Take(_Message, tag=4):
    """A session's request for a lock."""

    number: int
    session: TxnId
    key: bytes
    strength: LockStrength
    txn: TxnId | None
    """The transaction that will wait for the lock, or None for a try-lock."""
    began_us: int


class Taken(_Message, tag=5):
    """The response to `Take`."""

    number: int
    granted: bool
    error: tuple[str, str, str, str] | None = None
    """The message, SQLSTATE, detail and hint."""


Message = LockReclaim | Hold | Reported | Take | Taken


def note(held: Held, session: TxnId, key: bytes, strength: LockStrength | None) -> None:
    """Record in `held` that a session holds a lock with this strength, or no longer holds it."""
    locks = held.setdefault(session, {})
    if strength is not None:
        locks[key] = strength
        return
    locks.pop(key, None)
    if not locks:
        del held[session]


class AdvisoryTable:
    """The advisory locks of all processes."""

    def __init__(self, term: int, own: int, waits: LockWaits, send: Callable[[int, Message], None]) -> None:
        """`own` is the incarnation of this process."""
        self.term = term
        self.locks = LockTable(in_turn=True)
        self.grants = False
        self._own = own
        self._waits = waits
        self._send = send
        self._held: dict[int, Held] = {}
        """For each process that was asked to report, the locks to release if it dies."""
        self._unreported: set[int] = set()
        self._early: dict[tuple[int, TxnId, bytes], Take] = {}
        """Requests that arrived during the reclaim, by process, session and key."""
        self._waiting: dict[tuple[int, TxnId, bytes], Callable[[], None]] = {}
        """The function that withdraws each queued request."""

    def reclaim_locks(self, incarnations: Sequence[int]) -> None:
        """Ask each process that has not been asked yet to report its locks. `incarnations` are all live processes."""
        new = [incarnation for incarnation in incarnations if incarnation not in self._held]
        self._unreported = {*self._unreported, *new}.intersection(incarnations)
        for incarnation in new:
            self._held[incarnation] = {}
            self._send(incarnation, LockReclaim(self.term))
        self._begin_granting()

    async def free_dead(self, incarnations: Sequence[int]) -> None:
        """Release the locks, and withdraw the requests, of every process that is not among `incarnations`."""
        for incarnation, session, key in [*self._early, *self._waiting]:
            if incarnation not in incarnations:
                self._withdraw(incarnation, session, key)
        dead = [self._held.pop(incarnation) for incarnation in list(self._held) if incarnation not in incarnations]
        locks = ((session, key) for held in dead for session, keys in held.items() for key in keys)
        for count, (session, key) in enumerate(locks, 1):
            self.locks.release(key, session)
            if not count % ROWS:
                await yield_now()

    def close(self) -> None:
        """Stop granting locks and responding. Waiting sessions will resend their requests to the next controller."""
        self.grants = False
        self._waits.lose(self.locks, ConsensusError("another process is the controller"))

    def acquire(self, session: TxnId, key: bytes, strength: LockStrength) -> bool:
        """Grant a lock if that is possible without waiting. Raises: 53200."""
        if len(self.locks) >= LOCKS_MAX and self.locks.holds(key, session) is None:
            raise QueryError("out of shared memory", "53200", detail="Too many advisory locks are held.")
        return self.locks.acquire(key, session, strength)

    def receive(self, incarnation: int, message: Hold | Reported | Take) -> None:
        """Handle a message from a process."""
        if message.term != self.term or incarnation not in self._held:
            return
        if isinstance(message, Hold):
            self._hold(incarnation, message.session, message.key, message.strength)
        elif isinstance(message, Reported):
            self._unreported.discard(incarnation)
            self._begin_granting()
        elif self.grants:
            self._take(incarnation, message)
        else:
            self._early[incarnation, message.session, message.key] = message

    def _begin_granting(self) -> None:
        """Once every process has reported, start granting locks, and process the requests that arrived earlier."""
        if not self._unreported:
            self.grants = True
            early, self._early = self._early, {}
            for (incarnation, _, _), request in early.items():
                self._take(incarnation, request)

    def _hold(self, incarnation: int, session: TxnId, key: bytes, strength: LockStrength | None) -> None:
        self._withdraw(incarnation, session, key)
        if strength is None:
            self.locks.release(key, session)
        elif self.locks.acquire(key, session, strength):
            self.locks.downgrade(key, session, strength)
        if incarnation != self._own:
            note(self._held[incarnation], session, key, strength)

    def _withdraw(self, incarnation: int, session: TxnId, key: bytes) -> None:
        self._early.pop((incarnation, session, key), None)
        withdraw = self._waiting.pop((incarnation, session, key), None)
        if withdraw is not None:
            withdraw()

    def _take(self, incarnation: int, request: Take) -> None:
        session, key, strength, txn = request.session, request.key, request.strength, request.txn
        respond = partial(self._answer, incarnation, request)
        try:
            granted = self.acquire(session, key, strength)
        except DatabaseError as error:
            respond(error)
            return
        if granted:
            respond(None)
        elif txn is None:
            self._send(incarnation, Taken(self.term, request.number, granted=False))
        else:
            withdraw = self._waits.enqueue(self.locks, key, session, strength, txn, request.began_us, respond)
            if self._waits.of(txn):  # otherwise a deadlock has already ended the wait
                self._waiting[incarnation, session, key] = withdraw

    def _answer(self, incarnation: int, request: Take, error: DatabaseError | None) -> None:
        self._waiting.pop((incarnation, request.session, request.key), None)
        if error is None and incarnation != self._own:
            note(self._held[incarnation], request.session, request.key, request.strength)
        if self.grants:
            fields = None if error is None else (error.message, error.sqlstate, error.detail, error.hint)
            self._send(incarnation, Taken(self.term, request.number, error is None, fields))
