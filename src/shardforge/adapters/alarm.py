"""Preempts work that has overrun its time slice, using SIGALRM (decision 32).

Parsing, binding, planning and execution loop over lists whose length the client controls, and there are too many such
loops to give each a yield point. So a timer checks preemptible work periodically, and forces it to yield. It does so
only in modules that set INTERRUPTIBLE, and only at the start of a function or the end of a loop iteration. At any other
point the module could be inside a call to compiled code, which has no frame to reveal that.

Every caller on the stack must also tolerate the interruption, because it may have shared state partly updated. A caller
qualifies if it is awaiting, or if its module sets INTERRUPTIBLE or CALLS_MAY_YIELD. A compiled caller has no frame, so
a test checks its imports instead.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from dis import opname
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from time import perf_counter, thread_time
from types import FrameType
from typing import Any, Final

from shardforge.scheduler.slices import SLICE_SECONDS, Scheduler

LOOK_SECONDS: Final = 0.004
"""The check interval while work is within its time slice."""
RETRY_SECONDS: Final = 0.0001
"""The check interval once work has overrun its time slice."""
REPEAT_SECONDS: Final = 0.05
"""The delay before the timer fires again if a signal was lost."""
GRACE_SECONDS: Final = 0.001
"""Extra CPU time allowed after an overrun. Work that only had to wait for a core will yield by itself."""

_UNBROKEN: Final = ("<module>", "__del__", "__exit__", "close")
"""Functions that are never interrupted. An import holds a lock, and the others do cleanup."""
_AWAITING: Final = ("SEND", "YIELD_VALUE", "RESUME")
"""The instructions of an `await`. A coroutine is at one of the last two while an exception is thrown through it."""


def _says(names: dict[str, Any], flag: str) -> bool:
    """Return a flag's value in the module with these globals, or else in the nearest enclosing package."""
    package = names.get("__name__", "")
    while flag not in names:
        package = package.rpartition(".")[0]
        if package not in sys.modules:
            return False
        names = vars(sys.modules[package])
    return bool(names[flag])


def _instruction(frame: FrameType) -> str:
    code, offset = frame.f_code.co_code, frame.f_lasti
    while opname[code[offset]] == "CACHE":  # a caller's offset can point at its instruction's inline cache
        offset -= 2
    return opname[code[offset]]


def _tolerates_interrupt(frame: FrameType) -> bool:
    names, code = frame.f_globals, frame.f_code
    if code.co_name in _UNBROKEN:
        return False
    if not names.get("__name__", "").startswith("shardforge."):  # libraries and generated code hold no node state
        return True
    if code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR) and _instruction(frame) in _AWAITING:
        return True
    return _says(names, "INTERRUPTIBLE") or _says(names, "CALLS_MAY_YIELD")


def objections(frame: FrameType) -> Iterator[FrameType]:
    """Yield the frames that prevent an interruption, from the innermost `frame` outwards."""
    instruction = _instruction(frame)
    is_between_calls = instruction == "RESUME" or "JUMP_BACKWARD" in instruction
    is_cleaning_up = sys.exception() is not None  # a cancellation would abort the cleanup
    if not is_between_calls or is_cleaning_up or not _says(frame.f_globals, "INTERRUPTIBLE"):
        yield frame
    caller: FrameType | None = frame
    while caller is not None:
        if not _tolerates_interrupt(caller):
            yield caller
        caller = caller.f_back


def can_interrupt(frame: FrameType) -> bool:
    """Whether it is safe to run other work, or to raise a cancellation, at the frame's current position."""
    return not any(objections(frame))


class Alarm:
    """A context manager that preempts a scheduler's work on the main thread. It owns SIGALRM while active."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._overrun_deadline = 0.0
        """The deadline of the last time slice that was found to have overrun."""
        self._overrun_cpu_time = 0.0
        """The thread's CPU time when that overrun was detected."""

    def __enter__(self) -> None:
        signal.signal(signal.SIGALRM, self._on_alarm)
        signal.siginterrupt(signal.SIGALRM, False)  # libraries do not expect their system calls to be interrupted
        self._scheduler.watch = self._set

    def __exit__(self, *_: object) -> None:
        self._scheduler.watch = None
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_IGN)  # by default, a pending signal would kill the process

    def _set(self, seconds: float = LOOK_SECONDS) -> None:
        self._scheduler.watch = None
        # The timer repeats, because Python can miss a signal that the kernel delivers to another thread.
        signal.setitimer(signal.ITIMER_REAL, seconds, REPEAT_SECONDS)

    def _on_alarm(self, _number: int, frame: FrameType | None) -> None:
        scheduler = self._scheduler
        if scheduler.running is None:
            signal.setitimer(signal.ITIMER_REAL, 0)  # avoid waking a node that has no preemptible work
            scheduler.watch = self._set
        elif perf_counter() < scheduler.ends:
            self._set()
        elif self._overrun_deadline != scheduler.ends:
            self._overrun_deadline, self._overrun_cpu_time = scheduler.ends, thread_time()
            self._set(GRACE_SECONDS)
        elif thread_time() - self._overrun_cpu_time < GRACE_SECONDS or frame is None or not can_interrupt(frame):
            self._set(RETRY_SECONDS)
        else:
            scheduler.watch = partial(self._set, SLICE_SECONDS)  # its next slice will need preempting too
            scheduler.yield_point()
