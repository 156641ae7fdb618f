"""Opens the connections over which subscriptions receive logical replication from a publisher.

libpq handles connection strings, TLS and SCRAM. It is used in non-blocking mode, driven by the event loop.
"""

from __future__ import annotations

import asyncio
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from shardforge import unpatched
from shardforge.adapters.libpq_files import LibpqFiles
from shardforge.errors import NetworkError, QueryError, StorageError
from shardforge.scheduler.waiting import Signal
from shardforge.storage.side_files import read_side_file

if TYPE_CHECKING:
    from psycopg import AsyncConnection
    from psycopg.pq.abc import PGresult

BATCH_BYTES: Final = 256 << 10
BATCH_MESSAGES: Final = 2000
"""The approximate size of one batch from `receive`, which takes a millisecond or two."""
_SECRETS: Final = ("password", "sslpassword", "scram_client_key", "scram_server_key", "oauth_client_secret")
_DEFAULTS: Final = {"connect_timeout": "10", "keepalives_idle": "30", "keepalives_interval": "10"}


async def _parameters(connection: str) -> dict[str, str]:
    # psycopg is imported lazily, because only subscriptions need it. The import is too slow to run on the event loop.
    await asyncio.get_running_loop().run_in_executor(None, import_module, "psycopg")
    import psycopg.conninfo

    try:
        return {name: str(value) for name, value in psycopg.conninfo.conninfo_to_dict(connection).items()}
    except psycopg.Error:
        raise QueryError("invalid connection string syntax", "42601") from None  # libpq's message can quote a password


class LibpqUpstreams:
    """Opens replication connections to other servers with libpq."""

    async def shown(self, connection: str) -> str:
        """Return the connection string without its secrets. Raises 42601."""
        parameters = await _parameters(connection)
        from psycopg.conninfo import make_conninfo

        redacted = {name: value for name, value in parameters.items() if name not in _SECRETS}
        return connection if redacted == parameters else make_conninfo("", **redacted)

    async def connect(self, connection: str, application: str) -> LibpqUpstream:
        """Open a connection with replication=database. Raises NetworkError."""
        options = _DEFAULTS | {"fallback_application_name": application} | await _parameters(connection)
        import psycopg.conninfo

        from shardforge.config import libpq

        options |= libpq.restriction("", is_foreign=True, **options)
        try:
            files = await read_side_file(
                "the files of a subscription", partial(LibpqFiles, options), release=LibpqFiles.close
            )
        except StorageError as error:
            raise NetworkError(f"could not connect to the publisher: {error.message}", "08006") from None
        options |= files.parameters | {"replication": "database", "client_encoding": "UTF8"}
        conninfo = psycopg.conninfo.make_conninfo("", **options)
        # psycopg's timeouts require a task, and a statement does not run in one.
        opening = asyncio.create_task(psycopg.AsyncConnection.connect(conninfo, autocommit=True))  # noqa: TID251
        opening.add_done_callback(lambda _: files.close())
        try:
            return LibpqUpstream(await opening)
        except asyncio.CancelledError:
            opening.add_done_callback(_close_unwanted)  # the connection may have just succeeded
            raise
        except psycopg.Error as error:
            reason = files.with_original_paths(_first_line(error))
            raise NetworkError(f"could not connect to the publisher: {reason}", "08006") from None


def _close_unwanted(opening: asyncio.Task[AsyncConnection[Any]]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().pgconn.finish()


def _first_line(error: object) -> str:
    return str(error).strip().partition("\n")[0]


class LibpqUpstream:
    """A libpq replication connection, driven by the event loop. All errors are raised as NetworkError."""

    def __init__(self, connection: AsyncConnection[object]) -> None:
        import psycopg

        self._connection = connection  # keep a reference, because freeing it closes the socket
        self._libpq = connection.pgconn
        self.version = self._libpq.server_version
        self._statuses, self._fields, self._error = psycopg.pq.ExecStatus, psycopg.pq.DiagnosticField, psycopg.Error
        self._is_streaming = self._ended = False

    async def rows(self, command: str) -> list[list[str | None]]:
        """Run a simple query and return its rows as text. After COPY or START_REPLICATION, continue with `receive`."""
        try:
            self._libpq.send_query(command.encode())
            while self._libpq.flush():
                await self._wait_ready(None, writing=True)
            return await self._results()
        except self._error as error:
            raise self._connection_lost_error(error) from None

    async def _results(self) -> list[list[str | None]]:
        libpq, last = self._libpq, None
        while True:
            while libpq.is_busy():
                await self._wait_ready(None)
                libpq.consume_input()
            result = libpq.get_result()
            if result is None:
                break
            if result.status in (self._statuses.COPY_OUT, self._statuses.COPY_BOTH):
                self._is_streaming, self._ended = result.status == self._statuses.COPY_BOTH, False
                return []
            if last is None or last.status != self._statuses.FATAL_ERROR:
                last = result
        if last is not None and last.status == self._statuses.FATAL_ERROR:
            raise self._server_error(last)
        return [] if last is None else _values(last)

    def _server_error(self, result: PGresult) -> NetworkError:
        fields = self._fields.SQLSTATE, self._fields.MESSAGE_PRIMARY, self._fields.MESSAGE_DETAIL
        sqlstate, message, detail = ((result.error_field(field) or b"").decode(errors="replace") for field in fields)
        message = message or _first_line(result.error_message.decode(errors="replace"))
        return NetworkError(f"the publisher says: {message}", sqlstate or "08006", detail=detail)

    def _connection_lost_error(self, error: object) -> NetworkError:
        return NetworkError(f"the connection to the publisher was lost: {_first_line(error)}", "08006")

    async def receive(self, seconds: float) -> list[bytes] | None:
        """Return the next messages of a COPY or stream.

        Returns [] after a timeout of `seconds`, and None at the end.
        """
        try:
            await unpatched.sleep(0)  # a source that is never idle must not starve the event loop
            while (messages := self._buffered_messages()) == []:
                self._libpq.consume_input()
                if (messages := self._buffered_messages()) != [] or not seconds or not await self._wait_ready(seconds):
                    break
            if messages is None:
                self._is_streaming = False
                await self._results()
        except self._error as error:
            raise self._connection_lost_error(error) from None
        return messages

    def _buffered_messages(self) -> list[bytes] | None:
        """Return the messages that libpq has buffered, or None at the end."""
        take, size = self._libpq.get_copy_data, 0
        found: list[bytes] = []
        while not self._ended and size < BATCH_BYTES and len(found) < BATCH_MESSAGES:
            length, data = take(1)
            if length <= 0:
                self._ended = length < 0
                break
            found.append(bytes(data))
            size += length
        return found or (None if self._ended else [])

    def send(self, message: bytes) -> None:
        """Send a message on the replication stream.

        It is dropped if no stream is active or the connection is broken.
        """
        try:
            if self._is_streaming:
                self._libpq.put_copy_data(message)
                self._libpq.flush()
        except self._error:
            self._is_streaming = False  # `receive` reports the error

    async def _wait_ready(self, seconds: float | None, *, writing: bool = False) -> bool:
        loop, socket, ready = asyncio.get_running_loop(), self._libpq.socket, Signal()
        (loop.add_writer if writing else loop.add_reader)(socket, ready.send)
        try:
            return await ready.wait(seconds)
        finally:
            (loop.remove_writer if writing else loop.remove_reader)(socket)

    def close(self) -> None:
        """Close the connection."""
        self._is_streaming = False
        self._libpq.finish()


def _values(result: PGresult) -> list[list[str | None]]:
    cells = ([result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples))
    return [[None if value is None else bytes(value).decode() for value in row] for row in cells]
