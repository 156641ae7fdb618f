"""Sends a *lone change*: a single-row autocommit statement that the shard's leader executes and commits in one call.

This saves the separate round trips for locking the row and for committing. The leader can *decline* the change, which
then has no effect.

The leader stores the result as a *receipt*. If the response is lost, the sender recovers the outcome by asking for that
receipt (rule R5). Each call also confirms the responses received so far, so that the leader can discard their receipts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from shardforge.errors import DatabaseError
from shardforge.shard.calls.lone_changes import DECLINED, ChangeAnswer, ChangeMade, ChangeRow, FindReceipt
from shardforge.shard.calls.replies import Awaited, Reply
from shardforge.shard.client.client import Shard
from shardforge.txn.commit import unknown_outcome, until_answered

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

_LOCK_WAIT_ERRORS: Final = ("55P03", "40P01")
"""The errors with which a leader ends a change's lock wait. The change is then permanently declined."""


class LoneChange:
    """One lone change in flight. Once it has locked its row, it completes even if its session ends, like a COMMIT."""

    def __init__(self, coordinator: Coordinator, shard: Shard, key: bytes, reply: Reply[ChangeAnswer]) -> None:
        """Prepare the change. `shard` must have just been returned by `Coordinator.lone_shard`.

        `reply` receives the leader's answer, error 40003, or one of the errors in `_LOCK_WAIT_ERRORS`.
        """
        self.undecided = False
        """Whether the change may still commit, in which case its table locks must be held (rule R7)."""
        self.on_end: Callable[[bool], None] | None = None
        """Called with whether the change committed, once that is known."""
        self.txn = coordinator.next_id()
        self._coordinator = coordinator
        self._shard = shard
        self._key = key
        self._reply: Reply[ChangeAnswer] | None = reply
        self._awaited: Awaited | None = None

    def send(self, change: Any, began_us: int | None = None, timeout_ms: int = 0) -> None:
        """Send the `ChangeRow` call. Unless the leader is in this process, `change` must be serializable."""
        if not self._coordinator.write_gate.try_enter(self.txn, self):
            self._tell(DECLINED)
            return
        shard, self.undecided = self._shard, True
        confirmed, shard.answered = shard.answered, []
        self._coordinator.lone[self.txn] = shard.node
        call = ChangeRow(self.txn, self._key, change, confirmed, began_us, timeout_ms)
        self._awaited = shard.call(call, self._answered)

    def withdraw(self) -> None:
        """Make the leader decline the change if it is still waiting for a lock. The outcome is reported either way."""
        awaited, self._awaited = self._awaited, None
        if awaited is not None:
            awaited.give_up()
            self._begin_inquiry()

    def _answered(self, response: ChangeAnswer | DatabaseError) -> None:
        self._awaited = None
        if not isinstance(response, DatabaseError):
            self._shard.answered.append(self.txn)
            self._decided(response)
        elif response.sqlstate in _LOCK_WAIT_ERRORS:
            self._shard.answered.append(self.txn)
            self._decided(DECLINED, response)
        else:
            self._begin_inquiry()
            if not self._shard.retired and response.sqlstate == "57P03":  # do not keep the client waiting any longer
                self._tell(unknown_outcome())

    def _begin_inquiry(self) -> None:
        self._coordinator.tasks.spawn(self._inquire()).add_done_callback(self.break_off)

    async def _inquire(self) -> None:
        ask = partial(self._coordinator.client.ask_at, self._key, FindReceipt(self.txn))
        self._decided(await until_answered(ask, self._tell))

    def break_off(self, _cause: object) -> None:
        """Stop tracking the change. If the client has no reply yet, it gets 40003."""
        self._coordinator.lone.pop(self.txn, None)
        self._coordinator.write_gate.leave(self.txn)
        self._tell(unknown_outcome())

    def _decided(self, response: ChangeAnswer, refusal: DatabaseError | None = None) -> None:
        coordinator = self._coordinator
        coordinator.write_gate.leave(self.txn)
        if self.txn not in coordinator.lone:  # this process has left the cluster, so the receipt may be gone
            self._tell(unknown_outcome())
            return
        del coordinator.lone[self.txn]
        timestamp: int = response.timestamp if isinstance(response, ChangeMade) else 0
        coordinator.oracle.hear(timestamp)
        self.undecided = False
        if self.on_end is not None:
            self.on_end(timestamp > 0)
        self._tell(response if refusal is None else refusal)

    def _tell(self, outcome: ChangeAnswer | DatabaseError) -> None:
        reply, self._reply = self._reply, None
        if reply is not None:
            reply(outcome)
