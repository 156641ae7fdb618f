"""Who gets in, by which protocol, and what a failure costs."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace

import aiohttp
import asyncpg
import pytest

from shardforge.errors import NetworkError
from shardforge.server import authentication
from shardforge.server.authentication import WAIT_SECONDS_MAX, Attempt, Logins, failed
from shardforge.server.failed_logins import FORGIVEN_SECONDS, FREE_FAILURES_PER_ADDRESS, PAUSE_SECONDS_MAX, FailedLogins
from shardforge.server.lobby import Ticket
from shardforge.sim.loop import SimLoop
from shardforge.sql.session.process import Origin
from tests.grpc_sql import Rpc
from tests.inprocess import MEMORY, running_node
from tests.pairs import pair
from tests.peers import until
from tests.unit.server.test_web import WATCHED, Tab


def test_each_failure_doubles_the_pause_of_its_address_and_role():
    failures, pauses = FailedLogins(), []
    for _ in range(8):
        failures.fail("a", "ann", 0.0)
        pauses.append(failures.pause("a", "ann", 0.0))
    assert pauses == [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, PAUSE_SECONDS_MAX, PAUSE_SECONDS_MAX]
    assert failures.pause("b", "ann", 0.0) == failures.pause("a", "bob", 0.0) == failures.pause("a", "ann", 2.0) == 0
    failures.fail("a", "ann", later := FORGIVEN_SECONDS + 1)
    assert failures.pause("a", "ann", later) == pytest.approx(0.05)


def test_guesses_at_many_roles_slow_the_address_but_not_who_has_logged_in_from_it():
    failures = FailedLogins()
    failures.succeed("proxy", "app")
    for number in range(FREE_FAILURES_PER_ADDRESS + 10):
        failures.fail("proxy", f"guess{number}", 0.0)
    assert (failures.pause("proxy", "another", 0.0), failures.pause("proxy", "app", 0.0)) == (PAUSE_SECONDS_MAX, 0)


class _LoopClock:
    sleep = staticmethod(asyncio.sleep)

    def monotonic_ns(self):
        return round(asyncio.get_running_loop().time() * 1e9)


def _beside_guessers(guessers, seconds, reprieves=0):
    """In virtual time: the waits of a client with the right password, and the number of guesses."""
    logins, attempt = Logins(None, None, _LoopClock()), Attempt(Origin("proxy", 1), "app", "")
    waits, guesses, ticket = [], [], Ticket()
    ticket.reprieves = reprieves

    def wrong():
        guesses.append(1)
        raise failed("app")

    async def guess():
        while True:
            with pytest.raises(NetworkError, match="password authentication failed"):
                await logins.judged(attempt, wrong, ticket)
            await asyncio.sleep(0.5)

    async def scene():
        now, tasks = asyncio.get_running_loop().time, [asyncio.create_task(guess()) for _ in range(guessers)]
        end = now() + seconds
        while now() < end:
            await asyncio.sleep(0.1)
            began = now()
            assert await logins.judged(attempt, lambda: "in") == "in"
            waits.append(now() - began)
        assert not any(task.done() for task in tasks)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    with asyncio.Runner(loop_factory=SimLoop) as runner:
        runner.run(scene())
    return waits, len(guesses)


@pytest.mark.parametrize("guessers", [1, 20, 300])
def test_wrong_passwords_only_delay_the_right_one_and_its_successes_do_not_lift_the_throttle(guessers):
    waits, guesses = _beside_guessers(guessers, 60)
    assert 0 < max(waits) <= WAIT_SECONDS_MAX + 0.01
    assert guesses <= 10 + 65 / PAUSE_SECONDS_MAX + (guessers - 1) * 65 / WAIT_SECONDS_MAX


def test_a_flood_neither_lifts_the_throttle_nor_keeps_the_right_password_out():
    waits, guesses = _beside_guessers(1200, 6)
    assert max(waits) <= WAIT_SECONDS_MAX + 0.01
    assert guesses <= 10 + 2 * 1200


def test_a_connection_that_was_hurried_once_is_throttled_again():
    assert _beside_guessers(1, 60, reprieves=1) == _beside_guessers(1, 60)


@pytest.mark.interpreted
async def test_the_right_password_gets_in_at_every_port_though_its_turn_never_comes(monkeypatch):
    security = replace(MEMORY.security, password="right", authentication="scram-sha-256")
    asked = []
    monkeypatch.setattr(authentication, "WAIT_SECONDS_MAX", 0.02)
    monkeypatch.setattr(FailedLogins, "pause", lambda *_: asked.append(1) or PAUSE_SECONDS_MAX)
    async with running_node(replace(WATCHED, security=security)) as node:
        host, port = node.address
        await (await asyncpg.connect(host=host, port=port, user="shardforge", password="right")).close()
        async with aiohttp.ClientSession(f"http://{host}:{node.http_port}") as http:
            assert await Tab(http).log_in("shardforge", "right") == 200
        async with Rpc(f"{host}:{port}", password="right") as client:
            await client.execute("SELECT 1")
            asked.clear()
            await client.execute("SELECT 1")
            assert not asked, "a connection that has given the right password does not wait again"
        async with Rpc(f"{host}:{port}", password="wrong") as client:
            with pytest.raises(NetworkError, match="password authentication failed"):
                await client.execute("SELECT 1")
            assert asked


async def test_the_first_password_holds_from_the_start_and_failures_are_slowed_counted_and_logged(caplog, monkeypatch):
    security = replace(MEMORY.security, password="it's right", authentication="scram-sha-256")
    async with running_node(replace(MEMORY, security=security)) as node:
        host, port = node.address
        failed_at = []
        monkeypatch.setattr(FailedLogins, "fail", _noting(FailedLogins.fail, failed_at))
        for _ in range(3):
            with pytest.raises(asyncpg.InvalidPasswordError):
                await asyncpg.connect(host=host, port=port, user="shardforge", password="wrong")
        async with Rpc(f"{host}:{port}", password="wrong") as client:
            with pytest.raises(NetworkError, match="password authentication failed"):
                await client.execute("SELECT 1")
        await (await asyncpg.connect(host=host, port=port, user="shardforge", password="it's right")).close()
        assert failed_at[3] >= failed_at[0] + 0.05 + 0.1 + 0.2
        assert node.telemetry.logins_failed_total == 4
    logged = [record.fields for record in caplog.records if record.name == "shardforge.error"]
    assert [(one["sqlstate"], one["client"], one["user"]) for one in logged] == [("28P01", host, "shardforge")] * 4


def _noting(fail, times):
    def noted(failures, host, user, now):
        times.append(now)
        fail(failures, host, user, now)

    return noted


async def test_rules_of_alter_system_hold_at_every_node_and_for_grpc(both):
    admin = await both.connect_to_leader()
    await admin.execute("CREATE ROLE staff; CREATE ROLE ann LOGIN PASSWORD 'a' IN ROLE staff; CREATE USER bob")
    await admin.execute(
        "ALTER SYSTEM SET security.rules = 'host all shardforge 127.0.0.1/32 trust;"
        " host postgres +staff all scram-sha-256'"
    )
    assert await admin.fetchval("SELECT count(*) FROM pg_hba_file_rules") == 2
    for port in (both.port, both.node.address[1]):
        ann = await both.connect(port=port, user="ann", password="a", database="postgres")
        assert [await one.fetchval("SELECT system_user") for one in (ann, admin)] == ["scram-sha-256:ann", None]
        for user, database in (("ann", "shardforge"), ("bob", "postgres")):
            with pytest.raises(asyncpg.InvalidAuthorizationSpecificationError, match=r"no pg_hba\.conf entry"):
                await both.connect(port=port, user=user, password="a", database=database)
    async with Rpc(f"127.0.0.1:{both.port}", user="ann", password="a", database="postgres") as client:
        assert (await client.execute("SELECT 1")).rows == [(1,)]
    async with Rpc(f"127.0.0.1:{both.port}", user="ann", password="a", database="shardforge") as client:
        with pytest.raises(NetworkError, match=r"no pg_hba\.conf entry"):
            await client.execute("SELECT 1")


@pytest.mark.parametrize(
    "setting", ["security.authentication = 'scram-sha-256'", "security.rules = 'host x y all trust'"]
)
async def test_nobody_locks_themselves_out(both, setting):
    admin = await both.connect()
    with pytest.raises(asyncpg.ObjectNotInPrerequisiteStateError, match="could not log in again"):
        await admin.execute(f"ALTER SYSTEM SET {setting}")
    assert await (await both.connect()).fetchval("SELECT count(*) FROM pg_file_settings") == 0


async def test_superusers_get_in_when_an_application_has_used_all_connections(caplog):
    caplog.set_level(logging.INFO)
    async with pair() as both:
        admin = await both.connect_to_leader()
        await admin.execute("CREATE ROLE pool LOGIN")
        for setting in ("max_connections = 4", "superuser_reserved_connections = 2", "log_connections = on"):
            await admin.execute(f"ALTER SYSTEM SET {setting}")
        for user, count in (("pool", 4), ("shardforge", 2)):
            for _ in range(count):
                await both.connect(user=user)
            with pytest.raises(asyncpg.TooManyConnectionsError):
                await both.connect(user=user)
    assert caplog.text.count("connection authorized: 'pool' to 'shardforge' from 127.0.0.1") == 4


async def test_a_client_can_tell_its_node_and_sessions_that_read_the_past_are_seen_and_ended():
    async with pair(replicas=True) as both:
        admin = await both.connect_to_leader()
        reader = await both.connect(server_settings={"shardforge.consistency_level": "bounded"})
        row = await reader.fetchrow("SELECT host(inet_server_addr()), inet_server_port(), pg_is_in_recovery()")
        assert tuple(row) == ("127.0.0.1", both.port, True)
        ended = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'SELECT host%'"
        assert await admin.fetchval(ended) is True


async def test_the_end_of_a_connection_is_logged_on_request(caplog):
    caplog.set_level(logging.INFO)
    async with pair() as both:
        admin = await both.connect()
        assert await admin.fetchval("SHOW log_disconnections") == "off"
        await admin.execute("CREATE ROLE ann LOGIN")
        await admin.execute("ALTER SYSTEM SET log_disconnections = on")
        await (await both.connect(user="ann")).close()
        await until(lambda: "disconnection: 'ann' from 'shardforge'" in caplog.text)
