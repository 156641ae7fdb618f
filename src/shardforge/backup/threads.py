"""Provides the threads that do blocking I/O on a backup destination.

A call to a destination may hang for minutes or forever, and cannot be interrupted. So asyncio's default executor is not
used: it has few threads, serves other work too, and is joined when the process exits.
"""

from __future__ import annotations

import asyncio
import atexit
from collections.abc import Callable
from typing import Final

from shardforge.storage.side_files import DaemonPool

THREADS_MAX: Final = 32
EXIT_SECONDS: Final = 2.0
"""How long an exiting process waits for calls in progress.

A call that returns during interpreter shutdown could abort the process.
"""


_threads = DaemonPool("place", THREADS_MAX)
atexit.register(_threads.linger, EXIT_SECONDS)


async def on_destination_thread[T](call: Callable[[], T]) -> T:
    """Run a blocking call on one of these threads. The call keeps running if the caller is cancelled."""
    return await asyncio.wrap_future(_threads.submit(call))
