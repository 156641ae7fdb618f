"""Defines the states of a transaction in its client's process, and the allowed transitions. PURE.

OPEN --> COMMITTING --> PREWRITING --> FINISHING --> COMMITTED
  |           |                          ^   |
  |           +--------------------------+   v
  +--------------------------------------> ENDED
"""

from __future__ import annotations

import enum


class TxnState(enum.Enum):
    """The state of a transaction, as its own process knows it."""

    OPEN = enum.auto()
    """Statements can read, lock and write."""
    COMMITTING = enum.auto()
    """COMMIT has started and may still be sending buffered writes. No leader has been asked to prewrite or commit."""
    PREWRITING = enum.auto()
    """Leaders may have prewritten the transaction, and the leader that stores its commit record may have decided it."""
    FINISHING = enum.auto()
    """This process has forgotten the transaction, and the leaders finish it.

    The transaction stays in this state if this process never learns the outcome.
    """
    COMMITTED = enum.auto()
    ENDED = enum.auto()
    """The transaction changed nothing, because it was rolled back, was rejected, or had no writes."""


def may_follow(old: TxnState, new: TxnState) -> bool:
    """Whether the state diagram allows this transition."""
    if old is TxnState.OPEN:
        return new is TxnState.ENDED or new is TxnState.COMMITTING
    if old is TxnState.COMMITTING:
        return new is TxnState.PREWRITING or new is TxnState.FINISHING
    if old is TxnState.PREWRITING:
        return new is TxnState.FINISHING
    return old is TxnState.FINISHING and (new is TxnState.COMMITTED or new is TxnState.ENDED)
