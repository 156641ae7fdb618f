"""Tracks how long a failed link or node must work before it is trusted again. PURE: it counts probe rounds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PROBATION_ROUNDS: Final = 16
"""The length of the first probation. Each repeated failure doubles it."""
PROBATION_ROUNDS_MAX: Final = 128
RESET_ROUNDS: Final = 256
"""After this many good rounds, the probation length resets."""


@dataclass(slots=True)
class Probation:
    """The probation state of one link or node."""

    worked: int = 0
    """The number of good rounds since the last failure."""
    rounds: int = 0
    """The number of good rounds required, or 0 if there was no recent failure."""

    @property
    def lasts(self) -> bool:
        """Whether the probation is still in effect."""
        return self.worked < self.rounds

    def begin(self) -> None:
        """Start a probation after a new failure."""
        self.rounds = min(2 * self.rounds, PROBATION_ROUNDS_MAX) or PROBATION_ROUNDS
        self.worked = 0

    def note_bad_round(self) -> None:
        """Restart the probation, because the failure persists."""
        self.worked = 0

    def note_good_round(self) -> None:
        """Record a round without a failure."""
        self.worked += 1
        if self.worked >= RESET_ROUNDS:
            self.rounds = 0
