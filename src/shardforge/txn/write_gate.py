"""The gate that each commit of a client passes in its process. It is shut while the cluster is read only.

Invariant: once `drained` has returned, and for as long as the gate stays shut, no commit that passes this gate gets a
timestamp. The node's own transactions pass no gate.
"""

from __future__ import annotations

from typing import Protocol

from shardforge.errors import TransactionError
from shardforge.ids import TxnId
from shardforge.scheduler.waiting import Signal


class Waiting(Protocol):
    """A commit that may still wait for a row lock."""

    def withdraw(self) -> None:
        """Have it declined unless it has its row."""
        ...


class WriteGate:
    """Lets commits pass or refuses them, and knows those that are under way."""

    def __init__(self) -> None:
        self.is_shut = False
        self.hint = ""
        """What a client is told about the reason."""
        self._under_way: dict[TxnId, Waiting | None] = {}
        self._changed = Signal()

    def shut(self, hint: str) -> None:
        """Refuse all commits that begin from now on."""
        self.is_shut, self.hint = True, hint

    def open(self) -> None:
        """Let commits pass again."""
        self.is_shut, self.hint = False, ""
        self._changed.send()

    def try_enter(self, txn: TxnId, waiting: Waiting | None = None) -> bool:
        """Let a commit pass, unless the gate is shut. It is under way until `leave`."""
        if self.is_shut:
            return False
        self._under_way[txn] = waiting
        return True

    def leave(self, txn: TxnId) -> None:
        """Note that a commit has its outcome, or that its client will never be told of a success."""
        self._under_way.pop(txn, None)
        if self.is_shut:
            self._changed.send()

    def refusal(self, command: str) -> TransactionError:
        """Return the error for a command that finds the gate shut."""
        return TransactionError(f"cannot execute {command} in a read-only transaction", "25006", hint=self.hint)

    async def drained(self) -> None:
        """Return when no commit is under way, or the gate is open."""
        if self.is_shut:
            for waiting in list(self._under_way.values()):
                if waiting is not None:  # an idle transaction may hold its row for ever
                    waiting.withdraw()
        while self.is_shut and self._under_way:
            await self._changed.wait()
