"""Rejects client commits while the cluster is read-only. Each client commit passes this gate in its own process.

Invariant: once `drained` has returned, and for as long as the gate stays shut, no commit that is subject to the gate
gets a timestamp. The node's internal transactions bypass the gate.
"""

from __future__ import annotations

from typing import Protocol

from shardforge.errors import TransactionError
from shardforge.ids import TxnId
from shardforge.scheduler.waiting import Signal


class Waiting(Protocol):
    """A commit that may still be waiting for a row lock."""

    def withdraw(self) -> None:
        """Have the leader decline the commit, unless it has already locked its row."""
        ...


class WriteGate:
    """Admits or rejects commits, and tracks those in progress."""

    def __init__(self) -> None:
        self.is_shut = False
        self.hint = ""
        """The error hint that explains to clients why the gate is shut."""
        self._under_way: dict[TxnId, Waiting | None] = {}
        self._changed = Signal()

    def shut(self, hint: str) -> None:
        """Reject all commits that start from now on."""
        self.is_shut, self.hint = True, hint

    def open(self) -> None:
        """Admit commits again."""
        self.is_shut, self.hint = False, ""
        self._changed.send()

    def try_enter(self, txn: TxnId, waiting: Waiting | None = None) -> bool:
        """Admit a commit unless the gate is shut. It counts as in progress until `leave`."""
        if self.is_shut:
            return False
        self._under_way[txn] = waiting
        return True

    def leave(self, txn: TxnId) -> None:
        """Record that a commit's outcome is known, or that its client will never be sent a success."""
        self._under_way.pop(txn, None)
        if self.is_shut:
            self._changed.send()

    def refusal(self, command: str) -> TransactionError:
        """Return the error for a command that is rejected because the gate is shut."""
        return TransactionError(f"cannot execute {command} in a read-only transaction", "25006", hint=self.hint)

    async def drained(self) -> None:
        """Wait until no commit is in progress, or until the gate is open."""
        if self.is_shut:
            for waiting in list(self._under_way.values()):
                if waiting is not None:  # it may be waiting for a row that an idle transaction holds
                    waiting.withdraw()
        while self.is_shut and self._under_way:
            await self._changed.wait()
