"""A feed's hints come in order and each once, from memory or from disk."""

import random

import pytest
from sortedcontainers import SortedSet

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import run_preemptible
from shardforge.storage.spill import SpillSpace
from shardforge.txn.feeds import backlog as backlogs
from shardforge.txn.feeds import change_watcher
from shardforge.txn.feeds.backlog import Backlog
from tests.slow import slow_after

END = 1 << 60, b""


@pytest.fixture(autouse=True)
def little_memory(monkeypatch):
    monkeypatch.setattr(change_watcher, "HINTS_MAX", 100)


@pytest.mark.parametrize("seed", slow_after(1, range(5)))
async def test_any_range_is_that_of_the_sorted_hints(seed, tmp_path):
    chance, space = random.Random(seed), SpillSpace(tmp_path)
    backlog, known, position = Backlog(space), SortedSet(), 0
    for _ in range(80):
        count = chance.choice([1, 30, 300, 3000])
        hints = [(position + chance.randint(1, 400), b"%d" % chance.randrange(200)) for _ in range(count)]
        backlog.add(hints)
        await run_preemptible(backlog.settle)
        position += chance.randrange(3)
        backlog.drop(position)
        known.update(hints)
        low, high = sorted((position + chance.randint(1, 400), b"%d" % chance.randrange(200)) for _ in range(2))
        wanted = list(known.irange(low, high, inclusive=(True, False)))
        assert await run_preemptible(backlog.between, low, high, 2500) == wanted[:2500]
    assert space.files > backlogs.RUNS_MAX, "runs were merged"
    assert backlog.count is None
    backlog.drop(position + 500)
    assert (backlog.count, space.used) == (0, 0)


async def test_a_few_hints_need_no_file(tmp_path):
    backlog = Backlog(space := SpillSpace(tmp_path))
    for timestamp in range(1, 500):
        backlog.add([(timestamp, b"b"), (timestamp, b"a")])
        await run_preemptible(backlog.settle)
        backlog.drop(timestamp - 1)
    assert (backlog.count, space.files) == (2, 0)


async def test_no_hint_is_lost_when_the_disk_has_no_room(tmp_path):
    backlog, hints = Backlog(space := SpillSpace(tmp_path, size_max=10)), [(n, b"key") for n in range(1, 201)]
    backlog.add(hints[::-1])
    with pytest.raises(QueryError) as raised:
        await run_preemptible(backlog.settle)
    assert raised.value.sqlstate == "53400"
    space.size_max = 1 << 20
    await run_preemptible(backlog.settle)
    assert await run_preemptible(backlog.between, (0, b""), END, 1000) == hints
    backlog.close()
    assert space.used == 0
