"""Implements START_REPLICATION on a client's connection: it sends changes while it receives confirmations."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from shardforge.errors import DatabaseError, QueryError, internal_error
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.waiting import spawn
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.copying import COPY_DATA, COPY_DONE, OutOfStepError
from shardforge.server.pgwire.greeting import Closed
from shardforge.server.pgwire.output import Output
from shardforge.sql.replication.sender import Sender

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection

_TERMINATE = ord("X")


async def stream(connection: Connection, output: Output, sender: Sender) -> None:
    """Stream changes until the client stops. An error in the sender closes the connection."""
    output.add(backend.copy_response(b"W", 0, binary=False))
    output.flush()
    sending = spawn(_send(connection, output, sender), name="replication")

    async def stop() -> None:
        sending.cancel()
        await followed_by(asyncio.wait({sending}), sender.close)

    await followed_by(_listen(connection, sender), stop)
    output.add(backend.COPY_DONE)
    output.complete("COPY 0")
    output.complete("START_REPLICATION")


async def _listen(connection: Connection, sender: Sender) -> None:
    while True:
        kind, body = await connection.next_message()
        if kind == COPY_DONE:
            return
        if kind == _TERMINATE:
            raise Closed
        if kind != COPY_DATA:
            raise OutOfStepError(f"unexpected message type 0x{kind:02X} during replication", "08P01")
        sender.hear(body)


async def _send(connection: Connection, output: Output, sender: Sender) -> None:
    try:
        await sender.run(partial(_write, output))
    except Exception as failure:  # noqa: BLE001 - reported to the client
        error = failure if isinstance(failure, DatabaseError) else internal_error(failure)
        connection.sessions.log.error(error, connection.attempt)
        connection.drop(QueryError(error.message, error.sqlstate, detail=error.detail, hint=error.hint))


async def _write(output: Output, messages: list[bytes]) -> None:
    output.add_copy_data(messages)
    await output.drained()
