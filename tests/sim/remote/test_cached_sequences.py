"""Each process caches the values of a sequence with CACHE above 1, and none returns a value that was invalidated."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node.agent import REPORT
from shardforge.shard.calls.sequences import AskSequences
from shardforge.sql.catalog.sharing import sequence_cache
from shardforge.sql.catalog.sharing.remote_locks import REQUEST
from shardforge.sql.catalog.sharing.reserves import Reserve
from shardforge.sql.catalog.sharing.sequence_cache import SequenceCache
from shardforge.sql.catalog.sharing.sequence_server import SEQUENCE, Action, SequenceServer
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore
from shardforge.sql.catalog.tablelocks import TableLocks
from shardforge.sql.session.shared.sequence_use import SequenceUse
from shardforge.versions import NEWEST, OLDEST
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.remote.mutants import noticing
from tests.sim.scenes import run_scene, until
from tests.sim.test_ddl import as_scene, nothing_is_locked, waiting
from tests.sim.test_sequences import NEXT, carries, clients_with_sequence, requests_of
from tests.sim.test_upgrade import play_upgrade, tells_of_the_raise, upgrade_nodes

CACHED = "CACHE 100"


async def drawn(*clients):
    return [await client.value(NEXT) for client in clients]


async def clients_with_blocks(cluster):
    clients = await clients_with_sequence(cluster, CACHED)
    assert await drawn(*clients) == [1, 101, 201]
    return clients


async def timed_out(client, statement):
    await client.run("SET statement_timeout = 200")
    assert await client.outcome(statement) == "57014"
    await client.run("RESET statement_timeout")


# ---- blocks ---------------------------------------------------------------------------------------


@as_scene
async def test_the_sessions_of_a_process_share_a_block_that_takes_one_message(cluster):
    one, two, three = await clients_with_sequence(cluster, CACHED)
    sent, other = requests_of(cluster), await cluster.session(2)
    assert await drawn(two, three, one) == [1, 101, 201]
    assert await drawn(*[two, other] * 50) == [*range(2, 101), 301]
    assert len(sent) == 3
    assert await two.rows("SELECT currval('s'), lastval()") == [(100, 100)]
    shown = "SELECT s.last_value, p.last_value FROM s, pg_sequences p"
    assert [await client.rows(shown) for client in (one, three)] == [[(400, 400)]] * 2


@as_scene
async def test_an_identity_column_uses_the_cache(cluster):
    two, three = await cluster.session(2), await cluster.session(3)
    await two.run("CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY (CACHE 50) PRIMARY KEY) WITH (sharding = range)")
    insert = "INSERT INTO t DEFAULT VALUES RETURNING id"
    assert [await client.value(insert) for client in (two, three) * 3] == [1, 51, 2, 52, 3, 53]


@as_scene
async def test_a_small_cache_takes_no_more_messages_than_none(cluster):
    _, two, _ = await clients_with_sequence(cluster, "CACHE 2")
    await two.run("CREATE TABLE t (id int DEFAULT nextval('s'), n int)")
    clients, sent = [await cluster.session(2) for _ in range(20)], requests_of(cluster)
    first = cluster.hold(AskSequences)
    values = asyncio.gather(*[client.value(NEXT) for client in clients])
    await asyncio.sleep(0.1)
    first.release()
    assert sorted(await values) == list(range(1, 21))
    await two.run("INSERT INTO t (n) SELECT generate_series(1, 100)")
    assert len(sent) <= 3
    assert await two.value("SELECT max(nextval('s')) FROM generate_series(1, 880)") == 1000
    assert len(sent) < 20


@pytest.mark.parametrize(
    ("options", "values"),
    [
        ("MAXVALUE 5 CACHE 3", [1, 4, 2, 5, 3, "2200H"]),
        ("MAXVALUE 5 CACHE 3 CYCLE", [1, 4, 2, 5, 3, 1]),
        ("INCREMENT -3 MINVALUE -11 CACHE 3", [-1, -10, -4, "2200H", -7]),
        (f"MINVALUE {-(2**63)} CACHE {2**63 - 1}", [-(2**63), -1, 1 - 2**63, 0]),
    ],
)
@given_by(run_scene)
async def test_a_block_ends_at_the_bounds(cluster, *, options, values):
    clients = (await clients_with_sequence(cluster, options))[1:]
    for client, value in zip(clients * 3, values, strict=False):
        assert await (client.outcome if isinstance(value, str) else client.value)(NEXT) == value


@as_scene
async def test_a_cancelled_session_loses_no_block(cluster):
    _, two, _ = await clients_with_sequence(cluster, CACHED)
    block = cluster.hold(AskSequences, answers=True)
    await timed_out(two, NEXT)
    block.release()
    assert await drawn(two) == [1]


def test_a_process_evicts_the_oldest_block(monkeypatch):
    async def scene(cluster):
        two = await cluster.session(2)
        await two.run(*[f"CREATE SEQUENCE {name} {CACHED}" for name in "abc"])
        assert [await two.value(f"SELECT nextval('{name}')") for name in "abcbca"] == [1, 1, 1, 2, 2, 101]

    monkeypatch.setattr(sequence_cache, "BLOCKS_MAX", 2)
    run_scene(scene)


# ---- invalidation ---------------------------------------------------------------------------------

CHANGES = {
    "ALTER SEQUENCE s RESTART 5": [5, 105, 205],
    "ALTER SEQUENCE s INCREMENT -1 MAXVALUE 300": [299, 199, 99],
    "ALTER SEQUENCE s CACHE 1": [301, 302, 303],
    "TRUNCATE t RESTART IDENTITY": [1, 101, 201],
    f"DROP SEQUENCE s; CREATE SEQUENCE s START 7 {CACHED}": [7, 107, 207],
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@given_by(run_scene)
async def test_ddl_empties_every_cache(cluster, *, change, end):
    one, two, three = await clients_with_blocks(cluster)
    await two.run("CREATE TABLE t (id int)", "ALTER SEQUENCE s OWNED BY t.id", "SELECT setval('s', 1, false)")
    assert await drawn(one, two, three) == [1, 101, 201]
    await two.run("BEGIN", *change.split("; "), end)
    assert await drawn(one, two, three) == (CHANGES[change] if end == "COMMIT" else [301, 401, 501])


@as_scene
async def test_concurrent_setvals_neither_deadlock_nor_keep_their_locks(cluster):
    clients = await clients_with_blocks(cluster)
    clients += [await cluster.session(node) for node in (1, 2, 3)]
    setting = [client.start("BEGIN", "SELECT setval('s', 1000)", "SELECT setval('s', 1000)") for client in clients]
    assert await asyncio.gather(*setting) == ["ok"] * 6
    await until(lambda: nothing_is_locked(cluster))
    assert await drawn(*clients) == [1001, 1101, 1201, 1002, 1102, 1202]


@as_scene
async def test_setval_without_a_cache_takes_one_call_and_waits_for_no_other_process(cluster):
    _, two, _ = await clients_with_sequence(cluster)
    sent, locks = requests_of(cluster), cluster.hold(REQUEST, count=None)
    await two.run("SELECT setval('s', 5)")
    assert (len(sent), locks.parcels) == (1, [])


@pytest.mark.parametrize(
    "ddl", ["GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO PUBLIC", "COMMENT ON SEQUENCE s IS 'a'"]
)
@given_by(run_scene)
async def test_setval_does_not_wait_for_ddl_that_allows_nextval(cluster, *, ddl):
    one, two, three = await clients_with_blocks(cluster)
    await three.run("BEGIN", ddl)
    assert await two.outcome("SET lock_timeout = 1000", "SELECT setval('s', 150)") == "ok"
    assert await drawn(three, two, one) == [151, 251, 351]


@as_scene
async def test_setval_and_alter_sequence_wait_for_each_other(cluster):
    one, two, three = await clients_with_blocks(cluster)
    answer = cluster.hold(AskSequences, answers=True)
    setting = await waiting(two.start("SELECT setval('s', 1000)"))
    altering = await waiting(three.start("BEGIN", "ALTER SEQUENCE s CACHE 1"))
    answer.release()
    assert (await setting, await altering) == ("ok", "ok")
    assert await drawn(three) == [1001]
    setting = await waiting(two.start("SELECT setval('s', 2000)"))
    await three.run("COMMIT")
    assert await setting == "ok"
    assert await drawn(one, two) == [2001, 2002]


@as_scene
async def test_setval_empties_a_block_that_was_filled_under_the_lock_of_ddl(cluster):
    _, two, _ = await clients_with_blocks(cluster)
    await two.run("BEGIN", "ALTER SEQUENCE s RESTART", NEXT, "SELECT setval('s', 50)")
    assert await drawn(two) == [51]


async def setval_empties_every_cache(cluster):
    one, two, three = await clients_with_blocks(cluster)
    await two.run("SELECT setval('s', 150)")
    assert await drawn(three, two, one) == [151, 251, 351]


async def setval_waits_for_a_session_that_fetches_a_block(cluster):
    one, two, three = await clients_with_sequence(cluster, CACHED)
    block = cluster.hold(AskSequences, answers=True)
    fetching = await waiting(asyncio.create_task(three.value(NEXT)))
    setting = await waiting(two.start("SELECT setval('s', 1)"))
    block.release()
    assert (await fetching, await setting) == (1, "ok")
    assert await drawn(one, three) == [2, 102]


async def nextval_waits_for_setval(cluster):
    one, two, three = await clients_with_blocks(cluster)
    answer = cluster.hold(AskSequences, answers=True, when=carries(Action.POSITION))
    setting = await waiting(two.start("SELECT setval('s', 300)"))
    drawing = await waiting(asyncio.create_task(three.value(NEXT)))
    answer.release()
    assert (await setting, await drawing) == ("ok", 301)
    assert await drawn(one) == [401]


async def setval_empties_the_block_of_a_temporary_sequence(cluster):
    two = await cluster.session(2)
    await two.run(f"CREATE TEMP SEQUENCE s {CACHED}", NEXT, "SELECT setval('s', 50)")
    assert await drawn(two) == [51]


async def a_rollback_discards_the_block_of_the_restarted_sequence(cluster):
    _, two, _ = await clients_with_blocks(cluster)
    await two.run("BEGIN", "ALTER SEQUENCE s RESTART", NEXT, "ROLLBACK")
    assert await drawn(two) == [301]


async def a_block_in_flight_is_invalidated(cluster):
    one, two, three = await clients_with_sequence(cluster, CACHED)
    block = cluster.hold(AskSequences, answers=True)
    await timed_out(three, NEXT)
    await two.run("SELECT setval('s', 1, false)")
    block.release()
    await asyncio.sleep(0.1)
    assert await drawn(one, three) == [1, 101]


async def unused_values_from_before_setval_are_not_cached_again(cluster):
    _, two, three = await clients_with_sequence(cluster, CACHED)
    catalog = cluster[3].instance.catalog
    [sequence] = catalog.current("shardforge").sequences()
    earlier = await cluster[3].begin(catalog.sequences.allocate(sequence, 10))
    await two.run("SELECT setval('s', 10)")
    later = await cluster[3].begin(catalog.sequences.allocate(sequence, 10))
    for first, count in (later, earlier):
        catalog.sequences.give_back(sequence, first, count)
    assert await drawn(three) == [11]


async def a_late_setval_does_not_go_back_behind_a_block(cluster):
    one, two, three = await clients_with_blocks(cluster)
    late = cluster.hold(AskSequences, when=carries(Action.SET))
    await timed_out(two, "SELECT setval('s', 300)")
    assert await drawn(three) == [301]
    late.release()
    await asyncio.sleep(0.1)
    assert await drawn(one, three) == [401, 302]


async def setval_starts_again_at_the_next_controller(cluster):
    one, two, three = await clients_with_blocks(cluster)
    await drawn(*[one] * 100)  # the controller has now reserved more than it has issued
    lost = cluster.hold(AskSequences, when=carries(Action.SET))
    setting = two.start("SELECT setval('s', 50)")
    await lost.caught()
    await cluster.lead(0, 3)
    assert await setting == "ok"
    assert await drawn(one, three) == [51, 151]


# ---- failures -------------------------------------------------------------------------------------


async def a_dead_process_returns_nothing_from_its_cache(cluster):
    one, two, three = await clients_with_blocks(cluster)
    running = await waiting(three.start(f"{NEXT} FROM pg_sleep(7)"))  # a new statement would not even be admitted
    cluster.cut(3)
    await two.run("SELECT setval('s', 201)")
    assert await drawn(one) == [202]
    await waiting(running)
    assert await running != "ok"


async def a_new_incarnation_has_no_cache(cluster):
    one, two, _ = await clients_with_blocks(cluster)
    former = cluster[3].instance
    cluster.cut(3)
    await two.run("SELECT setval('s', 201)")
    cluster.heal()
    await until(lambda: cluster[3].serves and cluster[3].instance is not former)
    assert await drawn(one, await cluster.session(3)) == [202, 302]


async def caches_are_empty_if_setval_s_process_dies_before_it_answers(cluster):
    one, two, three = await clients_with_blocks(cluster)
    answer = cluster.hold(AskSequences, answers=True, when=carries(Action.SET))
    setting = two.start("SELECT setval('s', 201)")
    await answer.caught()
    await cluster.crash(2)
    assert await setting != "ok"
    assert await drawn(one, three) == [202, 302]


async def the_next_controller_starts_above_all_blocks(cluster):
    _, two, three = await clients_with_blocks(cluster)
    many = "SELECT nextval('s') FROM generate_series(1, 250)"
    block = cluster.hold(AskSequences, answers=True)
    fetching = asyncio.create_task(two.rows(many))
    await block.caught()
    await cluster.crash(1)
    values = [1, 101, 201, *[value for (value,) in await fetching + await three.rows(many)]]
    await cluster.restart(1)
    await cluster.lead(0, 1)
    values += [value for (value,) in await (await cluster.session(1)).rows(many)]
    assert len(set(values)) == 753


_HOOK = "self._report_barred(table)"
_KEPT = 'vars(store.services.client).setdefault("blocks", self._cache.blocks)'
MUTANTS = {
    setval_empties_every_cache: (TableLocks.grant, _HOOK, "pass"),
    setval_waits_for_a_session_that_fetches_a_block: (SequenceUse._with_empty_caches, "SHARE_ROW_", "ROW_"),
    nextval_waits_for_setval: (SequenceUse._with_cache_lock, "ROW_EXCLUSIVE", "ACCESS_SHARE"),
    setval_empties_the_block_of_a_temporary_sequence: (
        SequenceStore.set,
        "self._cache.invalidate(sequence.id)",
        "pass",
    ),
    a_rollback_discards_the_block_of_the_restarted_sequence: (
        SequenceCache.take,
        " or block.storage_id != sequence.storage_id",
        "",
    ),
    a_block_in_flight_is_invalidated: (
        SequenceCache._refill,
        "block.add(sequence, *await",
        "(lambda *values: self._block_of(sequence).add(*values))(sequence, *await",
    ),
    unused_values_from_before_setval_are_not_cached_again: (
        SequenceCache.give_back,
        " and (first - block.first) * step >= 0",
        "",
    ),
    a_late_setval_does_not_go_back_behind_a_block: (SequenceServer._execute, "return OUTDATED", "pass"),
    setval_starts_again_at_the_next_controller: (SequenceStore.set, "set_by))", "set_by)) and None"),
    a_dead_process_returns_nothing_from_its_cache: (SequenceCache._is_trusted, "self._membership.held()", "True"),
    a_new_incarnation_has_no_cache: (
        SequenceStore.join,
        "self._cache.on_writers_barred)",
        f"self._cache.on_writers_barred); self._cache.blocks = {_KEPT}",
    ),
    caches_are_empty_if_setval_s_process_dies_before_it_answers: (TableLocks.grant, _HOOK, "pass"),
    the_next_controller_starts_above_all_blocks: (
        Reserve._reserve,
        "first + (count - 1) * sequence.increment",
        "first",
    ),
}


@pytest.mark.parametrize("scene", MUTANTS)
def test_scene(scene):
    run_scene(scene, shards=1)


test_mutant_is_noticed = noticing(MUTANTS)


# ---- upgrades -------------------------------------------------------------------------------------


async def values_keep_one_order_until_the_upgrade(cluster):
    await upgrade_nodes(cluster, 2, 3)
    one, two, three = await clients_with_sequence(cluster, CACHED)
    assert await drawn(one, two, three, two) == [1, 2, 3, 4]
    await three.run("SELECT setval('s', 50)")
    assert await drawn(two, one) == [51, 52]
    assert await three.value("SELECT last_value FROM s") == 52


async def a_process_that_lags_behind_the_upgrade_invalidates_caches(cluster):
    await upgrade_nodes(cluster, 1, 2)
    await cluster.lead(0, 1)
    news = cluster.hold(REPORT, to=3, count=None, when=tells_of_the_raise)
    await upgrade_nodes(cluster, 3)
    await until(lambda: cluster[2].host.gate.allows(NEWEST))
    one, two, three = await clients_with_sequence(cluster, CACHED)
    assert await drawn(two, three, two, three) == [1, 101, 2, 102]
    await three.run("SELECT setval('s', 2)")
    assert await drawn(three, two, three) == [3, 4, 103]
    assert cluster[3].host.gate.version == OLDEST
    news.release()
    await until(lambda: cluster[3].host.gate.allows(NEWEST))
    values = await drawn(three, one, three)
    assert 103 < values[0] == values[2] - 1 < values[1]


async def setval_locks_the_sequence_itself_until_the_upgrade(cluster):
    """Otherwise the nextval calls of release 0.6.0 would keep moving the position that setval expects."""
    await upgrade_nodes(cluster, 2, 3)
    one, two, three = await clients_with_sequence(cluster, CACHED)
    assert await drawn(one) == [1]
    answer = cluster.hold(SEQUENCE, answers=True)
    setting = [await waiting(client.start("SELECT setval('s', 50)")) for client in (two, three)]
    drawing = await waiting(asyncio.create_task(one.value(NEXT)))
    answer.release()
    assert await asyncio.gather(*setting, drawing) == ["ok", "ok", 51]


UPGRADE_MUTANTS = {
    values_keep_one_order_until_the_upgrade: (SequenceStore._cache_of, "V0_7", "V0_6"),
    a_process_that_lags_behind_the_upgrade_invalidates_caches: (
        SequenceUse.locked,
        "may_be_cached(sequence)",
        "self._sequences._cache_of(sequence)",
    ),
    setval_locks_the_sequence_itself_until_the_upgrade: (SequenceStore.lock_for_setval, "is None", "is False"),
}


@pytest.mark.parametrize("scene", UPGRADE_MUTANTS)
def test_upgrade_scene(scene):
    assert not play_upgrade(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", UPGRADE_MUTANTS)
def test_upgrade_mutant_is_noticed(scene):
    with mutated(*UPGRADE_MUTANTS[scene]), pytest.raises(AssertionError):
        play_upgrade(scene)
