"""Strong reads of this node's own replicas, for clients of which another node holds the transactions.

The leading node is asked for the read index (`txn.read_index`): once for all reads that begin in one iteration of the
event loop. Then the replicas here are waited for, until they have applied what the index names. None joins a question
that has been sent: the answer could miss a commit that a client has been told of since.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId, Timestamp
from shardforge.ports import Network
from shardforge.shard.host import Host
from shardforge.shard.replica import Replica
from shardforge.txn.closed import open_until
from shardforge.txn.coordinator import Transaction
from shardforge.txn.followed import holds_all
from shardforge.txn.read_index import NONE, ReadIndex, read_index
from shardforge.txn.reads import wait_for
from shardforge.txn.replica_store import ReplicaStore
from shardforge.txn.store import Store
from shardforge.txn.writes import WriteBuffer

if TYPE_CHECKING:
    from shardforge.node.serving_term import ServingTerm
    from shardforge.sql.session.instance import Instance

READ_INDEX: Final = "read_index"
ANSWER_SECONDS: Final = 1.0
COMMITS_SECONDS: Final = 0.003
"""How long the leading node waits for commits under way. Who gets no read index asks for the rows."""
LAG_SECONDS: Final = 0.015
"""How long a read waits for replicas that are behind, before the leading node is asked for the rows."""

Waiters = list[Callable[[ReadIndex], None]]

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ReadIndex).decode


class ReplicaReads:
    """One node's."""

    def __init__(
        self,
        host: Host,
        network: Network,
        leading_node: Callable[[], NodeId | None],
        serving_term: Callable[[], ServingTerm | None],
    ) -> None:
        """`serving_term` is this node's own, while it leads."""
        self._host = host
        self._network = network
        self._leading_node = leading_node
        self._serving_term = serving_term
        self._store: ReplicaStore | None = None
        self._joining: Waiters = []
        """The readers whose request has yet to be sent."""
        self.reads = 0
        """Queries that were answered here."""
        network.serve(READ_INDEX, self._on_asked)

    # ---- the leading node's part -----------------------------------------------------------------

    def _on_asked(self, node: NodeId, _body: bytes) -> bytes | Awaitable[bytes]:
        term = self._serving_term()
        if term is None or not isinstance(term.store, Store):
            return _encode(NONE)
        for replica in self._host.replicas:
            replica.tell_commits(node)
        since = term.store.coordinator.answered
        return self._given(term.instance, term.store, since) or self._awaited(term.instance, term.store, since)

    def _given(self, instance: Instance, store: Store, since: Timestamp) -> bytes | None:
        """The answer; None while a commit is under way that it has to tell of."""
        catalog = instance.catalog
        if catalog.changing or catalog.locks.exclusive:
            return _encode(NONE)
        index = read_index(store, since)
        if index is None:
            return None
        return _encode(ReadIndex(index.timestamp, index.applied, catalog.term, catalog.position))

    async def _awaited(self, instance: Instance, store: Store, since: Timestamp) -> bytes:
        """The answer, when such commits have ended, if that takes a moment only."""
        try:
            return await asyncio.wait_for(self._settled(instance, store, since), COMMITS_SECONDS)
        except (TimeoutError, ConsensusError):
            return _encode(NONE)

    async def _settled(self, instance: Instance, store: Store, since: Timestamp) -> bytes:
        while (found := self._given(instance, store, since)) is None:
            commit = open_until(since, store.participants)
            if commit is not None:
                await wait_for(commit)
        return found

    # ---- the client's node -----------------------------------------------------------------------

    def newest(self, told: Callable[[ReadIndex], None]) -> None:
        """Call `told`, later, with what a read that begins now has to see; with `NONE` if that cannot be read here."""
        if not self._joining:
            asyncio.get_running_loop().call_soon(self._ask)
        self._joining.append(told)

    def begin(self, index: ReadIndex, own: WriteBuffer | None) -> Transaction:
        """Begin a transaction for one query over that state, and over its transaction's own writes."""
        assert self._store is not None, "`newest` has given the index"
        self.reads += 1
        return self._store.begin(index.timestamp, own)

    def _ask(self) -> None:
        waiters, self._joining = self._joining, []
        leading = self._leading_node()
        if leading is None or leading == self._host.node or not self._readable():
            _tell(waiters, NONE)
            return
        answer = self._network.call(leading, READ_INDEX, b"", ANSWER_SECONDS)
        answer.add_done_callback(partial(self._answered, waiters))

    def _readable(self) -> bool:
        """Whether every shard is here."""
        store = self._store
        if store is None:
            if not self._host.replicas or not holds_all(self._host):
                return False
            store = self._store = ReplicaStore(self._host, self._host.node)
        return store.readable()

    def _answered(self, waiters: Waiters, answer: asyncio.Future[bytes]) -> None:
        try:
            index = _decode(answer.result())
        except (DatabaseError, asyncio.CancelledError):
            index = NONE
        if not index.timestamp:
            _tell(waiters, NONE)
            return
        behind = self._behind(index)
        if behind:
            catching_up = _CatchingUp(waiters, index, len(behind))
            for replica, entry in behind:
                replica.when_applied(entry, catching_up.applied)
        else:
            _tell(waiters, index if behind is not None else NONE)

    def _behind(self, index: ReadIndex) -> list[tuple[Replica, int]] | None:
        """The replicas that have yet to apply an entry; None where one is not here."""
        behind = []
        for shard, entry in index.applied.items():
            replica = self._host.find(shard)
            if replica is None:
                return None
            if replica.applied < entry:
                behind.append((replica, entry))
        return behind

    async def stop(self) -> None:
        """Read no more."""
        store, self._store = self._store, None
        if store is not None:
            await store.end()


class _CatchingUp:
    """Reads that wait for replicas which are behind."""

    def __init__(self, waiters: Waiters, index: ReadIndex, replicas: int) -> None:
        self._waiters = waiters
        self._index = index
        self._behind = replicas
        self._timer = asyncio.get_running_loop().call_later(LAG_SECONDS, self._end, NONE)

    def applied(self) -> None:
        """A replica has caught up."""
        self._behind -= 1
        if not self._behind:
            self._timer.cancel()
            self._end(self._index)

    def _end(self, index: ReadIndex) -> None:
        waiters, self._waiters = self._waiters, []  # told twice, a client would take an old index for its next query
        _tell(waiters, index)


def _tell(waiters: Waiters, index: ReadIndex) -> None:
    loop = asyncio.get_running_loop()
    for told in waiters:  # not from here: it runs statements, and who applies entries may have called
        loop.call_soon(told, index)
