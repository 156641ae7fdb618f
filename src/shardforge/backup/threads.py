"""The threads that wait for a place. A place may hang for minutes, or for ever, and a call to it cannot be stopped.

So these are not asyncio's threads. Those are few and serve other work too, and a process joins them before it ends.
"""

from __future__ import annotations

import asyncio
import atexit
from collections.abc import Callable
from typing import Final

from shardforge.storage.side_files import DaemonPool

THREADS_MAX: Final = 32
EXIT_SECONDS: Final = 2.0
"""A process waits so long for the calls under way. One that returned amid the interpreter's end could abort it."""


_threads = DaemonPool("place", THREADS_MAX)
atexit.register(_threads.linger, EXIT_SECONDS)


async def on_place_thread[T](call: Callable[[], T]) -> T:
    """The result of a call that touches a place. It goes on when the caller is cancelled."""
    return await asyncio.wrap_future(_threads.submit(call))
