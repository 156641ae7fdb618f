"""A lone change in its client's process: one call, and after a lost answer the question for its receipt (rule R5)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from shardforge.errors import DatabaseError
from shardforge.shard.calls.lone_changes import DECLINED, ChangeAnswer, ChangeMade, ChangeRow, FindReceipt
from shardforge.shard.calls.replies import Awaited, Reply
from shardforge.shard.client.client import Shard
from shardforge.txn.commit import ask_until_answered, unknown_outcome

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

_REFUSALS: Final = ("55P03", "40P01")
"""The errors with which a leader ends a change's wait for a lock. The change is declined for good."""


class LoneChange:
    """One change on its way. Once it has its row, it goes on whatever becomes of its session, like a COMMIT."""

    def __init__(self, coordinator: Coordinator, shard: Shard, key: bytes, reply: Reply[ChangeAnswer]) -> None:
        """`shard` is what `Coordinator.lone_shard` has just given. `reply` may get 40003, or one of `_REFUSALS`."""
        self.undecided = False
        """Whether it may yet be committed, so that its table locks have to stay (rule R7)."""
        self.on_end: Callable[[bool], None] | None = None
        """It is told whether the change was committed, when that is known."""
        self.txn = coordinator.next_id()
        self._coordinator = coordinator
        self._shard = shard
        self._key = key
        self._reply: Reply[ChangeAnswer] | None = reply
        self._awaited: Awaited | None = None

    def send(self, change: Any, began_us: int | None = None, timeout_ms: int = 0) -> None:
        """Make a `ChangeRow` call. Only a leader in this process takes a `change` that is not made of plain values."""
        if not self._coordinator.write_gate.try_enter(self.txn, self):
            self._tell(DECLINED)
            return
        shard, self.undecided = self._shard, True
        confirmed, shard.answered = shard.answered, []
        self._coordinator.lone[self.txn] = shard.node
        call = ChangeRow(self.txn, self._key, change, confirmed, began_us, timeout_ms)
        self._awaited = shard.call(call, self._answered)

    def withdraw(self) -> None:
        """Have the leader decline the change if that still waits for a lock. The outcome comes in either case."""
        awaited, self._awaited = self._awaited, None
        if awaited is not None:
            awaited.give_up()
            self._begin_inquiry()

    def _answered(self, answer: ChangeAnswer | DatabaseError) -> None:
        self._awaited = None
        if not isinstance(answer, DatabaseError):
            self._shard.answered.append(self.txn)
            self._decided(answer)
        elif answer.sqlstate in _REFUSALS:
            self._shard.answered.append(self.txn)
            self._decided(DECLINED, answer)
        else:
            self._begin_inquiry()
            if not self._shard.retired and answer.sqlstate == "57P03":  # the client has waited long enough
                self._tell(unknown_outcome())

    def _begin_inquiry(self) -> None:
        self._coordinator.tasks.spawn(self._inquire()).add_done_callback(self.break_off)

    async def _inquire(self) -> None:
        self._decided(await ask_until_answered(self._coordinator.client, self._key, FindReceipt(self.txn), self._tell))

    def break_off(self, _cause: object) -> None:
        """No step follows, so a client without an answer gets 40003."""
        self._coordinator.lone.pop(self.txn, None)
        self._coordinator.write_gate.leave(self.txn)
        self._tell(unknown_outcome())

    def _decided(self, answer: ChangeAnswer, refusal: DatabaseError | None = None) -> None:
        coordinator = self._coordinator
        coordinator.write_gate.leave(self.txn)
        if self.txn not in coordinator.lone:  # the incarnation has ended, so leaders take its changes for confirmed
            self._tell(unknown_outcome())
            return
        del coordinator.lone[self.txn]
        timestamp: int = answer.timestamp if isinstance(answer, ChangeMade) else 0
        coordinator.oracle.hear(timestamp)
        self.undecided = False
        if self.on_end is not None:
            self.on_end(timestamp > 0)
        self._tell(answer if refusal is None else refusal)

    def _tell(self, outcome: ChangeAnswer | DatabaseError) -> None:
        reply, self._reply = self._reply, None
        if reply is not None:
            reply(outcome)
