"""Which timestamps are closed, and how old what they show is."""

from __future__ import annotations

from shardforge.ids import ShardId, Timestamp, TxnId
from shardforge.shard.locks.pending import PendingCommit
from shardforge.txn.stale.closed import Closed, ClosedTimestamps, closed_now
from tests.unit.txn.test_transactions import A

SHARD = ShardId(1)


async def test_everything_given_is_closed_when_nothing_is_under_way(store):
    last = await store.oracle.next()
    applied = {replica.id: replica.machine.applied for replica in store.host.replicas}
    assert await closed_now(store.services) == Closed(last, applied, last)


async def test_a_commit_under_way_is_not_closed(store):
    commit = PendingCommit(TxnId(1), Timestamp(30), [A])
    commit.end()  # or the leader would take it for an orphan
    assert store.router.shard_of(A).leader.pending.add(commit)
    assert (await closed_now(store.services)).timestamp == 30, "its process may have allocated any later timestamp"
    commit.timestamp = Timestamp(40)
    assert (await closed_now(store.services)).timestamp == 39


def test_a_timestamp_is_used_once_its_entries_are_applied():
    node = ClosedTimestamps()
    node.offer(Closed(Timestamp(10), {SHARD: 5}, Timestamp(10)), 100)
    node.offer(Closed(Timestamp(20), {SHARD: 8}, Timestamp(20)), 200)
    assert node.usable({SHARD: 4}) == 0
    assert (node.usable({SHARD: 7}), node.asked_us) == (10, 100)
    assert (node.usable({SHARD: 8}), node.asked_us) == (20, 200)


def test_a_commit_that_does_not_end_makes_what_is_closed_older():
    node = ClosedTimestamps()
    for last, asked_us in ((10, 100), (20, 200), (30, 300)):
        node.offer(Closed(Timestamp(min(last, 12)), {SHARD: 5}, Timestamp(last)), asked_us)
    assert (node.usable({SHARD: 5}), node.asked_us) == (12, 100)
    node.offer(Closed(Timestamp(25), {SHARD: 5}, Timestamp(40)), 400)
    assert (node.usable({SHARD: 5}), node.asked_us) == (25, 200)
    node.offer(Closed(Timestamp(40), {SHARD: 5}, Timestamp(40)), 500)
    assert (node.usable({SHARD: 5}), node.asked_us) == (40, 500)
