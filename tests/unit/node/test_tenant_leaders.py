"""`shardforge_leader` names the shard that holds a tenant, and reveals no other tenant's value."""

from __future__ import annotations

from itertools import count

import pytest

from shardforge.encoding.keys import hash16_of
from shardforge.node import Node
from shardforge.node.tenants.boundaries import ISOLATE, SPLIT_AT_TENANT
from shardforge.sql.session.cluster.tenant_leaders import seen_from
from shardforge.sql.types import oids
from tests.inprocess import failure, run, run_each
from tests.planting import entries
from tests.three_nodes import until

KEYS = [
    ("a smallint", "' 7'", "7"),
    ("a char(6)", "'it  '", "'it'"),
    ("a citext", "'ACME'", "'acme'"),
    ("a timestamp(0)", "'2030-01-01 00:00:00.7'", "'2030-01-01 00:00:01'"),
    ("a plan", "'paid'", "'paid'"),
    ("b text, a int", "'eu', NULL", "'eu', NULL"),
]
"""The columns of a shard key, the function's arguments, and the row that they name."""


async def shard_of(session, table: str, texts: str) -> int:
    [(shard,)] = await run(session, f"SELECT shard FROM shardforge_leader('{table}', {texts})")
    return shard


async def operate(node: Node, method, text: str):
    await until(lambda: node.controller)
    return await node.peering.calls.to(node.id, method, ("shardforge", "public", "t", [text]))


async def test_it_names_the_shard_of_the_row_whatever_the_type(node, session) -> None:
    await run_each(session, "CREATE EXTENSION citext", "CREATE TYPE plan AS ENUM ('free', 'paid')")
    await until(lambda: node.controller)
    for number, (columns, texts, row) in enumerate(KEYS):
        name, key = f"t{number}", ", ".join(column.split()[0] for column in columns.split(", "))
        await run(session, f"CREATE TABLE {name} ({columns}) WITH (shard_key = '{key}')")
        await run(session, f"CREATE INDEX {name}_key ON {name} ({key})")
        await run(session, f"INSERT INTO {name} VALUES ({row})")
        [(stored, _)] = await entries(session, name, f"{name}_key")
        hash_end = (int.from_bytes(stored[:3]) + 1).to_bytes(3)
        for boundary in (stored[:3], hash_end):
            await node.controller.splitting.ensure_boundary(boundary)
        shard = node.controller.map.holding(stored)
        found = await run(session, f"SELECT * FROM shardforge_leader('{name}', {texts})")
        assert found == [(node.advertised, shard.id, shard.epoch)]
    assert await run(session, "SELECT shardforge_cluster_id()") == [(node.cluster_id,)]


@pytest.mark.parametrize("method", [ISOLATE, SPLIT_AT_TENANT], ids=["isolated", "split"])
async def test_a_role_cannot_search_for_the_value_in_a_boundary(node, session, method) -> None:
    secret = 1_000_000
    wanted = hash16_of([secret], [oids.INT8])
    lower, higher = (
        next(value for value in count(secret + step, step) if hash16_of([value], [oids.INT8]) == wanted)
        for step in (-1, 1)
    )
    await run_each(session, "CREATE TABLE t (a bigint) WITH (shard_key = 'a')", "CREATE ROLE app")
    await operate(node, method, str(secret))
    exact = [await shard_of(session, "t", f"'{value}'") for value in (lower, secret, higher)]
    assert exact[0] not in exact[1:]
    await run(session, "SET ROLE app")
    shown = [await shard_of(session, "t", f"'{value}'") for value in (lower, secret, higher)]
    assert shown == [exact[0], exact[1], exact[0]]


async def test_what_names_no_tenant_is_an_error(session) -> None:
    await run_each(
        session, "CREATE TABLE t (a smallint) WITH (shard_key = 'a')", "CREATE TABLE p ()", "CREATE VIEW v AS SELECT"
    )
    for arguments, sqlstate in {
        "'t', 'two'": "22P02",
        "'t', '70000'": "22003",
        "'t', '1', '2'": "22023",
        "'t', VARIADIC '{}'": "22023",
        "'p', '1'": "42809",
        "'v', '1'": "42809",
        "'missing', '1'": "42P01",
        "99999, '1'": "42P01",
    }.items():
        assert (await failure(session, f"SELECT shardforge_leader({arguments})")).sqlstate == sqlstate, arguments


async def test_it_is_in_the_catalog_and_gives_way_to_a_function_of_the_user(session) -> None:
    await run_each(
        session,
        "CREATE TABLE t (a int) WITH (shard_key = 'a')",
        "CREATE VIEW v AS SELECT (shardforge_leader('t', n::text)).shard FROM generate_series(1, 3) n",
        "CREATE FUNCTION shardforge_cluster_id() RETURNS int RETURN 7",
    )
    assert await run(session, "SELECT count(shard), shardforge_cluster_id() FROM v") == [(3, 7)]
    listed = "SELECT pg_get_function_arguments(oid) FROM pg_proc WHERE proname = 'shardforge_leader'"
    assert await run(session, listed) == [
        ("relation regclass, VARIADIC tenant text[], OUT address text, OUT shard bigint, OUT epoch bigint",)
    ]


@pytest.mark.parametrize(
    ("address", "reached", "seen"),
    [
        ("db.example:5433", "10.0.0.1", "db.example:5433"),
        ("0.0.0.0:5433", "127.0.0.1", "127.0.0.1:5433"),
        ("[::]:5433", "fd00::1", "[fd00::1]:5433"),
        ("127.0.0.1:5433", "10.0.0.1", "10.0.0.1:5433"),
        ("127.0.0.2:5433", "127.0.0.1", "127.0.0.2:5433"),
    ],
)
def test_an_address_that_means_this_machine_becomes_the_one_that_the_client_used(address, reached, seen) -> None:
    assert seen_from(address, (reached, 5432)) == seen
