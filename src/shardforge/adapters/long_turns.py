"""Logs and counts the long iterations ("turns") of a server's event loop, with their causes.

A timer on the loop fires ten times a second, so individual turns incur no overhead. A long turn appears as a gap
between two firings. While the timer is overdue, a watchdog thread records what the loop is running. CPU times are used
to classify the cause.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Callable
from itertools import islice, takewhile
from pathlib import Path
from traceback import walk_stack
from types import FrameType
from typing import Final, NamedTuple

from shardforge.adapters import alarm
from shardforge.adapters.collector import CollectionTimes
from shardforge.shard.host.idle import aligned_delay

LONG_SECONDS: Final = 0.25
RING_SECONDS: Final = 0.1
OVERDUE_SECONDS: Final = 0.2
"""The watchdog inspects the loop when the timer has not fired for this time."""
BURST_LINES: Final = 10
LINE_SECONDS: Final = 10.0
"""After a burst of `BURST_LINES` lines, one line is logged per this interval, for the longest unreported turn."""
_FRAMES: Final = 3
_LOOP: Final = asyncio.Runner.run.__code__
"""The function that runs the loop. It and its callers are omitted from reported stacks."""

COLLECTION: Final = "collection"
STATEMENT: Final = "statement"
TASK: Final = "task"
CALLBACK: Final = "callback"
NOT_RUNNING: Final = "not_running"

counts: Final = dict.fromkeys((COLLECTION, STATEMENT, TASK, CALLBACK, NOT_RUNNING), 0)
"""The number of long turns in this process, by cause."""

log = logging.getLogger("shardforge.node")


class Work(NamedTuple):
    """What the watchdog saw the loop running."""

    kind: str = CALLBACK
    name: str = ""
    place: str = ""
    """The innermost stack frames. Compiled functions are missing, because they have no frames."""

    def __str__(self) -> str:
        return f"a {self.kind}" + (f" ({self.name})" if self.name else "") + (f" in {self.place}" if self.place else "")


class Turn(NamedTuple):
    """The interval between two timer firings. Times are in seconds."""

    seconds: float
    ran: float
    """The CPU time of the loop's thread."""
    collected: float
    """The CPU time of garbage collections. A collection on another thread also blocks the loop."""
    work: Work

    @property
    def cause(self) -> str:
        """The turn's key in `counts`.

        The work or the collection is blamed if its CPU time is half of the turn, or would make a long turn by itself.
        Otherwise the process counts as not running.
        """
        if max(self.ran, self.collected) < min(self.seconds / 2, LONG_SECONDS):
            return NOT_RUNNING
        return COLLECTION if self.collected > self.ran / 2 else self.work.kind

    def __str__(self) -> str:
        if self.cause == COLLECTION:
            why = f"garbage collection took {self.collected * 1000:.0f} ms"
        elif self.cause == NOT_RUNNING:
            why = "the process was not running, or was in a blocking call"
            why += "" if self.work == Work() else f", during {self.work}"
        else:
            why = f"it was running {self.work}"
        return (
            f"the event loop was blocked for {self.seconds * 1000:.0f} ms, {self.ran * 1000:.0f} on a processor: {why}"
        )


class Lines:
    """Rate-limits the log lines about long turns."""

    def __init__(self) -> None:
        self._spent_until = 0.0
        """The state of the rate limit: a time that each logged line advances by `LINE_SECONDS`."""
        self._longest: Turn | None = None
        self._unreported = 0

    def add(self, turn: Turn) -> None:
        """Record a long turn."""
        self._unreported += 1
        if self._longest is None or turn.seconds > self._longest.seconds:
            self._longest = turn

    def take(self, now: float) -> str:
        """Return the line to log now, or "" if there is none."""
        if self._longest is None or self._spent_until > now + (BURST_LINES - 1) * LINE_SECONDS:
            return ""
        more = f" (the longest of {self._unreported} such turns)" if self._unreported > 1 else ""
        line, self._longest, self._unreported = f"{self._longest}{more}", None, 0
        self._spent_until = max(self._spent_until, now) + LINE_SECONDS
        return line


class LongTurns:
    """A context manager that monitors the running event loop."""

    def __init__(self, times: CollectionTimes, statement: Callable[[], str]) -> None:
        """`statement` returns the statement that the loop is running, if any. It is called from another thread."""
        self._times = times
        self._statement = statement
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._lines = Lines()
        self._last = self._read()
        """The clock and the CPU times when the timer last fired."""
        self._seen = (0.0, Work())
        """When the timer last fired before the watchdog's latest inspection, and the work that the inspection saw."""
        self._timer: asyncio.Handle | None = None
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="long turns", daemon=True)

    def __enter__(self) -> None:
        self._tick()
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        assert self._timer is not None, "entered"
        self._timer.cancel()
        self._ended.set()
        self._thread.join()

    def _read(self) -> tuple[float, float, float]:
        return time.monotonic(), time.thread_time(), self._times.total

    def _tick(self) -> None:
        (last_tick, ran, collected), now = self._last, self._read()
        self._last = now
        if now[0] - last_tick > LONG_SECONDS:
            after, work = self._seen
            turn = Turn(now[0] - last_tick, now[1] - ran, now[2] - collected, work if after == last_tick else Work())
            counts[turn.cause] += 1
            self._lines.add(turn)
        if line := self._lines.take(now[0]):
            log.warning("%s", line)
        self._timer = self._loop.call_later(aligned_delay(time.time_ns() // 1000, RING_SECONDS), self._tick)

    def _watch(self) -> None:
        wait = OVERDUE_SECONDS
        while not self._ended.wait(wait):
            last_tick = self._last[0]
            wait = last_tick + OVERDUE_SECONDS - time.monotonic()
            if wait <= 0:
                wait = OVERDUE_SECONDS
                if self._seen[0] != last_tick:
                    self._seen = last_tick, self._current_work()

    def _current_work(self) -> Work:
        task, statement = asyncio.current_task(self._loop), self._statement()
        stack = _place(sys._current_frames()[self._loop_thread])
        if statement:
            return Work(STATEMENT, statement, stack)
        if task is not None:
            return Work(TASK, f"{task.get_name()}: {getattr(task.get_coro(), '__qualname__', '')}".rstrip(": "), stack)
        return Work(CALLBACK, "", stack)


def _place(innermost: FrameType) -> str:
    """Format the innermost frames, omitting the alarm's handler, which runs constantly while work is overrunning."""
    frames = ((frame.f_code, line) for frame, line in walk_stack(innermost) if frame.f_globals is not vars(alarm))
    top_frames = islice(takewhile(lambda entry: entry[0] is not _LOOP, frames), _FRAMES)
    return " < ".join(f"{code.co_qualname} ({Path(code.co_filename).name}:{line})" for code, line in top_frames)
