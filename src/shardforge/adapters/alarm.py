"""An alarm that ends the time slice of work which has not yielded for long (decision 32).

Whoever reads a statement, binds, plans or executes it goes over lists that are as long as the client likes, in more
places than anybody can find. So a timer looks at preemptible work now and then, and makes it yield where it is.
It does so only in modules that say INTERRUPTIBLE, and only at the start of a function or the end of a loop:
anywhere else the module may be amid a call of compiled code, which has no frame to tell that by.

Each caller has to bear the stop too, because it may hold shared state half changed. It does so if it awaits, or if its
module says INTERRUPTIBLE or CALLS_MAY_YIELD. A compiled caller has no frame, so a test checks what it imports.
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
"""Between two looks at work that is in time."""
RETRY_SECONDS: Final = 0.0001
"""Between two looks at work that is late."""
REPEAT_SECONDS: Final = 0.05
"""After a signal that was lost."""
GRACE_SECONDS: Final = 0.001
"""Processor time that late work still gets. A process that had to wait for a core is late too, and will yield."""

_UNBROKEN: Final = ("<module>", "__del__", "__exit__", "close")
"""Functions in which nothing stops: an import holds a lock, and the others clean up."""
_AWAITING: Final = ("SEND", "YIELD_VALUE", "RESUME")
"""The instructions of an `await`. A coroutine is at one of the last two while an error is thrown through it."""


def _says(names: dict[str, Any], flag: str) -> bool:
    """The value of a flag in the module with these globals, or else in the nearest package around it."""
    package = names.get("__name__", "")
    while flag not in names:
        package = package.rpartition(".")[0]
        if package not in sys.modules:
            return False
        names = vars(sys.modules[package])
    return bool(names[flag])


def _instruction(frame: FrameType) -> str:
    code, offset = frame.f_code.co_code, frame.f_lasti
    while opname[code[offset]] == "CACHE":  # a caller may point at the data behind its instruction
        offset -= 2
    return opname[code[offset]]


def _bears_a_stop(frame: FrameType) -> bool:
    names, code = frame.f_globals, frame.f_code
    if code.co_name in _UNBROKEN:
        return False
    if not names.get("__name__", "").startswith("shardforge."):  # libraries and generated code hold no state of a node
        return True
    if code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR) and _instruction(frame) in _AWAITING:
        return True
    return _says(names, "INTERRUPTIBLE") or _says(names, "CALLS_MAY_YIELD")


def objections(frame: FrameType) -> Iterator[FrameType]:
    """The frames of a stack that forbid a stop, from this innermost one outwards."""
    step = _instruction(frame)
    is_between_calls = step == "RESUME" or "JUMP_BACKWARD" in step
    is_cleaning_up = sys.exception() is not None  # a cancellation would cut that short
    if not is_between_calls or is_cleaning_up or not _says(frame.f_globals, "INTERRUPTIBLE"):
        yield frame
    below: FrameType | None = frame
    while below is not None:
        if not _bears_a_stop(below):
            yield below
        below = below.f_back


def may_stop(frame: FrameType) -> bool:
    """Whether others may run, or a cancellation may be raised, where the frame is."""
    return not any(objections(frame))


class Alarm:
    """Watches the work of a scheduler on the main thread, within `with`. It has the process's SIGALRM meanwhile."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._late_slice = 0.0
        """When the slice was to end that was last found to be late."""
        self._late_since = 0.0
        """The thread's processor time then."""

    def __enter__(self) -> None:
        signal.signal(signal.SIGALRM, self._ring)
        signal.siginterrupt(signal.SIGALRM, False)  # libraries do not expect their system calls to be interrupted
        self._scheduler.watch = self._set

    def __exit__(self, *_: object) -> None:
        self._scheduler.watch = None
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_IGN)  # by default, one that is on its way would end the process

    def _set(self, seconds: float = LOOK_SECONDS) -> None:
        self._scheduler.watch = None
        # It repeats, because Python may not notice a signal that the kernel gives to another thread.
        signal.setitimer(signal.ITIMER_REAL, seconds, REPEAT_SECONDS)

    def _ring(self, _number: int, frame: FrameType | None) -> None:
        scheduler = self._scheduler
        if scheduler.running is None:
            signal.setitimer(signal.ITIMER_REAL, 0)  # a node without preemptible work is not woken
            scheduler.watch = self._set
        elif perf_counter() < scheduler.ends:
            self._set()
        elif self._late_slice != scheduler.ends:
            self._late_slice, self._late_since = scheduler.ends, thread_time()
            self._set(GRACE_SECONDS)
        elif thread_time() - self._late_since < GRACE_SECONDS or frame is None or not may_stop(frame):
            self._set(RETRY_SECONDS)
        else:
            scheduler.watch = partial(self._set, SLICE_SECONDS)  # its next slice will not end by itself either
            scheduler.yield_point()
