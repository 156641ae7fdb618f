"""The doors to the world: what waiting code may ask for, and nothing else.

Each port has two implementations: the real one in `adapters/`, and the simulator's. Pure code takes no
port; it takes time and randomness as arguments.
"""

from __future__ import annotations

from asyncio import Future, gather, get_running_loop
from collections.abc import Awaitable, Callable, Sequence
from errno import ECANCELED
from typing import NamedTuple, Protocol

from shardforge.ids import NodeId


class Clock(Protocol):
    """Time, in two kinds that must not be mixed."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary start, suspend included; never goes back."""
        ...

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC; for people and now(), never for ordering."""
        ...

    def busy_ns(self) -> tuple[int, int]:
        """The nanoseconds for which the calling thread has run, and those for which it has waited for a core."""
        ...

    def spent(self) -> tuple[int, int]:
        """The nanoseconds for which all threads have run, and the bytes that the calling one has read from disks."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds` of monotonic time."""
        ...


Synced = Callable[[dict[int, OSError]], None]
"""Gets the errors of the syncs that have failed, by descriptor."""


class Blocking(Protocol):
    """Runs calls that block (fdatasync, long scans, checkpoints) away from the event loop."""

    async def run[T](self, call: Callable[[], T]) -> T:
        """The result of `call()`, made on a thread; raises what it raises."""
        ...

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        """Put what was written to one or more files on disk (fdatasync), side by side. The loop calls `done` then."""
        ...


class Threads(Blocking, Protocol):
    """`Blocking`, as its owner has it."""

    def close(self) -> None:
        """Let accepted calls finish, and end the threads."""
        ...


def sync_each(blocking: Blocking, sync: Callable[[int], None], descriptors: Sequence[int], done: Synced) -> None:
    """`Blocking.sync_files` by one `run` for each file."""
    errors: dict[int, OSError] = {}

    async def one(descriptor: int) -> None:
        try:
            await blocking.run(lambda: sync(descriptor))
        except OSError as error:
            errors[descriptor] = error

    def ended(syncs: Future[list[None]]) -> None:
        given_up = {file: OSError(ECANCELED, "the sync was given up") for file in descriptors}
        done(errors if syncs.exception() is None else given_up)

    gather(*map(one, descriptors)).add_done_callback(ended)


class AuditFile(Protocol):
    """The file of the audit log. No call blocks."""

    @property
    def problem(self) -> str:
        """Why lines are not being written; empty while they are."""
        ...

    @property
    def is_full(self) -> bool:
        """Whether the queue has reached its bound, so that whoever can wait should `flush` first."""
        ...

    @property
    def size(self) -> int:
        """The bytes of the file at the last write."""
        ...

    @property
    def size_max(self) -> int:
        """The size at which it counts as unwritable; 0: none."""
        ...

    def append(self, line: str) -> bool:
        """Queue a line; False if it is dropped, because the file fails and the queue is full."""
        ...

    async def flush(self) -> str:
        """Wait until the queued lines are written, or probe the file if there are none; the problem, if any."""
        ...


class MachineMemory(NamedTuple):
    """Memory that the processes of one machine share: a page for each, which only that process writes.

    Others see the writes to a page in the order in which they were made. The processes have one monotonic clock.
    """

    pages: Sequence[memoryview]
    place: int
    """The number of this process's page. The machine's first process has page 0."""


CallHandler = Callable[[NodeId, bytes], "bytes | Awaitable[bytes]"]
"""Answers the calls of one method: it gets the sender and the body. Raises DatabaseError to refuse.

It runs while the message is read. Either it answers at once, which costs no task, or it returns what is to be awaited:
a future, or a coroutine, which becomes a task.
"""

CALL_SECONDS = 5.0
"""How long a caller waits, unless it says otherwise."""


def refused(error: Exception) -> Future[bytes]:
    """The answer to a call that cannot be made."""
    answer: Future[bytes] = get_running_loop().create_future()
    answer.set_exception(error)
    return answer


class Network(Protocol):
    """Messages between the nodes of a cluster, by node id. A node never talks to itself through it.

        network.serve("read", handler)                  # handler(sender, body) -> bytes, or an awaitable of bytes
        answer = await network.call(node, "read", body)

    All calls of one turn of the event loop leave together, so those that are made together cost little.
    """

    def set_address(self, node: NodeId, address: str) -> None:
        """Where `node` is reached from now on, as "host:port"."""
        ...

    def forget(self, node: NodeId) -> None:
        """Close what is open to a node that left."""
        ...

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send one frame now; it may be lost, also without a word. What arrives from one node keeps its order."""
        ...

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """As `send`, for a frame that only answers the node's frames. It keeps no order."""
        ...

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> Future[bytes]:
        """The answer of the node's handler for `method`. Calls may overtake each other.

        The future raises a DatabaseError as the handler raised it, and NetworkError 08006 when no answer came in time
        or none can come. In that case the call may or may not have been carried out, and may yet be. Whoever cancels
        the future changes nothing at the other node.
        """
        ...

    def progress(self, node: NodeId) -> int:
        """A number that grows when an answer comes from a node, however late, and while a long call or answer moves."""
        ...

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for the frames that arrive."""
        ...

    def is_clear(self, node: NodeId) -> bool:
        """Whether frames pass directly to a node and back, as far as is known, and few bytes wait to leave."""
        ...

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for the end of any connection to or from a node: frames may be lost with it."""
        ...

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for a broken connection from a node: its process has ended, or the way to it is cut."""
        ...

    def serve(self, method: str, handler: CallHandler) -> None:
        """Let `handler` answer the calls of one method."""
        ...


class Upstream(Protocol):
    """A replication connection to the source of a subscription. Its errors are NetworkErrors, whatever their codes."""

    version: int
    """The server's, as in server_version_num."""

    async def rows(self, command: str) -> list[list[str | None]]:
        """The rows of a simple query as texts. A COPY or START_REPLICATION has none, and goes on with `receive`."""
        ...

    async def receive(self, seconds: float) -> list[bytes] | None:
        """The next messages of a copy or a stream; none after `seconds`, and None at its end."""
        ...

    def send(self, message: bytes, /) -> None:
        """Send a message in a stream; outside one it is dropped."""
        ...

    def close(self) -> None:
        """End the connection."""
        ...


class Upstreams(Protocol):
    """The way to other servers of PostgreSQL's protocol."""

    async def shown(self, connection: str) -> str:
        """A connection string without its secrets. Raises: 42601."""
        ...

    async def connect(self, connection: str, application: str) -> Upstream:
        """A connection with replication=database. Raises NetworkError."""
        ...
