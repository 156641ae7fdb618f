"""A cluster whose history is replaced uses no sequence value that it had reserved or cached before."""

from __future__ import annotations

from functools import partial

from shardforge.backup import recovery
from shardforge.backup.local import LocalCluster
from shardforge.sim.clients import rows_of
from tests.sim.standby.pair import Pair, on_a_pair

CREATE = "CREATE SEQUENCE s CACHE 10"
NEXT = "SELECT nextval('s')"
OID = "SELECT 's'::regclass::oid"

on_a_pair_of_three = partial(on_a_pair, standbys=3)


async def drawn(pair: Pair) -> list[int]:
    """One value from each process of the second cluster."""
    return [(await node.begin(rows_of(node.session(), NEXT)))[0][0] for node in pair.nodes[1:]]


async def use_and_drop_a_namesake(pair: Pair) -> None:
    """Fill the second cluster's caches from a sequence with the same oid and storage number as the first cluster's."""
    for session in (pair.first, pair.standby):
        await session.execute(CREATE)
    await pair.assert_same(OID)
    assert await drawn(pair) == [1, 11, 21]
    await pair.standby.execute("DROP SEQUENCE s")
    await pair.run(f"{NEXT} FROM generate_series(1, 95)")


async def assert_values_are_new(pair: Pair) -> None:
    values = await drawn(pair) + await drawn(pair)
    assert len(set(values)) == 6
    assert min(values) > 100


@on_a_pair_of_three
async def test_a_standby_shows_and_continues_the_position_of_the_primary(pair: Pair) -> None:
    await use_and_drop_a_namesake(pair)
    await pair.follow()
    await pair.pass_on("SELECT 1")
    assert await rows_of(pair.standby, "SELECT last_value >= 100 FROM s") == [(True,)]
    await pair.promote()
    await assert_values_are_new(pair)


@on_a_pair_of_three
async def test_a_restored_cluster_continues_the_position_of_the_backup(pair: Pair) -> None:
    await use_and_drop_a_namesake(pair)
    await pair.back_up()
    await pair.nodes[2].begin(recovery.restore(LocalCluster(pair.nodes[2].instance), pair.archive))
    await pair.assert_same(OID)
    await assert_values_are_new(pair)
