"""Verifies and assembles incoming multi-megabyte frames on a thread, while reading is paused."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from shardforge.scheduler import sliced
from shardforge.server.peer import frames
from shardforge.server.peer.frames import Frame, FrameReader

Frames = Callable[[], list[Frame]]
"""Returns the next frames. Raises NetworkError 08P01."""
Large = tuple[int, bytes, bytes]
"""A frame's kind, and its payload in two parts: the bytes before the body, and the body."""


def join_large(
    reader: FrameReader,
    transport: asyncio.Transport,
    take_large: Callable[[int, bytes, bytes], None],
    receive: Callable[[Frames], None],
) -> None:
    """Pass the reader's large frame to `take_large`, and the frames after it to `receive`."""

    def behind(future: asyncio.Future[Large]) -> list[Frame]:
        take_large(*future.result())
        return reader.behind_large()

    def go_on(future: asyncio.Future[Large]) -> None:
        if transport.is_closing():
            future.exception()  # ignore corruption, since the connection is closing
            return
        transport.resume_reading()
        receive(partial(behind, future))

    transport.pause_reading()
    asyncio.get_running_loop().run_in_executor(None, joined, *reader.large_frame()).add_done_callback(go_on)


def joined(header: bytes, payload: list[bytes]) -> Large:
    """Assemble a frame from pieces, copying its body once. Raises NetworkError if it was corrupted in transit."""
    kind = frames.checked_kind(header, (piece for piece in payload))  # a generator lets other threads run
    first = b"".join(sliced.divided(payload, frames.BEFORE_BODY_BYTES_MAX)[0])
    start = frames.body_start(kind, first)
    return kind, first[:start], b"".join(sliced.divided(payload, start)[1])
