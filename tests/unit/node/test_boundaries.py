"""No shard boundary continues a key: a split refuses such a one, and a comparison finds those of earlier releases."""

from functools import partial
from unittest.mock import Mock

import pytest

from shardforge.cluster.splitpoint import before_filling
from shardforge.encoding.key_lengths import Layout, key_length
from shardforge.encoding.keys import key_encoder, prefix_end, range_prefix
from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.node.controller.boundaries import _layout
from shardforge.node.controller.consistency_check import VERIFY
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.txn.internal import transact
from tests.golden.releases import FORMAT_6, go_back_to, unpacked
from tests.inprocess import run, run_each, running_node, session_of
from tests.planting import entries, findings_of
from tests.three_nodes import until

TAILS = (b"\x00", b"\x02", b"\x7f" * 20, b"\xff", b"\xff" * 9)


async def split(node: Node, at: bytes) -> int:
    await until(lambda: node.controller)
    return await node.operations.split(node.store.coordinator.router.shard_of(at).descriptor.id, at)


async def refusal(node: Node, at: bytes) -> QueryError:
    with pytest.raises(QueryError, match="must not continue a key") as refused:
        await split(node, at)
    assert refused.value.sqlstate == "22023"
    return refused.value


def key_of(session, table: str, *values: object) -> bytes:
    found = session.catalog.table("public", table, ())
    return IndexSpace(found, found.indexes[0]).unique_key(values, values[:1])


@pytest.mark.parametrize("options", ["sharding = 'range'", "sharding = 'hash'", "shard_key = 'id'"])
async def test_a_row_gets_a_shard_of_its_own_but_no_boundary_inside_its_entries(node, session, options: str) -> None:
    await run_each(
        session,
        f"CREATE TABLE t (id int PRIMARY KEY, n numeric UNIQUE, tags text[], name text) WITH ({options})",
        "CREATE INDEX named ON t (name DESC)",
        "CREATE INDEX tagged ON t USING gin (tags)",
        "INSERT INTO t SELECT g, nullif(g, 2) / 4.0, ARRAY['t' || g], 'n' || g FROM generate_series(1, 3) g",
    )
    for index in ("t_pkey", "t_n_key", "named", "tagged"):
        keys = [key for key, _ in await entries(session, "t", index)]
        assert len(keys) == 3
        for key in keys:
            for tail in TAILS:
                await refusal(node, key + tail)
        await split(node, keys[1])
        if prefix_end(keys[1]) != keys[2]:
            await split(node, prefix_end(keys[1]))
    assert await run(session, "SELECT count(*) FROM t") == [(3,)]
    assert not await findings_of(node.instance)


async def test_an_empty_table_is_split_ahead_but_not_inside_a_later_key(node, session) -> None:
    await run(session, "CREATE TABLE t (name text, id int, PRIMARY KEY (name, id))")
    key = key_of(session, "t", "ann", 7)
    assert (await refusal(node, key + b"\x00")).hint == (
        f"Split at {key.hex()} to begin with that key, or at {prefix_end(key).hex()} to begin after it."
    )
    for at in (key[:-11], key, prefix_end(key)):
        await split(node, at)
    await run(session, "INSERT INTO t SELECT 'ann', generate_series(6, 8)")
    assert await run(session, "SELECT count(*) FROM t") == [(3,)]


@pytest.mark.parametrize(
    ("head", "safe"),
    [(range_prefix(10**6, 1), 9), (b"h\x00\x07" + b"\xff" * 8, 11), (b"g\x12\x34", 12), (b"k", 9)],
    ids=["a later table", "commit keys", "shard keys", "unused"],
)
async def test_unknown_keys_are_split_only_within_the_shortest_one(node, head: bytes, safe: int) -> None:
    at = head.ljust(safe + 1, b"\x02")
    assert at[:safe].hex() in (await refusal(node, at)).hint
    await split(node, at[:safe])


@pytest.mark.parametrize("descending", [False, True])
def test_the_length_of_a_key_is_known_from_itself_and_is_not_overestimated_from_a_part(descending: bool) -> None:
    columns = [(oid, descending, False) for oid in (17, 16, 25, 701, 23)]
    layout_of = Mock(return_value=Layout(columns, is_complete=True))
    for values in ([b"\x00\xff\x00", True, "", -1.5, 7], [b"", None, "ÿa", None, None], [None, False, None, 0.0, -1]):
        key = key_encoder(columns, range_prefix(1, 1))(values)
        assert {key_length(key + tail, layout_of) for tail in (b"", *TAILS)} == {(len(key), True)}
        assert all(key_length(key[:size], layout_of).least <= len(key) for size in range(len(key)))


def test_a_restore_is_not_cut_at_a_mark_that_continues_the_one_before() -> None:
    marks = [(b"r1", 0), (b"r1\x00", 600), (b"r2", 2000)]
    assert before_filling(marks, b"", b"s", 1000) in (None, b"r2")


async def test_the_boundaries_of_release_0_6_are_found_and_a_merge_brings_the_row_back(tmp_path, monkeypatch) -> None:
    async def cut_keys() -> set[str]:
        await until(lambda: node.controller)
        shards = [shard["id"] for shard in (await node.operations.status())["shards"]]
        return {key for one in shards for key in (await node.peering.calls.to_controller(VERIFY, one))["cut"].values()}

    async def all_keys(reader) -> list[bytes]:
        return [key async for chunk in reader.scan(b"g", b"s") for key, _ in chunk]

    go_back_to(FORMAT_6, monkeypatch)
    monkeypatch.chdir(tmp_path)
    async with running_node(unpacked(FORMAT_6, tmp_path)) as node:
        columns = partial(_layout, node.instance.catalog)
        for key in await transact(node.store.coordinator, all_keys):  # they are of all types and kinds of index
            length = key_length(key + b"\x02" * 20, columns)
            assert length.least == len(key) if length.is_exact else length.least <= len(key), key
        session = session_of(node, database="cut")
        assert await run(session, "SELECT count(*) FROM account") == [(99,)]
        lost, later = key_of(session, "account", 50).hex(), key_of(session, "vacant", 7).hex()
        assert await cut_keys() == {lost, later}
        await run(session, "DROP TABLE vacant")
        assert await cut_keys() == {lost}
        await node.operations.merge(3)
        assert not await cut_keys()
        assert await run(session, "SELECT count(*), sum(balance) FROM account") == [(100, 10_000)]
        assert await run(session, "SELECT balance FROM account WHERE id = 50") == [(100,)]


@pytest.mark.parametrize("options", ["sharding = 'range'", "shard_key = 'id'"])
async def test_a_merge_keeps_what_was_written_to_a_cut_key_after_the_split(node, session, options: str) -> None:
    await run(session, f"CREATE TABLE t (id int PRIMARY KEY, n int) WITH ({options})")
    await run(session, "INSERT INTO t SELECT generate_series(1, 3), 0")
    await until(lambda: node.controller)
    at = key_of(session, "t", 2) + b"\x00"
    left = node.store.coordinator.router.shard_of(at).descriptor.id
    await node.controller.splitting.split(left, at)  # as release 0.6.0 did, without the check
    await run_each(session, "INSERT INTO t VALUES (2, 10)", *["UPDATE t SET n = n + 1 WHERE id = 2"] * 3)
    await node.operations.merge(left)
    assert await run(session, "SELECT * FROM t ORDER BY id") == [(1, 0), (2, 13), (3, 0)]
    assert await run(session, "SELECT n FROM t WHERE id = 2") == [(13,)]
