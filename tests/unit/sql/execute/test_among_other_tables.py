"""A table with a shard key is read from tenant to tenant, without the rows of the other tables."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from shardforge.encoding.keys import colocated_prefix
from shardforge.ids import Timestamp
from shardforge.shard.calls.reads import ScanSpans
from shardforge.shard.leader.resolution import Resolution
from shardforge.sql.bulk.stretches import stretches_of
from shardforge.sql.catalog.keyspace import IndexSpace, onward_function, owner_function
from shardforge.sql.execute.remote_filter import terms
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.txn.chunks import chunks_of
from shardforge.txn.remote_filter import filter_of_owner
from tests.inprocess import MEMORY, run, run_each, running_node, session_of
from tests.unit.sql.test_linear_statements import calls

COLUMNS = "(tenant int, id int, n int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant')"


async def fill(session: Session, table: str, rows: int) -> None:
    await run(session, f"CREATE TABLE {table} {COLUMNS}")
    await run(session, f"INSERT INTO {table} SELECT n % 4, n, n FROM generate_series(1, {rows}) n")


async def migrate(session: Session, table: str) -> None:
    await run(session, f"CREATE INDEX ON {table} (tenant, n)")
    await run(session, f"ALTER TABLE {table} ADD CHECK (n > 0)")
    await run(session, f"ANALYZE {table}")
    assert await run(session, f"SELECT count(*), sum(id + n) FROM {table}") == [(6, 42)]


async def test_a_small_table_costs_the_same_beside_few_and_many_rows(node) -> None:
    session, costs = session_of(node), []
    for rows in 100, 2000:
        await fill(session, f"before{rows}", rows)
        await fill(session, f"small{rows}", 6)
        await fill(session, f"after{rows}", rows)
        costs.append(await calls(migrate(session, f"small{rows}"), "shardforge.storage.version_scan"))
    assert costs[1] <= 1.5 * costs[0], costs

    table = session.catalog.table(None, "small2000", ["public"])
    space, shard = IndexSpace(table, table.indexes[0]), session.coordinator.router.shard_of(b"g")
    assert terms.decode(space.owner_filter()).owner == terms.Owner(*space.place())
    _, low, high = session.coordinator.router.part(b"g", b"h")
    now = Timestamp(await session.coordinator.oracle.next())
    asked = shard.ask(ScanSpans([(low, high)], now, False, 1000, 1000, space.owner_filter()))
    assert await calls(asked, "shardforge.storage.version_scan") < 1000  # as the leader of another node reads
    backwards = shard.ask(ScanSpans([(low, high)], now, True, 1000, 1000, space.owner_filter()))
    assert await calls(backwards, "shardforge.storage.version_scan") < 1000

    transaction, found = session.coordinator.begin_past(now), []
    for reverse in False, True:
        scan = transaction.open_scan(space.whole(), reverse=reverse, remote_filter=filter_of_owner(space))
        found.append([pair async for chunk in chunks_of(scan, 2) for pair in chunk])
    await transaction.rollback()
    assert len(found[0]) == 6
    assert found[1] == found[0][::-1]

    engine, owns = shard.leader.engine, space.owner()
    stored = [key for key, _ in engine.scan(b"vg", b"vh")]
    kept = [key for span in stretches_of(engine, space, b"vg", b"vh") for key, _ in engine.scan(*span)]
    assert [key for key in kept if owns(key[1:])] == [key for key in stored if owns(key[1:])] != []
    assert len(kept) < len(stored) / 10


@pytest.mark.costly
@pytest.mark.interpreted
async def test_small_and_new_tables_cost_the_same_beside_few_and_many_tenants(node) -> None:
    async def work(table: str) -> None:
        assert await run(session, "SELECT * FROM outbox LIMIT 1") == []
        assert await run(session, "SELECT count(*), sum(id + n) FROM small") == [(6, 42)]
        assert await run(session, "UPDATE small SET n = 0 WHERE n < 0 RETURNING id") == []
        await run(session, f"CREATE TABLE {table} {COLUMNS}")
        await run(session, f"CREATE INDEX ON {table} (tenant, n)")
        await run(session, f"ALTER TABLE {table} ADD FOREIGN KEY (tenant, n) REFERENCES task, ADD CHECK (n > 0)")

    session, costs = session_of(node), []
    await run_each(session, f"CREATE TABLE task {COLUMNS}", f"CREATE TABLE outbox {COLUMNS}")
    await fill(session, "small", 6)
    for first, last in (1, 300), (301, 1500):
        await run(session, f"INSERT INTO task SELECT generate_series({first}, {last}), 1, 1")
        await work(f"first{last}")
        costs.append(await calls(work(f"second{last}"), ("shardforge.storage.version", "shardforge.storage.vacanc")))
    assert costs[1] <= 1.5 * costs[0], costs


@pytest.mark.costly
@pytest.mark.interpreted
async def test_a_scan_reads_the_intents_of_a_large_commit_only_if_that_wrote_its_table(monkeypatch) -> None:
    held, begin = [], Resolution.begin
    async with running_node(replace(MEMORY, sql=replace(MEMORY.sql, transaction_stream_size=10_000))) as node:
        session = session_of(node)
        await run_each(session, *[f"CREATE TABLE {name} {COLUMNS}" for name in ("task", "small", "outbox")])
        monkeypatch.setattr(Resolution, "begin", lambda resolution, **_: held.append(resolution))
        load = "INSERT INTO task SELECT generate_series(1, 2000), 1, 1"
        await run_each(session, "BEGIN", load, "INSERT INTO small VALUES (7, 1, 1)", "COMMIT")
        assert held
        for _ in range(2):
            assert await run(session, "SELECT tenant FROM small") == [(7,)]
            assert await run(session, "SELECT * FROM outbox") == []
        assert await calls(run(session, "SELECT * FROM outbox"), "shardforge.shard") < 500
        assert await run(session, "SELECT sum(n) FROM task") == [(2000,)]
        monkeypatch.undo()
        for resolution in held:
            begin(resolution)


@pytest.mark.parametrize("own", [(oids.INT4,), (oids.TEXT,), (oids.UUID,), (oids.INT4, oids.TEXT)])
def test_no_key_of_the_table_is_passed_over_among_shard_keys_of_other_types(own: tuple[int, ...]) -> None:
    draw = Random(1)
    values = {oids.INT4: range(5), oids.TEXT: ["", "a", "ab", "long text"], oids.UUID: [bytes(16), b"\x07" * 16]}
    keys = set()
    for _ in range(600):
        number = draw.randrange(1, 6)
        types = own if number == 3 else draw.choice([own, *[(oid,) for oid in values], (oids.INT4, oids.INT4)])
        prefix = colocated_prefix([draw.choice(values[oid]) for oid in types], types, number, draw.randrange(2))
        keys.add(b"g\0\0" + prefix[3:] + draw.randbytes(2))  # as if all hashes were equal
    onward, owns = onward_function(3, 1, own), owner_function(3, 1, own)
    wanted = [key for key in keys if owns(key)]
    assert wanted
    for key in keys:
        bound, back = onward(key, False), onward(key, True)
        assert (bound is None) == (back is None) == owns(key)
        assert back is None or (back <= key and not any(back <= other < key for other in wanted))
        assert bound is None or (bound > key and not any(key < other < bound for other in wanted))
