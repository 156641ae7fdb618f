"""An alarm that ends the time slice of work which has not yielded for long (decision 32).

Whoever reads a statement, binds, plans or executes it goes over lists that are as long as the client likes, in more
places than anybody can find. So a timer looks at preemptible work now and then, and makes it yield where it is.
It does so only in modules that say INTERRUPTIBLE, and only at the start of a function or the end of a loop:
anywhere else the module may be amid a call of compiled code, which has no frame to tell that by.
"""

from __future__ import annotations

import signal
import sys
from dis import opname
from functools import partial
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


def is_interruptible(names: dict[str, Any]) -> bool:
    """The value of INTERRUPTIBLE in the module with these globals, or else in the nearest package around it."""
    package = names.get("__name__", "")
    while "INTERRUPTIBLE" not in names:
        package = package.rpartition(".")[0]
        if package not in sys.modules:
            return False
        names = vars(sys.modules[package])
    return bool(names["INTERRUPTIBLE"])


def may_stop(frame: FrameType) -> bool:
    """Whether others may run, or a cancellation may be raised, where the frame is."""
    step = opname[frame.f_code.co_code[frame.f_lasti]]
    if not is_interruptible(frame.f_globals) or (step != "RESUME" and "JUMP_BACKWARD" not in step):
        return False
    if sys.exception() is not None:  # a cancellation would keep it from cleaning up
        return False
    below: FrameType | None = frame
    while below is not None:
        if below.f_code.co_name in _UNBROKEN:
            return False
        below = below.f_back
    return True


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
        # It repeats, because Python 3.11 does not notice a signal that the kernel gives to another thread.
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
