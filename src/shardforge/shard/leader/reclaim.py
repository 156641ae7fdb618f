"""Starts a tenure with a *lock reclaim*: the new leader asks every process for its locks (rule R6).

Row locks are not replicated. They exist only in the leader's memory and in the processes that hold them, so a new
leader has to collect them. A *tenure* is a period in which one replica leads with one such lock table.

`begin_tenure` first rebuilds the pending commits from the shard's intents, and allocates the timestamp that identifies
the tenure. It then collects the locks of every live process, and finally opens the shard to transactions.

A process that does not respond in time loses its locks in this shard. This is recorded in the shard's replicated state
(its *ledger*), because otherwise the next leader would restore the lost locks. Processes that respond are not recorded.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from itertools import count
from typing import Final

import msgspec

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, META_SHARD, NodeId, Timestamp, TxnId
from shardforge.rpc.calls import Calls, Method
from shardforge.rpc.retry import Backoff, retry
from shardforge.scheduler.yielding import ROWS, preemptible, run_preemptible, yield_now
from shardforge.shard.calls.messages import Location, MovedError
from shardforge.shard.client.client import ShardClient
from shardforge.shard.host.quarantine import quarantine_of
from shardforge.shard.leader.bulk_loads import back_to_streaming
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.local import LocalLeader
from shardforge.shard.leader.recovery import recover_pending, recover_receipts
from shardforge.shard.leader.span_locks import hold_spans
from shardforge.shard.locks.claims import is_claim
from shardforge.shard.locks.key_spans import SpanLock
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.oracle.authority import Authority
from shardforge.shard.state.command import Age, Miss, Outcome
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError

ANSWER_SECONDS: Final = 1.0
FORMER_LEADER_SECONDS: Final = 0.2
"""The shorter timeout for the previous leader's process, if that node is still unresponsive."""
BACKOFF: Final = Backoff(0.02, 1.0)

log = logging.getLogger("shardforge.shard")


class ReclaimedLock(msgspec.Struct, frozen=True, array_like=True):
    """A running transaction's locks in one shard, or a subset of them."""

    txn: TxnId
    lock_epoch: Timestamp
    streaming: bool
    """Whether the transaction has not started to commit, so that its intents need no pending commit."""
    locks: Sequence[tuple[bytes, LockStrength, int]]
    """The key, strength and row version of each lock."""
    spans: Sequence[SpanLock] = ()


LOCK_RECLAIM: Final = Method(
    "shard.roll_call", tuple[int, Location, int], tuple[list[ReclaimedLock], bool], ANSWER_SECONDS
)
"""Asks a process for one page of its locks, and whether more pages follow.

The arguments are the process's incarnation (its id in the roster of live processes), the leader's location, and the
page number.
"""
LIVING: Final = Method("shard.living", list[TxnId], list[TxnId], ANSWER_SECONDS)
"""Asks a process which of the given transactions are still running."""


async def begin_tenure(
    leader: Leader, former: NodeId | None, client: ShardClient, calls: Calls, authority: Authority
) -> None:
    """Recover intents, allocate the tenure's timestamp, reclaim locks, and open. `former` is the previous leader."""
    attempts = count()

    def failed(error: DatabaseError) -> bool:
        log.debug("shard %d is not served yet: %s", leader.replica.id, error)
        if isinstance(error, DamageError):
            leader.host.resign_where_damaged()
        return True

    await retry(lambda: _take_office(leader, client, authority, next(attempts)), BACKOFF, leader.clock, when=failed)
    client.learn(leader.location, LocalLeader(leader))
    # A process that joins after this has no locks from earlier leaders, because they grant none without the lease.
    members = leader.oracle.members
    requests = {one: leader.tasks.spawn(_claims_of(calls, leader.location, one, node)) for one, node in members.items()}
    if requests:
        await asyncio.wait(requests.values(), timeout=FORMER_LEADER_SECONDS)
        for incarnation, task in requests.items():
            if members[incarnation] == former and not leader.replica.group.followers().get(members[incarnation], 1):
                task.cancel()
        await asyncio.wait(requests.values())
    missed = [incarnation for incarnation, task in requests.items() if task.cancelled() or task.exception()]
    if missed:
        await count_missed(leader, missed, leader.tenure)
    for incarnation, task in requests.items():
        for reclaimed in () if incarnation in missed else task.result():
            await _accept(leader, reclaimed)
    leader.lock_epoch, leader.open = leader.tenure, True
    leader.changed.send()


async def _take_office(leader: Leader, client: ShardClient, authority: Authority, attempt: int) -> None:
    replica = leader.replica
    if _is_new(leader):
        leader.defer(Age(0, clean=True), lambda _: None)  # if this is lost, a sweep finds that the shard is clean
    # An empty command as a barrier: everything that this replica proposed in earlier tenures is applied before it.
    if await leader.ordered(Miss(Timestamp(0), (), ())) is not Outcome.APPLIED:
        raise MovedError
    if replica.id == META_SHARD:
        authority.begin(replica)
    # Suspend the callers' timeouts only during the first attempt, so they give up on a leader that keeps failing.
    with nullcontext() if attempt else _awaited(client, leader.location):
        await preemptible(recover_pending(leader, leader.blocking))
        await run_preemptible(recover_receipts, leader, leader.receipts)
    if leader.quarantine != quarantine_of(leader.host, replica):  # some intents were unreadable
        leader.renew()
        raise MovedError
    tenure = await leader.oracle.reach(INFINITY)  # the shard may contain rows at a reserved timestamp
    while not leader.lease.held():  # ensures that the next leader's tenure timestamp is later
        await leader.host.heard()
    leader.tenure, replica.machine.prepared = tenure, leader.prepared


def _is_new(leader: Leader) -> bool:
    """Whether the shard has no rows and no earlier tenure can have proposed any.

    The first tenure creates the ledger.
    """
    engine = leader.engine
    if leader.machine.dirt.number or engine.get(mvcc.LEDGER_KEY) is not None:
        return False
    return all(engine.first_stub(*span) is None for span in mvcc.all_spans_of(*leader.descriptor.span.bounds))


@contextmanager
def _awaited(client: ShardClient, location: Location) -> Iterator[None]:
    """Keep the shard's callers from timing out. Recovering the intents of a large transaction may take a long time."""
    client.recovering.append(location)
    try:
        yield
    finally:
        client.recovering.remove(location)


async def _claims_of(calls: Calls, location: Location, incarnation: int, node: NodeId) -> list[ReclaimedLock]:
    locks: list[ReclaimedLock] = []
    page, more = 0, True
    while more:
        batch, more = await calls.to(node, LOCK_RECLAIM, (incarnation, location, page))
        locks += batch
        page += 1
        await yield_now()
    return locks


async def _accept(leader: Leader, claim: ReclaimedLock) -> None:
    if not leader.stands(claim.txn, claim.lock_epoch):
        # A merged shard inherits the missed reclaims of both halves, so a miss in one half can cost a lock in the
        # other.
        leader.counters.locks_lost += bool(leader.descriptor.absorbed)
        return
    if claim.txn in leader.ended:
        return
    holder = leader.holder(claim.txn)
    holder.committing = not claim.streaming
    for key, strength, version in claim.locks:
        # Two transactions may claim one row: one that has committed but does not know it yet, and the next holder.
        leader.locks.impose(key, claim.txn, strength)
        holder.locks[key] = version
        if is_claim(key):
            holder.note_claim(key)
    hold_spans(leader, holder, claim.spans)
    commit = leader.pending.commits.get(claim.txn)
    if claim.streaming and commit is not None:
        await back_to_streaming(leader, holder, commit)
    if len(claim.locks) > ROWS:
        await yield_now()


async def count_missed(leader: Leader, incarnations: Sequence[int], lock_epoch: Timestamp) -> None:
    """Durably record that these processes have lost the locks that they acquired before `lock_epoch`."""
    members = leader.oracle.members
    log.info(
        "shard %d: nodes %s missed the lock reclaim",
        leader.replica.id,
        [members.get(incarnation) for incarnation in incarnations],
    )
    dead = [incarnation for incarnation in leader.machine.ledger.missed if incarnation not in members]
    try:
        await leader.log(Miss(lock_epoch, incarnations, dead))
    finally:  # count them even on failure, because the next leader may apply the entry
        leader.counters.locks_lost += len(incarnations)
