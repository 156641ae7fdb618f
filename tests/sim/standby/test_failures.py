"""A standby tells of damage and of a place that fails, and a promotion leaves out no backup that can be read."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup import state
from shardforge.backup.archive import Archive
from shardforge.backup.merging import merge, remove_superseded
from shardforge.backup.standby import applying, failures, offer, status
from shardforge.backup.standby.record import ask_promotion, read_record
from shardforge.errors import DatabaseError, NetworkError, StorageError
from shardforge.sim.clients import rows_of
from shardforge.sim.truth import leftovers
from tests.sim.standby.pair import Pair, on_a_pair


@on_a_pair
async def test_a_damaged_backup_is_told_and_only_now_promotes_without_it(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.run("DELETE FROM t")
    backup = await pair.back_up()
    await pair.archive.place.put(f"{backup.id}/{backup.files[0].name}", bytes(backup.files[0].size))
    assert "corrupt" in (await pair.until(lambda record: record.error)).error
    with pytest.raises(DatabaseError, match=r"is not promoted.*corrupt"):
        await pair.promote()
    pair.archive.place.names = lambda *_: asyncio.Event().wait()
    assert "does not respond" in (await pair.promote(now=True)).error
    assert await rows_of(pair.standby, "SELECT n FROM t") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["damaged", "missing"])
@pytest.mark.parametrize("standby", ["follows", "lands", "is promoted"])
def test_a_later_full_backup_takes_a_standby_past_a_file_that_cannot_be_read(fault: str, standby: str) -> None:
    async def scene(pair: Pair) -> None:
        await pair.run("CREATE TABLE t AS SELECT generate_series(1, 9) n")
        first = await pair.back_up()
        if standby != "lands":
            await pair.follow()
            await pair.until(lambda record: record.applied == first.until)
        await pair.follow(delay_seconds=3600)
        await pair.run("DELETE FROM t WHERE n < 3")
        bad = await pair.back_up()
        await pair.run("DELETE FROM t WHERE n = 5")
        await pair.back_up()
        name = f"{bad.id}/{bad.files[0].name}"
        data = await pair.archive.place.get(name)
        await (
            pair.archive.place.put(name, b"?" + data[1:]) if fault == "damaged" else pair.archive.place.delete([name])
        )
        if standby != "is promoted":
            await pair.follow()
            await pair.until(lambda record: f"backup {bad.id} cannot be applied" in record.error)
        await pair.back_up(full=True)
        await pair.run("INSERT INTO t VALUES (10)")
        last = await pair.back_up()
        if standby != "is promoted":
            await pair.until(lambda record: record.applied == last.until and not record.error)
        promoted = await pair.promote()
        assert (promoted.applied, promoted.error) == (last.until, "")
        await pair.assert_same("SELECT n FROM t ORDER BY n")

    on_a_pair(scene)()


@pytest.mark.slow
@on_a_pair
async def test_a_file_that_was_mended_is_read_again(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    with patch.object(pair.archive.place, "part", side_effect=StorageError("archived", "42501")):
        backup = await pair.back_up()
        await pair.until(lambda record: "cannot be applied: archived" in record.error)
    await asyncio.sleep(failures.DAMAGE_SECONDS)
    await pair.until(lambda record: record.applied == backup.until and not record.error)


@pytest.mark.slow
@pytest.mark.parametrize(
    "error", [StorageError("disk is full", "53100"), NetworkError("no disk", "08006"), KeyError(7)]
)
def test_a_failure_that_lasts_is_told_and_ends_a_promotion(error: Exception, caplog) -> None:
    async def scene(pair: Pair) -> None:
        await pair.follow()
        await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
        await pair.run("INSERT INTO t VALUES (2)")
        get, told = pair.archive.place.get, str(error.args[0])
        planted = patch("shardforge.sim.run._tells_of_fault", lambda record: record.exc_info[1] is error)
        with patch.object(applying, "write_definitions", side_effect=error) as attempts, planted:
            await pair.back_up()
            await pair.until(lambda record: told in record.error)
            logged = [one for one in caplog.records if one.exc_info]
            assert len(logged) == (0 if isinstance(error, DatabaseError) else attempts.call_count)
            with patch.object(pair.archive.place, "get", wraps=get) as fetched:
                await ask_promotion(pair.standby.coordinator)
                assert told in (await pair.until(lambda record: not record.promoting)).error
            assert not fetched.called, "the manifests are known"
        await pair.promote()
        await pair.assert_same("SELECT n FROM t ORDER BY n")

    on_a_pair(scene)()


@pytest.mark.slow
@on_a_pair
async def test_a_step_goes_on_in_the_merged_backup_if_its_own_is_removed(pair: Pair) -> None:
    await pair.run("CREATE TABLE t AS SELECT generate_series(1, 9) n")
    await pair.follow()
    await pair.pass_on("DELETE FROM t WHERE n = 1")
    before = await read_record(pair.standby.coordinator)
    await pair.follow(delay_seconds=3600)
    parts = []
    for _ in range(16):
        await pair.run("UPDATE t SET n = n + 10")
        await asyncio.sleep(1)
        parts.append(await pair.back_up())
    changes = [state.Changes(pair.archive, parts[0], before.applied, parts[0].until) for _ in range(2)]
    expected = await applying._gathered(changes[0].versions(applying._ROWS))
    merged = await merge(pair.archive)
    await remove_superseded(pair.archive, await pair.archive.survey(), merged)
    assert await applying._gathered(changes[1].versions(applying._ROWS)) == expected
    assert (len(expected), changes[1].backups) == (8, merged)


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_to_a_moment_ends_at_no_earlier_one(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.run("INSERT INTO t VALUES (2)")
    moment_us = await pair.moment()
    with pytest.raises(DatabaseError, match="has no backup up to"):
        await pair.promote(moment_us)
    with patch.object(pair.archive.place, "names", side_effect=StorageError("away")):
        with pytest.raises(DatabaseError, match="away"):
            await pair.promote(moment_us)
        await pair.follow(delay_seconds=3600)
    await pair.run("INSERT INTO t VALUES (3)")
    await pair.back_up()
    assert (await pair.promote(moment_us)).applied_us == moment_us
    assert await rows_of(pair.standby, "SELECT n FROM t ORDER BY n") == [(1,), (2,)]


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_waits_for_a_slow_place_and_is_refused_without_one(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.follow(delay_seconds=3600)
    await pair.run("INSERT INTO t VALUES (2)")
    backup, part = await pair.back_up(), pair.archive.place.part

    async def slow(*arguments: Any) -> bytes:
        await asyncio.sleep(12)
        return await part(*arguments)

    for fault in ({"side_effect": StorageError("away")}, {"return_value": {}}):
        with patch.object(pair.archive.place, "names", **fault), pytest.raises(DatabaseError, match="is not promoted"):
            await pair.promote()
    with patch.object(pair.archive.place, "part", slow):
        assert await pair.roles.promote() == (backup.time_us, "")


@pytest.mark.slow
@on_a_pair
async def test_a_standby_whose_place_hangs_without_an_error_is_failing(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t ()")
    await asyncio.sleep(status.STALL_SECONDS + 2)
    assert not pair.status["failing"]
    pair.archive.place.names = lambda *_: asyncio.Event().wait()
    await asyncio.sleep(status.STALL_SECONDS + 2)
    assert (pair.status["failing"], "no progress" in pair.status["error"]) == (True, True)


@pytest.mark.slow
@on_a_pair
async def test_the_backups_of_a_later_release_wait_for_the_upgrade_of_the_standby(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t ()")
    with patch.object(offer, "__version__", "0.5.9"):
        backup = await pair.back_up()
        await pair.until(lambda record: "upgrade this standby" in record.error)
    await pair.until(lambda record: record.applied == backup.until and not record.error)


@pytest.mark.slow
@on_a_pair
async def test_a_promotion_names_the_slots_and_subscriptions_that_it_lacks(pair: Pair) -> None:
    slot = "SELECT pg_create_logical_replication_slot('{}', 'pgoutput');".format
    await pair.follow()
    await pair.pass_on(slot("early") + slot("gone") + "CREATE TABLE t ()")
    await pair.pass_on(
        slot("late") + "SELECT pg_drop_replication_slot('gone');"
        "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)"
    )
    before = await pair.roles.lacking()
    await pair.promote()
    names = 'replication slot "early"', 'replication slot "late"', 'subscription "s"'
    assert before == await pair.roles.lacking() == [f'{name} in database "shardforge"' for name in names]


@pytest.mark.slow
@on_a_pair
async def test_a_landing_whose_backup_has_gone_leaves_no_row_of_its_moment(pair: Pair) -> None:
    await pair.run("CREATE TABLE t AS SELECT generate_series(1, 9) n; CREATE TABLE gone AS SELECT 1 AS n")
    first = await pair.back_up()
    with patch.object(applying.Applier, "_commit_step", side_effect=NetworkError("lost", "08006")):
        await pair.follow()
        await pair.until(lambda record: record.position)
        await pair.archive.remove(first.id)
    await pair.pass_on("DELETE FROM t WHERE n > 4; DROP TABLE gone", full=True)
    await pair.assert_same("SELECT n FROM t ORDER BY n")
    await pair.promote()
    assert await leftovers(pair.standby.instance) == []


@pytest.mark.slow
@on_a_pair
async def test_a_second_promotion_reads_a_mended_backup_again(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.follow(delay_seconds=3600)
    await pair.run("DELETE FROM t")
    backup = await pair.back_up()
    with (
        patch.object(pair.archive.place, "part", side_effect=StorageError("archived", "42501")),
        pytest.raises(DatabaseError, match="archived"),
    ):
        await pair.promote(backup.time_us)
    assert (await pair.promote()).applied == backup.until


@pytest.mark.slow
@on_a_pair
async def test_two_failed_reads_amid_long_steps_cost_a_promotion_no_backup(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n")
    await pair.follow(delay_seconds=3600)
    await pair.run("DELETE FROM t")
    backup, part, refusals = await pair.back_up(), pair.archive.place.part, 2

    async def failing(*arguments: Any) -> bytes:
        nonlocal refusals
        if refusals:
            refusals -= 1
            await asyncio.sleep(4.5)
            raise StorageError("slow down")
        return await part(*arguments)

    with patch.object(pair.archive.place, "part", failing):
        assert (await pair.promote()).applied == backup.until


@pytest.mark.slow
@on_a_pair
async def test_sequences_go_past_those_of_a_backup_whose_rows_are_damaged(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t (id serial PRIMARY KEY, v text)")
    await pair.follow(delay_seconds=3600)
    await pair.run("INSERT INTO t (v) SELECT repeat(md5(n::text), 200) FROM generate_series(1, 300) n")
    backup = await pair.back_up()
    name = f"{backup.id}/{backup.files[0].name}"
    await pair.archive.place.put(name, b"?" + (await pair.archive.place.get(name))[1:])
    with pytest.raises(DatabaseError, match="cannot be applied"):
        await pair.promote()
    await pair.promote(now=True)
    assert await rows_of(pair.standby, "SELECT count(*), nextval('t_id_seq') > 300 FROM t") == [(0, True)]


@pytest.mark.slow
@on_a_pair
async def test_a_key_file_that_hangs_does_not_hold_up_a_promotion_with_now(pair: Pair) -> None:
    await pair.follow()
    await pair.pass_on("CREATE TABLE t ()")
    with patch.object(Archive, "has_old_keys", lambda _: asyncio.Event().wait()):
        assert "does not respond" in (await pair.promote(now=True)).error


@pytest.mark.slow
@on_a_pair
async def test_a_long_comparison_is_not_failing_while_it_reads_the_rows_of_the_standby(pair: Pair) -> None:
    differences, errors = applying.differences, []

    async def at_length(*arguments: Any) -> Any:
        async for part in differences(*arguments):
            yield part
        for _ in range(3):
            await asyncio.sleep(status.STALL_SECONDS / 2)
            errors.append(pair.status["error"])
            yield {}

    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1 AS n", keep_seconds=0.0)
    with patch.object(applying, "differences", at_length):
        await pair.pass_on("DELETE FROM t", full=True, keep_seconds=0.0)
    assert errors == [None] * 3
