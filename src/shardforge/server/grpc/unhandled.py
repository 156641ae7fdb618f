"""The calls that are on their way from a connection to a handler."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shardforge.server.grpc.connection import Stream


class Unhandled:
    """grpcio starts one handler at a time, in the order of arrival, so under a flood this is a queue."""

    def __init__(self) -> None:
        self._numbers = count()
        self._streams: dict[str, tuple[int, Stream]] = {}
        """By their tags, with the number of their arrival."""
        self._firsts: dict[Stream, int] = {}
        """Those that are the first call of their connection."""

    def __len__(self) -> int:
        return len(self._streams)

    def __contains__(self, stream: Stream) -> bool:
        return stream.tag in self._streams

    def add(self, stream: Stream, *, is_first: bool) -> None:
        """A call has begun."""
        number = next(self._numbers)
        self._streams[stream.tag] = number, stream
        if is_first:
            self._firsts[stream] = number

    def take(self, tag: str) -> Stream | None:
        """The call of a handler. A first call behind it has moved up, which the lobby counts as progress."""
        if tag not in self._streams:
            return None
        number, stream = self._streams[tag]
        for first, later in self._firsts.items():
            if later >= number:
                first.connection.ticket.renew()
        self.discard(stream)
        return stream

    def discard(self, stream: Stream) -> None:
        """A call needs no handler any more."""
        self._streams.pop(stream.tag, None)
        self._firsts.pop(stream, None)
