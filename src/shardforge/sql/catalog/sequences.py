"""A session's use of sequences. `sharing.sequence_service` gives the values.

`SequenceState` holds what is one session's: currval and lastval; `SequenceFunctions` are the SQL functions. Where the
next value is not in this process's memory, `nextval` waits for it amid its expression.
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
"""A retry draws at most this many values again. Further ones are new, and leave a gap."""


class TransactionModes(Protocol):
    """Whether the transaction under way may write."""

    @property
    def reads_only(self) -> bool: ...


class SequenceUser(Protocol):
    """How a session gets at sequences."""

    @property
    def statement_us(self) -> int:
        """The beginning of the present statement, which tells it from others."""
        ...

    def find(self, oid: int) -> Sequence | None:
        """One as it is defined now. The catalog of a long statement may be older."""
        ...

    async def locked[T](self, oid: int, use: Callable[[Sequence], Awaitable[T]]) -> T:
        """Call `use` with one, while no other transaction changes its definition. Raises: 42P01, 40P01, 55P03."""
        ...


def defined(user: SequenceUser, oid: int) -> Sequence:
    """A sequence as it is defined now. Raises: 42P01."""
    sequence = user.find(oid)
    if sequence is None:
        raise QueryError(f"could not open relation with OID {oid}", "42P01")
    return sequence


class Draws(NamedTuple):
    """A session's use of sequences when a statement that may be retried began."""

    position: int
    current: dict[int, int]
    last: int | None


class SequenceState:
    """One session's sequence state: the values that it was given, for currval and lastval."""

    __slots__ = ("current", "drawn", "last", "modes", "replayed", "spares", "user")

    def __init__(self, modes: TransactionModes, user: SequenceUser) -> None:
        self.modes = modes
        self.user = user
        self.current: dict[int, int] = {}
        self.last: int | None = None
        self.spares = Spares()
        self.drawn: list[tuple[Sequence, int]] | None = None
        """The values that a statement which may be retried has drawn so far; None outside such a statement."""
        self.replayed: dict[int, list[tuple[Sequence, int]]] = {}
        """By sequence, the values of a failed attempt that are to be drawn again. The next one is the last."""

    def begin_attempts(self) -> Draws:
        """Record the values that are drawn until `end_attempts`."""
        if self.drawn is None:
            self.drawn = []
        return Draws(len(self.drawn), dict(self.current), self.last)

    def replay(self, since: Draws) -> None:
        """Have the values of a failed attempt drawn again. Requires: all that it has written is undone."""
        drawn = self.drawn or []
        while len(drawn) > since.position:
            self.replayed.setdefault(drawn[-1][0].id, []).append(drawn.pop())
        self.current, self.last = dict(since.current), since.last

    def end_attempts(self) -> None:
        """The outermost statement has ended. Values that it has not drawn again are lost, as after a rollback."""
        self.drawn = None
        self.replayed.clear()

    def take_replayed(self, sequence: Sequence) -> int | None:
        """The next value that is to be drawn again, unless the sequence has been altered since."""
        waiting = self.replayed.get(sequence.id)
        return waiting.pop()[1] if waiting and waiting[-1][0] == sequence else None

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
        """A sequence as it is defined now. Raises: 42P01."""
        return defined(self._user, oid)

    def nextval(self, oid: int) -> int:
        """The next value. Raises: 2200H when used up."""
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
        """Set the position, at once and whatever becomes of the transaction. Raises: 22003."""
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
        wait_here(self._user.locked(oid, partial(self._store.set, value=value, called=called)))
        state.replayed.pop(oid, None)
        if called:
            state.current[sequence.id] = value
