"""The row that a change locks first, told from the statement's parameters alone.

A client often sends one change many times, with other parameters, before it reads an answer. Where each lock is a
message to another node, the rows of all these changes are locked with one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from shardforge.sql.execute.context import ExecContext
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.txn.coordinator import LockStrength, WaitPolicy


class FirstLock:
    """The first row lock of one statement."""

    __slots__ = ("_key", "policy", "strength")

    def __init__(self, strength: LockStrength, policy: WaitPolicy, key: Callable[[Parameters], bytes | None]) -> None:
        self.strength = strength
        self.policy = policy
        self._key = key

    def key(self, context: ExecContext, params: Sequence[Any]) -> bytes | None:
        """The row's key; None where there is no such row. Raises what evaluating the statement's values raises."""
        return self._key(Parameters(context, params))
