"""Event loops in virtual time, and the connections between them."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass, replace
from heapq import heappop, heappush
from itertools import count
from time import thread_time
from typing import Any, Protocol

from bench.cores.prices import KERNEL, WORK
from shardforge.scheduler import yielding
from shardforge.scheduler.slices import Scheduler

WAIT_SECONDS_MAX = 120
EPOCH_US = 1_800_000_000_000_000
_ORDER = count()


@dataclass(frozen=True, slots=True)
class Timing:
    """How long things take. Times are in seconds."""

    hop: float = 50e-6
    sync: float = 300e-6
    think: float = 100e-6
    """The time between an answer and the client's next statement."""
    work: float = 1.0
    """A factor for the time of the nodes' own code."""
    kernel: float = 1.0
    """A factor for the kernel's prices."""
    fixed_prices: bool = False


class World:
    """The cores of one or more clusters, and what they count together."""

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.now = 1000.0
        self.cores: list[Core] = []
        self.dues: list[float] = []
        """`Core.due` of each core. Asking a hundred cores before each iteration would cost more than the iteration."""
        self.listeners: dict[int, tuple[Core, Callable[[], asyncio.Protocol]]] = {}
        self.counts: Counter[str] = Counter()
        self.python_seconds = 0.0
        self.traffic: list[tuple[Core, bytes]] = []
        """What the nodes have sent to each other, and who has got it."""
        self.errors: list[dict[str, Any]] = []

    @contextmanager
    def timed(self, **changes: float) -> Iterator[None]:
        """Use another timing for a while."""
        kept, self.timing = self.timing, replace(self.timing, **changes)
        yield
        self.timing = kept

    def run_until(self, reached: Callable[[], bool]) -> None:
        """Run the earliest core, again and again."""
        end = self.now + WAIT_SECONDS_MAX
        dues = self.dues = [core.due() for core in self.cores]
        while not reached():
            self.now = min(dues)
            core = self.cores[dues.index(self.now)]
            if self.now > end:
                raise TimeoutError(f"{WAIT_SECONDS_MAX} virtual seconds have passed")
            core.iterate(self.now)
            core.reschedule()
            if self.errors:
                raise RuntimeError(self.errors) from self.errors[0].get("exception")

    def rest(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        self.run_until(lambda: self.now > end)
        self.traffic.clear()


class Handle:
    """A callback that is scheduled."""

    __slots__ = ("args", "callback", "context")

    callback: Callable[..., object] | None
    args: tuple[Any, ...]
    context: Context | None

    def cancel(self) -> None:
        self.callback = None


class Core(asyncio.AbstractEventLoop):
    """One node's event loop, clock and threads. As in uvloop, writes leave after the reads and after the callbacks."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.now = world.now
        self.busy = 0.0
        self.unsent: list[Wire] = []
        self._began = 0.0
        """The thread's time when the running code began."""
        self._owed = 0.0
        """The fixed prices of what the running code has done."""
        self._ready: list[Handle] = []
        self._timers: list[tuple[float, int, Handle]] = []
        self._arrivals: list[tuple[float, int, Wire, bytes, float]] = []
        self._scheduler = Scheduler(self.time)
        self._position = len(world.cores)
        world.cores.append(self)
        world.dues.append(math.inf)

    # ---- running ---------------------------------------------------------------------------------

    def complete[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run all cores until this one has done the work."""
        task = self.create_task(work)
        self.world.run_until(task.done)
        return task.result()

    def deliver(self, when: float, wire: Wire, data: bytes, fixed_price: float) -> None:
        """Let bytes arrive on one of this core's connections."""
        heappush(self._arrivals, (when, next(_ORDER), wire, data, fixed_price))
        self.reschedule()

    def reschedule(self) -> None:
        """Update the world's record of when this core is due. Code that gives work to another core must call it."""
        self.world.dues[self._position] = self.due()

    def due(self) -> float:
        """When the core has something to do."""
        if self._ready or self.unsent:
            return self.now
        timers, arrivals = self._timers, self._arrivals
        return max(self.now, min(timers[0][0] if timers else math.inf, arrivals[0][0] if arrivals else math.inf))

    def enter(self) -> None:
        """Become the thread's running loop."""
        asyncio._set_running_loop(self)
        yielding.use(self._scheduler, everywhere=True)

    def iterate(self, at: float) -> None:
        """Read what has arrived, and run the callbacks that are ready."""
        if at > self.now:
            self.now = at
            self._pay("sleep")
        self.enter()
        self._pay("epoll")
        while self._timers and self._timers[0][0] <= self.now:
            self._ready.append(heappop(self._timers)[2])
        self._read()
        self._run_callbacks()

    def _read(self) -> None:
        arrived: dict[Wire, bytes] = {}
        while self._arrivals and self._arrivals[0][0] <= self.now:
            _, _, wire, data, fixed_price = heappop(self._arrivals)
            arrived[wire] = arrived.get(wire, b"") + data
            self._owed += fixed_price
        for _ in arrived:
            self._pay("recv")
        self._began = thread_time()
        for wire, data in arrived.items():
            wire.protocol.data_received(data)
        self._charge_and_send()

    def _run_callbacks(self) -> None:
        ready, self._ready = self._ready, []
        self.world.counts["callbacks"] += len(ready)
        self._owed += len(ready) * WORK["callbacks"]
        self._began = thread_time()
        for handle in ready:
            if handle.callback is None:
                continue
            if handle.context is None:
                handle.callback(*handle.args)
            else:
                handle.context.run(handle.callback, *handle.args)
        self._charge_and_send()

    def _used(self) -> float:
        timing = self.world.timing
        return (self._owed if timing.fixed_prices else thread_time() - self._began) * timing.work

    def _charge_and_send(self) -> None:
        used = max(self._used(), 1e-8)  # a loop that spins must not stop the time
        self.now, self.busy, self._owed = self.now + used, self.busy + used, 0.0
        self.world.python_seconds += used
        unsent, self.unsent = self.unsent, []
        for wire in unsent:
            self._pay("send")
            wire.send()

    def _pay(self, kind: str) -> None:
        self.world.counts[kind] += 1
        price = KERNEL[kind] * self.world.timing.kernel
        self.now, self.busy = self.now + price, self.busy + price

    # ---- the event loop --------------------------------------------------------------------------

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Handle:
        handle = Handle()  # it has no __init__, whose call the node would be charged for
        handle.callback, handle.args, handle.context = callback, args, context
        self._ready.append(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        handle = self.call_soon(callback, *args, context=context)
        self.reschedule()
        return handle

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        handle = Handle()
        handle.callback, handle.args, handle.context = callback, args, context
        heappush(self._timers, (when, next(_ORDER), handle))
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        self.world.counts["timers"] += 1
        return self.call_at(self.now + round(delay, 3), callback, *args, context=context)  # libuv counts milliseconds

    def create_future(self) -> asyncio.Future[Any]:
        self.world.counts["futures"] += 1
        self._owed += WORK["futures"]
        return asyncio.Future(loop=self)

    def create_task[T](self, coroutine: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        self.world.counts["tasks"] += 1
        self._owed += WORK["tasks"]
        return asyncio.Task(coroutine, loop=self, **options)

    def run_in_executor[T](self, _executor: object, call: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        self._pay("hand-off")
        made: asyncio.Future[T] = asyncio.Future(loop=self)
        try:
            self.call_soon(_settle, made, call(*args))
        except Exception as error:  # noqa: BLE001 - whoever awaits the call gets it
            made.set_exception(error)
        return made

    async def create_connection(
        self, make: Callable[[], asyncio.Protocol], _host: str, port: int
    ) -> tuple[Wire, asyncio.Protocol]:
        other, accept = self.world.listeners[port]
        near, far = Wire(self, make()), Wire(other, accept())
        near.far, far.far = far, near
        near.protocol.connection_made(near)
        other.call_soon_threadsafe(far.protocol.connection_made, far)
        return near, near.protocol

    def time(self) -> float:
        return self.now

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.world.errors.append(context)

    # ---- the ports Clock and Blocking ------------------------------------------------------------

    def monotonic_ns(self) -> int:
        return int(self.now * 1e9)

    def wall_us(self) -> int:
        return EPOCH_US + int(self.now * 1e6)

    def busy_ns(self) -> tuple[int, int]:
        return int(self.busy * 1e9), 0

    def spent(self) -> tuple[int, int]:
        return self.busy_ns()[0], 0

    sleep = staticmethod(asyncio.sleep)

    async def run[T](self, call: Callable[[], T]) -> T:
        return await self.run_in_executor(None, call)

    def sync_files(self, descriptors: Sequence[int], done: Callable[[dict[int, OSError]], None]) -> None:
        for _ in descriptors:
            self._pay("sync")
        self._owed += len(descriptors) * WORK["sync"]
        self.call_at(self.now + self._used() + self.world.timing.sync, done, {})

    def close(self) -> None:
        """Do nothing: there are no threads to end."""


def _settle[T](future: asyncio.Future[T], value: T) -> None:
    if not future.done():
        future.set_result(value)


class Receiver(Protocol):
    """The other end of a connection: a node's, or a client."""

    def receive(self, data: bytes, sent: float) -> None: ...


class Wire(asyncio.Transport):
    """A node's end of a connection, which never fills up or closes."""

    far: Receiver

    def __init__(self, core: Core, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "socket": self})
        self.core = core
        self.protocol = protocol
        self._pieces: list[bytes] = []

    def write(self, data: bytes) -> None:
        if not self._pieces:
            self.core.unsent.append(self)
        self._pieces.append(data)

    def send(self) -> None:
        """Pass on what was written."""
        data, self._pieces = b"".join(self._pieces), []
        self.far.receive(data, self.core.now)

    def receive(self, data: bytes, sent: float) -> None:
        world = self.core.world
        world.traffic.append((self.core, data))
        world.counts["peer_bytes"] += len(data)
        self.core.deliver(sent + world.timing.hop, self, data, len(data) * WORK["peer_bytes"])

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return False

    def _ignore(self, *_args: object, **_options: object) -> None:
        """Do nothing: there is no socket."""

    close = abort = pause_reading = resume_reading = set_write_buffer_limits = setsockopt = _ignore
