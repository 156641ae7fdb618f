"""Lone changes at their leader: what shares an entry, what is declined, and what becomes of the receipts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from shardforge.errors import QueryError
from shardforge.ids import COUNTER_BITS, is_later
from shardforge.shard.calls.lone_changes import DECLINED, ChangeAnswer, ChangeMade
from shardforge.shard.leader.lone_changes import CHANGE_BYTES_MAX, Draft
from shardforge.shard.state.command import Outcome
from shardforge.shard.state.descriptor import META_START
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.lone_change import LoneChange
from tests.asynchronous import async_fixture
from tests.stores import LoneStore, running_store

A, B = b"h\x00\x00a", b"h\x00\x00b"


@async_fixture
async def store() -> AsyncIterator[LoneStore]:
    async with running_store() as store:
        store.services.leaders.sql.compute = lambda change, draft: change(draft)
        yield store
        assert (store.metrics()["locks_held"], store.metrics()["commit_marks"]) == (0, 0)


def append(draft: Draft) -> bytes:
    value = (draft.lock(draft.key, LockStrength.NO_KEY_UPDATE) or b"") + b"x"
    draft.writes.append((draft.key, value))
    return value


def look(draft: Draft) -> bytes:
    return draft.read(draft.key) or b""


def send(
    store: LoneStore, key: bytes, change: Callable[[Draft], bytes] = append, began_us: int | None = None
) -> asyncio.Future[ChangeAnswer]:
    answer = asyncio.get_running_loop().create_future()
    LoneChange(store.coordinator, store.coordinator.lone_shard(key), key, answer.set_result).send(change, began_us)
    return answer


async def test_changes_of_one_row_share_an_entry_and_keep_their_versions(store: LoneStore) -> None:
    leader = store.router.shard_of(A).leader
    before, noted = leader.machine.applied, []
    leader.listeners.append(SimpleNamespace(note=lambda keys, timestamp: noted.append((keys, timestamp))))
    made = await asyncio.gather(*(send(store, A) for _ in range(3)))
    assert leader.machine.applied == before + 1
    first, second, third = (one.timestamp for one in made)
    assert [mvcc.read(leader.engine, A, at) for at in (first, second, third)] == [b"x", b"xx", b"xxx"]
    assert [(one.since, one.version) for one in leader.garbage] == [(second, first), (third, second)]
    assert noted == [([A], first), ([A], second), ([A], third)]


async def test_a_change_waits_for_the_batch_that_has_its_row(store: LoneStore) -> None:
    def large(draft: Draft) -> bytes:
        return append(draft).ljust(CHANGE_BYTES_MAX - 1000)

    replica = store.router.shard_of(A).leader.replica
    before = replica.machine.applied
    made = await asyncio.gather(*(send(store, A, large) for _ in range(12)))
    assert [len(one.result.strip()) for one in made] == list(range(1, 13))
    assert replica.machine.applied == before + 3


async def test_nothing_is_told_of_a_value_that_is_not_committed(store: LoneStore) -> None:
    _, seen = await asyncio.gather(send(store, A), send(store, A, look))
    assert seen == DECLINED
    assert await send(store, A, look) == ChangeMade(0, b"x")


async def test_only_a_conflicting_lock_declines(store: LoneStore) -> None:
    holder = store.coordinator.begin(Isolation.READ_COMMITTED)
    await holder.lock([A], LockStrength.SHARE, WaitPolicy.BLOCK)
    await holder.lock([B], LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
    assert await send(store, A) == DECLINED
    assert (await send(store, B)).result == b"x"
    await holder.rollback()


async def test_a_change_waits_for_its_row_only_if_its_sender_can_withdraw_it(store: LoneStore) -> None:
    """The calls of release 0.4.0 lack the beginning of their transaction."""
    await send(store, A)
    holder = store.coordinator.begin(Isolation.READ_COMMITTED)
    await holder.lock([A], LockStrength.SHARE, WaitPolicy.BLOCK)
    waiting = send(store, A, began_us=1)
    assert await send(store, A) == DECLINED
    assert not waiting.done()
    await holder.rollback()
    assert (await waiting).result == b"xx"


async def test_a_change_gives_its_row_back_while_it_waits_for_a_stronger_lock(store: LoneStore) -> None:
    def changes_a_unique_column(draft: Draft) -> bytes:
        value = append(draft)
        draft.lock(draft.key, LockStrength.UPDATE)
        return value

    await send(store, A)
    first, second = (store.coordinator.begin(Isolation.READ_COMMITTED) for _ in range(2))
    await first.lock([A], LockStrength.SHARE, WaitPolicy.BLOCK)
    await second.lock([A], LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
    sent = [send(store, A, change, began_us=1) for change in (changes_a_unique_column, append)]
    await first.rollback()
    assert (await sent[1]).result == b"xx"
    assert not sent[0].done()
    await second.rollback()
    assert (await sent[0]).result == b"xxx"


async def test_a_declined_change_leaves_nothing_and_spares_its_batch(store: LoneStore) -> None:
    def fails(draft: Draft) -> bytes:
        raise QueryError(f"{append(draft)} is too long", "22001")

    def writes_elsewhere(draft: Draft) -> bytes:
        draft.writes.append((META_START + b"entry", b""))
        return append(draft)

    def is_large(draft: Draft) -> bytes:
        return append(draft) * CHANGE_BYTES_MAX

    answers = await asyncio.gather(*(send(store, A, one) for one in (fails, append, writes_elsewhere, is_large)))
    assert [answer == DECLINED for answer in answers] == [True, False, True, True]
    assert await store.coordinator.read_latest(A) == b"x"


async def test_confirmed_receipts_go_without_entries_of_their_own(store: LoneStore) -> None:
    leader = store.router.shard_of(A).leader
    before = leader.machine.applied
    for _ in range(20):
        await asyncio.gather(send(store, A), send(store, B))
    assert (len(mvcc.receipts(leader.engine)), len(leader.receipts.answers)) == (1, 2)
    assert leader.machine.applied == before + 20


@pytest.mark.interpreted
async def test_a_batch_without_room_is_declined_and_the_tenure_goes_on(store: LoneStore) -> None:
    leader = store.router.shard_of(A).leader
    with patch.object(leader, "propose", lambda _, done: done(Outcome.NO_ROOM)):
        assert await asyncio.gather(send(store, A), send(store, A)) == [DECLINED, DECLINED]
    assert (await send(store, A)).result == b"x"
    assert not leader.over


@pytest.mark.interpreted
async def test_a_receipt_that_cannot_be_read_does_not_count_as_absent(store: LoneStore) -> None:
    with patch.object(mvcc, "receipts", side_effect=DamageError("a block is damaged")):
        sent = send(store, A)
        store.services.leaders.renew(store.router.shard_of(A).leader)
        assert (await sent).sqlstate == "40003"
    assert (await send(store, A)).result == b"x"


@pytest.mark.parametrize("iterations", range(6))
async def test_the_end_of_a_tenure_leaves_no_doubt(store: LoneStore, iterations: int) -> None:
    sent = send(store, A)
    for _ in range(iterations):
        await asyncio.sleep(0)
    store.services.leaders.renew(store.router.shard_of(A).leader)
    answer = await sent
    assert await store.coordinator.read_latest(A) == (None if answer == DECLINED else answer.result)


def test_ids_keep_their_order_where_the_counter_wraps() -> None:
    first, last = 7 << COUNTER_BITS, (8 << COUNTER_BITS) - 1
    assert (is_later(first, last), is_later(last, first), is_later(last, last)) == (True, False, False)
