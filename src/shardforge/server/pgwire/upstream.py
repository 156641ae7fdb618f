"""A client's connection to the node that leads, seen from the node that the client is connected to.

The leader's answers are passed on as they come, in part where a message is large. Control messages are taken out, and
so are answers to what the client has not asked for. Steps of transactions go as calls between the nodes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final, Protocol, cast

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.scheduler.sliced import gathered, joined
from shardforge.scheduler.yielding import run_preemptible
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.control import FORGOTTEN, IGNORED, NEWS, PERMIT, TICKET
from shardforge.server.steps import GIVE_UP, GRANT, ID_BYTES, STEP, USE
from shardforge.sql.remote.messages import (
    Encoded,
    News,
    Permit,
    Step,
    decode_news,
    decode_permit,
    encode,
    is_large,
    unpack_answer,
)
from shardforge.sql.remote.transaction import LeaderLostError

GIVE_UP_SECONDS: Final = 5.0
"""How long a step that is cancelled may take until the leader has said how it ended."""
WHOLE_BYTES_MAX: Final = 1 << 16
"""A larger message is passed on in parts. No error can follow a part: the session ends if the leader is lost then."""

Call = Callable[[str, bytes, float], asyncio.Future[bytes]]
"""Calls the leader: the method, what it takes, and how many seconds it has."""

_HEADER: Final = 5
_READY, _ERROR, _AUTHENTICATION = b"ZER"
_PARSE, _CLOSE = b"PC"
_UNANSWERED, _ENDED = "08006", "57P01"
"""The SQLSTATEs of a call that nobody answers, and of a call for a session that has ended."""
_FOLLOWED: Final = b"PBDECd"
"""Messages of a client that others follow. They leave together, at the end of the loop's pass at the latest."""
_COMPLETED: Final = b"123"
"""ParseComplete, BindComplete, CloseComplete."""
_READ_HERE: Final = frozenset((NEWS, TICKET, PERMIT, IGNORED, FORGOTTEN, _READY, _ERROR, _AUTHENTICATION, *_COMPLETED))
_SILENT: Final = (0, 12)
"""Authentication messages that want no answer: it is over, or nearly."""


class Hearer(Protocol):
    """The receiver of the leader's messages, once the client is logged in."""

    def relay(self, data: bytes) -> None:
        """Answers for the client."""
        ...

    def heard(self) -> None:
        """Nothing more has come for now."""
        ...

    def take_news(self, news: News) -> None:
        """Something has changed of the session."""
        ...

    def prepared_there(self, name: bytes, body: bytes | None) -> None:
        """The leader has carried out the client's Parse; None: its Close."""
        ...

    def forgotten_there(self, name: bytes) -> None:
        """See `FORGOTTEN`."""
        ...

    def failed_there(self, sqlstate: str) -> None:
        """An error is about to be relayed."""
        ...

    def ready_there(self, status: str) -> None:
        """ReadyForQuery has been relayed."""
        ...

    def ignored_there(self) -> None:
        """See `IGNORED`."""
        ...

    def may_commit(self, permit: Permit) -> bool:
        """Whether the leader gets the permit that it asks for."""
        ...

    def hold_back(self, full: bool) -> None:
        """Whether the leader is slow to read."""
        ...

    def leader_gone(self) -> None:
        """The connection has ended."""
        ...


class Upstream(asyncio.Protocol):
    """The connection to the leader, for one client."""

    def __init__(
        self, to_client: Callable[[bytes], None], call: Call, node: NodeId, registry: dict[Upstream, None]
    ) -> None:
        """`to_client` gets what the leader, `node`, says while the client logs in. `registry` has it until `close`."""
        self.node = node
        self._registry = registry
        registry[self] = None
        self._call = call
        self._to_client = to_client
        self.transport: asyncio.Transport | None = None
        self.news: News | None = None
        """The first; what comes later is told to the hearer."""
        self.ticket = b""
        self.hearer: Hearer | None = None
        self.lost = False
        self.said_why = False
        """Whether the client has been told why the leader ends the connection."""
        self._unwritten: list[bytes] = []
        self._unwritten_bytes = 0
        self._rest = b""
        self._left = 0
        """The number of bytes that are still to be passed on of a message that was begun."""
        self._expected: deque[tuple[int, bytes, bool] | None] = deque()
        """Messages whose completions are to come, and whether these are for this node only; None: a batch ends."""
        self._told: asyncio.Future[bytes] | None = None
        self._asked: asyncio.Future[bytes] | None = None
        self._turn = ""
        """The side that speaks next during the login; empty: not known yet."""
        self._waiter: asyncio.Future[None] | None = None

    @property
    def replays(self) -> bool:
        """Whether the leader knows all control messages: one of an earlier version commits without a permit."""
        return self.news is not None and self.news.permits

    @property
    def amid_message(self) -> bool:
        """Whether only a part of a message has been relayed."""
        return self._left > 0

    # ---- transport's side ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The leader has taken the client."""
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """The leader, or the way to it, is gone."""
        self.lost = True
        self._wake("lost")
        if self.hearer is not None:
            self.hearer.leader_gone()

    def pause_writing(self) -> None:
        """The leader is slow to read."""
        if self.hearer is not None:
            self.hearer.hold_back(True)

    def resume_writing(self) -> None:
        """The leader reads again."""
        if self.hearer is not None:
            self.hearer.hold_back(False)

    def data_received(self, data: bytes) -> None:
        """Take out what is for this node, and pass the rest on."""
        if self._rest:
            data = self._rest + data
        size = len(data)
        position = min(self._left, size)
        self._left -= position
        start = 0
        while size - position >= _HEADER:
            kind = data[position]
            end = position + 1 + int.from_bytes(data[position + 1 : position + _HEADER], "big")
            if end > size and (kind in _READ_HERE or end - position <= WHOLE_BYTES_MAX):
                break
            if kind in _READ_HERE:
                self._relay(data[start:position])
                self._take(kind, data[position:end])
                start = end
            elif end > size:
                self._left = end - size
                end = size
            position = end
        self._relay(data[start:position])
        self._rest = data[position:]
        if self.hearer is not None:
            self.hearer.heard()

    def _relay(self, data: bytes) -> None:
        if not data:
            return
        if self.hearer is None:
            self._to_client(data)
        else:
            self.hearer.relay(data)

    def _take(self, kind: int, message: bytes) -> None:
        """Take a message that matters to this node."""
        hearer, body = self.hearer, message[_HEADER:]
        if kind == _ERROR:
            self.said_why = b"\0VFATAL\0" in body
        if hearer is None:
            self._take_greeting(kind, message)
        elif kind == NEWS:
            hearer.take_news(decode_news(body))
        elif kind == PERMIT:
            self._permit(hearer, decode_permit(body))
        elif kind == IGNORED:
            self._end_batch()
            hearer.ignored_there()
        elif kind == FORGOTTEN:
            hearer.forgotten_there(body)
        elif kind == _READY:
            self._end_batch()
            hearer.relay(message)
            hearer.ready_there(chr(body[0]))
        elif kind == _ERROR:
            hearer.failed_there(body.partition(b"\0C")[2][:5].decode())
            hearer.relay(message)
        else:
            self._completed(hearer, message)

    def _take_greeting(self, kind: int, message: bytes) -> None:
        if kind == NEWS:
            self.news = self.news or decode_news(message[_HEADER:])
            return
        if kind == TICKET:
            self.ticket = message[_HEADER:]
            return
        self._to_client(message)
        if kind == _READY:
            self._wake("ready")
        elif kind == _AUTHENTICATION and int.from_bytes(message[_HEADER : _HEADER + 4], "big") not in _SILENT:
            self._wake("client")

    def _completed(self, hearer: Hearer, message: bytes) -> None:
        asked = self._expected.popleft()
        assert asked is not None, "a completion comes before the end of its batch"
        kind, body, hidden = asked
        if hidden:
            return
        hearer.relay(message)
        if kind == _PARSE:
            hearer.prepared_there(body[: body.index(b"\0")], body)
        elif kind == _CLOSE and body[:1] == b"S":
            hearer.prepared_there(body[1:-1], None)

    def _end_batch(self) -> None:
        while self._expected and self._expected.popleft() is not None:
            pass  # what stood behind an error has no completion

    def _permit(self, hearer: Hearer, permit: Permit) -> None:
        if not self.lost and hearer.may_commit(permit):
            granted = self._call(GRANT, self._number() + permit.number.to_bytes(8, "big"), inf)
            granted.add_done_callback(self._granted)

    def _granted(self, answer: asyncio.Future[bytes]) -> None:
        if answer.cancelled() or answer.exception() is not None:
            self.close()  # the leader may wait for the permit still

    # ---- the beginning ---------------------------------------------------------------------------

    async def turn(self) -> str:
        """Return when the leader waits for the "client", is "ready" for its first query, or is "lost"."""
        if not self._turn and not self.lost:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        turn, self._turn = self._turn, ""
        return turn or "lost"

    def _wake(self, turn: str) -> None:
        self._turn = turn
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # ---- what goes there -------------------------------------------------------------------------

    def pass_on(self, kind: int, body: bytes, *, hidden: bool = False) -> None:
        """Pass on a client's message. `hidden`: the client has its answer already."""
        if kind in b"PBC":
            self._expected.append((kind, body, hidden))
        elif kind in b"QSF":
            self._expected.append(None)
        first = not self._unwritten
        self._unwritten += (backend.header(bytes((kind,)), len(body)), body)
        self._unwritten_bytes += len(body)
        if kind not in _FOLLOWED:
            self._write()
        elif first:
            asyncio.get_running_loop().call_soon(self._write)

    def _write(self) -> None:
        pieces, size = self._unwritten, self._unwritten_bytes
        self._unwritten, self._unwritten_bytes = [], 0
        if pieces and self.transport is not None and not self.transport.is_closing():
            for data in gathered(pieces, size):
                self.transport.write(data)

    async def settle(self) -> None:
        """Return when the leader has taken all steps, so that what goes over this connection comes behind them."""
        if self._told is not None and not self._told.done():
            await asyncio.wait({self._told})

    def _number(self) -> bytes:
        assert self.news is not None, "logged in"
        return (self.news.number or self.news.process_id).to_bytes(ID_BYTES, "big")

    def tell(self, step: Step) -> None:
        """A step whose answer nobody waits for."""
        if not self.lost:
            self._told = self._call(STEP, self._number() + encode(step), inf)
            self._told.add_done_callback(_forget)

    def use(self, tables: list[int]) -> asyncio.Future[bytes]:
        """See `Leader`."""
        return self._call(USE, self._number() + encode(tables), GIVE_UP_SECONDS)

    async def ask(self, step: Step, *, decides: bool = False) -> Encoded:
        """See `Leader`. Cancelled, it has the leader's work cancelled too, and ends when that has ended."""
        number, body = self._number(), encode(step)
        body = await run_preemptible(joined, (number, body)) if is_large(step) else number + body
        if self.lost:
            raise LeaderLostError(asked=False)
        given_up, found = False, b""
        try:
            try:
                self._asked = self._call(STEP, body, inf)
                found = await self._asked
            except asyncio.CancelledError:
                given_up = True
            if given_up:
                found = await self._call(GIVE_UP, self._number(), GIVE_UP_SECONDS)
        except DatabaseError as error:
            if error.sqlstate == "57014":
                raise asyncio.CancelledError from None
            if error.sqlstate in (_UNANSWERED, _ENDED):
                self.close()
                raise LeaderLostError(asked=given_up or error.sqlstate == _UNANSWERED) from None
            raise
        news, answer = unpack_answer(found)
        if news and self.hearer is not None:
            self.hearer.take_news(decode_news(news))
        if given_up and not decides:
            raise asyncio.CancelledError  # it had been answered already: what follows is not to be done all the same
        return answer

    @contextmanager
    def closed_on_error(self) -> Iterator[None]:
        """End the connection if the block fails or is cancelled: the leader would keep a session that nobody has."""
        try:
            yield
        except BaseException:
            self.close()
            raise

    def abandon(self) -> None:
        """Another node leads. This one may stand still or be cut off, so nothing is waited for that it owes."""
        for answer in (self._told, self._asked):
            if answer is not None and not answer.done():
                answer.set_exception(NetworkError(f"node {self.node} leads no more", _UNANSWERED))
        if self.transport is not None:
            self.transport.abort()
        self.close()

    def close(self) -> None:
        """End the connection."""
        self._registry.pop(self, None)
        self._write()
        if self.transport is not None:
            self.transport.close()


def _forget(answer: asyncio.Future[bytes]) -> None:
    if not answer.cancelled():
        answer.exception()
