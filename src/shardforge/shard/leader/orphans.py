"""Cleans up what crashed processes and lost messages leave in a shard.

That includes locks, pending commits, intents, commit records and *receipts*, the stored results of single-row
transactions (*lone changes*). On a timer, the leader asks the processes of long-lived lock holders whether those
transactions are still running. If other transactions are waiting, the request counts as a *lock reclaim*: a process
that does not respond loses its locks. Intents without a lock holder are resolved according to their commit record, and
aborted if there is no record (rule R5).

Each *tenure* (period of leadership) of a shard has its own `Orphans`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from itertools import groupby
from typing import Any, Final

from shardforge.errors import NetworkError
from shardforge.ids import INFINITY, Bounds, TxnId, incarnation_of
from shardforge.rpc.calls import Calls
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.calls.commits import ForgetRecords, ListPending, Settle
from shardforge.shard.calls.verdicts import ABORTED, verdict_of
from shardforge.shard.client.client import ShardClient
from shardforge.shard.leader.endings import finish_slowly, forget_records
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.reclaim import LIVING, count_missed
from shardforge.shard.locks.pending import PendingCommit, Phase
from shardforge.shard.state.command import WINDOW_RECORD, Collect, Outcome
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START
from shardforge.storage import mvcc
from shardforge.storage.engine import Sparse

TICK_SECONDS: Final = 0.25
OLD_TICKS: Final = 2
"""The age in ticks at which the leader checks that a lock holder is still alive, if the shard has waiters."""
UNCONTENDED_TICKS: Final = 12
"""The interval in ticks between such checks if there are no waiters."""
RECEIPTS_SECONDS: Final = 2.0
"""If a sender has not confirmed a lone change within this time, the leader asks whether it got the answer."""
STRAYS_SECONDS: Final = 5.0
TRACKED_TXNS_MAX: Final = 100_000
"""A leader that tracks more transactions than this to reject late calls starts a new tenure, which clears them."""


class Orphans:
    """One tenure's cleanup jobs. At most one instance of each job runs, and a later tick retries a failed job."""

    def __init__(self, leader: Leader, client: ShardClient, calls: Calls) -> None:
        self._leader = leader
        self._client = client
        self._calls = calls
        self._jobs: dict[tuple[str, int], asyncio.Task[None]] = {}

    def _begin(self, kind: str, number: int, job: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if (kind, number) not in self._jobs:
            task = self._jobs[kind, number] = self._leader.tasks.spawn(job())
            task.add_done_callback(lambda _: self._jobs.pop((kind, number)))

    @property
    def is_idle(self) -> bool:
        """Whether no cleanup can become due before the next call, log entry or roster change."""
        leader = self._leader
        return leader.open and not (self._jobs or leader.holders or leader.pending.commits)

    def tick(self) -> None:
        """Start the cleanup jobs that are due."""
        leader = self._leader
        if not leader.open:
            return
        contended, leader.contended = leader.contended or leader.locks.waiting > 0, False
        old: dict[int, list[TxnId]] = {}
        urgent: set[int] = set()
        for txn, holder in leader.holders.items():
            holder.ticks += 1
            incarnation, commit = incarnation_of(txn), leader.pending.commits.get(txn)
            if holder.ticks >= OLD_TICKS and (contended or (commit is not None and commit.is_awaited)):
                urgent.add(incarnation)
            elif holder.ticks % UNCONTENDED_TICKS and incarnation in leader.oracle.members:
                continue
            old.setdefault(incarnation, []).append(txn)
        for incarnation, txns in old.items():
            kind = "reclaim" if incarnation in urgent else "question"
            self._begin(kind, incarnation, partial(self._ask, incarnation, txns, urgent=incarnation in urgent))
        self._settle_intents()
        leader.lone.stop_dead_waiters()
        if leader.receipts:
            self._begin("receipts", 0, self._sweep_receipts)
        if leader.has_strays:
            self._begin("records", 0, self._forget_strays)
        if max(len(leader.repeated), len(leader.ended)) > TRACKED_TXNS_MAX:
            leader.renew()

    async def _living(self, incarnation: int, txns: list[TxnId]) -> set[TxnId]:
        node = self._leader.oracle.members.get(incarnation)
        living = [] if node is None else await self._calls.to(node, LIVING, txns)
        return set(living)

    async def _ask(self, incarnation: int, txns: list[TxnId], *, urgent: bool) -> None:
        leader = self._leader
        try:
            living = await self._living(incarnation, txns)
        except NetworkError:
            if not urgent or not any(txn in leader.holders for txn in txns):
                raise
            lock_epoch = await leader.oracle.next()
            await count_missed(leader, [incarnation], lock_epoch)
            leader.lock_epoch = max(leader.lock_epoch, lock_epoch)
            txns, living = [txn for txn in leader.holders if incarnation_of(txn) == incarnation], set()
        gone = [txn for txn in txns if txn not in living and txn in leader.holders]
        leader.ended.update(gone)
        for txn in gone:
            await self._drop(txn)
        self._settle_intents()

    async def _drop(self, txn: TxnId) -> None:
        leader = self._leader
        await leader.oracle.reach(INFINITY)  # a commit at a reserved timestamp keeps its locks until then
        await leader.idle(txn)
        commit = leader.pending.commits.get(txn)
        if commit is None or commit.phase is Phase.PREWRITTEN:
            await finish_slowly(leader, txn, ABORTED, ahead=False)
        # The transaction may have committed. Its intents keep blocking writers until they are resolved.
        elif (holder := leader.dismiss(txn)) is not None:
            leader.release(holder)

    def _settle_intents(self) -> None:
        for txn, commit in self._leader.pending.commits.items():
            if commit.phase is Phase.PREPARED and txn not in self._leader.holders:
                self._begin("intents", txn, partial(self._settle, commit))

    async def _settle(self, commit: PendingCommit) -> None:
        leader = self._leader
        decided = await self._client.ask_at(commit.anchor, Settle(commit.txn, commit.anchor))
        assert decided.timestamp is not None, "Settle leaves a record"
        leader.ended.add(commit.txn)
        leader.counters.orphans_resolved += 1
        await finish_slowly(leader, commit.txn, verdict_of(decided.timestamp), ahead=True)

    async def _sweep_receipts(self) -> None:
        leader, receipts = self._leader, self._leader.receipts
        before = list(receipts.answers)
        await leader.clock.sleep(RECEIPTS_SECONDS)
        for incarnation, txns in groupby(sorted(receipts.answers.keys() & before), incarnation_of):
            self._begin("answers", incarnation, partial(self._confirm, incarnation, list(txns)))
        if spent := receipts.take_spent():
            leader.defer(
                Collect(spent), lambda outcome: receipts.spent.extend(() if outcome is Outcome.APPLIED else spent)
            )

    async def _confirm(self, incarnation: int, txns: list[TxnId]) -> None:
        for txn in sorted(set(txns) - await self._living(incarnation, txns)):
            self._leader.receipts.confirm(txn)

    async def _forget_strays(self) -> None:
        leader = self._leader
        await leader.clock.sleep(STRAYS_SECONDS)
        leader.has_strays, swept = False, False
        try:
            swept = await self.sweep_records()
        finally:
            leader.has_strays |= not swept

    async def sweep_records(self) -> bool:
        """Remove the commit records of transactions that have ended in all shards.

        Return True if every remaining record will be removed by its own process.
        """
        leader, span = self._leader, self._leader.descriptor.span
        found: list[mvcc.Record] = await run_preemptible(
            list, mvcc.records(Sparse(leader.engine), span.start, span.end)
        )
        anchors = {TxnId(record.txn_id): record.anchor for record in found if record.txn_id != WINDOW_RECORD}
        if not anchors:
            return True
        await leader.oracle.refresh()
        running: set[TxnId] = set()
        for incarnation, txns in groupby(sorted(anchors), incarnation_of):
            running |= await self._living(incarnation, list(txns))
        needed = running | await pending_in(self._client, [(KEY_SPACE_START, KEY_SPACE_END)])
        forget_records(leader, ForgetRecords([record for record in anchors.items() if record[0] not in needed]))
        return not any(
            leader.expects_late_calls(txn) or incarnation_of(txn) not in leader.oracle.members
            for txn in needed & anchors.keys()
        )


async def pending_in(client: ShardClient, spans: Iterable[Bounds]) -> set[TxnId]:
    """Return the transactions with pending commits or intents in the spans' shards. Their records must be kept."""
    return {txn for _, pending in await client.ask_over(spans, ListPending()) for txn in pending.txns}
