"""Old row versions go at once on a nearly full disk, and are found although no UPDATE has replaced them."""

from types import SimpleNamespace

import pytest

from shardforge.sql.execute.large_objects import PAGE
from shardforge.storage import mvcc
from shardforge.storage.space import Pressure, Space
from shardforge.storage.sst.writer import plain_pairs
from shardforge.txn.bulk.ingest import ingest
from tests.inprocess import run, session_of

KEYS = [b"r\x00file%03da" % number for number in range(100)]


async def test_old_versions_give_way_to_a_full_disk(node, caplog):
    session, garbage = session_of(node), node.services.leaders.garbage
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int)")
    await node.store.membership.renew()
    newest = node.store.oracle.last
    retention_us = node.config.storage.gc_retention_sec * 1_000_000
    assert newest - garbage.horizon() >= retention_us
    assert node.metrics()["garbage_retention_seconds"] == node.config.storage.gc_retention_sec
    node.host.set_space(Space(Pressure.LOW, 10, 1000))
    assert newest - garbage.horizon() < retention_us / 10
    assert node.metrics()["garbage_retention_seconds"] == 5
    await garbage.run()
    await garbage.run()
    assert caplog.text.count("kept for only 5 s instead of 600 s") == 1


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("earlier", "dirty"),
    [
        (KEYS, [b"r\x00file0"]),
        (KEYS[40:60], [b"r\x00file0"]),
        (KEYS[-1:], [b"r\x00file0"]),
        ([key[:-1] + b"b" for key in KEYS], []),
    ],
    ids=["all keys", "the middle", "the last key", "other keys between"],
)
async def test_a_load_makes_its_span_dirty_only_when_it_brings_keys_again(node, tmp_path, earlier, dirty):
    async def load(keys):
        async def write(timestamp, _boundaries):
            versions = [mvcc.version_key(key, timestamp) for key in keys]
            (tmp_path / "file").write_bytes(plain_pairs(versions, [b"row"] * len(keys)))
            return [SimpleNamespace(path=str(tmp_path / "file"), first=keys[0], last=keys[-1])]

        await ingest(node.store.coordinator, leader.blocking, [(keys[0], keys[-1])], write)
        return leader.machine.dirt.prefixes(), bool(leader.unqueued_until)

    leader, garbage = node.services.leaders.led[1], node.services.leaders.garbage
    assert await load(earlier) == ([], False)
    assert await load(KEYS) == (dirty, bool(dirty))
    garbage.horizon = lambda **_: node.store.oracle.last
    await garbage.sweep(leader)
    assert len(list(leader.engine.keys(*mvcc.versions_of(b"r", b"s")))) == len({*KEYS, *earlier})


async def test_the_collector_knows_the_replaced_pages_of_a_large_object(node):
    session, leaders = session_of(node), node.services.leaders.led.values()
    await run(session, "SELECT lo_from_bytea(4711, repeat('a', 8192)::bytea)")
    before = {entry.key for leader in leaders for entry in leader.garbage}
    await run(session, "SELECT lo_put(4711, 0, repeat('b', 8192)::bytea)")
    assert len({entry.key for leader in leaders for entry in leader.garbage} - before) >= 8192 // PAGE
