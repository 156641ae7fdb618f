"""Which way a statement takes, as EXPLAIN and the metrics tell it, and the switch that turns the fast paths off."""

from __future__ import annotations

import pytest

from shardforge.adapters.metrics import metrics_text
from shardforge.node import Node
from tests.inprocess import failure, run, run_script, session_of

TABLE = """CREATE TABLE t (shop int, id int, v int, PRIMARY KEY (shop, id)) WITH (shard_key = 'shop');
COMMIT; INSERT INTO t SELECT 1, g, g FROM generate_series(1, 5) g"""
KEY = "WHERE shop = 1 AND id = 2"
WAYS = {
    f"SELECT v FROM t {KEY}": "read_by_key",
    f"SELECT v FROM t {KEY} LIMIT 21": "read_by_key",
    f"SELECT v FROM t {KEY} ORDER BY id LIMIT 1": "read_by_key",
    f"SELECT v FROM t {KEY} LIMIT 21 OFFSET 1": "short_query",
    "SELECT v FROM t WHERE shop = 1": "short_query",
    f"UPDATE t SET v = 7 {KEY}": "one_row",
    f"SELECT v FROM t {KEY} FOR UPDATE": "ordinary",
    "UPDATE t SET v = 7": "ordinary",
}


async def counted(node: Node, session, sql: str) -> dict[str, tuple[int, int]]:
    """What one statement adds to the counts of the ways: (taken, declined)."""
    before = {way: (count.taken, count.declined) for way, count in node.telemetry.ways.items()}
    await run(session, sql)
    added = {way: (c.taken - before[way][0], c.declined - before[way][1]) for way, c in node.telemetry.ways.items()}
    return {way: counts for way, counts in added.items() if any(counts)}


async def takes(node: Node, session, sql: str, way: str) -> bool:
    """A fast path declines if its time runs out, which a busy machine may cause. So it gets several chances."""
    return {way: (1, 0)} in [await counted(node, session, sql) for _ in range(5)]


@pytest.mark.parametrize("off", ["off", "on", "all"])
async def test_explain_names_the_way_that_is_counted(node, session, off: str):
    await run_script(session, f"{TABLE}; SET shardforge.fast_paths_off = '{off}'")
    for sql, planned in WAYS.items():
        way = planned if off == "off" else "ordinary"
        await run(session, "BEGIN")
        shown = [line for (line,) in await run(session, f"EXPLAIN {sql}") if line.startswith("Fast Path")]
        assert shown == ([] if way == "ordinary" else [f"Fast Path: {way}"]), sql
        assert await takes(node, session, sql, way), sql
        await run(session, "ROLLBACK")


async def test_a_limit_over_one_key_keeps_its_meaning_in_a_shared_plan(session):
    await run_script(session, TABLE)
    for count in (21, 22, 0, 1, 0, 2):
        assert await run(session, f"SELECT v FROM t {KEY} LIMIT {count}") == [(2,)][:count]
        assert await run(session, f"SELECT v FROM t {KEY} LIMIT $1", (count,)) == [(2,)][:count]
    assert (await failure(session, f"SELECT v FROM t {KEY} LIMIT -1")).sqlstate == "2201W"
    assert await run(session, f"SELECT generate_series(1, 9) FROM t {KEY} LIMIT 2") == [(1,), (2,)]


async def test_the_switch_holds_for_prepared_statements_and_only_in_its_session(node, one, other):
    await run_script(one, f"{TABLE}; PREPARE q AS SELECT v FROM t {KEY}")
    assert await takes(node, one, "EXECUTE q", "read_by_key")
    await run(one, "SET shardforge.fast_paths_off = on")
    assert await takes(node, one, "EXECUTE q", "ordinary")
    assert await takes(node, one, f"UPDATE t SET v = 1 {KEY}", "ordinary")
    assert await takes(node, other, f"UPDATE t SET v = 1 {KEY}", "lone_change")
    assert (await failure(one, "SET shardforge.fast_paths_off = 'some'")).sqlstate == "22023"


async def test_a_decline_is_counted(node, session):
    await run_script(session, f"{TABLE}; INSERT INTO t SELECT 2, g, g FROM generate_series(1, 500) g")
    many = await counted(node, session, "SELECT v FROM t WHERE shop = 2")
    assert many == {"short_query": (0, 1), "ordinary": (1, 0)}
    text = metrics_text(node.telemetry, node.metrics)
    assert 'shardforge_statement_ways_total{outcome="declined",way="short_query"} 1.0' in text


async def test_a_node_that_does_not_lead_parks_and_routes(both):
    node = both.other
    session = session_of(node)
    await run_script(session, TABLE)
    assert await takes(node, session, f"SELECT v FROM t {KEY} LIMIT 21", "parked_read")
    first = await counted(node, session, "SELECT v FROM t WHERE shop = 1")  # the leader has to plan it
    assert first == {"routed_query": (0, 1), "short_query": (0, 1), "ordinary": (1, 0)}
    await run(session, "BEGIN")
    assert await takes(node, session, f"UPDATE t SET v = 1 {KEY}", "parked_change")
    await session.close()
