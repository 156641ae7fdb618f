"""Throttles background work while the process is serving clients.

The scheduler's time slices share the CPU equally. That is right for statements, but no client is waiting for background
work. `Background` therefore measures how long each step of the work runs, and sleeps in proportion if statements have
run recently.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final

from shardforge.ports import Clock

SLEEP_FACTOR: Final = 4
"""While clients are active, the work sleeps four times as long as it has run."""
WORK_NS_MIN: Final = 1_000_000
"""The minimum work before a sleep. Shorter steps are accumulated, because timers have no finer resolution."""
RECENT_NS: Final = 200_000_000
"""How long after a statement the clients still count as active."""


class Background[T]:
    """Wraps an awaitable and limits it to a fifth of the time while the `statements` counter keeps rising."""

    def __init__(self, work: Awaitable[T], clock: Clock, statements: Callable[[], int]) -> None:
        self._work = work
        self._clock = clock
        self._statements = statements
        self._seen = statements()
        self._active_until_ns = 0

    def __await__(self) -> Generator[Any, None, T]:
        steps, now, worked_ns = self._work.__await__(), self._clock.monotonic_ns, 0
        failure: BaseException | None = None
        while True:
            began_ns = now()
            try:
                awaited = steps.send(None) if failure is None else steps.throw(failure)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                failure = None  # its traceback references this frame
            worked_ns += now() - began_ns
            try:
                yield awaited
                if worked_ns >= WORK_NS_MIN:
                    sleep_ns, worked_ns = SLEEP_FACTOR * worked_ns, 0
                    if self._has_clients():
                        yield from self._clock.sleep(sleep_ns / 1e9).__await__()
            except BaseException as error:  # noqa: BLE001 - rethrown into the work at its await
                failure = error

    def _has_clients(self) -> bool:
        count, now_ns = self._statements(), self._clock.monotonic_ns()
        if count != self._seen:
            self._seen, self._active_until_ns = count, now_ns + RECENT_NS
        return now_ns < self._active_until_ns
