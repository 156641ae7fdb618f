"""Computes the *gap*: the minimum delay between two rounds of group commit (*turns*) in a process.

The gap grows while the CPU core is saturated, so that more commits share each log entry, and shrinks when the core has
spare time. It also shrinks when waiting gains nothing. For example, a long query may saturate the core while there is
only one writer, whose commits cannot share an entry. Waiting counts as useful only if a *late* command, one that
arrives in the gap's second half, has joined other commands.

`turns` recomputes the gap at most once per `TICK_NS`.

PURE.
"""

from __future__ import annotations

from typing import Final

TICK_NS: Final = 10_000_000
STEP_NS: Final = 1_000_000
GAP_NS_MAX: Final = 12_000_000
FULL_SHARE: Final = 0.85
FREE_SHARE: Final = 0.75
VAIN_WAITS_MAX: Final = 4
UNPACED_NS: Final = 100_000_000
"""How long the gap is disabled after `VAIN_WAITS_MAX` consecutive gaps collected the same number of commands.

Each of those turns already included all writers, so the gap gained nothing.
"""
FEW: Final = 4
"""A shard has few commits if the largest entry of the turn is this many times larger than its own."""


def is_late(gap_ns: int, since_turn_ns: int) -> bool:
    """Return whether a much shorter gap would have missed a command that arrived `since_turn_ns` after a turn."""
    return since_turn_ns * 2 >= gap_ns


def next_gap_ns(gap_ns: int, passed_ns: int, busy_share: float, *, late_company: bool) -> int:
    """Return the gap after `passed_ns`. `late_company` is true if a late command joined others in that time."""
    if busy_share < FREE_SHARE or not late_company:
        return max(0, gap_ns - passed_ns // TICK_NS * STEP_NS)
    return min(GAP_NS_MAX, gap_ns + STEP_NS) if busy_share > FULL_SHARE else gap_ns


def skips_turn(gap_ns: int, waited_ns: int, size: int, largest: int) -> bool:
    """Whether a shard skips a turn: it has few commits compared with the busiest, and can afford to wait."""
    return size * FEW < largest and waited_ns + gap_ns + STEP_NS <= GAP_NS_MAX
