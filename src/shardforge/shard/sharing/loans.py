"""Implements *loans*: the owner's side of sharing a replica with the other processes of its machine.

Those processes open the replica's files read-only, as *mirrors*. While a replica is *lent*, its engine makes its writes
visible to them, and the owner publishes *notes* about the writes on a *board*, a ring buffer in shared memory
(`shard/copies/boards.py`). A leader also publishes its pending commits and its lease. A loan costs one system call per
entry, so it lasts only while readers renew it.

Invariant: a loan ends before its replica changes in any way that the notes cannot describe.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import ShardId, TxnId
from shardforge.ports import Blocking, Clock
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.scheduler.waiting import Tasks
from shardforge.scheduler.yielding import unbroken
from shardforge.shard.calls.copies import Lent
from shardforge.shard.copies.boards import PREWRITTEN, PREWRITTEN_FOOTPRINT, REMOVED, WRITING, WRITING_MUCH, Board, Page
from shardforge.shard.copies.pending_keys import listed_keys, running
from shardforge.shard.host.quarantine import quarantine_of
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.service import Leaders
from shardforge.shard.locks.pending import Pending, PendingCommit, PendingWatcher
from shardforge.shard.replica.machine import WriteWatcher
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.application import Application

LEND: Final = Method("copies.lend", tuple[ShardId, int, int], Lent, 2.0)
"""Requests a loan of a shard's replica at an epoch.

The last argument is the tenure (period of leadership) in which the replica must lead, or 0 if it need not lead.
"""
KEEP: Final = Method("copies.keep", ShardId, NOTHING, 1.0)
"""Renews a loan, because a mirror of the shard is still open."""
LOAN_SECONDS: Final = 10
"""A loan ends this long after its last renewal."""
UNFLUSHED_BYTES_MAX: Final = 1 << 20
"""Flush before lending if more than this is unflushed. A new mirror blocks its event loop while it reads that data."""
NOTED_BYTES_MAX: Final = limits.declare(__name__, "NOTED_BYTES_MAX", 64 << 10, small=600)
"""The note for a larger batch omits the values, because a few such notes would fill the ring."""


class Loan:
    """The loan of one replica, which uses one board."""

    def __init__(self, replica: Replica, leader: Leader | None, board: Board, number: int) -> None:
        self.replica = replica
        self.leader = leader
        self.board = board
        self.number = number
        self.seconds_left = LOAN_SECONDS
        self.is_flushed = False
        """Whether the writes from before the loan are flushed, and so visible to mirrors."""
        self.is_over = False
        self._engine = replica.machine.engine
        self.name = self._engine.begin_showing()
        board.post_written(replica.machine.applied)
        replica.machine.watcher = _Writes(self)
        if leader is not None:
            leader.pending.watcher = _Commits(self, leader.pending)
            leader.lease.watch(board.post_lease)

    def end(self) -> None:
        """End the loan. The board is invalidated first, so that no reader trusts the replica afterwards."""
        if self.is_over:
            return
        self.is_over = True
        self.board.begin(self.board.generation + 1)
        self.replica.machine.watcher = None
        if self.leader is not None:
            self.leader.pending.watcher = None
            self.leader.lease.watch(None)
        self._engine.end_showing()


class _Writes(WriteWatcher):
    def __init__(self, loan: Loan) -> None:
        self._loan = loan

    def writing(self, index: int, application: Application, size: int) -> None:
        board = self._loan.board
        # Publish only keys for bulk versions, which may be older than the engine's, and for values assembled from
        # fragments, which may be stubs.
        is_small = size <= NOTED_BYTES_MAX and not application.is_bulk and not application.assembled
        commits = [(versions.timestamp, versions.writes) for versions in application.versions] if is_small else None
        if commits is None or application.purged or not board.try_post(WRITING, index, size, commits):
            board.post(WRITING_MUCH, index, size, application.keys + application.purged)

    def written(self, index: int) -> None:
        self._loan.board.post_written(index)

    def end(self) -> None:
        self._loan.end()


class _Commits(PendingWatcher):
    def __init__(self, loan: Loan, pending: Pending) -> None:
        self._loan = loan
        self._pending = pending

    def prewritten(self, commit: PendingCommit) -> None:
        board, keys = self._loan.board, listed_keys(commit, self._pending)
        if keys is None or not board.try_post(PREWRITTEN, commit.txn, commit.floor, keys):
            board.post(PREWRITTEN_FOOTPRINT, commit.txn, commit.floor, unbroken(commit.footprint))

    def removed(self, txn: TxnId) -> None:
        self._loan.board.post(REMOVED, txn, 0, None)

    def end(self) -> None:
        self._loan.end()


class Loans:
    """The replicas that one process lends."""

    def __init__(self, leaders: Leaders, page: Page, calls: Calls, tasks: Tasks) -> None:
        self._leaders = leaders
        self._host = leaders.host
        self._clock: Clock = leaders.clock
        self._blocking: Blocking = leaders.blocking
        self._page = page
        self._tasks = tasks
        self._loans: dict[ShardId, Loan] = {}
        calls.answer(LEND, self._on_lend)
        calls.answer(KEEP, self._on_keep)
        self._host.listen(self._on_change)

    @property
    def count(self) -> int:
        """The number of replicas that are lent."""
        return len([loan for loan in self._loans.values() if not loan.is_over])

    def _may_lend(self, replica: Replica) -> bool:
        """Whether a replica is healthy and the disk has space. A loan enables RocksDB's log, which must not fill it."""
        is_sound = replica.is_whole and replica.id not in self._host.frozen and not quarantine_of(self._host, replica)
        return is_sound and not self._host.lacks_space()

    def _on_change(self, replica: Replica) -> None:
        loan = self._loans.get(replica.id)
        if loan is not None and not self._may_lend(loan.replica):
            loan.end()

    async def _on_keep(self, shard: ShardId) -> None:
        if shard in self._loans:
            self._loans[shard].seconds_left = LOAN_SECONDS

    async def _on_lend(self, asked: tuple[ShardId, int, int]) -> Lent:
        shard, epoch, tenure = asked
        replica, leader = self._host.find(shard), self._leaders.led.get(shard) if tenure else None
        if replica is None or replica.descriptor.epoch != epoch or tenure != (0 if leader is None else leader.tenure):
            raise _refusal(shard)
        loan, machine = self._loan_of(replica, leader), replica.machine
        if not loan.is_flushed or machine.figure("memtable_bytes") > UNFLUSHED_BYTES_MAX:
            try:
                await self._blocking.run(machine.engine.flush)
            except (OSError, DatabaseError) as error:
                loan.end()
                replica.flusher.failed(error)
            loan.is_flushed = True
        if loan.is_over or machine.writing_in_steps:
            raise _refusal(shard)
        commits, footprints = ([], {}) if leader is None else running(leader.pending.commits.values(), leader.pending)
        return Lent(loan.name, loan.number, loan.board.generation, loan.board.end, machine.applied, commits, footprints)

    def _loan_of(self, replica: Replica, leader: Leader | None) -> Loan:
        """Return the replica's loan, starting a new one unless the current one is suitable. Raises StorageError."""
        loan = self._loans.get(replica.id)
        if loan is not None:
            is_same = loan.replica is replica and (leader is None or leader is loan.leader)
            if is_same and not loan.is_over and replica.machine.engine.is_showing:
                loan.seconds_left = LOAN_SECONDS
                return loan
            loan.end()
        used = {one.number for one in self._loans.values() if not one.is_over}
        free = [number for number in range(len(self._page.boards)) if number not in used]
        # Refuse while a thread is writing a batch, because that batch was not announced on the board.
        if not free or replica.machine.writing_in_steps or not self._may_lend(replica):
            raise _refusal(replica.id)
        loan = self._loans[replica.id] = Loan(replica, leader, self._page.boards[free[0]], free[0])
        _ = self._tasks.spawn(self._expire_loan(loan))
        return loan

    async def _expire_loan(self, loan: Loan) -> None:
        try:
            while loan.seconds_left > 0 and not loan.is_over and self._may_lend(loan.replica):
                await self._clock.sleep(1)
                loan.seconds_left -= 1
        finally:
            loan.end()
            if self._loans.get(loan.replica.id) is loan:
                del self._loans[loan.replica.id]


def _refusal(shard: ShardId) -> StorageError:
    return StorageError(f"shard {shard} cannot be shared with other processes now", "55000")
