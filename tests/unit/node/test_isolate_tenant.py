"""`tenant isolate` puts sticky boundaries on both sides of a tenant, whichever of them exist already."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError
from shardforge.ids import Bounds
from shardforge.node import Node
from shardforge.node.tenants.boundaries import ISOLATE, Isolation
from shardforge.sql.session.cluster.tenants import tenant_of
from shardforge.txn.shards.shardmap import sticky_of
from shardforge.versions import OLDEST
from tests.inprocess import run, run_each
from tests.three_nodes import until


async def create_tenants(node: Node, session) -> None:
    await run_each(
        session,
        "CREATE TABLE t (id serial PRIMARY KEY, a int) WITH (shard_key = 'a')",
        "INSERT INTO t (a) VALUES (41), (42), (42), (43), (255)",
    )
    await until(lambda: node.controller)


async def isolate(node: Node, text: str, table: str = "t") -> Isolation:
    return await node.peering.calls.to(node.id, ISOLATE, ("shardforge", "public", table, [text]))


def span_of(session, text: str) -> Bounds:
    return tenant_of(session.catalog.table("public", "t", ()), [text], session.settings).span


def sticky_keys(node: Node) -> set[bytes]:
    shard_map = node.controller.map
    return {shard_map.find(shard).span.start for shard in sticky_of(shard_map.rows.values())}


async def test_it_is_idempotent_and_two_merges_undo_it(node, session) -> None:
    await create_tenants(node, session)
    before = [shard.span for shard in node.controller.map.shards]
    [(shard, leader)], previous = first = await isolate(node, "255")  # its key ends with 0xff
    assert (node.controller.map.find(shard).span.bounds, leader) == (span_of(session, "255"), node.id)
    assert sticky_keys(node) == {*span_of(session, "255")}
    assert await isolate(node, "255") == first
    assert await run(session, "SELECT count(*), count(*) FILTER (WHERE a = 255) FROM t") == [(5, 1)]
    for _ in range(2):
        await node.operations.merge(previous)
    assert [shard.span for shard in node.controller.map.shards] == before


async def test_it_keeps_the_boundaries_that_automatic_splits_made(node, session) -> None:
    await create_tenants(node, session)
    start, end = span_of(session, "42")
    for at in (start, start + b"\x00"):
        await node.controller.map.split(node.controller.map.holding(at).id, at)
    shards, _ = await isolate(node, "42")
    assert [node.controller.map.find(shard).span.start for shard, _ in shards] == [start, start + b"\x00"]
    assert sticky_keys(node) == {start, end}


async def test_concurrent_commands_all_succeed(node, session) -> None:
    await create_tenants(node, session)
    texts = ["41", "42", "42"]
    for text, found in zip(texts, await asyncio.gather(*[isolate(node, text) for text in texts]), strict=True):
        assert [node.controller.map.find(shard).span.bounds for shard, _ in found.shards] == [span_of(session, text)]


async def test_a_mistake_is_refused_without_a_retry(node, session, monkeypatch) -> None:
    await create_tenants(node, session)

    async def refusal(*words: str) -> str:
        with pytest.raises(DatabaseError) as refused:
            await isolate(node, *words)
        return refused.value.sqlstate

    assert [await refusal("two"), await refusal("2", "missing")] == ["22P02", "42P01"]
    monkeypatch.setattr(node.peering.gate, "version", OLDEST)
    assert await refusal("2") == "55000"
    assert not sticky_keys(node)


def test_the_command_prints_where_the_tenant_is_and_how_to_undo_it(monkeypatch) -> None:
    def ask(_remote: Remote, method: str, body: bytes, _seconds: float) -> bytes:
        assert (method, msgspec.msgpack.decode(body)) == (ISOLATE.name, ["d", "s", "t", ["eu", "-5"]])
        return msgspec.msgpack.encode(Isolation([(5, 2), (7, None)], 1))

    monkeypatch.setattr(Remote, "ask", ask)
    words = "tenant isolate --database d --table s.t --value eu --value -5"
    assert CliRunner().invoke(app, words.split()).stdout.splitlines() == [
        "the tenant is alone in shard 5, led by node 2",
        "the tenant is alone in shard 7, which is electing a leader",
        "to undo this, run 3 times: shardforge shard merge --shard 1",
    ]
