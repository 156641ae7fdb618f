"""Answers the leading node's calls to the replicas of this node: see the package.

Reads are answered by any replica that has applied the entry named; what is to be ordered, by the leader once it serves.
A call waits only for an entry to be applied, and a long read yields.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from itertools import islice
from typing import TypeVar

from msgspec import Struct

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.ports import Network
from shardforge.scheduler.yielding import DeclinedError, run_preemptible, tried
from shardforge.shard.command import Begin, Command, Outcome, Run
from shardforge.shard.host import Host
from shardforge.shard.remote import calls
from shardforge.shard.remote.calls import (
    Answer,
    BeginServingTerm,
    Call,
    Deposed,
    Found,
    Head,
    NotLeader,
    Otherwise,
    Pairs,
    PairsIn,
    Reached,
    ReadKeys,
    Rows,
    Scanned,
    ScanSpans,
    Submit,
    Sweep,
    Swept,
    Versions,
    VersionsIn,
    Where,
)
from shardforge.shard.replica import Replica
from shardforge.shard.sweep import sweep_step
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine, Outline, Pair
from shardforge.storage.rocksdb.large_values import is_stub
from shardforge.storage.version_scan import rows_of

ROWS_BYTES_MAX = 1 << 20
"""A scan's answer is sent once it has so many bytes of rows."""
SIFTED_BYTES_MAX = 4 << 20
SIFTED_ROWS_MAX = 2_048
"""This many rows are read for an answer of which a remote filter leaves little: some ten milliseconds of the node's
time.
"""

Passes = Callable[[bytes, bytes], bool]
"""Whether the row with this key and value is to be sent. Never raises."""
RemoteFilters = Callable[[bytes], Passes]
"""Decodes the bytes of a remote filter. Raises DatabaseError."""

T = TypeVar("T")

log = logging.getLogger("shardforge.shard")


class ShardService:
    """The replicas of one node, for whoever serves."""

    def __init__(self, host: Host, network: Network, remote_filters: RemoteFilters) -> None:
        self._host = host
        self._remote_filters = remote_filters
        network.serve(calls.METHOD, self._on_call)

    def _on_call(self, _sender: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        answer = self._answer(calls.decode_call(body))
        return calls.encode(answer) if isinstance(answer, Struct) else _encoded(answer)

    async def answer(self, call: Call) -> Answer:
        """Answer one call of this node."""
        answer = self._answer(call)
        return answer if isinstance(answer, Struct) else await answer

    def _answer(self, call: Call) -> Answer | Awaitable[Answer]:
        """The answer, if it need not be waited for."""
        replica = self._host.find(call.head.shard)
        if replica is None or replica.failure is not None:
            return NotLeader(NodeId(0))
        if isinstance(call, BeginServingTerm):
            return self._begin(replica, call.head.serving_term)
        if isinstance(call, Submit):
            return self._submit(replica, call)
        if isinstance(call, Where):
            return self._where(replica, call.head)
        found = self._unfit(replica, call.head)
        if found is not None:
            return found
        if isinstance(call, Sweep):
            return self._sweep(replica, call)
        if isinstance(call, ScanSpans) and call.remote_filter:  # its page is long
            return self._read_in_turns(replica, call)
        try:
            return tried(self._read, replica, call)
        except DeclinedError:
            return self._read_in_turns(replica, call)

    # ---- what is ordered -------------------------------------------------------------------------

    def _begin(self, replica: Replica, serving_term: int) -> Answer | Awaitable[Answer]:
        if serving_term < self._host.serving_term:
            return Deposed(self._host.serving_term)
        self._host.hear_serving_term(serving_term)
        return self._ordered(replica, Begin(serving_term), serving_term)

    def _submit(self, replica: Replica, call: Submit) -> Answer | Awaitable[Answer]:
        serving_term = call.head.serving_term
        if serving_term < self._host.serving_term:
            return Deposed(self._host.serving_term)
        return self._ordered(replica, Run(serving_term, call.first, call.commands), serving_term)

    def _ordered(self, replica: Replica, command: Command, serving_term: int) -> Answer | Awaitable[Answer]:
        if not replica.led_term:
            return _not_leader(replica)
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

        def done(outcome: Outcome) -> None:
            if answer.done():
                return
            # Refused may mean that it was not ordered at all, as while leadership is handed over.
            begun = replica.state.serving_term >= serving_term and outcome is not Outcome.UNKNOWN
            answer.set_result(_reached(replica, serving_term) if begun else _not_leader(replica))

        replica.propose(command, done)
        return answer

    @staticmethod
    def _where(replica: Replica, head: Head) -> Answer:
        begun = replica.led_term and replica.state.serving_term >= head.serving_term
        return _reached(replica, head.serving_term) if begun else _not_leader(replica)

    async def _sweep(self, replica: Replica, call: Sweep) -> Answer:
        if not replica.led_term:
            return _not_leader(replica)
        removed, resume = await sweep_step(replica, call.start, call.horizon, call.pairs_max, call.deletions_since)
        return Swept(removed, resume or b"")

    # ---- what is read ----------------------------------------------------------------------------

    @staticmethod
    def _unfit(replica: Replica, head: Head) -> Answer | None:
        """Why this replica cannot answer a read."""
        state = replica.state
        if state.serving_term > head.serving_term:
            return Deposed(state.serving_term)
        if state.serving_term < head.serving_term or state.index < head.index:
            return _not_leader(replica)
        if replica.descriptor.epoch != head.epoch:
            return Otherwise(replica.descriptor)
        return None

    async def _read_in_turns(self, replica: Replica, call: Call) -> Answer:
        answer = await run_preemptible(self._read, replica, call)
        return self._unfit(replica, call.head) or answer  # a split meanwhile may have taken some of it

    def _read(self, replica: Replica, call: Call) -> Answer:
        engine = replica.engine
        if isinstance(call, ReadKeys):
            return Found([_version(replica, key, call.timestamp) for key in call.keys])
        if isinstance(call, ScanSpans):
            return _scanned(replica, call, self._passes(call.remote_filter))
        if isinstance(call, VersionsIn):
            return _versions(replica, call)
        assert isinstance(call, PairsIn), "the other calls are answered above"
        pairs = _passing(engine, call) if mvcc.is_passing(call.start) else engine.scan(call.start, call.end)
        return Pairs(list(islice(pairs, call.count_max)), replica.state.index)

    def _passes(self, remote_filter: bytes) -> Passes | None:
        if not remote_filter:
            return None
        try:
            return self._remote_filters(remote_filter)
        except DatabaseError as error:  # whoever asks sifts again
            log.debug("a remote filter cannot be read, so all rows are sent: %s", error)
            return None


async def _encoded(answer: Awaitable[Answer]) -> bytes:
    return calls.encode(await answer)


def _passing(engine: Engine, call: PairsIn) -> Iterator[Pair]:
    """Intents or records, with large values whole."""
    for key, stored in engine.scan_sparse(call.start, call.end):
        value = engine.get(key) if is_stub(stored) else stored
        if value is not None:  # else it has just been removed
            yield key, value


def _version(replica: Replica, key: bytes, timestamp: int) -> tuple[int, bytes | None]:
    known = replica.cache.get(key)
    if known is not None and known[0] <= timestamp:
        return known
    found = mvcc.version_at(replica.engine, key, timestamp)
    return (0, None) if found is None else (found.timestamp, found.value)


def _versions(replica: Replica, call: VersionsIn) -> Answer:
    """Whole keys: the last one's versions may be more than asked for."""
    found: list[tuple[bytes, int]] = []
    for version in mvcc.versions_in(Outline(replica.engine), call.start, call.end, call.since, call.until):
        if len(found) >= call.count_max and version.key != found[-1][0]:
            return Versions(found, version.key)
        found.append((version.key, version.timestamp))
    return Versions(found, b"")


def _scanned(replica: Replica, call: ScanSpans, passes: Passes | None) -> Answer:
    """A page ends with the rows that fit into it, or with what may be read for it; so its last row may not be sent."""
    rows: Rows = []
    bytes_left, read_left = ROWS_BYTES_MAX, SIFTED_BYTES_MAX
    rows_left = SIFTED_ROWS_MAX if passes is not None else call.rows_max
    for position, (start, end) in enumerate(call.spans):
        for key, value in rows_of(replica.engine, replica.gaps, start, end, call.timestamp, reverse=call.reverse):
            row = (key, 0, value)  # nobody asks when it was written
            size = len(row[0]) + len(row[2])
            rows_left -= 1
            read_left -= size
            if passes is None or passes(row[0], row[2]):
                rows.append(row)
                bytes_left -= size
            if len(rows) >= call.rows_max or bytes_left <= 0 or rows_left <= 0 or read_left <= 0:
                return Scanned(rows, position, row[0])
    return Scanned(rows, -1, b"")


def _reached(replica: Replica, serving_term: int) -> Answer:
    state = replica.state
    if state.serving_term > serving_term:
        return Deposed(state.serving_term)
    assert state.serving_term == serving_term, "it began here before anything else was asked"
    return Reached(state.index, state.number, state.refused, replica.descriptor, replica.sealed, replica.kept_from)


def _not_leader(replica: Replica) -> Answer:
    return NotLeader(replica.lead or NodeId(0))
