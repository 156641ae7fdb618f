"""Cursors, loops and functions that return sets keep to the work memory, and answer as they do without a limit."""

import random
import tracemalloc

import pytest

from shardforge.sql.execute.spilling.row_files import BLOCK_BYTES, RowFile
from shardforge.storage.spill import SpillSpace
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, running_node
from tests.three_nodes import until
from tests.wire import SYNC, Wire, bind, execute, parse, query

ROWS = 2500
QUERY = f"SELECT g, repeat(g::text, 100) FROM generate_series(1, {ROWS}) g"
ALL = [(number, str(number) * 100) for number in range(1, ROWS + 1)]
PAIRS = "TABLE (a int, b text)"


@async_fixture
async def spill(node, session):
    session.context().work_memory = 100_000
    yield node.instance.spill
    await until(lambda: node.instance.spill.used == 0)  # a thread has the file until it takes its next job


def test_blocks_follow_the_sizes_of_their_rows():
    rows = [(None,)] * 900 + [(f"{number:020000}",) for number in range(200)] + [(None,)] * 3000
    file = RowFile(SpillSpace().file())
    for start in range(0, len(rows), 1000):
        file.add(rows[start : start + 1000])
    blocks = list(file)
    assert [row for block in blocks for row in block] == rows
    assert max(sum(len(text or "") for (text,) in block) for block in blocks) <= 2 * BLOCK_BYTES
    assert len(blocks) < 60


async def test_a_cursor_scrolls_over_a_file(session, spill):
    await run(session, "BEGIN")
    await run(session, f"DECLARE c SCROLL CURSOR FOR {QUERY}")
    chance, position = random.Random(1), 0
    for _ in range(120):
        verb, count = chance.choice(["FETCH", "MOVE"]), chance.choice([1, 2, 17, 300, 1100, 3000])
        way = chance.choice(["FORWARD", "BACKWARD", "ABSOLUTE", "RELATIVE"])
        if way == "FORWARD":
            numbers = range(position + 1, position + count + 1)
        elif way == "BACKWARD":
            numbers = range(position - 1, position - count - 1, -1)
        else:
            count *= chance.choice([1, -1])
            numbers = [count + (position if way == "RELATIVE" else 0 if count > 0 else ROWS + 1)]
        position = min(max(numbers[-1], 0), ROWS + 1)
        wanted = [ALL[number - 1] for number in numbers if 1 <= number <= ROWS]
        found = await session.execute(f"{verb} {way} {count} FROM c")
        assert found == (wanted if verb == "FETCH" else [], f"{verb} {len(wanted)}")
    assert spill.used
    await run(session, "CLOSE c")


@pytest.mark.parametrize("end", ["CLOSE c", "CLOSE ALL", "DISCARD ALL", "FETCH ALL FROM c", "the session"])
async def test_a_held_cursor_has_a_file_until_it_ends(session, spill, end):
    await run(session, f"DECLARE c NO SCROLL CURSOR WITH HOLD FOR {QUERY}")
    cursor = session.cursors["c"]  # so it is not as garbage that the file goes
    assert await run(session, "FETCH 1200 FROM c") == ALL[:1200]
    assert spill.used
    await (session.close() if end == "the session" else run(session, end))
    await until(lambda: spill.used == 0)
    assert cursor.hold


async def test_the_current_row_is_the_last_of_a_long_fetch(session, spill):
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, text text)")
    await run(session, f"INSERT INTO t {QUERY}")
    for options in ("SCROLL", "NO SCROLL"):
        await run(session, "BEGIN")
        await run(session, f"DECLARE c {options} CURSOR FOR SELECT * FROM t")
        assert await run(session, "FETCH 1100 FROM c") == ALL[:1100]
        assert await run(session, "DELETE FROM t WHERE CURRENT OF c RETURNING id") == [(1100,)]
        await run(session, "MOVE 1100 FROM c")
        assert await run(session, "DELETE FROM t WHERE CURRENT OF c RETURNING id") == [(2200,)]
        await run(session, "ROLLBACK")


async def test_the_rows_of_a_fetch_outlast_their_cursor():
    async with running_node() as node, await Wire.connect(node) as client:
        await client.ask(query("BEGIN; DECLARE c CURSOR FOR SELECT generate_series(1, 3000)"))
        await client.ask(parse("FETCH ALL FROM c") + bind("p") + execute("p", 1) + SYNC)
        await client.ask(query("CLOSE c"))
        rest = [f"D {number}" for number in range(2, 3001)]
        assert await client.ask(execute("p") + SYNC) == [*rest, "C FETCH 3000", "Z T"]


async def test_few_rows_and_rows_that_nobody_reads_need_no_file(session, spill):
    await run(session, "DECLARE few CURSOR WITH HOLD FOR SELECT generate_series(1, 100)")
    await run(session, f"DO $$ BEGIN PERFORM * FROM ({QUERY}) q; ASSERT FOUND; END $$")
    await run(session, "BEGIN")
    await run(session, f"DECLARE c NO SCROLL CURSOR FOR {QUERY}")
    assert await session.execute("MOVE ALL IN c") == ([], f"MOVE {ROWS}")
    assert spill.files == 0


def plpgsql(body, result=PAIRS):
    return f"RETURNS {result} LANGUAGE plpgsql AS $$ DECLARE r record; c refcursor; BEGIN {body}; END $$"


FUNCTIONS = {
    "RETURN QUERY": plpgsql(f"RETURN QUERY {QUERY}"),
    "FOR": plpgsql(f"FOR a, b IN {QUERY} LOOP RETURN NEXT; END LOOP"),
    "OPEN": plpgsql(
        f"OPEN c SCROLL FOR {QUERY}; MOVE ALL IN c; MOVE BACKWARD ALL IN c;"
        " LOOP FETCH c INTO a, b; EXIT WHEN NOT FOUND; RETURN NEXT; END LOOP"
    ),
    "a query that fails adds nothing": plpgsql(
        f"BEGIN RETURN QUERY {QUERY} WHERE 1 / ({ROWS} - g) >= 0; EXCEPTION WHEN division_by_zero THEN END;"
        f" RETURN QUERY {QUERY}"
    ),
    "SQL": f"RETURNS {PAIRS} LANGUAGE sql AS $$ {QUERY}; {QUERY} $$",
    "domains": plpgsql(f"RETURN QUERY {QUERY}", "TABLE (a positive, b text)"),
    "records": plpgsql(f"RETURN QUERY {QUERY}", "SETOF record"),
}


@pytest.mark.parametrize("name", FUNCTIONS)
async def test_a_function_returns_its_rows_from_a_file(session, spill, name):
    await run(session, "CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    await run(session, f"CREATE FUNCTION f() {FUNCTIONS[name]}")
    call = "f() AS f(a int, b text)" if name == "records" else "f()"
    assert await run(session, f"SELECT * FROM {call}") == ALL
    assert spill.files
    assert await run(session, "SELECT f() LIMIT 1") == [(ALL[0],)]
    error = await failure(session, f"SELECT 1 / (a - 1500) FROM {call}")
    await until(lambda: spill.used == 0)
    assert error.sqlstate == "22012"


async def test_a_loop_over_a_file_outlives_a_commit_and_ends_with_an_error(session, spill):
    loop = f"FOR r IN {QUERY} LOOP IF r.g = 9 THEN COMMIT; END IF; ASSERT r.g < 2000, r.g::text; END LOOP"
    error = await failure(session, f"DO $$ DECLARE r record; BEGIN {loop}; END $$")
    assert spill.files
    await until(lambda: spill.used == 0)
    assert error.message == "2000"


async def test_rows_that_a_full_disk_has_lost_are_an_error_also_behind_a_handler(session, spill):
    body = f"FOR a IN 1..{ROWS} LOOP b := repeat(a::text, 100); RETURN NEXT; END LOOP"
    await run(session, f"CREATE FUNCTION f() {plpgsql(f'BEGIN {body}; EXCEPTION WHEN OTHERS THEN END')}")
    spill.size_max = 10_000
    assert (await failure(session, "SELECT count(*) FROM f()")).sqlstate == "58030"


async def test_memory_does_not_grow_with_the_rows(session, spill):
    wide = "SELECT g, repeat(g::text, 400) FROM generate_series(10001, 22000) g"  # 24 MB
    await run(session, f"CREATE FUNCTION f() {plpgsql(f'RETURN QUERY {wide}')}")
    tracemalloc.start()
    try:
        await run(session, "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM f()")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 16_000_000
    await session.close()
