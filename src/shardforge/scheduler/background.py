"""Lets background work rest between its steps while the process has clients to serve.

Time slices share the processor equally. That suits statements, but nobody waits for background work.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final

from shardforge.ports import Clock

REST_FACTOR: Final = 4
"""Beside clients, the work rests four times as long as it has run."""
WORK_NS_MIN: Final = 1_000_000
"""Shorter steps share a rest, because timers are not finer."""
RECENT_NS: Final = 200_000_000
"""For this long after a statement, more are expected."""


class Background[T]:
    """Awaits some work, which gets a fifth of the time for as long as the count of `statements` keeps rising."""

    def __init__(self, work: Awaitable[T], clock: Clock, statements: Callable[[], int]) -> None:
        self._work = work
        self._clock = clock
        self._statements = statements
        self._seen = statements()
        self._expected_until_ns = 0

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
                failure = None  # its traceback holds this frame
            worked_ns += now() - began_ns
            try:
                yield awaited
                if worked_ns >= WORK_NS_MIN:
                    rest_ns, worked_ns = REST_FACTOR * worked_ns, 0
                    if self._has_clients():
                        yield from self._clock.sleep(rest_ns / 1e9).__await__()
            except BaseException as error:  # noqa: BLE001 - it is raised where the work waits
                failure = error

    def _has_clients(self) -> bool:
        count, now_ns = self._statements(), self._clock.monotonic_ns()
        if count != self._seen:
            self._seen, self._expected_until_ns = count, now_ns + RECENT_NS
        return now_ns < self._expected_until_ns
