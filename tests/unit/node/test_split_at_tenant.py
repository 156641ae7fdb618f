"""`shard split` takes the value of a shard key, and refuses a hexadecimal key that can only be a mistake."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.cli.remote import Remote
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.node.controller.shard_map import ShardMap
from shardforge.node.tenants.boundaries import SPLIT_AT_TENANT
from shardforge.sql.session.cluster.tenants import tenant_of
from shardforge.versions import OLDEST
from tests.inprocess import run, run_each, session_of
from tests.planting import entries
from tests.three_nodes import until

KEYS = [
    ("a int", ["42"], "(41), (42), (43)"),
    ("a bigint", [" -7"], "(7), (-7), (0)"),
    ("a char(6)", ["it's"], "('it'), ('it''s'), ('its')"),
    ("a citext", ["ACME"], "('a'), ('Acme'), ('b')"),
    ("a uuid", ["{" + "A" * 32 + "}"], f"('{'0' * 32}'), ('{'a' * 32}'), ('{'b' * 32}')"),
    ("a timestamp(0)", ["2030-01-01 00:00:00.7"], "('2030-01-01'), ('2030-01-01 00:00:01'), ('2031-01-01')"),
    ("a plan", ["paid"], "('free'), ('paid'), ('trial')"),
    ("b text, a int", ["eu", "42"], "('eu', 41), ('eu', 42), ('us', 42)"),
]
"""The columns of a shard key, the texts of a tenant, and three tenants of which that is the second."""


async def split(node: Node, table: str, *texts: str, database: str = "shardforge") -> tuple[int, int]:
    await until(lambda: node.controller)
    return await node.peering.calls.to(node.id, SPLIT_AT_TENANT, (database, "public", table, list(texts)))


async def test_the_new_shard_begins_with_the_tenant_whatever_its_type(node, session) -> None:
    await run_each(session, "CREATE EXTENSION citext", "CREATE TYPE plan AS ENUM ('free', 'paid', 'trial')")
    for number, (columns, texts, tenants) in enumerate(KEYS):
        name, key = f"t{number}", ", ".join(column.split()[0] for column in columns.split(", "))
        await run(session, f"CREATE TABLE {name} ({columns}, PRIMARY KEY ({key})) WITH (shard_key = '{key}')")
        await run(session, f"INSERT INTO {name} VALUES ({tenants.split('), (')[1]})")
        [(own, _)] = await entries(session, name, f"{name}_pkey")
        await run(session, f"INSERT INTO {name} VALUES {tenants} ON CONFLICT DO NOTHING")
        start, end = tenant_of(session.catalog.table("public", name, ()), texts, session.settings).span
        assert [key for key, _ in await entries(session, name, f"{name}_pkey") if start <= key < end] == [own]

        parent, child = await split(node, name, *texts)
        assert node.controller.map.find(parent).span.end == node.controller.map.find(child).span.start == start
        assert await run(session, f"SELECT count(*) FROM {name}") == [(3,)]
    assert sum(row[-1] for row in await run(session, "SHOW SHARDS")) == len(KEYS), "the boundaries are sticky"


async def test_what_names_no_tenant_is_refused(node, session, monkeypatch) -> None:
    async def refusal(*words: str, **database: str) -> str:
        with pytest.raises(DatabaseError) as refused:
            await split(node, *words, **database)
        return refused.value.sqlstate

    await run_each(session, "CREATE TABLE plain (a int)", "CREATE TABLE t (a smallint) WITH (shard_key = 'a')")
    await split(node, "t", "1")  # a tenant needs no rows yet
    shards = len(node.controller.map.shards)
    assert await refusal("t", "1") == "22023"
    assert await refusal("t", "2", "3") == "22023"
    assert await refusal("t", "two") == "22P02"
    assert await refusal("t", "70000") == "22003"
    assert await refusal("plain", "2") == "42809"
    assert await refusal("missing", "2") == "42P01"
    assert await refusal("t", "2", database="missing") == "3D000"
    monkeypatch.setattr(node.peering.gate, "version", OLDEST)
    assert await refusal("t", "2") == "55000"
    assert len(node.controller.map.shards) == shards


@pytest.mark.parametrize("known", [("whole", False), ("shards", [])], ids=["some", "none"])
async def test_a_split_waits_until_a_new_controller_knows_every_shard(node, session, monkeypatch, known) -> None:
    await run(session, "CREATE TABLE t (a int) WITH (shard_key = 'a')")
    await until(lambda: node.controller and node.controller.map.rows)
    with monkeypatch.context() as unknown:
        unknown.setattr(node.controller.map, "rows", {})
        unknown.setattr(ShardMap, *known)
        splitting = asyncio.ensure_future(split(node, "t", "42"))
        assert not (await asyncio.wait([splitting], timeout=0.1))[0]
    _, child = await splitting
    assert node.controller.map.find(child).span.start.startswith(b"g")


@pytest.mark.costly
async def test_any_node_accepts_it(three) -> None:
    controller = await three.controller()
    other = next(node for node in three.nodes.values() if node is not controller)
    await until(lambda: controller.controller and other.instance and other.peering.controller_node() == controller.id)
    await run(session_of(other), "CREATE TABLE t (a int) WITH (shard_key = 'a')")
    _, child = await other.peering.calls.to(other.id, SPLIT_AT_TENANT, ("shardforge", "public", "t", ["42"]))
    assert controller.controller.map.find(child).span.start.startswith(b"g")


@pytest.fixture
def requests(monkeypatch) -> list[tuple[str, object]]:
    """What the command sends."""
    sent = []

    def ask(_remote: Remote, method: str, body: bytes, _seconds: float) -> bytes:
        sent.append((method, msgspec.msgpack.decode(body)))
        return msgspec.msgpack.encode((1, 2) if method == SPLIT_AT_TENANT.name else 2)

    monkeypatch.setattr(Remote, "ask", ask)
    return sent


@pytest.mark.parametrize(
    ("words", "sent"),
    [
        ("--shard 1", ("shard.split", [1, b""])),
        ("--shard 1 --at 68", ("shard.split", [1, b"h"])),
        ("--shard 1 --at 6780", ("shard.split", [1, b"g\x80"])),
        ("--table t --value -5", (SPLIT_AT_TENANT.name, ["shardforge", "public", "t", ["-5"]])),
        ("--database d --table s.t --value a --value 2", (SPLIT_AT_TENANT.name, ["d", "s", "t", ["a", "2"]])),
    ],
)
def test_the_command_takes_a_shard_or_a_tenant(requests, words: str, sent: tuple[str, object]) -> None:
    result = CliRunner().invoke(app, ["shard", "split", *words.split()])
    assert result.stdout == "shard 1 is split: the upper part is shard 2\n"
    assert requests == [sent]


@pytest.mark.parametrize(
    ("words", "value"),
    [
        *[(f"--shard 1 --at {value}", value) for value in ("42", "7", "99", "1000", "acme")],
        ("--table t --at 42", "42"),
        ("--table t", "VALUE"),
        ("--shard 1 --table t --value 4", "VALUE"),
        ("", "VALUE"),
    ],
)
def test_a_mistaken_command_shows_the_form_for_a_tenant(requests, words: str, value: str) -> None:
    result = CliRunner().invoke(app, ["shard", "split", *words.split()], env={"NO_COLOR": "1"})
    assert (result.exit_code, requests) == (2, [])
    assert f"split --table TABLE --value {value}" in " ".join(result.stderr.replace("│", " ").split())
