"""Defines the *ports*: the only interfaces through which asynchronous code uses clocks, threads and the network.

Each port has two implementations: the real one in `adapters/`, and the simulator's. Pure code uses no ports, and takes
time and randomness as arguments.
"""

from __future__ import annotations

from asyncio import Future, gather, get_running_loop
from collections.abc import Awaitable, Callable, Sequence
from errno import ECANCELED
from typing import NamedTuple, Protocol

from shardforge.ids import NodeId


class Clock(Protocol):
    """Monotonic and wall-clock time, which must not be mixed."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary start, including time suspended. Never decreases."""
        ...

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC. For display and now(), never for ordering."""
        ...

    def busy_ns(self) -> tuple[int, int]:
        """The calling thread's CPU time and its time spent waiting for a core, in nanoseconds."""
        ...

    def spent(self) -> tuple[int, int]:
        """The CPU time of all threads in nanoseconds, and the bytes that the calling thread has read from disk."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds` of monotonic time."""
        ...


Synced = Callable[[dict[int, OSError]], None]
"""A callback that receives the errors of the failed syncs, by file descriptor."""


class Blocking(Protocol):
    """Runs blocking calls (fdatasync, long scans, checkpoints) off the event loop."""

    async def run[T](self, call: Callable[[], T]) -> T:
        """Run `call()` on a thread, and return its result or propagate its exception."""
        ...

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        """Sync one or more files concurrently (fdatasync), and then call `done` on the event loop."""
        ...


class Threads(Blocking, Protocol):
    """`Blocking` plus `close`, which only the owner of the threads calls."""

    def close(self) -> None:
        """Wait for the submitted calls to finish, and stop the threads."""
        ...


def sync_each(blocking: Blocking, sync: Callable[[int], None], descriptors: Sequence[int], done: Synced) -> None:
    """Implement `Blocking.sync_files` with one `run` per file."""
    errors: dict[int, OSError] = {}

    async def one(descriptor: int) -> None:
        try:
            await blocking.run(lambda: sync(descriptor))
        except OSError as error:
            errors[descriptor] = error

    def ended(syncs: Future[list[None]]) -> None:
        abandoned = {file: OSError(ECANCELED, "the sync was abandoned") for file in descriptors}
        done(errors if syncs.exception() is None else abandoned)

    gather(*map(one, descriptors)).add_done_callback(ended)


class AuditFile(Protocol):
    """The audit log file. No method blocks."""

    @property
    def problem(self) -> str:
        """The reason why writes are failing, or "" if they succeed."""
        ...

    @property
    def is_full(self) -> bool:
        """Whether the queue is full. A caller that can wait should then `flush` first."""
        ...

    @property
    def size(self) -> int:
        """The file size in bytes at the last write."""
        ...

    @property
    def size_max(self) -> int:
        """The size at which the file is treated as unwritable, or 0 for no limit."""
        ...

    def append(self, line: str) -> bool:
        """Queue a line. Returns False if the line is dropped, because writes are failing and the queue is full."""
        ...

    async def flush(self) -> str:
        """Wait until the queued lines are written, or probe the file if there are none. Returns any problem."""
        ...


class MachineMemory(NamedTuple):
    """Shared memory of one machine's processes. Each process has a page that only it writes.

    Other processes see the writes to a page in the order in which they were made. All share one monotonic clock.
    """

    pages: Sequence[memoryview]
    place: int
    """The index of this process's page. The machine's first process has page 0."""


CallHandler = Callable[[NodeId, bytes], "bytes | Awaitable[bytes]"]
"""Handles the calls of one method, given the sender and the body. Raises DatabaseError to reject a call.

It runs inline while the message is being read. It either returns the response directly, which needs no task, or returns
an awaitable: a future, or a coroutine, which is run as a task.
"""

CALL_SECONDS = 5.0
"""The default timeout of a call."""


def refused(error: Exception) -> Future[bytes]:
    """Return a failed future, for a call that cannot be made."""
    future: Future[bytes] = get_running_loop().create_future()
    future.set_exception(error)
    return future


class Network(Protocol):
    """Messaging between the nodes of a cluster, addressed by node id. A node never uses it to message itself.

        network.serve("read", handler)                  # handler(sender, body) -> bytes, or an awaitable of bytes
        answer = await network.call(node, "read", body)

    All calls made in one event loop iteration are sent as a batch, so concurrent calls are cheap.
    """

    def set_address(self, node: NodeId, address: str) -> None:
        """Set the "host:port" address of `node`."""
        ...

    def forget(self, node: NodeId) -> None:
        """Close the connections to a node that has left."""
        ...

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send one frame immediately. It can be lost silently. Frames from one node arrive in order."""
        ...

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """Like `send`, for a frame that is only a response to that node's frames. Such frames can be reordered."""
        ...

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> Future[bytes]:
        """Call the node's handler for `method`, and return a future for the response. Calls can be reordered.

        The future raises the handler's DatabaseError, or NetworkError 08006 if the call timed out or no response can
        arrive. In that case the call may or may not have been executed, and may still be executed later. Cancelling the
        future has no effect on the other node.
        """
        ...

    def progress(self, node: NodeId) -> int:
        """A counter that grows with each response from a node, even a late one, and during a long transfer."""
        ...

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for incoming frames."""
        ...

    def is_clear(self, node: NodeId) -> bool:
        """Whether the direct link to a node is believed to work in both directions, and its send queue is short."""
        ...

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for when any connection to or from a node closes, which can lose frames."""
        ...

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for a broken incoming connection, which means that the node exited or is unreachable."""
        ...

    def serve(self, method: str, handler: CallHandler) -> None:
        """Register `handler` for the calls of one method."""
        ...


class Upstream(Protocol):
    """A replication connection to a subscription's publisher. All its errors are NetworkErrors, with any SQLSTATE."""

    version: int
    """The server's version, as in server_version_num."""

    async def rows(self, command: str) -> list[list[str | None]]:
        """Run a simple query and return its rows as text. For COPY or START_REPLICATION, continue with `receive`."""
        ...

    async def receive(self, seconds: float) -> list[bytes] | None:
        """Return the next messages of a COPY or stream, an empty list after `seconds`, or None at the end."""
        ...

    def send(self, message: bytes, /) -> None:
        """Send a message on the stream. It is dropped if no stream is active."""
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


class Upstreams(Protocol):
    """Opens connections to other servers that speak the PostgreSQL protocol."""

    async def shown(self, connection: str) -> str:
        """Return a connection string with its secrets removed. Raises: 42601."""
        ...

    async def connect(self, connection: str, application: str) -> Upstream:
        """Open a connection with replication=database. Raises NetworkError."""
        ...
