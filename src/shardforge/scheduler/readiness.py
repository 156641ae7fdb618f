"""Waits for a client's socket with a timeout, which psycopg's own calls do not have."""

from __future__ import annotations

import asyncio
import select


def is_ready(socket: int, writes: bool, seconds: float | None) -> bool:
    """Wait until a socket is readable, or writable if `writes` is set. Returns False on timeout."""
    poll = select.poll()
    poll.register(socket, select.POLLIN | select.POLLOUT if writes else select.POLLIN)
    return bool(poll.poll(None if seconds is None else seconds * 1000))


async def becomes_ready(socket: int, writes: bool, seconds: float | None) -> bool:
    """Like `is_ready`, for asyncio."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(socket, ready.set)
    if writes:
        loop.add_writer(socket, ready.set)
    try:
        async with asyncio.timeout(seconds):
            return await ready.wait()
    except TimeoutError:
        return False
    finally:
        loop.remove_reader(socket)
        loop.remove_writer(socket)
