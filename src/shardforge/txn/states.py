"""The life of a transaction in its client's process. PURE.

OPEN --> COMMITTING --> PREWRITING --> FINISHING --> COMMITTED
  |           |                          ^   |
  |           +--------------------------+   v
  +--------------------------------------> ENDED
"""

from __future__ import annotations

import enum


class TxnState(enum.Enum):
    """How far a transaction has come."""

    OPEN = enum.auto()
    """Its statements read, lock and write."""
    COMMITTING = enum.auto()
    """COMMIT has begun, and may still stream writes. No leader has a pending commit of it."""
    PREWRITING = enum.auto()
    """Leaders may have pending commits of it, and the anchor's leader may have decided."""
    FINISHING = enum.auto()
    """Its process has let go of it, and the leaders end it. It stays so if the process never learns the outcome."""
    COMMITTED = enum.auto()
    ENDED = enum.auto()
    """It has changed nothing: it was rolled back, was refused, or had no writes."""


def may_follow(old: TxnState, new: TxnState) -> bool:
    """Whether the drawing has this arrow."""
    if old is TxnState.OPEN:
        return new is TxnState.ENDED or new is TxnState.COMMITTING
    if old is TxnState.COMMITTING:
        return new is TxnState.PREWRITING or new is TxnState.FINISHING
    if old is TxnState.PREWRITING:
        return new is TxnState.FINISHING
    return old is TxnState.FINISHING and (new is TxnState.COMMITTED or new is TxnState.ENDED)
