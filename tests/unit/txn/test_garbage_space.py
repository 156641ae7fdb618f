"""On a nearly full disk, old row versions go at once; otherwise they stay for stale readers."""

from shardforge.storage.space import Pressure, Space
from tests.inprocess import run, running_node, session_of


async def test_old_versions_give_way_to_a_full_disk():
    async with running_node() as node:
        session, garbage = session_of(node), node.services.leaders.garbage
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int)")
        await node.store.membership.renew()
        newest = node.store.oracle.last
        retention_us = node.config.storage.gc_retention_sec * 1_000_000
        assert newest - garbage.horizon() >= retention_us
        assert garbage.horizon(retained=not node.host.lacks_space()) == garbage.horizon()
        node.host.set_space(Space(Pressure.LOW, 10, 1000))
        assert newest - garbage.horizon(retained=not node.host.lacks_space()) < retention_us / 10
