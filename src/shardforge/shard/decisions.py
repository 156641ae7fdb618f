"""Remembers the numbered commits that the replicas of this node have applied lately.

A client's node numbers the commits that it asks another one for. If that one is lost before it answers, the next leader
tells what became of the commit: it has applied all that can ever be applied of the one before.
Invariant: "no" is said only where an entry with the commit would have been seen here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from shardforge.ports import Clock

KEPT: Final = 50_000
"""This many commits are remembered."""


class Decisions:
    """One node's."""

    __slots__ = ("_blocks", "_clock", "_known", "_since_ns")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._known: set[int] = set()
        self._blocks: deque[tuple[int, Sequence[int]]] = deque()
        """The commit numbers of each entry, with the time at which it was applied."""
        self._since_ns = clock.monotonic_ns()
        """All commits that were asked for later, and are applied here, are known."""

    def note(self, numbers: Sequence[int]) -> None:
        """Commits are applied."""
        self._blocks.append((self._clock.monotonic_ns(), numbers))
        self._known.update(numbers)
        while len(self._known) > KEPT:
            applied_ns, old = self._blocks.popleft()
            self._known.difference_update(old)
            self._since_ns = max(self._since_ns, applied_ns)

    def interrupt(self) -> None:
        """A replica has got a state by other means than entries: it may hold commits that were not seen here."""
        self._since_ns = self._clock.monotonic_ns()

    def known(self, number: int) -> bool:
        """Whether a commit is applied, as far as is remembered."""
        return number in self._known

    def complete_ns(self) -> int:
        """The time for which every commit that was applied here has been known."""
        return self._clock.monotonic_ns() - self._since_ns
