"""The row engine goes on with files when a statement's memory is full, and gives what it gives in memory."""

import asyncio
import random
from pathlib import Path

import pytest

from shardforge.errors import DatabaseError
from shardforge.scheduler.budget import Budget
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.sql.execute.spilling.row_files import RowFile
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.values import Array, Interval, Record
from shardforge.storage.spill import SpillSpace
from tests.fixtures import session_after
from tests.inprocess import run
from tests.refusals import fails_with
from tests.three_nodes import until

ROWS = 3000
MEMORY = 100_000
"""Of a statement: less than a thousand rows."""


session = session_after(
    "SET shardforge.columnar = off",
    "CREATE TABLE big (id int PRIMARY KEY, part int, text text, amount numeric, note text)",
    "CREATE TABLE other (id int PRIMARY KEY, part int, text text)",
    "INSERT INTO big SELECT g, nullif(g * 7919 % 97, 5), 'text ' || g * 7919 % 3001, g % 13 / 4.0,"
    f" CASE WHEN g % 5 > 0 THEN repeat('x', g % 40) END FROM generate_series(1, {ROWS}) g",
    f"INSERT INTO other SELECT g * 2, g % 50, 'text ' || g % 4000 FROM generate_series(1, {ROWS}) g",
)


def open_files():
    return set(Path("/proc/self/fd").iterdir())


ORDERED = [
    "SELECT * FROM big ORDER BY text, id DESC",
    "SELECT * FROM big ORDER BY note DESC NULLS LAST, amount, part NULLS FIRST, id",
    "SELECT part, text FROM big ORDER BY part",  # equal rows as they come
    "SELECT DISTINCT ON (text) text, id FROM big ORDER BY text, amount DESC, id",
    "SELECT id, row_number() OVER w, sum(amount) OVER w, lag(id, 3, -1) OVER w FROM big"
    " WINDOW w AS (ORDER BY text, id)",
    "SELECT id, rank() OVER w, count(*) OVER w, avg(amount) OVER (PARTITION BY part) FROM big"
    " WINDOW w AS (PARTITION BY part ORDER BY text)",
    "SELECT id, sum(id) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING), "
    " last_value(id) OVER (ORDER BY part), ntile(7) OVER (ORDER BY id), max(text) OVER () FROM big",
    "WITH w AS MATERIALIZED (SELECT * FROM big) SELECT a.id FROM w a ORDER BY a.id DESC",
    "SELECT id, text FROM big ORDER BY part + 1 DESC LIMIT 900 OFFSET 300",
    # -1 and -2 have one hash, and 1.0 equals 1.00.
    "WITH RECURSIVE r (n, x) AS (SELECT id, 1.0 FROM big UNION ALL SELECT -1, 1.0 UNION ALL SELECT -id, 2 FROM big"
    " UNION SELECT CASE WHEN n = -1 THEN -2 ELSE n / 2 END, round(x, 2) FROM r) SELECT n, x::text FROM r",
]
UNORDERED = [
    "SELECT DISTINCT text, part FROM big",
    "SELECT text FROM big UNION SELECT text FROM other",
    "SELECT text, count(*), sum(amount), min(id), max(note) FROM big GROUP BY text",
    "SELECT part, count(DISTINCT text), count(DISTINCT note), string_agg(note, ',' ORDER BY id DESC)"
    " FROM big GROUP BY 1",
    "SELECT text, array_agg(DISTINCT part), percentile_cont(0.5) WITHIN GROUP (ORDER BY id) FROM big GROUP BY text",
    "SELECT part, text, count(*), grouping(part, text) FROM big GROUP BY GROUPING SETS ((part, text), (text), ())",
    "SELECT part, array_agg(id), string_agg(text, note), json_agg(note) FROM big GROUP BY ROLLUP (part)",
    "SELECT id % 2, percentile_disc('{0.9, NULL, 0}'::float8[]) WITHIN GROUP (ORDER BY text DESC),"
    " mode() WITHIN GROUP (ORDER BY note), array_agg(DISTINCT amount ORDER BY amount DESC) FROM big GROUP BY 1",
    "SELECT count(DISTINCT id), rank(3000) WITHIN GROUP (ORDER BY id),"
    " dense_rank('u') WITHIN GROUP (ORDER BY text) FROM big",
    "SELECT b.id, o.id FROM big b JOIN other o USING (text)",
    "SELECT b.id, o.id FROM big b LEFT JOIN other o ON o.text = b.text AND o.part > b.part",
    "SELECT b.id, o.id FROM big b FULL JOIN other o ON o.text = b.text AND o.id > 3000",
    "SELECT id FROM big b WHERE EXISTS (SELECT FROM other o WHERE o.text = b.text AND o.part < 20)",
    "SELECT id FROM big b WHERE NOT EXISTS (SELECT FROM other o WHERE o.text = b.text)",
    "SELECT b.id, o.id FROM big b LEFT JOIN other o ON b.id = o.id * 3000 + o.part",
    "SELECT id FROM big WHERE (text, part) IN (SELECT text, part FROM other)",
    "SELECT id FROM big WHERE id < 90 AND (text NOT IN (SELECT text FROM other WHERE part > 9) OR id = 7)",
    "SELECT count(*) FILTER (WHERE nullif(id, 4) NOT IN (SELECT id FROM other)) FROM big WHERE id < 90",
    "SELECT id, (id, part) IN (SELECT id, nullif(part, 3) FROM other) FROM big WHERE id < 120",
    "SELECT id, id * 3000 > ALL (SELECT id FROM other WHERE part <> big.id) FROM big WHERE id < 4",
    "SELECT text FROM big INTERSECT SELECT text FROM other",
    "SELECT text, part FROM big INTERSECT ALL SELECT text, part FROM other",
    "SELECT text FROM big EXCEPT SELECT text FROM other WHERE id < 5000",
    "SELECT 'text ' || id % 2000 FROM big EXCEPT SELECT text FROM other WHERE id < 9",
    "SELECT text, part FROM big EXCEPT ALL SELECT text, part FROM other",
]


async def test_results_are_those_of_memory(node, session):
    context, spill = session.context(), node.instance.spill
    for query in ORDERED + UNORDERED:
        wanted = await run(session, query)
        context.work_memory = MEMORY
        files = spill.files
        found = await run(session, query)
        assert spill.files > files, f"it stayed in memory: {query}"
        context.work_memory = 1 << 30
        if query in UNORDERED:
            wanted, found = sorted(wanted, key=repr), sorted(found, key=repr)
        assert found == wanted, query
        await until(lambda: spill.used == 0)  # a thread has the file until it takes its next job


async def test_files_are_gone_after_an_error_and_a_cancellation(node, session):
    context, spill = session.context(), node.instance.spill
    context.work_memory = MEMORY
    before = open_files()
    with pytest.raises(DatabaseError, match="division by zero"):
        await run(session, f"SELECT 1 / (id - {ROWS}) FROM (SELECT id FROM big ORDER BY text, id) t")
    await until(lambda: spill.used == 0)
    running = asyncio.ensure_future(
        run(session, "SELECT count(*) FROM big a, big b, big c WHERE a.text || b.text < c.text")
    )
    while not spill.used:  # noqa: ASYNC110 - another task's
        await asyncio.sleep(0)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    del running  # its error's frames have the file
    await until(lambda: spill.used == 0)
    assert open_files() <= before


async def test_the_disk_space_has_a_limit(node, session):
    session.context().work_memory = MEMORY
    node.instance.spill.size_max = 10_000
    with fails_with("53400", match="exceeds columns"):
        await run(session, "SELECT * FROM big ORDER BY text")
    node.instance.spill.size_max = 1 << 40
    node.instance.spill.lacks_space = lambda: True
    with fails_with("53100", match="the disk is too full"):
        await run(session, "SELECT * FROM big ORDER BY note")
    node.instance.spill.lacks_space = lambda: False
    await until(lambda: node.instance.spill.used == 0)


def test_rows_of_any_value_come_back_from_a_file():
    array = Array((1, None), (2,), (5,))
    array.members(None)
    rows = [
        (
            1,
            None,
            "é",
            b"\0",
            True,
            1.5,
            Interval(1, 2, 3),
            array,
            Jsonb({"a": [1]}),
            Record((1, "x"), (23, 25), ("a", "b")),
        ),
    ]
    file = RowFile(SpillSpace().file())
    file.add(rows)
    file.add(rows * 5000)
    found = [row for block in file for row in block]
    assert found == rows * 5001
    assert found[0][-1].names == ("a", "b")
    assert found[0][-1].types == (23, 25)


def test_a_file_has_no_name_that_a_crash_could_leave(tmp_path):
    space = SpillSpace(tmp_path)
    with space.file() as file:
        piece = file.write(b"x" * 1_000_000)
        assert file.read([piece]) == [b"x" * 1_000_000]
        assert space.used == 1_000_000
        assert not list(tmp_path.iterdir())
    assert space.used == 0


def test_the_rows_of_a_spool_are_found_by_number():
    kept = Spool(Account(Allowance(0, Budget(), SpillSpace())))
    for start in range(0, 10_000, 100):
        kept.add([(number, str(number)) for number in range(start, start + 100)])
    rows = kept.for_random_access()
    assert kept.on_disk
    assert len(rows) == 10_000
    for number in random.Random(1).choices(range(10_000), k=300):
        assert rows[number] == (number, str(number))
    assert [number for number, _ in rows[9990:]] == list(range(9990, 10_000))


@pytest.mark.parametrize("limit", [0, 3_000_000, 1 << 40])
@pytest.mark.parametrize("seed", range(3))
def test_a_spool_is_a_list_wherever_its_items_lie(limit, seed):
    """The items are so wide that the file is written again and again, and every fifth write fails."""
    dice, space, expected = random.Random(seed), SpillSpace(), []
    space.lacks_space = lambda: dice.random() < 0.2
    spool = Spool(Account(Allowance(limit, Budget(), space)))
    for _ in range(40):
        more = [f"{dice.random():<2000}" for _ in range(dice.choice([0, 1, 70, 400]))]
        expected += more
        try:
            dice.choice([spool.add, spool.extend])(more)
        except DatabaseError:
            assert len(spool) >= len(expected) - len(more), "a failed write loses nothing that was there"
            del expected[len(spool) :]
        if dice.random() < 0.3:
            del expected[max(len(expected) - dice.choice([1, 100, 500]), 0) :]
            spool.truncate(len(expected))
        start = dice.randint(0, len(expected))
        assert spool[start : start + 300] == expected[start : start + 300]
        assert spool[start : max(start - 300, 0) : -1] == expected[start : max(start - 300, 0) : -1]
    space.lacks_space = lambda: False
    assert list(spool) == list(spool.for_random_access()) == expected
    assert [item for batch in spool.batches() for item in batch] == expected
    assert spool.on_disk == (limit < 1 << 40)
