"""The gap between the turns of a process. It grows while the core is full, so that fewer entries hold more commits.

A gap is of no use where all writers wait long before its end, as a lone writer beside a long query does. So it also
shrinks unless commands find company in its second half.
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
"""After `VAIN_WAITS_MAX` gaps in a row have gathered the same number of commands, there is no gap for this long.

Each turn then had all writers, so the gap gained nothing.
"""
FEW: Final = 4
"""A shard has few commits if the largest entry of its turn is larger than its own by this factor."""


def is_late(gap_ns: int, since_turn_ns: int) -> bool:
    """Return whether a much shorter gap would have missed a command that came `since_turn_ns` after a turn."""
    return since_turn_ns * 2 >= gap_ns


def next_gap_ns(gap_ns: int, passed_ns: int, busy_share: float, *, late_company: bool) -> int:
    """Return the gap after `passed_ns`. `late_company` says that a late command has joined others in that time."""
    if busy_share < FREE_SHARE or not late_company:
        return max(0, gap_ns - passed_ns // TICK_NS * STEP_NS)
    return min(GAP_NS_MAX, gap_ns + STEP_NS) if busy_share > FULL_SHARE else gap_ns


def skips_turn(gap_ns: int, waited_ns: int, size: int, largest: int) -> bool:
    """Whether a shard waits for the next turn: it has few commits beside the busiest, and that turn comes in time."""
    return size * FEW < largest and waited_ns + gap_ns + STEP_NS <= GAP_NS_MAX
