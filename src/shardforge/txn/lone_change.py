"""A lone change in its client's process: one call, and after a lost answer the question for its receipt (rule R5)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from shardforge.errors import DatabaseError
from shardforge.shard.client import Shard
from shardforge.shard.leader.messages import DECLINED, ChangeAnswer, ChangeMade, ChangeRow, FindReceipt
from shardforge.shard.replies import Reply
from shardforge.txn.commit import insist, unknown_outcome

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


class LoneChange:
    """One change on its way. Like a COMMIT, it goes on whatever becomes of its session."""

    def __init__(self, coordinator: Coordinator, shard: Shard, key: bytes, reply: Reply[ChangeAnswer]) -> None:
        """`shard` is what `Coordinator.lone_shard` has just given. The only error that `reply` gets is 40003."""
        self.undecided = False
        """Whether it may yet be committed, so that its table locks have to stay (rule R7)."""
        self.on_end: Callable[[bool], None] | None = None
        """It is told whether the change was committed, when that is known."""
        self._txn = coordinator.next_id()
        self._coordinator = coordinator
        self._shard = shard
        self._key = key
        self._reply: Reply[ChangeAnswer] | None = reply

    def send(self, change: Any) -> None:
        """Make the call. Only a leader in this process takes a `change` that is not made of plain values."""
        shard, self.undecided = self._shard, True
        confirmed, shard.answered = shard.answered, []
        self._coordinator.lone.add(self._txn)
        shard.call(ChangeRow(self._txn, self._key, change, confirmed), self._answered)

    def _answered(self, answer: ChangeAnswer | DatabaseError) -> None:
        if isinstance(answer, DatabaseError):
            self._coordinator.tasks.spawn(self._inquire()).add_done_callback(self.break_off)
            if not self._shard.retired and answer.sqlstate == "57P03":  # the client has waited long enough
                self._tell(unknown_outcome())
            return
        self._shard.answered.append(self._txn)
        self._decided(answer)

    async def _inquire(self) -> None:
        self._decided(await insist(self._coordinator.client, self._key, FindReceipt(self._txn), self._tell))

    def break_off(self, _cause: object) -> None:
        """No step follows, so a client without an answer gets 40003."""
        self._coordinator.lone.discard(self._txn)
        self._tell(unknown_outcome())

    def _decided(self, answer: ChangeAnswer) -> None:
        coordinator = self._coordinator
        if self._txn not in coordinator.lone:  # the incarnation has ended, so leaders take its changes for confirmed
            self._tell(unknown_outcome())
            return
        coordinator.lone.remove(self._txn)
        timestamp: int = answer.timestamp if isinstance(answer, ChangeMade) else 0
        coordinator.oracle.hear(timestamp)
        self.undecided = False
        if self.on_end is not None:
            self.on_end(timestamp > 0)
        # "No row" is a read without a timestamp, which counts only while this process cannot be dead.
        self._tell(answer if timestamp or coordinator.serves() else DECLINED)

    def _tell(self, outcome: ChangeAnswer | DatabaseError) -> None:
        reply, self._reply = self._reply, None
        if reply is not None:
            reply(outcome)
