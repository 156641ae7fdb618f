"""What a crash left half done is finished; no record goes before all of its intents are resolved (rule R5)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

from shardforge.config import Config
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.reads import Close
from shardforge.shard.leader import resolution
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.orphans import Orphans
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.state.command import CommitRecord, Outcome, Prepare, Resolve, record_of
from tests.asynchronous import async_fixture
from tests.stores import LoneStore, running_store

CONFIG = replace(Config(), sharding=replace(Config().sharding, strategy="hash", initial_shard_count=2))
ANCHOR = b"h\x00\x00a"
FAR = [b"h\x00\x3f%04d" % number for number in range(50)]
TXN = TxnId(99)


@async_fixture
async def store() -> AsyncIterator[LoneStore]:
    async with running_store(config=CONFIG) as store, asyncio.timeout(5):
        yield store


async def orphan(store: LoneStore, *, committed: bool) -> tuple[Leader, Leader]:
    """Its process died before the end of its commit: the leaders of the anchor's shard, and of the other one."""
    home, far = store.router.shard_of(ANCHOR).leader, store.router.shard_of(FAR[0]).leader
    assert home is not far
    await far.log(Prepare(TXN, 0, store.oracle.last, far.term, ANCHOR, [(key, b"x") for key in FAR]))
    if committed:
        await home.log(CommitRecord(TXN, await store.oracle.next(), home.term, ANCHOR, (), [(ANCHOR, b"x")]))
    return home, far


async def resolved_by_the_next_tenure(store: LoneStore, far: Leader) -> None:
    store.services.leaders.renew(far)
    await store.client.ask_at(FAR[0], Close(await store.oracle.next(), wait=True))


async def test_an_orphan_is_resolved_piece_by_piece(store: LoneStore, monkeypatch) -> None:
    monkeypatch.setattr(resolution, "KEYS_A_STEP", 20)
    sizes: list[int] = []

    def counted(txn, timestamp, keys) -> Resolve:
        sizes.append(len(keys))
        return Resolve(txn, timestamp, keys)

    _, far = await orphan(store, committed=True)
    monkeypatch.setattr(resolution, "Resolve", counted)
    await resolved_by_the_next_tenure(store, far)
    assert sizes == [20, 20, 10]
    assert [await store.coordinator.read_latest(key) for key in FAR] == [b"x"] * len(FAR)


async def test_intents_without_a_record_abort_for_good(store: LoneStore) -> None:
    home, far = await orphan(store, committed=False)
    await resolved_by_the_next_tenure(store, far)
    assert await store.coordinator.read_latest(FAR[0]) is None
    late = CommitRecord(TXN, await store.oracle.next(), home.term, ANCHOR, (), [(ANCHOR, b"x")])
    assert await home.ordered(late) is Outcome.REFUSED


async def test_the_record_stays_while_a_shard_has_intents(store: LoneStore) -> None:
    home, far = await orphan(store, committed=True)
    assert far.pending.add(PendingCommit(TXN, Timestamp(0), FAR))
    far.pending.commits[TXN].end()  # so this tenure leaves it alone
    orphans = Orphans(home, store.services.client, store.services.leaders.calls)
    assert not await orphans.sweep_records()
    await store.drain()
    assert record_of(home.engine, ANCHOR, TXN) is not None
    await resolved_by_the_next_tenure(store, far)
    assert await orphans.sweep_records()
    await store.drain()
    assert record_of(home.engine, ANCHOR, TXN) is None
    assert await store.coordinator.read_latest(FAR[0]) == b"x"
