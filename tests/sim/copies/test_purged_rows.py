"""No process finds the rows of a purged table. A standby's comparison may bring the table's number back."""

from __future__ import annotations

from functools import partial

import pytest

from shardforge.shard.state.application import CLEARED_KEYS_MAX
from shardforge.sim import truth
from shardforge.txn.coordinator import Isolation
from tests.sim.copies.stage import Stage, play


async def stored_keys(s: Stage, node: int, key: bytes | None = None) -> tuple[list[bytes], bytes | None]:
    """The keys of all ranged tables, and the row under one key."""
    reader = s.cluster[node].store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        row = None if key is None else await reader.get(key)
        return [found async for chunk in reader.scan(b"r", b"s") for found, _ in chunk], row
    finally:
        await reader.rollback()


async def a_table_is_dropped(s: Stage, node: int, rows: int) -> None:
    await s.writer.run(f"INSERT INTO t SELECT generate_series(4, {rows})")
    for other in {node} - {1}:
        await s.warm_reader(other)
    key = (await stored_keys(s, node))[0][0]
    assert (await stored_keys(s, node, key))[1] is not None
    await s.writer.run("DROP TABLE t")
    assert not await truth.leftovers(s.cluster[1].instance)
    assert await stored_keys(s, node, key) == ([], None)


@pytest.mark.parametrize("rows", [3, CLEARED_KEYS_MAX + 1], ids=["key by key", "as a span"])
@pytest.mark.parametrize("node", [1, 2, 4, 5], ids=["leader", "follower", "leader's mirror", "follower's mirror"])
def test_purged_rows_are_in_no_cache_and_no_mirror(node: int, rows: int) -> None:
    play(partial(a_table_is_dropped, node=node, rows=rows))


def test_a_split_amid_a_table_empties_no_cache() -> None:
    async def scene(s: Stage) -> None:
        await s.writer.run(*[f"SELECT n FROM t WHERE id = {key}" for key in (1, 2, 3)])
        first, middle, last = (await stored_keys(s, 1))[0]
        child = await s.cluster.split(1, middle)
        assert s.cluster[1].host.find(1).machine.cache.get(first)
        assert s.cluster[1].host.find(child).machine.cache.get(last)

    play(scene)
