"""A node that notes the long turns of its event loop, for `bench.pauses --stacks`.

    python -m bench.watchdog start --data-dir FOLDER/data          writes FOLDER/turns

For each turn of more than 20 ms of processor time, a line: the milliseconds, those of them that the garbage collector
and the kernel took, and where the main thread was most of the time. A timer of the loop tells when a turn is over, and
a thread looks at the stack every few milliseconds.
"""

from __future__ import annotations

import asyncio
import gc
import resource
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import uvloop

NOTED_SECONDS = 0.02
BEAT_SECONDS = 0.002
FRAMES = 8


class Watchdog:
    """Times the main thread's turns."""

    def __init__(self, notes: Path) -> None:
        self._notes = notes
        self._main = threading.get_ident()
        self._stacks: Counter[str] = Counter()
        self._collecting = 0.0
        self._kernel = 0.0

    def install(self) -> None:
        """Watch the loops that are made from now on."""
        new_loop = uvloop.new_event_loop

        def watched() -> uvloop.Loop:
            loop = new_loop()
            loop.call_soon(self._beat, loop, time.thread_time())
            return loop

        uvloop.new_event_loop = watched
        gc.callbacks.append(self._collects)
        threading.Thread(target=self._look, daemon=True).start()

    def _collects(self, phase: str, _info: object) -> None:
        self._collecting += time.thread_time() * (1 if phase == "stop" else -1)

    def _beat(self, loop: asyncio.AbstractEventLoop, before: float) -> None:
        seconds = time.thread_time() - before
        stacks, self._stacks = self._stacks, Counter()
        collecting, self._collecting = self._collecting, 0.0
        kernel_before, self._kernel = self._kernel, resource.getrusage(resource.RUSAGE_THREAD).ru_stime
        if seconds > NOTED_SECONDS:
            where = stacks.copy().most_common(1)
            with self._notes.open("a", encoding="utf-8") as notes:
                shares = f"(collector {collecting * 1e3:.0f}, kernel {(self._kernel - kernel_before) * 1e3:.0f})"
                notes.write(f"{seconds * 1e3:.0f} {shares} {where[0][0] if where else '?'}\n")
        loop.call_later(BEAT_SECONDS, self._beat, loop, time.thread_time())

    def _look(self) -> None:
        while True:
            time.sleep(0.004)
            frame = sys._current_frames().get(self._main)
            places = []
            while frame is not None and len(places) < FRAMES:
                code = frame.f_code
                if "importlib" not in code.co_filename:  # who imports is of interest
                    places.append(f"{code.co_name} {Path(code.co_filename).name}:{frame.f_lineno}")
                frame = frame.f_back
            if places:
                self._stacks[" < ".join(places)] += 1


if __name__ == "__main__":
    from shardforge.__main__ import main

    Watchdog(Path(sys.argv[sys.argv.index("--data-dir") + 1]).with_name("turns")).install()
    main()
