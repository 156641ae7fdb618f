"""When a replica has its files rewritten after versions were collected."""

from types import SimpleNamespace

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.shard.replica.compaction import Compactor

MB = 1 << 20


@pytest.mark.parametrize(
    ("removed", "size", "expected"), [(8000, 9 * MB, True), (100, 9 * MB, False), (8000, 400 * MB, False)]
)
async def test_an_idle_shard_compacts_a_small_part_of_its_keys_only_where_that_is_cheap(removed, size, expected):
    async def run(call):
        return call()

    metrics = {"sst_bytes": size, "keys_estimate": 140_000}
    machine = SimpleNamespace(id=1, applied=1, statistics=metrics.copy, engine=SimpleNamespace(dead_spans=list))
    context = SimpleNamespace(blocking=SimpleNamespace(run=run), clock=SystemClock())
    compactor = Compactor(machine, context, pytest.fail, pytest.fail)
    compactor.removed([b"v%d" % number for number in range(removed)])
    await compactor.tick(lacks_space=False)
    assert not compactor.busy, "the shard has just applied an entry"
    await compactor.tick(lacks_space=False)
    assert compactor.busy == expected
    await compactor.stop()
