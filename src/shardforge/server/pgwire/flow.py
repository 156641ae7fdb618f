"""Runs a coroutine inline (a *flow*), without a trip through the event loop unless it has to wait.

Each PostgreSQL connection handles its messages in a flow. An asyncio Task schedules each step on the loop's queue, so
even a statement that never waits would cost one extra loop iteration per message. A `Flow` steps its coroutine
directly: when it is started, when the connection calls `resume` because data has arrived, and when a future that it
awaits is done.

Code inside a flow awaits futures as usual. It must not use the current task (`asyncio.timeout`, `asyncio.wait_for`,
`TaskGroup`), since there is none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from shardforge.server.begun import PARK


class Flow:
    """Steps one coroutine. `done` is called once, with the exception that ended it or None."""

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, None],
        loop: asyncio.AbstractEventLoop,
        done: Callable[[BaseException | None], None],
        waits: Callable[[], None] = lambda: None,
    ) -> None:
        """`waits` is called whenever the flow waits for something other than `resume`."""
        self._coroutine = coroutine
        self._on_wait = waits
        self._loop = loop
        self._done = done
        self._waiting: asyncio.Future[Any] | None = None
        self._scheduled: asyncio.Handle | None = None
        """The next step, if it is scheduled for the next event loop iteration."""
        self._parked = False
        self._running = False
        self._finished = False
        self._cancel_requested = False

    @property
    def parked(self) -> bool:
        """Whether the flow is waiting for `resume`."""
        return self._parked

    @property
    def is_running(self) -> bool:
        """Whether the flow is currently executing a step."""
        return self._running

    def start(self) -> None:
        """Run up to the first wait."""
        self._step(None)

    def resume(self, *, cancelled: bool = False) -> None:
        """Continue the flow if it is parked. With `cancelled`, CancelledError is raised at its next wait."""
        if self._parked:
            self._parked, self._cancel_requested = False, cancelled
            self._step(None)

    def cancel(self) -> None:
        """Raise CancelledError at the flow's current wait or, if it is running, at its next wait."""
        if self._finished:
            return
        if self._waiting is not None:
            if not (self._waiting.cancel() or self._waiting.cancelled()):
                self._cancel_requested = True  # the future has just completed, so cancel the next wait
        elif self._scheduled is not None:
            self._scheduled.cancel()
            self._scheduled = self._loop.call_soon(self._go_on, asyncio.CancelledError())
        elif self._parked:
            self._parked = False
            self._step(asyncio.CancelledError())
        else:
            self._cancel_requested = True

    def forget_cancel(self) -> None:
        """Discard a cancellation that has not been raised yet."""
        self._cancel_requested = False

    def _go_on(self, exception: BaseException | None) -> None:
        self._scheduled = None
        self._step(exception)

    def _on_future_done(self, future: asyncio.Future[Any]) -> None:
        self._waiting = None
        self._step(None)

    def _step(self, exception: BaseException | None) -> None:
        assert not self._running, "a flow is stepped by one caller at a time"
        self._running = True
        try:
            yielded = self._coroutine.throw(exception) if exception is not None else self._coroutine.send(None)
        except StopIteration:
            self._finish(None)
            return
        except BaseException as error:  # noqa: BLE001  # handed to `done`, which decides
            self._finish(error)
            return
        finally:
            self._running = False
        if yielded is PARK:
            self._parked = True
        elif yielded is None:
            self._scheduled = self._loop.call_soon(self._go_on, None)
            self._on_wait()
        else:
            yielded._asyncio_future_blocking = False
            self._waiting = yielded
            yielded.add_done_callback(self._on_future_done)
            self._on_wait()
        if self._cancel_requested:
            self._cancel_requested = False
            self.cancel()

    def _finish(self, error: BaseException | None) -> None:
        self._finished = True
        self._done(error)
