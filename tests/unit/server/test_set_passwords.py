"""With default settings, a password that is set is asked for: at loopback, at every node and port, after a restart."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import aiohttp
import pytest

from shardforge.config import load
from shardforge.errors import DatabaseError, TransactionError
from shardforge.node import Node, parts
from shardforge.node.admin import LOCKS
from shardforge.server.sessions import Sessions
from shardforge.sql.session.process import Origin
from shardforge.sql.session.session import Session
from tests.doors import ALL_DOORS, LOGINS, ask_as_stranger, client_of, is_admitted, open_doors
from tests.inprocess import MEMORY, on_disk, run, run_each, running_node, session_of
from tests.peers import until
from tests.unit.server.test_web import WATCHED, Tab

PROTECT = "ALTER ROLE shardforge PASSWORD 'right'"
LOOPBACK = Origin("127.0.0.1", 1)

pytestmark = pytest.mark.usefixtures("unthrottled")


def secured(config, **settings):
    return replace(config, security=replace(config.security, **settings))


async def test_the_superusers_password_closes_every_door_to_all_roles_until_it_is_removed():
    async with running_node(WATCHED) as node:
        session = session_of(node)
        assert await open_doors(node) == ALL_DOORS
        await run_each(session, "CREATE ROLE deputy LOGIN SUPERUSER", PROTECT)
        assert await open_doors(node) == await open_doors(node, "deputy") == set()
        assert await open_doors(node, password="right") == LOGINS
        await run(session, "ALTER ROLE shardforge VALID UNTIL '2001-01-01'")
        assert await open_doors(node) == await open_doors(node, password="right") == set()
        await run(session, "ALTER ROLE shardforge PASSWORD NULL")
        assert await open_doors(node) == ALL_DOORS


async def test_another_roles_password_is_asked_of_that_role_and_locks_nobody_out():
    async with running_node(WATCHED) as node, aiohttp.ClientSession(f"http://127.0.0.1:{node.http_port}") as http:
        session, tab = session_of(node), Tab(http)
        await run_each(session, "CREATE USER app", "CREATE USER guest")
        assert await tab.log_in("app", "") == 200
        await run(session, "ALTER ROLE app PASSWORD 'right'")
        assert (await tab.ask("/api/sessions"))[0] == 401
        assert not await open_doors(node, "app") & LOGINS
        assert await open_doors(node, "app", "right") >= LOGINS
        assert await open_doors(node, "guest") == await open_doors(node) == ALL_DOORS
        rules = "SELECT user_name::text, address, auth_method FROM pg_hba_file_rules"
        assert (await run(session, rules))[:2] == [("{app}", "all", "scram-sha-256"), ("{all}", "127.0.0.0", "trust")]
        await run(session, PROTECT)
        assert await run(session, rules) == [("{all}", "all", "scram-sha-256")]


async def test_a_password_is_asked_for_at_the_other_node_at_once(both):
    await (await both.connect_to_leader()).execute(PROTECT)
    for node in (both.node, both.other):
        assert await open_doors(node) == set()


async def test_the_first_password_outlives_its_option_and_the_documented_way_back_in_works(tmp_path):
    plain = on_disk(tmp_path, WATCHED)
    async with running_node(replace(plain, security=load(flags={("security", "password"): "lost"}).security)):
        pass
    async with running_node(plain) as node:
        assert await open_doors(node) == set()
        await run(session_of(node), "ALTER SYSTEM SET security.rules = 'host all all all scram-sha-256'")
    way_back = replace(plain, cluster=replace(plain.cluster, alter_system=False))
    async with running_node(secured(way_back, authentication="trust-loopback")) as node:
        assert await open_doors(node) == ALL_DOORS


@pytest.mark.parametrize("setting", ["authentication = 'trust-loopback'", "rules = 'host all all 127.0.0.1/32 trust'"])
async def test_an_explicit_rule_still_trusts(setting):
    async with running_node(WATCHED) as node:
        await run_each(session_of(node), f"ALTER SYSTEM SET security.{setting}", PROTECT)
        assert await open_doors(node) == ALL_DOORS


async def test_a_node_that_has_not_read_the_roles_trusts_no_command_unless_a_rule_does():
    assert not Node(MEMORY).sessions.trusts(LOOPBACK)
    assert Node(secured(MEMORY, authentication="trust-loopback")).sessions.trusts(LOOPBACK)


@pytest.mark.parametrize(("password", "is_open"), [("NULL", True), ("'x'", False)])
async def test_a_command_waits_until_a_starting_node_has_read_the_roles(password, is_open):
    async with running_node() as node:
        await run(session_of(node), f"ALTER ROLE shardforge PASSWORD {password}")
        sessions, instance = node.sessions, node.instance
        sessions.instance = None
        command = asyncio.create_task(is_admitted(ask_as_stranger(node, LOCKS.name)))
        await until(lambda: command.done() or sessions._served is not None)
        assert not command.done()
        sessions.serve(instance)
        assert await command == is_open


@pytest.mark.parametrize(("change", "trusts"), [("PASSWORD NULL", True), ("PASSWORD 'x'", False), ("NOLOGIN", False)])
async def test_a_node_that_has_ceased_to_serve_goes_by_what_it_knew(change, trusts):
    async with running_node() as node:
        await run(session_of(node), f"ALTER ROLE shardforge {change}")
        await node.sessions.end_incarnation(TransactionError("declared dead", "57P01"))
        assert (node.sessions.instances, node.sessions.trusts(LOOPBACK)) == ([], trusts)


@pytest.mark.parametrize("authentication", ["auto", "scram-sha-256"])
async def test_the_status_is_open_without_a_login_only_at_loopback_until_the_node_has_read_the_roles(
    authentication, monkeypatch
):
    monkeypatch.setattr(parts, "ROLES_SECONDS", 0.01)
    async with running_node(secured(MEMORY, authentication=authentication)) as node:
        await run(session_of(node), PROTECT)
        assert not await is_admitted(ask_as_stranger(node, "status"))
        sessions, instance = node.sessions, node.instance
        sessions.instance = None
        assert await is_admitted(ask_as_stranger(node, "status"))
        monkeypatch.setattr(parts, "is_loopback", lambda _: False)
        with pytest.raises(DatabaseError, match="cannot check a password") as raised:
            await ask_as_stranger(node, "status")
        assert raised.value.sqlstate == "57P03"
        sessions.serve(instance)


async def test_the_status_needs_a_login_after_the_superuser_is_renamed():
    async with running_node() as node:
        await run_each(session_of(node), PROTECT, "CREATE USER boss SUPERUSER")
        await run(Session(node.instance, user="boss", database="shardforge"), "ALTER ROLE shardforge RENAME TO root")
        assert not await is_admitted(ask_as_stranger(node, "status"))


@pytest.mark.interpreted
@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_node_that_has_lost_its_majority_gives_the_status_for_a_password(has_ended, monkeypatch):
    async def unavailable(*_, **__):
        pytest.fail("this needs a majority")

    monkeypatch.setattr("shardforge.server.sessions.STATUS_SECONDS", 0.01)
    async with running_node() as node:
        await run(session_of(node), PROTECT)
        node.sessions.serving_seconds = 0.01
        monkeypatch.setattr(Sessions, "serves", False)
        monkeypatch.setattr("shardforge.server.sessions.login_key", unavailable)
        if has_ended:
            await node.sessions.end_incarnation(TransactionError("declared dead", "57P01"))
        for password in (None, "wrong", "right"):
            async with client_of(node, password=password) as client:
                assert (
                    await is_admitted(client.status()) == await is_admitted(client.metrics()) == (password == "right")
                )
                with pytest.raises(DatabaseError, match="no node serves"):
                    await client.execute("SELECT 1")
