"""The pages of a merge add up to the shard as it is at the last one, whatever is written meanwhile."""

from __future__ import annotations

import random
from unittest.mock import patch

import pytest

from shardforge.errors import ConsensusError
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.replica import merge_copy
from shardforge.shard.replica.merge_copy import MergeCopy, Page
from shardforge.shard.state import application
from shardforge.shard.state.command import Clear, Collect, Command, Commit, Prepare, Resolve, Seal
from shardforge.storage import mvcc
from tests.inline import Inline
from tests.sim.mutation import mutated
from tests.unit.shard.state_machines import LEFT, MERGE_ATTEMPT, RIGHT, Machine

KEYS = [b"h\x00\x30%03d" % number for number in range(60)]


def stored(machine: Machine) -> list[tuple[bytes, bytes]]:
    return [pair for span in mvcc.all_spans_of(*RIGHT.span.bounds) for pair in machine.engine.scan(*span)]


def any_command(chance: random.Random, right: Machine, step: int) -> Command:
    writes = [(key, chance.choice((None, b"%d" % step))) for key in sorted(chance.sample(KEYS, 2))]
    versions = [key for key, _ in right.engine.scan(b"v", b"w")]
    first = chance.randrange(50)
    return chance.choice(
        [
            *3 * [Commit(TxnId(step), Timestamp(step), 1, writes)],
            Commit(TxnId(step), Timestamp(chance.randint(1, 9)), 1, writes, backdated=True),
            Prepare(TxnId(step), Timestamp(0), Timestamp(1), 1, b"a", writes, is_parcel=bool(step % 2)),
            Resolve(TxnId(step - chance.randrange(8)), Timestamp(step), KEYS),
            Collect(chance.sample(versions, min(3, len(versions)))),
            Clear([(KEYS[first], KEYS[first + chance.choice((1, 6))])]),
        ]
    )


async def copy_under_writes(seed: int) -> None:
    chance, left, right = random.Random(seed), Machine(LEFT), Machine(RIGHT)
    right.apply(Commit(TxnId(1), Timestamp(10), 1, [(key, b"first") for key in KEYS]))
    copy = MergeCopy(RIGHT, MERGE_ATTEMPT, right.state.index)
    right.listener, steps, page = copy.note, iter(range(11, 10_000)), None
    with patch.object(merge_copy, "PAGE_BYTES", 90), patch.object(application, "CLEARED_KEYS_MAX", 4):
        while not (right.sealed and page.is_complete):
            if page is not None and page.is_complete:
                right.apply(any_command(chance, right, next(steps)), Seal(MERGE_ATTEMPT, sealed=True))
            page = await next_page(copy, right, page)
            assert await copy.page(page.part.number, right.engine, Inline()) == page, "the call may come twice"
            left.apply(page.part)
            for _ in range(chance.randrange(3)):
                right.apply(any_command(chance, right, next(steps)))
    assert stored(left) == stored(right)


async def next_page(copy: MergeCopy, right: Machine, last: Page | None) -> Page:
    return await copy.page(1 if last is None else last.part.number + 1, right.engine, Inline())


@pytest.mark.interpreted
async def test_the_left_shard_gets_exactly_the_pairs_of_the_right_one() -> None:
    for seed in range(30):
        await copy_under_writes(seed)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (merge_copy._read, "removed.append(key)", "removed.append(b'')"),
        (MergeCopy.note, "if application.cleared else", "if False else"),
        (MergeCopy.note, "in part.writes", "in part.writes[1:]"),
        (MergeCopy._next, "changed[read.changed :]", "()"),
    ],
    ids=["a removed pair stays", "an emptied span stays", "a version is missed", "a full page forgets keys"],
)
async def test_a_build_that_misses_a_change_is_noticed(function, old: str, new: str) -> None:
    async def all_seeds() -> None:
        for seed in range(30):
            await copy_under_writes(seed)

    with mutated(function, old, new), pytest.raises(AssertionError):
        await all_seeds()


async def test_a_copy_ends_when_the_writers_are_faster() -> None:
    right, copy = Machine(RIGHT), MergeCopy(RIGHT, MERGE_ATTEMPT, 0)
    right.listener = copy.note
    page = await next_page(copy, right, None)
    with patch.object(merge_copy, "CHANGED_MAX", 10):
        for step in (1, 2):
            right.apply(Commit(TxnId(step), Timestamp(step), 1, [(key, b"x") for key in KEYS]))
    with pytest.raises(ConsensusError, match="written faster than it is copied"):
        await next_page(copy, right, page)


async def test_a_page_of_small_pairs_is_limited_by_their_number() -> None:
    right, keys = Machine(RIGHT), [b"h\x00\x30%05d" % number for number in range(merge_copy.KEYS_A_PAGE + 1)]
    right.apply(Commit(TxnId(1), Timestamp(10), 1, [(key, b"") for key in keys]))
    page = await next_page(MergeCopy(RIGHT, MERGE_ATTEMPT, right.state.index), right, None)
    assert (len(page.part.pairs), page.is_complete) == (merge_copy.KEYS_A_PAGE, False)
