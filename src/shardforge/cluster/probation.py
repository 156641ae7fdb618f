"""The time for which a link or a node has to work before it is trusted again. PURE: it counts rounds of probes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PROBATION_ROUNDS: Final = 16
"""The first probation. Each relapse doubles it."""
PROBATION_ROUNDS_MAX: Final = 128
FORGIVEN_ROUNDS: Final = 256
"""After this many good rounds, the next failure counts as the first."""


@dataclass(slots=True)
class Probation:
    """The record of one link or node."""

    worked: int = 0
    """The good rounds since the last failure."""
    rounds: int = 0
    """How many it needs; 0 if it had no failure lately."""

    @property
    def lasts(self) -> bool:
        """Whether it is not trusted yet."""
        return self.worked < self.rounds

    def begin(self) -> None:
        """It has failed anew."""
        self.rounds = min(2 * self.rounds, PROBATION_ROUNDS_MAX) or PROBATION_ROUNDS
        self.worked = 0

    def note_bad_round(self) -> None:
        """It still fails, so its time begins again."""
        self.worked = 0

    def note_good_round(self) -> None:
        """It has worked for another round."""
        self.worked += 1
        if self.worked >= FORGIVEN_ROUNDS:
            self.rounds = 0
