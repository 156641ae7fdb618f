"""The decisions of the tenant pools, without a network."""

from __future__ import annotations

import random
import subprocess
import sys
from collections import Counter
from math import inf
from uuid import UUID

import pytest

from shardforge.pool import use_tenant
from shardforge.pool.checkout import parameters_for
from shardforge.pool.routing import CONFIRM_SECONDS, REPLACE_SECONDS, Answer, Link, Request, Router
from shardforge.pool.tenant_map import TenantMap
from shardforge.pool.tenants import current_key, key_of
from shardforge.server.authentication import WAIT_SECONDS_MAX

A, B, C = "a:1", "b:1", "c:1"
LINK = Link(None, "ours", 0, 0)


class Clock:
    seconds = 100.0

    def __call__(self) -> float:
        return self.seconds


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def router(clock: Clock) -> Router:
    made = Router(clock)
    made.follow("ours")
    made.learn(("1",), Answer(A, (1, 1), "ours"), LINK)
    return made


def connect(router: Router, *addresses: str | None) -> list[Link]:
    return [router.note_connected(address, router.cluster, router.now()) for address in addresses]


def pick(router: Router, wanted: str | None, idle: list[Link], *, has_room: bool) -> tuple[int | None, bool]:
    request = Request(wanted)
    return router.pick(request, idle, has_room=has_room), request.opens


def test_a_tenant_becomes_the_texts_of_its_key() -> None:
    assert key_of((7, "eu", None, b"\0\xff", UUID(int=0))) == ("7", "eu", None, "\\x00ff", str(UUID(int=0)))
    assert [key_of(tenant) for tenant in (None, (), "a\0", "x" * 257)] == [None] * 4
    with use_tenant(0):
        with use_tenant(None):
            assert current_key() is None
        assert current_key() == ("0",)
    assert current_key() is None


def test_one_lookup_refreshes_all_tenants_of_a_shard() -> None:
    tenants, keys = TenantMap(5), [(str(number),) for number in range(50)]
    for key in keys:
        assert tenants.claim_lookup(key, 0)
        tenants.learn(key, A, (1, 1), 0)
    assert not any(tenants.claim_lookup(key, 4) for key in keys)
    assert [key for key in keys if tenants.claim_lookup(key, 5)] == keys[:1]
    tenants.learn(keys[0], B, (1, 1), 5)
    assert {tenants.address_of(key) for key in keys} == {B}


def test_after_a_split_each_tenant_is_looked_up_once() -> None:
    tenants, keys = TenantMap(5), [(str(number),) for number in range(10)]
    for key in keys:
        tenants.learn(key, A, (1, 1), 0)
    for number, key in enumerate(keys):
        assert tenants.claim_lookup(key, 5)
        tenants.learn(key, *((B, (2, 2)) if number == 3 else (A, (1, 2))), 5)
    assert [tenants.address_of(key) for key in keys] == [A] * 3 + [B] + [A] * 6
    assert not any(tenants.claim_lookup(key, 9) for key in keys)


def test_the_map_evicts_the_least_recently_used_tenant_and_its_shard() -> None:
    tenants = TenantMap(5, size=3)
    for number in range(100):
        tenants.learn((str(number),), A, (number, 1), 0)
        assert tenants.address_of(("0",)) == A
    assert (len(tenants), len(tenants._shards), tenants.address_of(("1",))) == (3, 3, None)


def test_a_leaderless_shard_is_asked_for_sooner_than_a_rejected_tenant(router: Router, clock: Clock) -> None:
    router.learn(("leaderless",), Answer(None, (2, 1), "ours"), LINK)
    router.learn(("invalid",), None, LINK)
    clock.seconds += 1
    assert (router.route(("leaderless",)), router.route(("invalid",))) == ((None, True), (None, False))


def test_a_request_gets_the_newest_connection_to_its_leader_or_a_new_one(router: Router) -> None:
    idle = connect(router, A, None, A, B)
    assert pick(router, A, idle, has_room=True) == (2, False)
    assert pick(router, C, idle, has_room=True) == (None, True)
    assert pick(router, C, idle, has_room=True) == (1, False), "only one request risks an unproven address"
    assert pick(router, None, idle, has_room=True) == (1, False)


def test_a_full_pool_replaces_only_a_surplus_and_not_too_often(router: Router, clock: Clock) -> None:
    idle = connect(router, A, A, B)
    connect(router, C)
    assert pick(router, C, idle, has_room=False)[1] is False
    clock.seconds += 1
    pick(router, A, idle, has_room=False)
    pick(router, B, idle, has_room=False)
    assert [pick(router, C, idle, has_room=False) for _ in range(2)] == [(0, True), (0, False)]
    clock.seconds += REPLACE_SECONDS
    router.note_failed(None, clock())
    assert pick(router, C, idle, has_room=False) == (0, False), "the servers may be full"
    connect(router, None)
    assert pick(router, C, idle, has_room=False) == (0, True)


@pytest.mark.parametrize(("size", "share"), [(20, 0.15), (100, 0.95)])
def test_a_pool_for_96_processes_is_bounded_and_rarely_logs_in(
    router: Router, clock: Clock, size: int, share: float
) -> None:
    choices, idle, counts = random.Random(1), connect(router, None), Counter[str]()
    for _ in range(4000):
        clock.seconds += 0.005
        wanted = f"node:{choices.randrange(96)}"
        place, opens = pick(router, wanted, idle, has_room=len(idle) < size)
        link = None if place is None else idle.pop(place)
        idle += connect(router, wanted) if opens else [link]
        counts.update(logins=opens, hits=idle[-1].address == wanted)
        assert len(idle) <= size
    assert counts["hits"] >= share * 4000
    assert counts["logins"] <= size + 20 / REPLACE_SECONDS


def test_a_failed_address_is_retried_ever_later_and_its_tenants_are_looked_up(router: Router, clock: Clock) -> None:
    idle, tried = connect(router, B), []
    for second in range(100):
        if pick(router, A, idle, has_room=True)[1]:
            tried.append(second)
            assert router.note_failed(A, clock()) == (second == 0)
            assert router.route(("1",)) == (A, True)
            assert router.targets(A) == [B, None]
        clock.seconds += 1
    assert tried == [0, 1, 3, 7, 15, 31, 61, 91]


def test_a_timeout_suspends_unproven_addresses_and_the_connection_string(router: Router, clock: Clock) -> None:
    connect(router, B)
    assert router.targets(None) == [None, B]
    router.note_failed(A, clock() - 2)
    assert (router.targets(C), router.targets(B), router.targets(None)) == ([B, None], [B, None], [B, None])
    clock.seconds += 10
    assert router.targets(C) == [C, B, None]


def test_a_hang_or_another_cluster_dooms_the_existing_connections(router: Router, clock: Clock) -> None:
    links = connect(router, A, A, B, None)
    router.note_hung(links[0])
    clock.seconds += 1
    links += connect(router, A)
    assert list(map(router.is_doomed, links)) == [True, True, False, False, False]
    router.follow("the promoted standby")
    assert router.learn(("2",), Answer(C, (1, 1), "ours"), links[3]) is None, "an older connection changes nothing"
    assert list(map(router.is_doomed, links)) == [True, True, True, False, True]
    assert router.route(("1",)) == (None, True)
    assert router.is_quiet(Link(A, None, -inf, -inf))


def test_the_connection_string_is_confirmed_once_a_minute_unless_it_is_failing(router: Router, clock: Clock) -> None:
    assert not router.claim_confirmation()
    clock.seconds += CONFIRM_SECONDS
    assert [router.claim_confirmation() for _ in range(2)] == [True, False]
    clock.seconds += CONFIRM_SECONDS
    router.note_failed(None, clock())
    assert not router.claim_confirmation()


def test_a_server_without_the_functions_is_rarely_asked_until_it_is_upgraded(clock: Clock) -> None:
    router = Router(clock, 5)
    [link] = connect(router, None)
    router.learn(("1",), None, link)
    assert (router.route(("2",)), router.targets(A)) == ((None, False), [None])
    clock.seconds += 5
    assert router.route(("2",)) == (None, True)
    assert router.learn(("2",), Answer(A, (1, 1), "ours"), link) == A
    assert router.targets(A) == [A, None]


def test_an_address_keeps_the_checks_of_the_user_and_adds_one(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    for name in ("PGCONNECT_TIMEOUT", "PGREQUIREAUTH"):
        monkeypatch.delenv(name, raising=False)
    expected = {"host": "::1", "hostaddr": "", "port": 5433, "connect_timeout": 2, "require_auth": "!password,!md5"}
    assert parameters_for("[::1]:5433", "sslmode=verify-full", {"autocommit": True}) == expected
    assert parameters_for(None, "host=a", {})["connect_timeout"] > WAIT_SECONDS_MAX, "a login may be delayed so long"
    (tmp_path / "services").write_text("[shop]\nconnect_timeout=9\nrequire_auth=scram-sha-256\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    assert parameters_for(None, "service=shop", {}) == {}
    assert "require_auth" not in parameters_for(A, "service=shop", {})


@pytest.mark.costly
@pytest.mark.parametrize(("module", "other"), [("psycopg", "sqlalchemy"), ("sqlalchemy", "psycopg_pool")])
def test_a_pool_imports_neither_the_server_nor_the_other_library(module: str, other: str) -> None:
    program = f"import sys, shardforge.pool; assert 'psycopg' not in sys.modules; import shardforge.pool.{module}"
    loaded = subprocess.check_output([sys.executable, "-c", f"{program}; print(*sys.modules)"], text=True).split()
    ours = {name.split(".")[1] for name in loaded if name.startswith("shardforge.")}
    assert ours == {"config", "errors", "pool", "scheduler", "unpatched"}
    assert other not in loaded
