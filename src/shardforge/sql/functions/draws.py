"""Records a transaction's sequence values, random values and clock readings, so that its replay gets the same.

A client that was told `id = 17` notices a replay that inserts 49. The lost transaction never commits, and nobody else
gets its values, so the replay may have them.
Invariant: a value is given again at most once in a replay, and is not recorded a second time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, TypeAlias

UUIDS: Final = 0
"""The source of random UUIDs. The source of a sequence's values is the id of its storage."""
DRAWS_MAX: Final = 1000
"""Later values of a transaction are not recorded: its replay draws new ones."""

Draw: TypeAlias = tuple[int, int | bytes]
"""A source and a value."""


class Draws:
    """The recorded values of one session."""

    __slots__ = ("_again", "began_us", "recorded", "recording")

    def __init__(self) -> None:
        self.recording = False
        """Whether the session's transactions can be replayed."""
        self.recorded: list[Draw] = []
        self.began_us = 0
        """The start time of the transaction that is being replayed; 0 when there is none."""
        self._again: dict[int, deque[int | bytes]] = {}

    def record(self, source: int, value: int | bytes) -> None:
        """A new value has been drawn."""
        if self.recording and len(self.recorded) < DRAWS_MAX:
            self.recorded.append((source, value))

    def again(self, source: int) -> int | bytes | None:
        """The next value that the lost transaction had from a source; None: a new one has to be drawn."""
        values = self._again.get(source) if self._again else None
        return values.popleft() if values else None

    def replay(self, draws: Sequence[Draw], began_us: int) -> None:
        """Let the next transaction have what a lost one had."""
        self.began_us = began_us
        for source, value in draws:
            self._again.setdefault(source, deque()).append(value)

    def forget(self, source: int) -> None:
        """A sequence has been set: it may give the same values by itself."""
        self._again.pop(source, None)

    def end_replay(self) -> None:
        """The transaction has ended."""
        self.began_us = 0
        self._again.clear()
