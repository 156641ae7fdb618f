"""Simulates the server's alarm, the timer that preempts long statements, with a seeded count of function calls.

Virtual time does not advance while code computes, so a timer would never interrupt a statement. Instead, a profile hook
counts the calls, and forces a yield when the count runs out. The count depends on the build and on what the process has
cached, so a run with this alarm is reproducible only in a new process.
"""

from __future__ import annotations

import sys
from collections import Counter
from math import inf
from random import Random
from types import FrameType

from shardforge.adapters.alarm import can_interrupt
from shardforge.scheduler.slices import Scheduler

CALLS_PER_SLICE = 400
"""The mean number of calls before the alarm fires. Binding and planning a short statement take a few thousand."""


class CountingAlarm:
    """Preempts a scheduler's work after a seeded number of calls, as soon as `can_interrupt` allows it."""

    def __init__(self, scheduler: Scheduler, seed: int, stops: Counter[str]) -> None:
        self._scheduler = scheduler
        self._dice = Random(seed)
        self._stops = stops
        self._calls_left = 0.0

    def set(self) -> None:
        """Start counting. The scheduler calls this whenever preemptible work resumes."""
        self._calls_left = self._dice.expovariate(1 / CALLS_PER_SLICE)
        sys.setprofile(self._look)

    def _look(self, frame: FrameType, event: str, _argument: object) -> None:
        scheduler = self._scheduler
        if scheduler.running is None:
            sys.setprofile(None)
        elif event == "call":
            self._calls_left -= 1
            if self._calls_left < 0 and scheduler.is_on_stack() and can_interrupt(frame):
                self._stops[frame.f_globals["__name__"]] += 1
                sys.setprofile(None)
                scheduler.ends = -inf
                # Keep profiling enabled while this hook is suspended, or no other work would be counted until it
                # resumes.
                sys.call_tracing(scheduler.yield_point, ())
