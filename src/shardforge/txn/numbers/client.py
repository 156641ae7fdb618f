"""Requests the numbers of this process's transactions, and of row versions, from the controller.

A *number* is a PostgreSQL-style transaction id, which is assigned only on demand. The *history* maps commit timestamps
to numbers, and a *cut* gives one number to all unnumbered versions up to a timestamp (`counter`).
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from shardforge import limits
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import Timestamp, TxnId
from shardforge.ports import Clock
from shardforge.rpc.calls import Calls, Method
from shardforge.rpc.processes import CONTROLLER_BACKOFF
from shardforge.rpc.retry import is_unanswered, retry
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.numbers.calls import ASSIGN, ENTRIES, HAS_TIMED, RUNNING
from shardforge.txn.numbers.counter import COUNTER_KEY, Entry, counter_of, timed_number
from shardforge.txn.states import TxnState

TIMESTAMPS_A_CALL: Final = limits.declare(__name__, "TIMESTAMPS_A_CALL", 256, small=2)
CACHED_MAX: Final = limits.declare(__name__, "CACHED_MAX", 20_000, small=3)
CACHED_NS: Final = 10 * 1_000_000_000
"""Lifetime of the cache. Entries change when the history is thinned, and all processes should soon agree again."""


class NumberClient:
    """One store's client of the number service. Its requests raise 57P03 if there is no controller."""

    def __init__(self, coordinator: Coordinator, calls: Calls, clock: Clock) -> None:
        self._coordinator = coordinator
        self._calls = calls
        self._clock = clock
        self._numbered: dict[TxnId, Transaction] = {}
        """The transactions that have requested a number. Finished ones are removed when the controller next asks."""
        self._cached: dict[Timestamp, Entry] = {}
        self._cached_until_ns = 0
        if coordinator.stale is None:
            coordinator.membership.calls.answer(RUNNING, self._running)
            coordinator.membership.calls.answer(HAS_TIMED, self._has_timed)

    async def _running(self, _sender: int, _nothing: None) -> list[TxnId]:
        self._numbered = {
            txn: one for txn, one in self._numbered.items() if not one.committed and one.state is not TxnState.ENDED
        }
        return list(self._numbered)

    async def _has_timed(self, _sender: int, _nothing: None) -> bool:
        return False

    async def ask[A, R](self, method: Method[A, R], question: A) -> R:
        """Call the controller, with retries. A store for stale reads tries only once."""
        attempt = partial(self._calls.to_controller, method, question)
        try:
            return await retry(attempt, CONTROLLER_BACKOFF, self._clock, when=self._should_retry)
        except NetworkError as error:
            raise ConsensusError("the controller does not answer", hint="Try again in a moment.") from error

    def _should_retry(self, error: DatabaseError) -> bool:
        if self._coordinator.stale is not None or not is_unanswered(error):
            return False
        self._coordinator.membership.check_in_touch()
        return True

    async def assign(self, transaction: Transaction) -> None:
        """Assign a transaction its number.

        It is registered first, so that the controller never assumes it has ended.
        """
        coordinator = self._coordinator
        if coordinator.stale is not None:
            transaction.number = await self.next_seen()
            return
        self._numbered[transaction.id] = transaction
        transaction.number = await self.ask(ASSIGN, transaction.id)
        transaction.is_counted = True

    async def next_seen(self) -> int:
        """Return the next number that this store knows of without asking the controller. No current row has it."""
        counter = counter_of(await self._coordinator.read_latest(COUNTER_KEY))
        return timed_number(self._clock.wall_us()) + 1 if counter is None else counter.next

    async def last_cut(self) -> Timestamp:
        """Return the timestamp up to which versions already have numbers, so that looking them up needs no commit."""
        counter = counter_of(await self._coordinator.read_latest(COUNTER_KEY))
        return Timestamp(0) if counter is None or counter.cut < counter.floor else counter.cut

    async def entries(self, timestamps: Collection[Timestamp], *, keeps: bool) -> dict[Timestamp, Entry]:
        """Return the history entry that numbers the versions at each timestamp.

        With `keeps`, use and fill the cache.
        """
        now_ns = self._clock.monotonic_ns()
        if now_ns > self._cached_until_ns or len(self._cached) > CACHED_MAX:
            self._cached, self._cached_until_ns = {}, now_ns + CACHED_NS
        known = self._cached if keeps else {}
        missing = sorted({timestamp for timestamp in timestamps if timestamp not in known})
        for first in range(0, len(missing), TIMESTAMPS_A_CALL):
            batch = missing[first : first + TIMESTAMPS_A_CALL]
            entries = await self.ask(ENTRIES, batch)
            known.update(zip(batch, entries, strict=True))
        return known
