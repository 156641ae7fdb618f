"""Rows that go ahead of a step are seen only with it, and go if it never commits."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup.standby.record import read_record
from shardforge.sim.clients import rows_of
from shardforge.sim.truth import leftovers
from shardforge.sql.bulk import choice
from shardforge.txn.coordinator import Transaction
from tests.sim.standby.pair import Pair, on_a_pair, slowed


@pytest.mark.slow
@pytest.mark.parametrize("end", ["COMMIT", ""])
def test_rows_of_unfinished_ddl_stay_until_it_ends_or_the_standby_is_promoted(end: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(choice, "DDL_ROWS", 10)

    async def scene(pair: Pair) -> None:
        await pair.follow()
        await pair.pass_on("CREATE TABLE t AS SELECT n FROM generate_series(1, 50) n")
        await pair.pass_on("BEGIN; CREATE INDEX ON t (n)")
        await asyncio.sleep(5)
        assert await leftovers(pair.standby.instance), "the entries have not gone ahead"
        if end:
            await pair.pass_on(end)
        await pair.promote()
        await pair.standby.execute("SET enable_seqscan = off")
        assert await rows_of(pair.standby, "SELECT count(*) FROM t WHERE n > 10") == [(40,)]
        assert await leftovers(pair.standby.instance) == []

    on_a_pair(scene)()


@pytest.mark.slow
@pytest.mark.interpreted
@on_a_pair
async def test_many_rows_that_no_query_reads_yet_pass_through_no_transaction(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE old AS SELECT generate_series(1, 300) n")
    await pair.run("BEGIN; CREATE TABLE t AS SELECT generate_series(1, 300) n; CREATE INDEX ON old (n)")
    await pair.run("DELETE FROM t WHERE n > 200; UPDATE old SET n = -n WHERE n = 7; COMMIT")
    with patch.object(Transaction, "put_all", autospec=True, side_effect=Transaction.put_all) as put_all:
        backup = await pair.back_up()
        await pair.until(lambda record: record.applied == backup.until)
    assert sum(row is not None for call in put_all.call_args_list for _, row in call.args[1]) == 1
    await pair.standby.execute("SET enable_seqscan = off")
    await pair.assert_same("SELECT count(*), sum(n) FROM t", "SELECT count(*), sum(n) FROM old WHERE n < 100")
    await pair.run("DROP TABLE t")
    await pair.pass_on_the_purge()
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@on_a_pair
async def test_rows_that_have_landed_for_a_later_moment_are_not_seen_at_an_earlier_one(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE old AS SELECT 1 AS n")
    await pair.run("CREATE TABLE t AS SELECT generate_series(1, 300) n")
    moment_us = await pair.moment()
    await pair.run("INSERT INTO t SELECT -n FROM t; CREATE TABLE later AS SELECT * FROM t")
    with slowed(3600) as is_reading:
        await pair.run("DELETE FROM old")
        backup = await pair.back_up()
        await is_reading.wait()
    assert (await read_record(pair.standby.coordinator)).landing == backup.until
    await pair.promote(moment_us)
    assert await rows_of(pair.standby, "SELECT count(*), min(n) FROM t") == [(300, 1)]
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@on_a_pair
async def test_a_promoted_cluster_gives_no_table_the_number_of_rows_that_have_landed(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE old AS SELECT 1 AS n")
    await pair.run(";".join(f"CREATE TYPE e{n} AS ENUM ('a', 'b')" for n in range(40)))  # they take a batch of oids
    await pair.run("CREATE TABLE t AS SELECT generate_series(1, 300) n; DELETE FROM old")
    with slowed(3600) as is_reading:
        backup = await pair.back_up()
        await is_reading.wait()
        record = await read_record(pair.standby.coordinator)
        assert record.landing == backup.until
        await pair.promote(record.applied_us)
    await pair.standby.execute("CREATE TABLE t AS SELECT 1 AS n")
    number = "SELECT 't'::regclass::int"
    assert await rows_of(pair.standby, number) > await rows_of(pair.first, number)
