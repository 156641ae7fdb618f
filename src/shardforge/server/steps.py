"""Steps of transactions that this node holds, for the nodes that run their statements (`sql.remote`).

They come as calls between nodes, so the steps of many sessions travel together. Statements that run here come over the
client's own connection; the other node asks for nothing while one is under way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final

from shardforge.ids import NodeId
from shardforge.ports import CallHandler
from shardforge.scheduler.sliced import PIECE
from shardforge.scheduler.yielding import DeclinedError, tried
from shardforge.server.begun import Begun
from shardforge.sql.remote.messages import STEP_DECODER, Step, decode_numbers, pack_answer
from shardforge.sql.remote.service import TransactionService, cancelled_step, ended_session

STEP: Final = "session.step"
"""Takes a step of the session whose number comes first (`News.number`)."""
GIVE_UP: Final = "session.give_up"
"""Cancels the step that a session takes now; answered with what became of it."""
GRANT: Final = "session.grant"
"""Lets a session commit: its own number, and that of the commit."""
USE: Final = "session.use"
"""Locks tables that a session has used while they were lent, whatever step it takes meanwhile."""
CANCEL: Final = "session.cancel"
"""Cancels the statement that a node runs for a session, whose process id and secret it gives."""
ID_BYTES: Final = 4


class Steps:
    """The requests of all sessions that are held here."""

    def __init__(self) -> None:
        self._services: dict[tuple[NodeId, bytes], TransactionService] = {}
        self._answers: dict[TransactionService, bytes | asyncio.Future[bytes]] = {}
        """To the last step of each session."""

    def add(self, node: NodeId, number: int, service: TransactionService) -> None:
        """A node runs the statements of a session."""
        self._services[node, number.to_bytes(ID_BYTES, "big")] = service

    async def remove(self, node: NodeId, number: int) -> None:
        """A node no longer runs a session's statements: what it has asked for is given up."""
        service = self._services.pop((node, number.to_bytes(ID_BYTES, "big")), None)
        if service is None:
            return
        answer = self._answers.pop(service, None)
        if isinstance(answer, asyncio.Future) and not answer.done():
            service.over = True
            answer.cancel()
            await asyncio.wait({answer})

    def _service(self, node: NodeId, number: bytes) -> TransactionService:
        service = self._services.get((node, number))
        if service is None:
            raise ended_session()
        return service

    def take(self, node: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        """Take a step: at once, unless it has to wait."""
        service = self._service(node, body[:ID_BYTES])
        self._answers.pop(service, None)
        answer = self._answers[service] = _answer(service, body)
        return answer

    def grant(self, node: NodeId, body: bytes) -> bytes:
        """Give a session the permit that it has asked for."""
        self._service(node, body[:ID_BYTES]).on_permit(int.from_bytes(body[ID_BYTES:], "big"))
        return b""

    def use(self, node: NodeId, body: bytes) -> bytes:
        """Lock the tables that a session names."""
        self._service(node, body[:ID_BYTES]).use(decode_numbers(body[ID_BYTES:]))
        return b""

    @property
    def handlers(self) -> dict[str, CallHandler]:
        """The handler of each call, by the method's name."""
        return {STEP: self.take, GIVE_UP: self.give_up, GRANT: self.grant, USE: self.use}

    async def give_up(self, node: NodeId, body: bytes) -> bytes:
        """Cancel a step. Raises what it raises, and QueryError 57014 when that had an effect."""
        answer = self._answers.get(self._service(node, body))
        if answer is None:  # it has failed at once
            raise cancelled_step()
        if isinstance(answer, asyncio.Future):
            answer.cancel()
            await asyncio.wait({answer})
            return answer.result()
        return answer


def _answer(service: TransactionService, body: bytes) -> bytes | asyncio.Future[bytes]:
    if len(body) > PIECE:
        return _taken(service, memoryview(body)[ID_BYTES:])
    step: Step = STEP_DECODER.decode(body[ID_BYTES:])
    try:
        locked = tried(service.lock_now, step)
    except DeclinedError:  # the row is large
        locked = None
    return _taken(service, step) if locked is None else pack_answer(service.news(), locked)


def _taken(service: TransactionService, step: Step | memoryview) -> bytes | asyncio.Future[bytes]:
    begun = Begun(service.take(step))
    if not begun.ended:
        return asyncio.get_running_loop().create_task(_rest(begun))
    answer: bytes = begun.result
    return answer


async def _rest(begun: Begun) -> bytes:
    answer: bytes = await begun
    return answer
