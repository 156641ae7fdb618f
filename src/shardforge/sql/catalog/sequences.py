"""Implements the sequence functions for a session. `sharing.sequence_service` allocates the values.

`SequenceState` holds the per-session state, such as currval and lastval. `SequenceFunctions` implements the SQL
functions. If the next value is not cached in this process, `nextval` waits for it in the middle of expression
evaluation.

When a statement is retried internally, the retry reuses the values that the failed attempt took (`replay`), so that it
leaves no gap in the sequence.

Source: PostgreSQL 15, src/backend/commands/sequence.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, Protocol

from shardforge.errors import QueryError, TransactionError
from shardforge.scheduler.yielding import takes_long, wait_here
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore, Spares

REPLAYED_MAX: Final = 50_000
"""The maximum number of values that a retry reuses. Beyond it, the retry takes new values and leaves a gap."""


class TransactionModes(Protocol):
    """Reports whether the current transaction is read-only."""

    @property
    def reads_only(self) -> bool: ...


class SequenceUser(Protocol):
    """The interface through which a session accesses sequences."""

    @property
    def statement_us(self) -> int:
        """The start time of the current statement, which also identifies it."""
        ...

    def find(self, oid: int) -> Sequence | None:
        """Look up a sequence's current definition. A long statement's catalog snapshot may be older."""
        ...

    async def locked[T](self, oid: int, use: Callable[[Sequence], Awaitable[T]], *, sets: bool = False) -> T:
        """Call `use` on a sequence while its definition is locked against changes. Raises: 42P01, 40P01, 55P03.

        With `sets`, no process caches any of its values meanwhile.
        """
        ...


def defined(user: SequenceUser, oid: int) -> Sequence:
    """A sequence's current definition. Raises: 42P01."""
    sequence = user.find(oid)
    if sequence is None:
        raise QueryError(f"could not open relation with OID {oid}", "42P01")
    return sequence


class Draws(NamedTuple):
    """A session's sequence state at the start of a retryable statement."""

    position: int
    current: dict[int, int]
    last: int | None


class SequenceState:
    """One session's sequence state: the values that it has received, for currval and lastval."""

    __slots__ = ("current", "drawn", "last", "modes", "replayed", "spares", "user")

    def __init__(self, modes: TransactionModes, user: SequenceUser) -> None:
        self.modes = modes
        self.user = user
        self.current: dict[int, int] = {}
        self.last: int | None = None
        self.spares = Spares()
        self.drawn: list[tuple[Sequence, int]] | None = None
        """The values that a retryable statement has taken so far. None outside such a statement."""
        self.replayed: dict[int, list[tuple[Sequence, int]]] = {}
        """The values of a failed attempt that the retry reuses, by sequence. Each list is consumed from the end."""

    def begin_attempts(self) -> Draws:
        """Start recording the values that are taken, until `end_attempts`."""
        if self.drawn is None:
            self.drawn = []
        return Draws(len(self.drawn), dict(self.current), self.last)

    def replay(self, since: Draws) -> None:
        """Queue the values of a failed attempt for reuse. Requires: all of the attempt's writes are undone."""
        drawn = self.drawn or []
        while len(drawn) > since.position:
            self.replayed.setdefault(drawn[-1][0].id, []).append(drawn.pop())
        self.current, self.last = dict(since.current), since.last

    def end_attempts(self) -> None:
        """Stop recording when the outermost statement ends. Values not reused are lost, as after a rollback."""
        self.drawn = None
        self.replayed.clear()

    def take_replayed(self, sequence: Sequence) -> int | None:
        """The next value to reuse, or None if there is none or the sequence has been altered since."""
        queued = self.replayed.get(sequence.id)
        return queued.pop()[1] if queued and queued[-1][0] == sequence else None

    def forget(self) -> None:
        """DISCARD SEQUENCES: forget currval and lastval."""
        self.current.clear()
        self.last = None


def _read_only(what: str) -> TransactionError:
    return TransactionError(f"cannot execute {what} in a read-only transaction", "25006")


class SequenceFunctions:
    """nextval, currval, lastval and setval over one session's state."""

    __slots__ = ("_state", "_store", "_user")

    def __init__(self, store: SequenceStore, state: SequenceState) -> None:
        self._store = store
        self._state = state
        self._user = state.user

    def defined(self, oid: int) -> Sequence:
        """A sequence's current definition. Raises: 42P01."""
        return defined(self._user, oid)

    def nextval(self, oid: int) -> int:
        """The next value. Raises: 2200H if the sequence is exhausted."""
        sequence = defined(self._user, oid)
        state = self._state
        if state.modes.reads_only and not sequence.temporary_session:
            raise _read_only("nextval()")
        value = state.take_replayed(sequence) if state.replayed else None
        if value is None:
            value = self._store.take(sequence)
        if value is None:
            takes_long()
            value = wait_here(self._user.locked(oid, partial(self._store.next, state.spares, self._user.statement_us)))
        if state.drawn is not None and len(state.drawn) < REPLAYED_MAX:
            state.drawn.append((sequence, value))
        state.current[sequence.id] = value
        state.last = sequence.id
        return value

    def currval(self, oid: int) -> int:
        """The session's last value of this sequence. Raises: 55000 before the first nextval."""
        sequence = defined(self._user, oid)
        value = self._state.current.get(sequence.id)
        if value is None:
            raise QueryError(f'currval of sequence "{sequence.name}" is not yet defined in this session', "55000")
        return value

    def last_used(self) -> int:
        """The sequence of the session's last nextval. Raises: 55000 before the first."""
        last = self._state.last
        if last is None or self._user.find(last) is None:
            raise QueryError("lastval is not yet defined in this session", "55000")
        return last

    def setval(self, oid: int, value: int, called: bool) -> None:
        """Set the position. This takes effect immediately and is not rolled back. Raises: 22003."""
        sequence = defined(self._user, oid)
        state = self._state
        if state.modes.reads_only and not sequence.temporary_session:
            raise _read_only("setval()")
        if not sequence.minimum <= value <= sequence.maximum:
            raise QueryError(
                f'setval: value {value} is out of bounds for sequence "{sequence.name}"'
                f" ({sequence.minimum}..{sequence.maximum})",
                "22003",
            )
        wait_here(self._user.locked(oid, partial(self._store.set, value=value, called=called), sets=True))
        state.replayed.pop(oid, None)
        if called:
            state.current[sequence.id] = value
