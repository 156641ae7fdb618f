"""Tracks the gRPC calls that have arrived on a connection but have not reached their handler yet.

`connection.py` registers each call under the tag that `frames.py` adds to its headers. When grpcio starts the handler,
the handler looks the call up by that tag, and so learns which connection it came from.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shardforge.server.grpc.connection import Stream


class Unhandled:
    """The calls that wait for a handler. grpcio starts one at a time, in order, so under load this is a queue."""

    def __init__(self) -> None:
        self._numbers = count()
        self._streams: dict[str, tuple[int, Stream]] = {}
        """Keyed by tag, each with its arrival number."""
        self._first_calls: dict[Stream, int] = {}
        """The arrival number of each waiting call that is the first on its connection."""

    def __len__(self) -> int:
        return len(self._streams)

    def __contains__(self, stream: Stream) -> bool:
        return stream.tag in self._streams

    def add(self, stream: Stream, *, is_first: bool) -> None:
        """Register a new call."""
        number = next(self._numbers)
        self._streams[stream.tag] = number, stream
        if is_first:
            self._first_calls[stream] = number

    def take(self, tag: str) -> Stream | None:
        """Remove and return the call with this tag, for its handler.

        The calls behind it move up in the queue. If such a call is the first of its connection, the connection's login
        timeout (see `lobby`) restarts, because the wait is not the client's fault.
        """
        if tag not in self._streams:
            return None
        number, stream = self._streams[tag]
        for first, arrival in self._first_calls.items():
            if arrival >= number:
                first.connection.ticket.renew()
        self.discard(stream)
        return stream

    def discard(self, stream: Stream) -> None:
        """Remove a call that no longer needs a handler."""
        self._streams.pop(stream.tag, None)
        self._first_calls.pop(stream, None)
