"""Yields, counted: whether long work lets others have their turns does not depend on the time that it takes."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from shardforge.scheduler import slices, yielding
from shardforge.scheduler.slices import Scheduler

_SOURCE = str(Path(yielding.__file__).parents[1])


class Unsliced(Scheduler):
    """A scheduler whose slices never end, and that frees everything at once."""

    def __init__(self) -> None:
        super().__init__(lambda: 0.0, pause=lambda: 0.0)


class Counting(Unsliced):
    """Counts what would give others a turn."""

    yields = 0
    threads = 0

    def yield_point(self) -> None:
        self.yields += 1

    def on_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        self.threads += 1
        return function(*args)


class _Lines(Unsliced):
    """Counts how often each line of Python runs between two yields, or two turns of the event loop."""

    def __init__(self) -> None:
        super().__init__()
        self._turn: Counter[Any] = Counter()
        self.most: Counter[Any] = Counter()

    def yield_point(self) -> None:
        turn, self._turn = self._turn, Counter()
        for line, count in turn.items():
            if count > self.most[line]:
                self.most[line] = count

    def due(self) -> bool:
        self.yield_point()
        return False

    def on_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        sys.settrace(None)
        try:
            return function(*args)
        finally:
            sys.settrace(self.calls)
            self.yield_point()

    def calls(self, frame: Any, event: str, arg: Any) -> Any:
        return None if frame.f_code.co_filename in (__file__, yielding.__file__, slices.__file__) else self._runs

    def _runs(self, frame: Any, event: str, arg: Any) -> None:
        if event == "line":
            self._turn[frame.f_code.co_filename, frame.f_lineno] += 1


async def loops_without_yield(work: Awaitable[Any], rows: int) -> list[str]:
    """The lines that the work runs once, twice or more often for each of its rows, all in one turn."""
    lines, before = _Lines(), sys.gettrace()
    yielding.use(lines)
    sys.settrace(lines.calls)
    try:
        working = asyncio.ensure_future(work)
        while not working.done():
            await asyncio.sleep(0)
            lines.yield_point()
        working.result()
    finally:
        sys.settrace(before)
        yielding.use(None)
    found = [place for place, count in lines.most.items() if count >= rows and count % rows < 16]
    return [f"{Path(file).parent.name}/{Path(file).name}:{line}" for file, line in found if file.startswith(_SOURCE)]
