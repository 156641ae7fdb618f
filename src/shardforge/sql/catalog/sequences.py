"""Sequences and row numbers: values reserved in the meta shard ahead of use, handed out from memory.

A reservation is a small transaction of its own that is never rolled back; after a crash a sequence goes on after
the last reserved value, so no value comes twice (32 ahead, as PostgreSQL logs). When the reserved values are used
up, `nextval` waits amid its expression for the next reservation.

`SequenceState` holds what is one session's: currval and lastval; `SequenceFunctions` are the SQL functions.
Source: PostgreSQL 15, src/backend/commands/sequence.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final, Protocol

from shardforge.errors import QueryError, TransactionError
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.functions.draws import Draws
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

CACHE_AHEAD: Final = 32
MOST_AHEAD: Final = 4096


class _Cache:
    """Values reserved and not yet handed out: `next`, `next + increment`, ... `count` of them."""

    __slots__ = ("barred", "count", "next")

    def __init__(self, first: int, count: int) -> None:
        self.next = first
        self.count = count
        self.barred = False
        """Whether a transaction may be changing the sequence, or may have: see `SequenceStore.bar`."""


def reach(sequence: Sequence, position: codec.Position | None, wanted: int) -> tuple[int, int]:
    """(first value, how many) of the next reservation of at most `wanted` values, cycling at the bounds.

    Raises: 2200H when the sequence is used up and does not cycle.
    """
    if position is None:
        first = sequence.start
    elif not position.called:
        first = position.last
    else:
        first = position.last + sequence.increment
        if not sequence.minimum <= first <= sequence.maximum:
            if not sequence.cycle:
                raise _used_up(sequence)
            first = sequence.minimum if sequence.increment > 0 else sequence.maximum
    if sequence.increment > 0:
        room = (sequence.maximum - first) // sequence.increment + 1
    else:
        room = (first - sequence.minimum) // -sequence.increment + 1
    return first, min(wanted, room)


def _used_up(sequence: Sequence) -> QueryError:
    which, bound = ("maximum", sequence.maximum) if sequence.increment > 0 else ("minimum", sequence.minimum)
    return QueryError(f'nextval: reached {which} value of sequence "{sequence.name}" ({bound})', "2200H")


class SequenceStore:
    """The reserved values of every sequence in this process, and the reservations."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._caches: dict[int, _Cache] = {}
        self._rowids: dict[int, _Cache] = {}

    def memories(self) -> Iterable[dict[int, Any]]:
        """The caches by storage number. Removing an entry only leaves a gap in its values."""
        return self._caches, self._rowids

    # ---- sequences -------------------------------------------------------------------------------

    def take(self, sequence: Sequence) -> int | None:
        """The next value, if one is in memory."""
        cache = self._caches.get(sequence.storage_id)
        if cache is None or cache.count == 0 or cache.barred:
            return None
        value = cache.next
        cache.next += sequence.increment
        cache.count -= 1
        return value

    async def reserve(self, sequence: Sequence, wanted: int = CACHE_AHEAD) -> None:
        """Have values for `take`. The caller has locked the sequence. Raises: 2200H when there are no more."""
        cache = self._caches.get(sequence.storage_id)
        if cache is not None and cache.count:
            cache.barred = False
            return
        wanted = max(wanted, sequence.cache)
        first, count = 0, 0

        def advance(position: codec.Position | None) -> codec.Position:
            nonlocal first, count
            first, count = reach(sequence, position, wanted)
            return codec.Position(first + (count - 1) * sequence.increment, called=True)

        await self._update(sequence.storage_id, advance)
        cache = self._caches.get(sequence.storage_id)
        if cache is None or cache.count == 0:  # else another task filled it: these become a gap
            self._caches[sequence.storage_id] = _Cache(first, count)

    async def draw(self, sequence: Sequence, wanted: int) -> tuple[int, int]:
        """Many values for one statement: the first, and how many there are, which may be fewer. As `reserve`."""
        await self.reserve(sequence, wanted)
        cache = self._caches[sequence.storage_id]
        first, count = cache.next, min(cache.count, wanted)
        cache.next += count * sequence.increment
        cache.count -= count
        return first, count

    def give_back(self, sequence: Sequence, first: int, count: int) -> None:
        """Values that were drawn and not used are the next ones, unless others have drawn since."""
        cache = self._caches.get(sequence.storage_id)
        if cache is not None and cache.next == first + count * sequence.increment:
            cache.next, cache.count = first, cache.count + count

    def give(self, sequence: Sequence, value: int) -> None:
        """Let `value` be the next that is taken: another node has reserved it."""
        self._caches[sequence.storage_id] = _Cache(value, 1)

    async def set(self, sequence: Sequence, value: int, *, called: bool) -> None:
        """setval(): the next value is `value`, or the one after it when `called`. Not rolled back."""
        await self._update(sequence.storage_id, lambda _: codec.Position(value, called))
        self._caches.pop(sequence.storage_id, None)

    async def position(self, sequence: Sequence) -> codec.Position:
        """The position that `SELECT last_value, is_called` shows: values only reserved count as not yet given."""
        data = await self._coordinator.read_latest(codec.sequence_key(sequence.storage_id))
        if data is None:
            return codec.Position(sequence.start, called=False)
        stored = codec.decode_position(data)
        cache = self._caches.get(sequence.storage_id)
        if cache is None or cache.count == 0 or not stored.called:
            return stored
        return self._in_memory(sequence, cache)

    @staticmethod
    def _in_memory(sequence: Sequence, cache: _Cache) -> codec.Position:
        if cache.next == sequence.start:
            return codec.Position(sequence.start, called=False)
        return codec.Position(cache.next - sequence.increment, called=True)

    def bar(self, sequence: Sequence) -> None:
        """DDL has locked the sequence. `take` gives nothing more of this storage, until somebody else has locked it."""
        cache = self._caches.get(sequence.storage_id)
        if cache is not None:
            cache.barred = True

    # ---- row numbers of tables without a primary key ---------------------------------------------

    def take_rowid(self, storage_id: int) -> int | None:
        """The next row number of a table without primary key, if one is in memory."""
        cache = self._rowids.get(storage_id)
        if cache is None or cache.count == 0:
            return None
        cache.count -= 1
        cache.next += 1
        return cache.next - 1

    async def reserve_rowids(self, storage_id: int, wanted: int = MOST_AHEAD) -> None:
        """Reserve row numbers for `take_rowid`."""
        first = await self.rowid_block(storage_id, wanted)
        cache = self._rowids.get(storage_id)
        if cache is None or cache.count == 0:
            self._rowids[storage_id] = _Cache(first, wanted)

    def forget_rowids(self, storage_id: int) -> None:
        """The next row number is above all that somebody has."""
        self._rowids.pop(storage_id, None)

    async def rowid_block(self, storage_id: int, wanted: int) -> int:
        """So many row numbers that nobody else has, one after the other: the first."""
        first = 0

        def advance(position: codec.Position | None) -> codec.Position:
            nonlocal first
            first = 1 if position is None else position.last + 1
            return codec.Position(first + wanted - 1, called=True)

        await self._update(storage_id, advance)
        return first

    async def rowid(self, storage_id: int) -> int:
        """A row number that no row of the table had before."""
        while (number := self.take_rowid(storage_id)) is None:
            await self.reserve_rowids(storage_id)
        return number

    async def continue_rowids(self, storage_id: int, before: int) -> None:
        """Let the row numbers of a storage, which has none yet, go on from where those of another are."""
        data = await self._coordinator.read_latest(codec.sequence_key(before))
        if data is not None:
            await self.place(storage_id, codec.decode_position(data))

    async def continue_rowids_after(self, storage_id: int, last: int) -> None:
        """Let the row numbers of a storage, which has none yet, go on after a number."""
        await self._update(storage_id, lambda _: codec.Position(last, called=True))

    # ---- stored positions ------------------------------------------------------------------------

    async def place(self, storage_id: int, position: codec.Position) -> None:
        """Write where a new storage begins."""
        await self._update(storage_id, lambda _: position)

    async def _update(self, storage_id: int, advance: Callable[[codec.Position | None], codec.Position]) -> None:
        key = codec.sequence_key(storage_id)

        async def write(transaction: Transaction) -> None:
            [held] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
            position = None if held.value is None else codec.decode_position(held.value)
            transaction.put(key, codec.encode(advance(position)))

        await transact(self._coordinator, write)


class TransactionModes(Protocol):
    """Whether the transaction under way may write."""

    @property
    def reads_only(self) -> bool: ...


class SequenceUser(Protocol):
    """How a session gets at sequences."""

    def find(self, oid: int) -> Sequence | None:
        """One as it is defined now. The catalog of a long statement may be older."""
        ...

    async def locked(self, oid: int, use: Callable[[Sequence], Awaitable[None]]) -> None:
        """Call `use` with one, while no other transaction changes its definition. Raises: 42P01, 40P01, 55P03."""
        ...


def defined(user: SequenceUser, oid: int) -> Sequence:
    """A sequence as it is defined now. Raises: 42P01."""
    sequence = user.find(oid)
    if sequence is None:
        raise QueryError(f"could not open relation with OID {oid}", "42P01")
    return sequence


class SequenceState:
    """One session's sequence state: the values that it was given, for currval and lastval."""

    __slots__ = ("current", "draws", "last", "modes", "user", "wanted")

    def __init__(self, modes: TransactionModes, draws: Draws, user: SequenceUser) -> None:
        self.modes = modes
        self.user = user
        self.draws = draws
        self.current: dict[int, int] = {}
        self.last: int | None = None
        self.wanted = CACHE_AHEAD
        """The next reservation's size; grows while the session uses many values."""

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

    def nextval(self, oid: int) -> int:
        """The next value. Raises: 2200H when used up."""
        sequence = defined(self._user, oid)
        state = self._state
        if state.modes.reads_only and not sequence.temporary_session:
            raise _read_only("nextval()")
        known = state.draws.again(sequence.storage_id)
        value = known if isinstance(known, int) else self._store.take(sequence)
        while value is None:
            wanted = state.wanted
            state.wanted = min(wanted * 2, MOST_AHEAD)
            wait_here(self._user.locked(oid, partial(self._store.reserve, wanted=wanted)))
            sequence = defined(self._user, oid)  # DDL may have come first
            value = self._store.take(sequence)
        if known is None:
            state.draws.record(sequence.storage_id, value)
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
        if not sequence.minimum <= value <= sequence.maximum:
            raise QueryError(
                f'setval: value {value} is out of bounds for sequence "{sequence.name}"'
                f" ({sequence.minimum}..{sequence.maximum})",
                "22003",
            )
        state = self._state
        if state.modes.reads_only and not sequence.temporary_session:
            raise _read_only("setval()")
        state.draws.forget(sequence.storage_id)
        wait_here(self._user.locked(oid, partial(self._store.set, value=value, called=called)))
        if called:
            state.current[sequence.id] = value
            state.last = sequence.id
