"""Runs the pool's own queries on an idle psycopg connection, whether it is synchronous or not.

They go directly through libpq, so they have a timeout, open no transaction, and ignore the user's row factory.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from psycopg import AsyncConnection, Connection, OperationalError
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus

from shardforge.pool.routing import Answer
from shardforge.pool.tenants import Key
from shardforge.unpatched import perf_counter

type AnyConnection = Connection[Any] | AsyncConnection[Any]
type Wait = Callable[[int, bool, float], Awaitable[bool]]
"""Waits for a socket, as `scheduler.readiness.is_ready` does."""

PING_SECONDS: Final = 1.0
LOOKUP_SECONDS: Final = 2.0
"""The server itself may wait a second for other nodes."""


class RejectedError(Exception):
    """The server has answered with an error, and the connection is still usable."""

    def __init__(self, sqlstate: str, message: str) -> None:
        super().__init__(f"{sqlstate}: {message}" if sqlstate.startswith("42") else sqlstate)  # others quote values
        self.sqlstate = sqlstate


class HungError(OperationalError):
    """The server has not answered in time, so the connection is unusable."""


def is_in_transaction(connection: AnyConnection) -> bool:
    """Whether a callback of the user has begun a transaction, which the pool's queries must stay out of."""
    return connection.pgconn.transaction_status in (TransactionStatus.INTRANS, TransactionStatus.INERROR)


async def ping(connection: AnyConnection, wait: Wait) -> None:
    """Make a round trip. Raises like `look_up`."""
    await _row(connection, wait, "", (), PING_SECONDS)


async def cluster_of(connection: AnyConnection, wait: Wait, seconds: float) -> str | None:
    """Return the id of the connection's cluster, or None if the server does not tell. Raises OperationalError."""
    if not is_in_transaction(connection):
        with suppress(RejectedError):
            return (await _row(connection, wait, "SELECT pg_catalog.shardforge_cluster_id()", (), seconds))[0]
    return None


async def look_up(connection: AnyConnection, wait: Wait, table: str, key: Key) -> Answer:
    """Ask for a tenant's leader. Raises RejectedError, or OperationalError if the connection is unusable."""
    values = "".join(f", ${number}" for number in range(2, len(key) + 2))
    text = f"SELECT *, pg_catalog.shardforge_cluster_id() FROM pg_catalog.shardforge_leader($1{values})"
    address, shard, epoch, cluster = await _row(connection, wait, text, (table, *key), LOOKUP_SECONDS)
    return Answer(address, (int(shard), int(epoch)) if shard and epoch else None, cluster or "")


async def _row(
    connection: AnyConnection, wait: Wait, text: str, values: Sequence[str | None], seconds: float
) -> list[str | None]:
    libpq, encoding, deadline = connection.pgconn, connection.info.encoding, perf_counter() + seconds
    libpq.send_query_params(text.encode(), [None if one is None else one.encode(encoding, "replace") for one in values])
    results = []
    while True:
        has_unsent = bool(libpq.flush())
        if libpq.is_busy():
            if not await wait(libpq.socket, has_unsent, max(deadline - perf_counter(), 0.0)):
                raise HungError(f"no response within {seconds:g} s")
            libpq.consume_input()
        elif (result := libpq.get_result()) is not None:
            results.append(result)
        else:
            break
    if libpq.transaction_status != TransactionStatus.IDLE:
        raise OperationalError("the connection was lost")
    last = results[-1]
    if last.status == ExecStatus.FATAL_ERROR:
        sqlstate = (last.error_field(DiagnosticField.SQLSTATE) or b"").decode()
        message = (last.error_field(DiagnosticField.MESSAGE_PRIMARY) or b"").decode(encoding, "replace")
        raise RejectedError(sqlstate, message)
    cells = [last.get_value(0, column) for column in range(last.nfields)]
    return [None if cell is None else cell.decode(encoding) for cell in cells]
