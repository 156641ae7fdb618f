"""The columnar copy is made in the background, outlives the node, and is checked when it comes back."""

import asyncio
import shutil
from dataclasses import replace

import duckdb
import pyarrow as pa
import pytest
from numpy import array, uint64

from shardforge.shard.state import terms
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.columns import fingerprints
from shardforge.sql.bulk.workers import InPlace, Launcher
from shardforge.sql.columnar import copy as copying
from shardforge.sql.columnar import database, filling, keeper, overlays
from shardforge.sql.columnar.table_copy import TableCopy
from shardforge.txn.feeds import change_watcher, feed
from tests.asynchronous import given_by
from tests.inprocess import MEMORY, on_disk, run, running_node, session_of
from tests.peers import run as run_on
from tests.peers import until
from tests.sim.mutation import mutated

ROWS = 3000
REPORT = "SELECT count(*), sum(id), sum(amount), min(note) FROM sale"
LOAD = (
    "CREATE TABLE sale (id int PRIMARY KEY, amount bigint, note text, more jsonb)",
    f"INSERT INTO sale SELECT g, g % 97, 'note ' || g, '1' FROM generate_series(1, {ROWS}) g",
)


@pytest.fixture(autouse=True)
def inserted(monkeypatch):
    """The sizes of the blocks that go into the copy. Tables of these tests count as large."""
    sizes, insert_block = [], TableCopy.insert_block

    def noted(copy, block, cursor):
        sizes.append(len(block))
        insert_block(copy, block, cursor)

    monkeypatch.setattr(TableCopy, "insert_block", noted)
    monkeypatch.setattr("shardforge.sql.bulk.workers.PROCESSES", Launcher(InPlace))
    monkeypatch.setattr(choice, "COLUMNS_ROWS", 1000)
    monkeypatch.setattr(keeper, "TICK_SECONDS", 0.01)
    return sizes


def on_node(test, directory=None, *, auto_analyze=False, **settings):
    config = replace(MEMORY, columns=replace(MEMORY.columns, **{"rows_min": 100, "wait_ms": 60_000, **settings}))
    config = replace(config, sql=replace(config.sql, auto_analyze=auto_analyze))
    if directory is not None:
        config = on_disk(directory, config)

    async def whole():
        async with running_node(config) as node:
            await test(node, session_of(node))

    run_on("uvloop", whole)


def doing(*statements):
    async def test(_, session):
        for statement in statements:
            await run(session, statement)

    return test


async def columns_agree(node, session):
    before = node.telemetry.columnar_queries_total
    found = await run(session, REPORT)
    assert node.telemetry.columnar_queries_total == before + 1
    await run(session, "SET shardforge.columnar = off")
    assert found == await run(session, REPORT)
    await run(session, "SET shardforge.columnar = on")


def test_rows_answer_while_the_table_is_being_copied(monkeypatch):
    may_go_on, by_worker = asyncio.Event(), filling.Filling.by_worker

    async def held(*arguments):
        await may_go_on.wait()
        return await by_worker(*arguments)

    async def test(node, session):
        await doing(*LOAD)(node, session)
        assert (await run(session, REPORT))[0][0] == ROWS
        assert await run(session, "SELECT count(*) FROM sale") == [(ROWS,)]
        assert node.telemetry.columnar_queries_total == 0
        await run(session, "DELETE FROM sale WHERE id < 10")
        may_go_on.set()
        await until(lambda: node.instance.columnar.copy.watched)
        await columns_agree(node, session)

    monkeypatch.setattr(filling.Filling, "by_worker", held)
    on_node(test, wait_ms=0)


def test_a_large_table_is_copied_unasked_and_rests_when_much_changes(monkeypatch, inserted):
    between_folds, fold = asyncio.Lock(), keeper.Keeper._fold

    async def in_turn(*arguments, busy):
        async with between_folds:
            await fold(*arguments, busy=busy)

    async def test(node, session):
        copy = node.instance.columnar.copy
        await doing(*LOAD, "CREATE TABLE small AS SELECT 1 id")(node, session)
        await until(lambda: copy.watched)
        async with between_folds:  # a fold that has not heard of the changes yet would take them in
            tables = [one.table for one in copy.watched.values()]
            await run(session, "UPDATE sale SET amount = -1 WHERE id <= 1500")
            await until(lambda: all(copy.backlog(table) not in range(keeper.UNASKED_CHANGES + 1) for table in tables))
        await until(lambda: not copy.watched)
        assert inserted == [ROWS]
        await columns_agree(node, session)
        assert inserted == [ROWS, 1500]

    monkeypatch.setattr(keeper.Keeper, "_fold", in_turn)
    monkeypatch.setattr(keeper, "AHEAD_ROWS", 1000)
    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.05)
    on_node(test)


def test_an_idle_node_draws_no_timestamp_for_the_copy(monkeypatch):
    ticks = []

    async def test(node, session):
        await doing(*LOAD, REPORT, "DELETE FROM sale WHERE id = 1")(node, session)
        copy, committed = node.instance.columnar.copy, node.instance.store.oracle.last
        await until(lambda: [one.rows for one in copy.watched.values()] == [ROWS - 1])
        copy.lacks_space = lambda: ticks.extend(one.changes.since for one in copy.watched.values())
        # Statistics may still be committed, but then the position rests.
        await until(lambda: len(ticks) > 10 and len(set(ticks[-8:])) == 1)
        assert ticks[-1] >= committed, "no garbage is kept for it"

    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.01)
    on_node(test)


@given_by(on_node)
async def test_a_snapshot_reads_a_copy_that_is_younger_unless_rows_have_changed(node, session):
    other = session_of(node)
    await doing(*LOAD)(node, session)
    for change, by_columns in (("SELECT 1", 1), ("DELETE FROM sale WHERE id = 7", 0)):
        await node.instance.columnar.copy.close()
        await doing("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM sale WHERE id = 1")(node, session)
        await run(other, change)
        before = node.telemetry.columnar_queries_total
        assert (await run(session, REPORT))[0][0] == ROWS
        assert node.telemetry.columnar_queries_total == before + by_columns
        await run(session, "COMMIT")


def test_more_changes_than_the_feed_keeps_are_found_by_a_worker(monkeypatch, inserted):
    monkeypatch.setattr(change_watcher, "HINTS_MAX", 50)
    changes = ("UPDATE sale SET amount = 1 WHERE id <= 200", "DELETE FROM sale WHERE id % 10 = 0")

    async def test(node, session):
        await doing(*LOAD, REPORT, *changes)(node, session)
        await columns_agree(node, session)

    on_node(test)
    assert inserted == [ROWS, 180]


async def changed_at_rest(node, session, rows):
    await doing(*LOAD, REPORT)(node, session)
    copy = node.instance.columnar.copy
    await copy.rest(*copy.watched)
    await run(session, f"UPDATE sale SET amount = -1, more = to_jsonb(repeat('x', 1000)) WHERE id <= {rows}")


def test_the_snapshot_that_wakes_a_table_needs_no_overlay_for_earlier_changes(monkeypatch):
    async def test(node, session):
        await changed_at_rest(node, session, 100)
        await doing("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM sale WHERE id = 1")(node, session)
        await run(session_of(node), "DELETE FROM sale WHERE id = 7")
        await columns_agree(node, session)

    monkeypatch.setattr(overlays, "ROWS_MAX", 50)
    on_node(test)


def test_a_table_is_filled_if_duckdb_cannot_fold_its_changes(monkeypatch):
    def short_of_memory(*_):
        raise duckdb.OutOfMemoryException

    async def test(node, session):
        await changed_at_rest(node, session, 100)
        monkeypatch.setattr(TableCopy, "replace", short_of_memory)
        await columns_agree(node, session)

    on_node(test)


def test_a_table_that_wakes_does_not_hold_all_its_wide_changes_in_memory(monkeypatch):
    read, values_at = set(), feed.values_at

    async def test(node, session):
        await changed_at_rest(node, session, 2 * feed.BATCH)
        await columns_agree(node, session)

    monkeypatch.setattr(feed, "values_at", lambda *given: read.update(given[1]) or values_at(*given))
    monkeypatch.setattr(copying, "RESUMED_BYTES_MAX", 1000)
    on_node(test)
    assert len(read) == feed.BATCH


@pytest.mark.interpreted
def test_after_a_restart_only_what_has_changed_is_copied(tmp_path, inserted):
    on_node(doing(*LOAD, REPORT, "UPDATE sale SET amount = 5 WHERE id <= 3", REPORT), tmp_path)

    async def unseen(node, session):
        await doing("DELETE FROM sale WHERE id BETWEEN 3 AND 50", "INSERT INTO sale VALUES (0, 7)")(node, session)
        garbage = node.services.leaders.garbage
        garbage.horizon = lambda **_: node.instance.store.oracle.last
        for shard in node.services.leaders.led.values():
            await garbage.sweep(shard)
        assert garbage.collected >= 2 * 48, "nothing tells of the deleted rows any more"

    on_node(unseen, tmp_path, enabled=False)
    inserted.clear()
    on_node(columns_agree, tmp_path)
    assert inserted == [3]
    on_node(columns_agree, tmp_path)
    assert inserted == [3]


def test_a_start_does_not_read_a_very_large_table_until_a_query_asks(tmp_path, monkeypatch):
    smaller = "CREATE TABLE part AS SELECT id, amount FROM sale WHERE id <= 1500", "SELECT sum(amount) FROM part"
    on_node(doing(*LOAD, REPORT, *smaller, "ANALYZE"), tmp_path)
    surveys, survey = [], keeper.Keeper._survey

    async def counted(self):
        await survey(self)
        surveys.append(self)

    async def test(node, session):
        await until(lambda: surveys)
        assert [one.table.name for one in node.instance.columnar.copy.watched.values()] == ["part"]
        await columns_agree(node, session)

    monkeypatch.setattr(keeper.Keeper, "_survey", counted)
    monkeypatch.setattr(keeper, "AHEAD_ROWS", 1000)
    monkeypatch.setattr(keeper, "UNASKED_COMPARISON_ROWS", 2000)
    on_node(test, tmp_path)


@pytest.mark.parametrize("age", ["older", "younger"])
def test_the_copy_of_another_cluster_is_made_anew(tmp_path, age):
    order = ["ours", "theirs"] if age == "younger" else ["theirs", "ours"]
    for number, name in enumerate(order):
        on_node(doing(LOAD[0], LOAD[1].replace("97", str(7 + number)), REPORT), tmp_path / name)
    shutil.rmtree(tmp_path / "ours/columns")
    shutil.copytree(tmp_path / "theirs/columns", tmp_path / "ours/columns")
    on_node(columns_agree, tmp_path / "ours")


def test_a_copy_that_is_ahead_of_restored_shards_or_of_another_definition_is_made_anew(tmp_path):
    data, saved = tmp_path / "data", tmp_path / "saved"
    on_node(doing(*LOAD), data)
    shutil.copytree(data, saved)
    on_node(doing("UPDATE sale SET amount = 0 WHERE id < 99", REPORT), data)
    shutil.copytree(data / "columns", saved / "columns")
    on_node(columns_agree, saved)
    on_node(doing("ALTER TABLE sale DROP amount, ADD amount bigint DEFAULT 3"), saved, enabled=False)
    on_node(columns_agree, saved)


@pytest.mark.slow
@pytest.mark.mutant
def test_a_shard_that_accepts_the_bookmark_of_another_history_is_noticed(tmp_path):
    with mutated(terms.has_passed, "return any(", "return True or any("), pytest.raises(AssertionError):
        test_a_copy_that_is_ahead_of_restored_shards_or_of_another_definition_is_made_anew(tmp_path)


@pytest.mark.interpreted
def test_the_bookmark_of_an_unchanged_table_keeps_up_with_the_garbage_of_others(tmp_path, monkeypatch):
    async def busy(node, session):
        await doing(*LOAD, REPORT, "CREATE TABLE other AS SELECT 1 id", "DELETE FROM other")(node, session)
        leaders, now = node.services.leaders, node.instance.store.oracle.last
        await until(lambda: all(one.bookmark.timestamp >= now for one in node.instance.columnar.copy.watched.values()))
        leaders.garbage.horizon = lambda **_: now
        await until(lambda: leaders.led[1].machine.collected == now)

    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.01)
    on_node(busy, tmp_path)
    monkeypatch.delattr(filling.Filling, "_fill")
    on_node(columns_agree, tmp_path)


@pytest.mark.parametrize("start", [0.0, 0.5])
def test_a_damaged_file_is_thrown_away(tmp_path, inserted, start):
    async def test(node, session):
        for _ in range(2):  # the damage is met when the file is opened, compared or read
            assert (await run(session, REPORT))[0][:2] == (ROWS, ROWS * (ROWS + 1) // 2)
            await until(lambda: not node.instance.columnar.copy.damaged)
        await columns_agree(node, session)

    on_node(doing(*LOAD, REPORT), tmp_path)
    (file,) = (tmp_path / "columns").glob("copy-*")
    data = bytearray(file.read_bytes())
    for at in range(int(len(data) * start), len(data), 1000):
        data[at] ^= 1
    file.write_bytes(data)
    on_node(test, tmp_path)
    assert inserted == [ROWS, ROWS]


WIDE = (
    "CREATE TABLE wide AS SELECT g id, repeat(md5(g::text), 200) body FROM generate_series(1, 2000) g",
    "SELECT min(body) FROM wide",
)


def file_bytes(directory):
    try:
        return database._file_bytes(directory / "columns")
    except FileNotFoundError:  # a thread has removed the folder just as it was to be listed
        return 0


@pytest.fixture
def shrinking(monkeypatch):
    monkeypatch.setattr(copying, "SMALL_FILE_BYTES", 3 << 20)
    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.02)
    monkeypatch.setattr(keeper, "SHRINK_SECONDS", 0.02)


@pytest.mark.usefixtures("shrinking")
@pytest.mark.parametrize(
    ("statement", "state"),
    [
        *[("DELETE FROM wide", state) for state in ("watched", "resting", "stopped")],
        ("TRUNCATE wide", "watched"),
        ("DROP TABLE wide", "stopped"),
    ],
)
def test_the_file_gives_back_the_space_of_an_emptied_table(tmp_path, statement, state):
    async def test(node, session):
        if state == "watched":
            await run(session, WIDE[1])
        if state != "stopped":
            await run(session, statement)
        await until(lambda: file_bytes(tmp_path) <= copying.SMALL_FILE_BYTES)
        await columns_agree(node, session)

    on_node(doing(*WIDE, *LOAD, REPORT), tmp_path)
    assert file_bytes(tmp_path) > copying.SMALL_FILE_BYTES
    if state == "stopped":
        on_node(doing(statement), tmp_path, enabled=False)
    on_node(test, tmp_path)


def test_the_file_is_measured_again_after_a_drop_that_was_under_way(tmp_path, monkeypatch):
    monkeypatch.setattr(copying, "SMALL_FILE_BYTES", 3 << 20)

    async def test(node, session):
        await doing(*LOAD, REPORT, *WIDE)(node, session)
        copy = node.instance.columnar.copy
        await until(lambda: not copy._is_in_use())
        opened = await copy.open()
        write = opened.write

        async def after_a_measurement(work):
            await copy.shrink()
            return await write(work)

        opened.write = after_a_measurement
        await copy.drop(max(copy.stored))
        await copy.shrink()
        assert file_bytes(tmp_path) <= copying.SMALL_FILE_BYTES

    on_node(test, tmp_path)


@pytest.mark.usefixtures("shrinking")
def test_a_resting_table_that_has_half_of_its_rows_stays_in_the_file(tmp_path, monkeypatch):
    looks, shrink = [], keeper.Keeper._shrink

    async def noted(self):
        looks.append(await shrink(self))

    async def test(node, _):
        await until(lambda: looks)
        assert node.instance.columnar.copy.stored

    on_node(doing(*WIDE, "DELETE FROM wide WHERE id % 2 = 0"), tmp_path)
    monkeypatch.setattr(keeper.Keeper, "_shrink", noted)
    on_node(test, tmp_path)


def test_a_fingerprint_depends_on_the_key_and_the_timestamp_alone():
    keys = [b"a\0", b"b\0", b"a longer key\0", b"a longer kez\0", b"a\0"]
    times = array([5, 5, 5, 5, 6], uint64)
    together = fingerprints(pa.array([b"x", *keys])[1:], times).tolist()
    assert together == [fingerprints(pa.array([key]), times[at : at + 1])[0] for at, key in enumerate(keys)]
    assert len(set(together)) == len(keys)


DEFAULTS = {
    "text": "E'it''s \\\\ \\n ü'",
    "char(5)": "'ab'",
    "bool": "true",
    "float8": "0.1::float8 + 0.2",
    "float4": "'NaN'",
    "numeric(12, 3)": "-1.5",
    "date": "'0044-03-15 BC'",
    "timestamptz": "'2020-02-03 04:05:06.789012+02'",
    "uuid": "'00275c41-ff00-4000-8000-0000000000ff'",
    "bigint": "NULL",
}


async def groups_agree(node, session, columns):
    query = f"SELECT {columns}, count(*) FROM sale GROUP BY {columns} ORDER BY count(*)"
    before = node.telemetry.columnar_queries_total
    found = await run(session, query)
    assert node.telemetry.columnar_queries_total == before + 1
    await run(session, "SET shardforge.columnar = off")
    assert repr(found) == repr(await run(session, query))
    await run(session, "SET shardforge.columnar = on")


@given_by(on_node)
async def test_changes_of_columns_are_followed_without_reading_a_row(node, session, *, monkeypatch, inserted):
    await doing(*LOAD, REPORT)(node, session)
    monkeypatch.delattr(filling.Filling, "_fill")
    await run(session, "UPDATE sale SET amount = 5 WHERE id = 1")  # the copy hears of it after the changes
    added = (f"ADD c{place} {kind} DEFAULT {value}" for place, (kind, value) in enumerate(DEFAULTS.items()))
    await run(session, f"ALTER TABLE sale {', '.join(added)}")
    await run(session, "UPDATE sale SET c0 = 'new', c2 = NULL WHERE id = 2")
    await groups_agree(node, session, ", ".join(f"c{place}" for place in range(len(DEFAULTS))))
    await doing(
        "ALTER TABLE sale DROP amount, DROP c1, ADD amount int DEFAULT 3",
        "ALTER TABLE sale RENAME c0 TO state",
        "INSERT INTO sale (id, amount) VALUES (0, 8)",
    )(node, session)
    await columns_agree(node, session)
    await groups_agree(node, session, "state")
    assert inserted == [ROWS, 2, 1]


def test_a_resting_table_is_altered_too(tmp_path, inserted):
    on_node(doing(*LOAD, REPORT), tmp_path)
    changes = "ALTER TABLE sale DROP amount, ADD amount bigint DEFAULT 3", "UPDATE sale SET amount = 9 WHERE id = 7"
    on_node(doing(*changes), tmp_path, enabled=False)
    on_node(columns_agree, tmp_path)
    assert inserted == [ROWS, 1]


def test_a_dropped_column_leaves_the_copy_unasked(monkeypatch):
    async def test(node, session):
        await doing(*LOAD, REPORT, "ALTER TABLE sale DROP note")(node, session)
        await until(lambda: [list(one.columns) for one in node.instance.columnar.copy.watched.values()] == [[1, 2]])

    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.01)
    on_node(test)


@pytest.mark.parametrize("column", ["date DEFAULT 'infinity'", "numeric(5, 2) DEFAULT 'NaN'"])
@given_by(on_node)
async def test_a_default_that_duckdb_cannot_hold_leaves_the_other_columns_usable(node, session, *, column):
    await doing(*LOAD, REPORT, f"ALTER TABLE sale ADD odd {column}")(node, session)
    await columns_agree(node, session)
    assert await run(session, "SELECT count(odd) FROM sale") == [(ROWS,)]


def test_a_copy_that_nobody_has_asked_for_waits_to_learn_which_columns_are_wide(monkeypatch):
    async def test(node, session):
        copy = node.instance.columnar.copy
        await run(session, "CREATE TABLE t AS SELECT g id, repeat('x', 300) story FROM generate_series(1, 1500) g")
        await until(lambda: copy.watched)
        assert [one.unused for one in copy.watched.values()] == [{2}]

    monkeypatch.setattr(keeper, "AHEAD_ROWS", 1000)
    on_node(test, auto_analyze=True)


def test_a_wide_column_is_copied_only_once_a_query_has_used_it(tmp_path, inserted):
    wide = "SELECT sum(length(story)) FROM sale"

    def held(node):
        return [list(one.columns) for one in node.instance.columnar.copy.watched.values()]

    async def test(node, session):
        story = "ALTER TABLE sale ADD story text", "UPDATE sale SET story = repeat('x', 300)", "ANALYZE sale"
        await doing(*LOAD, *story)(node, session)
        await columns_agree(node, session)
        await doing("ALTER TABLE sale ADD paid bool", REPORT)(node, session)
        assert held(node) == [[1, 2, 3, 6]]
        assert await run(session, wide) == [(300 * ROWS,)]
        assert node.telemetry.columnar_queries_total == 3
        assert held(node) == [[1, 2, 3, 5, 6]]

    async def after_a_restart(node, session):
        await columns_agree(node, session)
        assert await run(session, wide) == [(300 * ROWS,)]

    on_node(test, tmp_path)
    on_node(after_a_restart, tmp_path)
    assert inserted == [ROWS, ROWS]
