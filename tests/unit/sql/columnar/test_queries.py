"""Large queries are answered from columns, with the very text and at the very moment that rows would give."""

import asyncio
import logging
import random
import threading
from dataclasses import replace

import pytest

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.sql.columnar import copy as copies
from shardforge.sql.columnar import database, keeper
from shardforge.sql.columnar.overlays import NotCopiedError
from shardforge.txn.feeds import feed
from tests.fixtures import node_with, session_after
from tests.inprocess import MEMORY, failure, open_feeds, run, run_each, run_text, running_node, session_of
from tests.peers import until

CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=100, wait_ms=60_000))
ROWS = 1200
SCHEMA = (
    "CREATE TYPE mood AS ENUM ('sad', 'ok', 'glad')",
    "CREATE TABLE person (id int PRIMARY KEY, name text, town char(10), born date, mood mood)",
    "CREATE TABLE sale (id bigint PRIMARY KEY, person int, amount numeric(12,2), tax numeric(6,4), at timestamptz,"
    " pieces smallint, paid bool, note varchar(30), key uuid)",
    "INSERT INTO person SELECT g, 'name ' || g % 50, 'town ' || g % 7, date '1950-01-01' + g * 17,"
    " (array['sad', 'ok', 'glad'])[g % 3 + 1]::mood FROM generate_series(1, 300) g",
    f"""INSERT INTO sale SELECT g, nullif(g % 301, 0), (g * 7919 % 100000) / 100.0, (g % 9) / 100.0,
     timestamptz '2020-01-01' + g * interval '7 hours', g % 100, g % 4 = 0,
     CASE WHEN g % 11 > 0 THEN 'note ' || g % 13 END,
     ('00000000-0000-0000-0000-' || lpad((g % 50)::text, 12, '0'))::uuid FROM generate_series(1, {ROWS}) g""",
)


node = node_with(CONFIG)
session = session_after(*SCHEMA)


def feeds_of(node):
    """The open change feeds, each of which keeps old versions."""
    return open_feeds(node.instance.store.coordinator)


QUERIES = [
    "SELECT count(*), count(note), sum(amount), avg(amount), min(amount), max(at) FROM sale",
    "SELECT sum(pieces), avg(pieces), sum(id), avg(id), count(DISTINCT person) FROM sale",
    "SELECT paid, sum(amount * (1 - tax)), sum(amount * (1 - tax) * 3) FROM sale GROUP BY paid ORDER BY paid",
    "SELECT town, avg(amount), count(*) FROM sale JOIN person p ON person = p.id GROUP BY town ORDER BY 2 DESC, 1",
    "SELECT mood, count(*) FROM person p LEFT JOIN sale s ON s.person = p.id AND paid GROUP BY 1 ORDER BY 1",
    "SELECT sum(CASE WHEN paid THEN amount ELSE 0 END) / sum(amount), sum(CASE WHEN paid THEN tax ELSE 0 END)"
    " FROM sale",
    "SELECT id, amount FROM sale WHERE amount > (SELECT avg(amount) * 1.9 FROM sale) ORDER BY amount DESC, id LIMIT 5",
    "SELECT extract(year FROM born), count(*) FROM person, sale WHERE person = person.id GROUP BY 1 ORDER BY 1",
    "SELECT name, town FROM person p WHERE EXISTS (SELECT FROM sale WHERE person = p.id AND tax = 0.08) ORDER BY p.id",
    "SELECT count(*) FROM sale WHERE person NOT IN (SELECT id FROM person WHERE name LIKE 'name 1%')",
    "SELECT note, key, born FROM sale JOIN person p ON person = p.id WHERE pieces = 7 ORDER BY sale.id",
    "SELECT DISTINCT town, length(name) FROM sale, person WHERE pieces = 3 ORDER BY 1, 2",
    "SELECT born - date '1949-12-31', p.id FROM sale JOIN person p ON person = p.id ORDER BY -sale.id LIMIT 3 OFFSET 2",
    "WITH t AS (SELECT person, sum(amount) s FROM sale GROUP BY 1) SELECT max(s), count(*) FROM t WHERE person > 7",
    "SELECT count(*) FROM sale WHERE at >= timestamptz '2020-01-01' + interval '90 days' AND note IN ('note 1', 'x')",
    "SELECT avg(amount), coalesce(sum(amount), 0), coalesce(sum(pieces), 0) FROM sale WHERE tax < 0",
    "SELECT count(*) FROM sale WHERE pieces = ANY('{1,5,9,4000}') AND person = ANY(ARRAY[1, 5, 8])",
    "SELECT count(*), max(x) FROM (SELECT note x FROM sale UNION SELECT name FROM person EXCEPT SELECT 'note 1') t",
    "SELECT p.id FROM sale JOIN person p ON person = p.id GROUP BY 1 HAVING avg(amount) > 520 ORDER BY avg(amount), 1",
    "SELECT id % 10, id / 7, -id, abs(pieces - 50) FROM sale WHERE pieces % 3 = 1 ORDER BY sale.id",
    "SELECT paid, note, sum(amount), grouping(paid, note), grouping(note) FROM sale"
    " GROUP BY GROUPING SETS ((paid, note), (note), ()) ORDER BY 4, 1, 2",
    "SELECT paid, count(*) FROM sale WHERE amount < 0 GROUP BY ROLLUP (paid) ORDER BY 1",
    "SELECT id, row_number() OVER w, rank() OVER (PARTITION BY paid ORDER BY pieces), sum(amount) OVER w, avg(tax)"
    " OVER w, lag(amount) OVER w, lead(id, 2) OVER w, ntile(7) OVER w FROM sale"
    " WINDOW w AS (PARTITION BY note ORDER BY id) ORDER BY id",
    "SELECT id, sum(pieces) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND CURRENT ROW),"
    " count(*) OVER (PARTITION BY person), last_value(note)"
    " OVER (ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND 1 FOLLOWING) FROM sale ORDER BY id",
    "SELECT * FROM (SELECT amount x FROM sale UNION ALL SELECT tax FROM sale) t ORDER BY x DESC, 1 LIMIT 2000",
    "SELECT sum(CASE WHEN paid THEN nullif(tax, tax) ELSE amount END) FROM sale",
    "SELECT greatest(ceil(tax), 1.5), CASE WHEN paid THEN floor(amount) ELSE tax END, coalesce(ceil(amount), 0.25)"
    " FROM sale ORDER BY id",
    "SELECT sum(x) FROM (SELECT ceil(amount) x FROM sale UNION ALL SELECT tax FROM sale) t",
    "SELECT count(*) FROM sale WHERE ceil(tax * 30) IN (SELECT tax + 1.46 FROM sale)",
    "SELECT greatest(amount, tax, 500), least(pieces, person), nullif(note, 'note 1'), paid IS NOT TRUE"
    " FROM sale ORDER BY id",
    "SELECT avg(amount)::numeric(12,3), round(sum(amount) * 1.005, 1), sum(id)::text, sum(tax)::numeric(9,1) FROM sale",
    "SELECT date_trunc('month', at), extract(dow FROM at), count(*) FROM sale"
    " WHERE at + interval '1 month' > '2020-06-01' GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT substr(note, 6) || '-' || left(name, 3), strpos(name, 'e')"
    " FROM sale, person p WHERE person = p.id ORDER BY sale.id",
    "SELECT count(*), sum(amount * amount * amount * amount * amount) FROM sale",
    "SELECT paid, variance(amount), stddev(pieces), var_pop(tax), stddev_pop(id) FROM sale GROUP BY 1 ORDER BY 1",
    "SELECT stddev(amount), var_samp(amount), var_pop(amount), stddev(tax) FILTER (WHERE tax < 0) FROM sale"
    " WHERE id = 7 OR person < 0",
    "SELECT note, percentile_cont(0.37) WITHIN GROUP (ORDER BY amount), mode() WITHIN GROUP (ORDER BY pieces),"
    " percentile_disc(0.5) WITHIN GROUP (ORDER BY amount DESC) FROM sale GROUP BY 1 ORDER BY 1",
    "SELECT mode() WITHIN GROUP (ORDER BY note), percentile_cont(1) WITHIN GROUP (ORDER BY pieces / 0.7::float8),"
    " percentile_disc(0) WITHIN GROUP (ORDER BY note) FILTER (WHERE paid) FROM sale",
    "SELECT paid, array_agg(amount ORDER BY sale.id DESC), array_agg(note ORDER BY sale.id),"
    " array_agg(born ORDER BY sale.id) FROM sale JOIN person p ON person = p.id WHERE pieces < 9 GROUP BY 1 ORDER BY 1",
    "SELECT to_char(born, 'Mon YYYY'), to_char(max(at), 'DD.MM. HH24:MI'), count(*) FROM sale, person p"
    " WHERE person = p.id AND note ~ '^note 1[0-9]*$' AND name !~* 'E 4' AND town ~ ' {4}$' AND town !~ 'n 6$'"
    " GROUP BY 1 ORDER BY 1",
    "SELECT upper(note), string_agg(name, ', ' ORDER BY name DESC) FROM sale, person p WHERE person = p.id"
    " AND town LIKE '% 1 %' AND note ILIKE 'NOTE 1%' GROUP BY 1 ORDER BY 1",
    "SELECT string_agg(note, NULL ORDER BY id), sum(pieces::float8), avg(pieces::float8) FROM sale",
    r"SELECT count(*) FROM sale WHERE 'C:\Zip\' || note ~ '^.*\\Zip.*\Z' AND 'भारत' || id::text ~ '^\w+$'",
    "SELECT note IS DISTINCT FROM 'note 1', note NOT IN ('note 2', 'note 3'), pieces <> ALL ('{1,2}')"
    " FROM sale ORDER BY id",
    "SELECT count(*) FROM (SELECT max(tax) FROM sale HAVING true) t",
    "SELECT count(*) FROM (SELECT max(tax) FROM sale WHERE tax < 0 GROUP BY ()) t",
    "SELECT count(*) FROM (SELECT max(tax) FROM sale GROUP BY GROUPING SETS ((), ())) t",
    "SELECT count(*) FROM (SELECT FROM sale WHERE tax < 0 GROUP BY GROUPING SETS (paid, (), ())) t",
    "SELECT count(*) FROM (SELECT FROM sale WHERE tax < 0 GROUP BY 1 + 1) t",
    "SELECT count(*) FROM sale WHERE EXISTS (SELECT 1 FROM person WHERE id = -pieces HAVING true)",
    "SELECT sum((SELECT 1 FROM person WHERE id = pieces HAVING pieces > 50)) FROM sale",
    "SELECT count(*) FROM (SELECT FROM sale UNION SELECT FROM person) t",
    "SELECT count(*) FROM (SELECT FROM sale EXCEPT ALL SELECT FROM person) t",
]


@pytest.mark.parametrize("part", range(3))
async def test_columns_give_the_text_that_rows_give(node, session, part):
    await same_text(QUERIES[part::3], node, session)


async def same_text(queries, node, session):
    telemetry = node.telemetry
    for number, query in enumerate(queries, 1):
        by_columns = await run_text(session, query)
        assert telemetry.columnar_queries_total == number, f"rows answered {query}"
        await run(session, "SET shardforge.columnar = off")
        assert by_columns == await run_text(session, query), query
        await run(session, "SET shardforge.columnar = on")


async def test_what_duckdb_does_otherwise_is_answered_by_rows(node, session):
    await run(session, "ANALYZE")
    for query, reason in (
        ("SELECT initcap(note), count(*) FROM sale GROUP BY 1", "function initcap"),
        ("SELECT sum(amount::float8) OVER (ORDER BY id) FROM sale ORDER BY id", "a window that adds floats"),
        ("SELECT count(to_char(at, '\"x\"')) FROM sale", "function to_char"),
        ("SELECT note FROM sale", "a result without an order"),
        ("SELECT avg(amount) * 2 FROM sale", "a number that is computed from an average"),
        ("SELECT sum(amount) FROM sale WHERE random() < 2", "function random"),
        ("SELECT DISTINCT greatest(tax, amount) FROM sale", "different numbers that differ in scale"),
        ("SELECT DISTINCT amount / id FROM sale", "different numbers that differ in scale"),
        (
            "SELECT tax FROM sale EXCEPT ALL SELECT amount FROM sale ORDER BY 1",
            "a union of numbers that differ in scale",
        ),
        ("SELECT count(*) FROM sale, LATERAL (SELECT sale.id) x", "a lateral join"),
        (
            "SELECT sum(CASE WHEN abs(0) <> ALL ('{1,2}') THEN id ELSE id / (1 / 0) END) FROM sale",
            "a constant that cannot be computed",
        ),
    ):
        lines = [line for (line,) in await run(session, f"EXPLAIN {query}") if line.startswith("Columnar")]
        assert lines == [f"Columnar: no ({reason})"]
        await run(session, query)
    assert node.telemetry.columnar_queries_total == 0
    assert set(node.telemetry.columnar_refused_for) >= {"function initcap", "a result without an order"}
    assert ("Columnar: yes, after 50 rows",) in await run(session, "EXPLAIN SELECT count(*) FROM sale")


async def test_a_query_sees_what_was_committed_before_it(node, session):
    total, changing = "SELECT count(*), sum(amount) FROM sale", session_of(node)
    count, amount = (await run(session, total))[0]
    await run(changing, f"INSERT INTO sale (id, amount) VALUES ({ROWS + 1}, 5)")
    assert await run(session, total) == [(count + 1, amount + 5)]
    await run(changing, "UPDATE sale SET amount = amount + 1 WHERE id <= 10")
    await run(changing, f"DELETE FROM sale WHERE id = {ROWS}")
    await run(session, "BEGIN")
    inside = await run(session, total)
    assert inside[0][0] == count
    await run(session, f"INSERT INTO sale (id, amount) VALUES ({ROWS + 2}, 5)")
    assert await run(session, total) == [(count + 1, inside[0][1] + 5)], "its own writes too"
    await run(session, "ROLLBACK")
    assert await run(session, total) == inside
    assert node.telemetry.columnar_queries_total == 5


async def test_a_transaction_sees_its_own_writes(node, session):
    total = "SELECT count(*), sum(amount), count(DISTINCT note), min(id) FROM sale"
    await run(session, total)
    for isolation in ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"):
        await run(session, f"BEGIN ISOLATION LEVEL {isolation}")
        for change in (
            f"INSERT INTO sale (id, amount, note) VALUES ({ROWS + 5}, 100, 'new')",
            "DELETE FROM sale WHERE id BETWEEN 1 AND 20",
            f"UPDATE sale SET amount = amount + 1, note = 'changed' WHERE id > {ROWS - 30}",
            f"UPDATE sale SET id = -id WHERE id = {ROWS - 50}",
            "INSERT INTO sale (id, amount) VALUES (7, 7), (8, 8)",
        ):
            await run(session, change)
            before = node.telemetry.columnar_queries_total
            by_columns = await run(session, total)
            assert node.telemetry.columnar_queries_total == before + 1
            await run(session, "SET LOCAL shardforge.columnar = off")
            assert await run(session, total) == by_columns
            await run(session, "SET LOCAL shardforge.columnar = on")
        await run(session, "ROLLBACK")


async def test_a_transaction_keeps_its_snapshot(node, session):
    """Whether the copy was there before it, or is made for it."""
    total, writer = "SELECT count(*), sum(amount), max(id) FROM sale", session_of(node)
    wanted = await run(session, total)
    for number in (1, 2):
        await run(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
        await run(session, "SELECT 1 FROM person WHERE id = 1")  # the snapshot
        await run(writer, f"INSERT INTO sale (id, amount) VALUES ({ROWS + number}, 5)")
        await run(writer, "UPDATE sale SET amount = amount + 1 WHERE id < 50")
        before = node.telemetry.columnar_queries_total
        assert await run(session, total) == wanted
        newer = await run(writer, total)
        assert newer == [(wanted[0][0] + 1, wanted[0][1] + 5 + 49, ROWS + number)]
        assert await run(session, total) == wanted
        assert node.telemetry.columnar_queries_total == before + 3
        await run(session, "COMMIT")
        await node.instance.columnar.copy.close()
        wanted = newer


async def test_a_serializable_transaction_has_read_what_columns_read(node, session):
    """Two transactions each add a row that has the sum of what they see: one has to fail."""
    other, query = session_of(node), "SELECT sum(pieces) FROM sale"
    await run(session, query)
    for one in (session, other):
        await run(one, "BEGIN ISOLATION LEVEL SERIALIZABLE")
        await run(one, query)
    before = node.telemetry.columnar_queries_total
    assert before == 3
    await run(session, f"INSERT INTO sale (id, pieces) VALUES ({ROWS + 1}, 1)")
    await run(other, f"INSERT INTO sale (id, pieces) VALUES ({ROWS + 2}, 1)")
    await run(session, "COMMIT")
    assert (await failure(other, "COMMIT")).sqlstate == "40001"


async def test_each_answer_is_one_committed_state(node, session):
    """Money moves between accounts, rows go and come back: no sum and no count is ever another."""
    await run(session, "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL)")
    await run(session, "INSERT INTO account SELECT g, 100 FROM generate_series(1, 400) g")
    stopped = False

    async def transfer(seed):
        r, client, done = random.Random(seed), session_of(node), 0
        while not stopped:
            one, two = r.sample(range(1, 401), 2)
            try:
                await run(client, "BEGIN")
                await run(client, f"UPDATE account SET balance = balance - 7 WHERE id = {one}")
                if r.random() < 0.2:
                    ((balance,),) = await run(client, f"DELETE FROM account WHERE id = {two} RETURNING balance")
                    await run(client, f"INSERT INTO account VALUES ({two}, {balance + 7})")
                else:
                    await run(client, f"UPDATE account SET balance = balance + 7 WHERE id = {two}")
                await run(client, "COMMIT" if r.random() < 0.9 else "ROLLBACK")
                done += 1
            except DatabaseError:  # a deadlock
                await run(client, "ROLLBACK")
        return done

    writers = [asyncio.create_task(transfer(seed)) for seed in range(4)]
    for _ in range(40):
        assert await run(session, "SELECT count(*), sum(balance), count(DISTINCT id) FROM account") == [
            (400, 40_000, 400)
        ]
    stopped = True
    assert min(await asyncio.gather(*writers)) > 0
    assert node.telemetry.columnar_queries_total == 40


async def test_changed_tables_are_copied_anew(node, session):
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    await run(session, "ALTER TABLE sale ADD COLUMN region text DEFAULT 'north'")
    await run(session, "INSERT INTO sale (id, region) VALUES (0, 'south')")
    assert await run(session, "SELECT region, count(*) FROM sale GROUP BY 1 ORDER BY 1") == [
        ("north", ROWS),
        ("south", 1),
    ]
    await run(session, "ALTER TABLE sale ALTER COLUMN pieces TYPE bigint")
    assert (await run(session, "SELECT max(pieces) FROM sale"))[0] == (99,)
    await run(session, "TRUNCATE sale")
    assert await run(session, "SELECT count(id) FROM sale") == [(0,)]
    assert node.telemetry.columnar_queries_total == 3


async def test_a_type_change_that_keeps_the_storage_reaches_the_copy(node, session):
    await run(session, "SET timezone = 'UTC'")
    await run(session, "CREATE TABLE fee (amount numeric(4, 2), at timestamp)")
    await run(session, f"INSERT INTO fee SELECT 1.5, '2024-01-01' FROM generate_series(1, {ROWS})")
    query = "SELECT max(amount), max(at) FROM fee"
    assert (await run_text(session, query))[0] == [["1.50", "2024-01-01 00:00:00"]]
    await run(session, "ALTER TABLE fee ALTER amount TYPE numeric(18, 2), ALTER at TYPE timestamptz")
    await run(session, "INSERT INTO fee VALUES (123456789012.25)")
    await run(session, "SET timezone = 'Europe/Paris'")
    assert (await run_text(session, query))[0] == [["123456789012.25", "2024-01-01 01:00:00+01"]]
    assert node.telemetry.columnar_queries_total == 2


async def test_values_that_duckdb_cannot_hold_are_left_to_rows(node, session):
    await run(session, "SELECT count(*) FROM person, sale WHERE person = person.id")
    await run(session, "UPDATE person SET born = 'infinity' WHERE id = 1")
    await run(session, "UPDATE sale SET amount = 'NaN' WHERE id = 1")
    assert str((await run(session, "SELECT sum(amount) FROM sale"))[0][0]) == "NaN"
    assert (await run_text(session, "SELECT max(born) FROM person"))[0] == [["infinity"]]
    before = node.telemetry.columnar_queries_total
    assert await run(session, "SELECT count(*), count(DISTINCT note) FROM sale") == [(ROWS, 13)]
    assert node.telemetry.columnar_queries_total == before + 1, "the other columns are still there"
    copies_made = list(node.instance.columnar.copy.watched.values())
    await run(session, "SELECT count(DISTINCT note) FROM sale")
    assert list(node.instance.columnar.copy.watched.values()) == copies_made, "and are not copied for each query"


async def test_a_transaction_may_write_what_duckdb_cannot_hold(node, session):
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    await run(session, "BEGIN")
    await run(session, "UPDATE sale SET at = 'infinity' WHERE id = 1")
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    await run(session, "COMMIT")


async def test_a_cancel_just_before_the_query_begins_ends_it(node, session, monkeypatch):
    loop, first = asyncio.get_running_loop(), database._first
    arrived, interrupted, ends = asyncio.Event(), threading.Event(), []

    def late(cursor, sql):
        loop.call_soon_threadsafe(arrived.set)
        interrupted.wait()
        try:
            return first(cursor, "SELECT sum(hash(range)) FROM range(10_000_000_000)")
        except Exception as error:
            ends.append(str(error).lower())
            raise

    monkeypatch.setattr(database, "_first", late)
    query = asyncio.ensure_future(run(session, "SELECT sum(amount) FROM sale"))
    await arrived.wait()
    query.cancel()
    for _ in range(20):  # turns of the loop, in which the cancel reaches DuckDB
        await asyncio.sleep(0)
    interrupted.set()
    await asyncio.gather(query, return_exceptions=True)
    assert ["interrupt" in end for end in ends] == [True]


async def test_errors_are_those_of_rows(node, session, caplog):
    caplog.set_level(logging.INFO, "shardforge.columns")
    await run(session, "UPDATE person SET born = '4714-11-30 BC' WHERE id = 300")
    await run(session, f"UPDATE sale SET id = id + 9223372036854770000 WHERE id = {ROWS}")
    for query, sqlstate in (
        ("SELECT sum(id + 9000) FROM sale", "22003"),
        ("SELECT count(id) FROM sale WHERE id + 9000 > 5", "22003"),
        ("SELECT sum(pieces * 1e306::float8) FROM sale", "22003"),
        ("SELECT nth_value(id, 0) OVER (ORDER BY id) FROM sale ORDER BY id", "22016"),
        ("SELECT count(id) OVER (ORDER BY id ROWS -1 PRECEDING) FROM sale ORDER BY id", "22013"),
        ("SELECT count(born - 10) FROM person", "22008"),
        ("SELECT count(born - interval '1 month') FROM person", "22008"),
        ("SELECT count(date_trunc('year', born::timestamp)) FROM person", "22008"),
        ("SELECT sum(amount) / sum(pieces - pieces) FROM sale", "22012"),
    ):
        assert (await failure(session, query)).sqlstate == sqlstate, query
    assert "fell back to the row executor" in caplog.text
    assert "92233720368547" not in caplog.text, "the log has no values of rows"


async def test_a_nearly_full_disk_has_no_room_for_the_copy(node, session, monkeypatch):
    copy = node.instance.columnar.copy
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    assert copy.is_open
    copy.lacks_space = lambda: True
    await until(lambda: not copy.is_open)
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    assert node.telemetry.columnar_queries_total == 1
    copy.lacks_space = lambda: False
    assert await run(session, "SELECT count(id) FROM sale") == [(ROWS,)]
    assert node.telemetry.columnar_queries_total == 2


@pytest.mark.parametrize("error", [asyncio.CancelledError(), ConsensusError("the shard has no leader")], ids=repr)
@pytest.mark.parametrize("step", ["behind", "values_at"])
async def test_changes_reach_the_copy_though_the_query_that_fetched_them_fails(node, session, monkeypatch, error, step):
    def failing(*_):
        raise error

    count = "SELECT count(id) FROM sale"
    assert await run(session, count) == [(ROWS,)]
    await run(session, "DELETE FROM sale WHERE id <= 4")
    monkeypatch.setattr(feed, step, failing)
    with pytest.raises(type(error)):
        await run(session_of(node), count)
    monkeypatch.undo()
    assert await run(session, count) == [(ROWS - 4,)]
    assert node.telemetry.columnar_queries_total == 2


async def test_a_snapshot_has_the_rows_that_came_and_went_between_two_queries(node, session):
    count, changing = "SELECT count(id) FROM sale", session_of(node)
    assert await run(changing, count) == [(ROWS,)]
    await run(changing, "INSERT INTO sale (id) VALUES (0)")
    await run(session, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    await run(session, "SELECT FROM sale WHERE id = 1")
    await run(changing, "DELETE FROM sale WHERE id = 0")
    assert await run(changing, count) == [(ROWS,)]
    assert await run(session, count) == [(ROWS + 1,)]
    assert node.telemetry.columnar_queries_total == 3


async def test_who_waited_for_a_copy_that_was_given_up_shares_the_next_one(node, session):
    copy, count = node.instance.columnar.copy, "SELECT count(id) FROM sale"
    begun, may_fail, opened = asyncio.Event(), asyncio.Event(), await copy.open()

    async def failing(_):
        del opened.write
        begun.set()
        await may_fail.wait()
        raise NotCopiedError("no room")

    assert await run(session, count) == [(ROWS,)]
    await run(session, "DELETE FROM sale WHERE id = 1")
    opened.write = failing
    first = asyncio.ensure_future(run(session_of(node), count))
    await begun.wait()
    second = asyncio.ensure_future(run(session_of(node), count))
    await until(lambda: copy._running._value == copies.QUERIES_MAX - 2)
    may_fail.set()
    assert await first == await second == await run(session, count) == [(ROWS - 1,)]
    assert len(feeds_of(node)) == 1


@pytest.mark.parametrize("change", ["ADD COLUMN more jsonb", "ADD COLUMN more int[] DEFAULT '{1}'", "DROP COLUMN tax"])
async def test_the_copy_takes_rows_that_are_stored_with_other_columns(node, session, change):
    total = "SELECT count(id), sum(pieces) FROM sale"
    ((count, pieces),) = await run(session, total)
    await run(session, f"ALTER TABLE sale {change}")
    await run(session, "INSERT INTO sale (id, pieces) VALUES (0, 7)")
    assert await run(session, total) == [(count + 1, pieces + 7)]
    assert node.telemetry.columnar_queries_total == 2


async def test_a_definition_that_was_rolled_back_is_not_kept_in_the_copy(node, session):
    for default, ending in ((1, "ROLLBACK"), (2, "COMMIT")):
        await run(session, "BEGIN")
        await run(session, f"ALTER TABLE sale ADD COLUMN more int DEFAULT {default}")
        assert await run(session, "SELECT sum(more) FROM sale") == [(default * ROWS,)]
        await run(session, ending)
    assert node.telemetry.columnar_queries_total == 0, "only what is committed is copied"
    assert await run(session, "SELECT sum(more) FROM sale") == [(2 * ROWS,)]
    assert node.telemetry.columnar_queries_total == 1


@pytest.mark.parametrize("change", ["ALTER TABLE sale ALTER pieces TYPE bigint", "TRUNCATE sale", "DROP TABLE sale"])
async def test_a_table_that_is_defined_anew_leaves_the_copy_unasked(monkeypatch, change):
    monkeypatch.setattr(keeper, "TICK_SECONDS", 0.01)
    monkeypatch.setattr(keeper, "FOLD_SECONDS", 0.01)
    async with running_node(CONFIG) as node:
        session = session_of(node)
        await run_each(session, *SCHEMA)
        await run(session, "SELECT count(id) FROM sale")
        assert feeds_of(node)
        await run(session, change)
        await until(lambda: not feeds_of(node) and not node.instance.columnar.copy.stored)


async def test_columns_that_the_copy_lacks_matter_only_where_they_are_used(node, session):
    await run(session, "ALTER TABLE sale ADD COLUMN more jsonb DEFAULT '{}', ADD COLUMN tags int[]")
    await run(session, "UPDATE sale SET tags = ARRAY[id % 3]")
    unused = [
        "SELECT count(*) FROM (SELECT * FROM sale WHERE paid) q",
        "SELECT max(id) + count(*) FROM (SELECT id, more ->> 'a', initcap(note) FROM sale ORDER BY at, id LIMIT 900) q",
        "WITH w AS MATERIALIZED (SELECT * FROM sale) SELECT sum(a.pieces) FROM w a JOIN w b USING (id)",
        "SELECT count(*) FROM sale a WHERE EXISTS (SELECT * FROM sale b WHERE b.person = a.id)",
    ]
    await same_text(unused, node, session)
    for used, count in (
        ("SELECT count(tags) FROM (SELECT * FROM sale) q", ROWS),
        ("SELECT count(*) FROM (SELECT DISTINCT paid, tags FROM sale) q", 6),
        ("SELECT count(*) FROM (SELECT paid, tags FROM sale UNION SELECT paid, tags FROM sale) q", 6),
        ("WITH w AS MATERIALIZED (SELECT * FROM sale) SELECT count(*) FROM w WHERE more IS NULL", 0),
    ):
        assert await run(session, used) == [(count,)]
    assert node.telemetry.columnar_queries_total == len(unused)


@pytest.mark.parametrize(
    "zone", ["Europe/Berlin", "America/Sao_Paulo", "Africa/Casablanca", "Australia/Lord_Howe", "+5"]
)
async def test_local_times_are_those_of_rows(node, session, zone):
    """The moments lie around the changes of the offset, in UTC and in local time."""
    await run(session, f"SET TimeZone = '{zone}'")
    await run(session, "CREATE TABLE moment (at timestamptz PRIMARY KEY)")
    await run(
        session,
        """INSERT INTO moment SELECT DISTINCT hour + minutes * interval '1 minute' - micros * interval '1 microsecond'
        FROM generate_series(timestamptz '2017-01-01', '2018-01-01', '4 hours') hour,
          generate_series(-900, 900, 30) minutes, generate_series(0, 1) micros
        WHERE extract(timezone FROM hour) <> extract(timezone FROM hour - interval '4 hours') OR hour = '2017-01-01'""",
    )
    await same_text(
        [
            f"SELECT at AT TIME ZONE '{zone}', (at AT TIME ZONE 'UTC') AT TIME ZONE '{zone}', at::date, at::timestamp,"
            " extract(hour FROM at), to_char(at, 'DD HH24:MI') FROM moment ORDER BY extract(day FROM at), moment.at",
            "SELECT date_trunc('hour', at), date_trunc('day', at), date_trunc('month', at, 'Asia/Tehran'),"
            " at + interval '1 day 1 hour', at - interval '6 months' FROM moment ORDER BY 1, moment.at",
        ],
        node,
        session,
    )
    await run(session, "INSERT INTO moment VALUES ('1945-06-01'), ('2077-07-07')")
    query = "SELECT at::timestamp FROM moment ORDER BY 1"
    found = await run(session, query)
    await run(session, "SET shardforge.columnar = off")
    assert found == await run(session, query)


async def test_each_further_table_keeps_a_query_longer_with_rows(node, session):
    await run(session, "ANALYZE")
    query = "SELECT count(*) FROM sale a JOIN sale b USING (id) JOIN person p ON p.id = a.person"
    assert ("Columnar: yes, after 150 rows",) in await run(session, f"EXPLAIN {query}")
