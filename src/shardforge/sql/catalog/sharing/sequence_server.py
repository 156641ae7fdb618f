"""Serves the requests for sequences: in the controller, and for a temporary sequence in its session's process.

The controller is the one process that holds the meta shard's lease. It keeps a `Reserve` per sequence, and discards all
of them when its term ends. A request that can be answered from a reserve needs no task.

A process numbers its requests, and has at most one in flight per sequence. A reserve remembers each process's last
result, so a retried request takes effect only once. After a failover, a retried allocation leaves a gap, and a retried
SET is recognized by the id that it has stored.
"""

from __future__ import annotations

import enum
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.errors import ConsensusError, DatabaseError, declared_dead
from shardforge.rpc.calls import Method
from shardforge.rpc.peers import CALL_SECONDS
from shardforge.shard.calls.messages import Handled
from shardforge.shard.calls.sequences import AskSequences, SequenceResults
from shardforge.shard.transport.wire import decode, decoder_of
from shardforge.sql.catalog.codec import Position
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sharing.reserves import Reserve
from shardforge.txn.coordinator import Coordinator

if TYPE_CHECKING:
    from shardforge.txn.store import Store

type Result = tuple[int, int]
"""For ALLOCATE the first value and the count, for POSITION its two fields, and otherwise `DONE` or `OUTDATED`."""
DONE: Final = 0, 0
OUTDATED: Final = 0, 1
"""The result of a SET that had no effect, because the sequence was not at the expected position."""


class Action(enum.IntEnum):
    """The kinds of request."""

    ALLOCATE = 1
    GIVE_BACK = 2
    SET = 3
    POSITION = 4


class Request(msgspec.Struct, frozen=True, array_like=True):
    """One operation on a sequence."""

    number: int
    """Orders the requests of a process. It is 0 in a request that is not sent in a message."""
    sequence: Sequence
    action: Action
    value: int
    count: int
    """The number of values to allocate or give back. For SET it holds `is_called`."""
    expected: Result | None = None
    """If given, a SET takes effect only while POSITION would have this result."""
    set_by: tuple[tuple[int, int], ...] = ()
    """The id of a SET, if the cluster version allows it to be stored (`Position.set_by`)."""


SEQUENCE: Final = Method("catalog.sequence", Request, tuple[int, int], seconds=CALL_SECONDS)
"""Carries one request, in a cluster whose version does not allow `AskSequences` yet."""
_REQUESTS: Final = decoder_of(list[Request])


class NotControllerError(ConsensusError):
    """This process may not hand out a sequence's values, so the request must be sent to the current controller."""

    def __init__(self) -> None:
        super().__init__("this process is not the controller")


class SequenceServer:
    """The reserves of one incarnation, by storage number."""

    def __init__(self, coordinator: Coordinator) -> None:
        self.reserves: dict[int, Reserve] = {}
        self.temporary: dict[int, Reserve] = {}
        self._coordinator = coordinator
        self._store: Store | None = None
        self._term = 0
        """The controller term in which `reserves` were created."""

    def join(self, store: Store) -> None:
        """Start serving other processes."""
        self._store = store
        store.membership.calls.answer(SEQUENCE, self._serve)
        store.services.leaders.sql.sequences = partial(self._on_call, store)

    def reserve_of(self, sequence: Sequence) -> Reserve | None:
        """The reserve of a sequence, or None if this process may not currently hand out its values."""
        store, reserves = self._store, self.temporary
        if store is not None and not sequence.temporary_session:
            term, reserves = store.services.authority.leased_term(), self.reserves
            if not term or not store.membership.alive:
                return None
            if term != self._term:  # another controller may have handed out later values
                self._term = term
                reserves.clear()
        found = reserves.get(sequence.storage_id)
        if found is None:
            found = reserves[sequence.storage_id] = Reserve(self._coordinator)
        return found

    async def carry_out(self, request: Request) -> Result:
        """Execute a request of this process. Raises: NotControllerError, 2200H."""
        return await self._serve(0, request)

    def _on_call(self, store: Store, call: AskSequences) -> Handled[SequenceResults]:
        if call.incarnation not in store.services.oracle.members:
            raise declared_dead()  # its locks are released, so ALTER SEQUENCE may have copied the position (rule R8)
        requests = decode(call.requests, _REQUESTS)
        results = [self._try_serve(call.incarnation, request) for request in requests]
        return self._serve_alone(call.incarnation, requests[0]) if results == [None] else SequenceResults(results)

    def _try_serve(self, sender: int, request: Request) -> Result | None:
        reserve = self.reserve_of(request.sequence)
        if reserve is None or reserve.busy.locked():
            return None
        number, result = reserve.answers.get(sender, (0, DONE))
        if number >= request.number:
            return result
        if request.action is Action.GIVE_BACK:
            reserve.give_back(request.sequence, request.value, request.count)
            result = DONE
        elif request.action is Action.ALLOCATE and reserve.count:
            result = reserve.take(request.sequence, request.count)
        else:
            return None
        reserve.answers[sender] = request.number, result
        return result

    async def _serve_alone(self, sender: int, request: Request) -> SequenceResults:
        return SequenceResults([await self._serve(sender, request)])

    async def _serve(self, sender: int, request: Request) -> Result:
        reserve = self.reserve_of(request.sequence)
        if reserve is None:
            raise NotControllerError
        async with reserve.busy:
            number, result = reserve.answers.get(sender, (0, DONE))
            if not request.number or number < request.number:
                try:
                    result = await self._execute(reserve, request)
                except DatabaseError:
                    self._check_current(reserve, request.sequence)  # the next controller may not have this problem
                    raise
                reserve.answers[sender] = request.number, result
        self._check_current(reserve, request.sequence)
        return result

    def _check_current(self, reserve: Reserve, sequence: Sequence) -> None:
        if self.reserve_of(sequence) is not reserve:
            raise NotControllerError

    async def _execute(self, reserve: Reserve, request: Request) -> Result:
        sequence = request.sequence
        if request.action is Action.ALLOCATE:
            return await reserve.allocate(sequence, request.count)
        if request.action is Action.POSITION:
            return await _position_of(reserve, sequence)
        if request.action is Action.GIVE_BACK:
            reserve.give_back(sequence, request.value, request.count)
            return DONE
        if request.expected is not None and request.expected != await _position_of(reserve, sequence):
            return OUTDATED
        target = Position(request.value, bool(request.count), request.set_by)
        await reserve.set(sequence, target, partial(self._check_current, reserve, sequence))
        return DONE


async def _position_of(reserve: Reserve, sequence: Sequence) -> Result:
    position = await reserve.position(sequence)
    return position.last, int(position.called)
