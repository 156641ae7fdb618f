"""Changes whose rows wait in files have the results that they have in memory."""

import random
from dataclasses import replace

import pytest

from shardforge.errors import DatabaseError
from shardforge.scheduler.budget import Budget
from shardforge.sql.execute.constraints import deferral
from shardforge.sql.execute.spilling import accounts
from shardforge.sql.execute.spilling.spools import KeySet, Spools
from shardforge.storage.spill import SpillSpace
from tests.inprocess import MEMORY, failure, run, run_script, running_node, session_of

ROWS = 1100
"""More than a batch."""
LITTLE = 40_000
STREAMING = replace(MEMORY, sql=replace(MEMORY.sql, transaction_stream_size=300_000, transaction_row_locks=500))
SERIES = f"generate_series(1, {ROWS}) g"
MIRRORED = f"{ROWS + 1} - id"
TABLES = f"""
    CREATE TABLE p (id int PRIMARY KEY, n int); INSERT INTO p SELECT g, g FROM {SERIES};
    CREATE TABLE c (id int PRIMARY KEY, p int); INSERT INTO c SELECT g, g FROM {SERIES};
    CREATE TABLE log (at serial PRIMARY KEY, what text);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
        $$BEGIN INSERT INTO log (what) VALUES (concat(tg_name, old, new)); RETURN NULL; END$$;
    CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS
        $$BEGIN IF old.id % 7 = 0 THEN RETURN NULL; END IF; new.n = -old.id; RETURN new; END$$
"""
KEY = "ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p"
INDEXED_KEY = f"CREATE INDEX ON c (p); {KEY}"
DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
ORPHANS = f"INSERT INTO c SELECT -g, -g FROM {SERIES}"
UNIQUE = "ALTER TABLE p ADD UNIQUE (n)"
VIEW = "CREATE MATERIALIZED VIEW v AS SELECT n FROM p; CREATE UNIQUE INDEX ON v (n)"
REFRESH = "REFRESH MATERIALIZED VIEW CONCURRENTLY v"

CASES = {
    "the last parent has a child": (f"DELETE FROM c WHERE id < {ROWS}; {KEY}", "DELETE FROM p", "23503"),
    "cascade": (f"{INDEXED_KEY} ON DELETE CASCADE", "DELETE FROM p WHERE id > 3", None),
    "one parent has all children": (
        f"UPDATE c SET p = 1; {KEY} ON DELETE SET NULL",
        "BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM p WHERE id = 1; COMMIT",
        None,
    ),
    "children follow swapped keys": (f"{KEY} ON UPDATE CASCADE", f"UPDATE p SET id = {MIRRORED}", None),
    "the last child gets no parent": (KEY, "UPDATE c SET p = p + 1", "23503"),
    "deferred parents go first": (f"{INDEXED_KEY} {DEFERRED}", "BEGIN; DELETE FROM p; DELETE FROM c; COMMIT", None),
    "one deferred orphan stays": (
        f"{KEY} {DEFERRED}",
        f"BEGIN; {ORPHANS}; SAVEPOINT a; DELETE FROM c; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO a;"
        " DELETE FROM c WHERE id <> -700; COMMIT",
        "23503",
    ),
    "deferred triggers are taken back": (
        f"CREATE CONSTRAINT TRIGGER a AFTER UPDATE ON p {DEFERRED} FOR EACH ROW EXECUTE FUNCTION note()",
        "BEGIN; UPDATE p SET n = 0 WHERE id < 200; SAVEPOINT a; UPDATE p SET n = 1; ROLLBACK TO a;"
        " UPDATE p SET n = 2 WHERE id < 200; COMMIT",
        None,
    ),
    "triggers before and after": (
        "CREATE TRIGGER a BEFORE UPDATE ON p FOR EACH ROW EXECUTE FUNCTION stamp();"
        "CREATE TRIGGER b AFTER UPDATE ON p FOR EACH ROW WHEN (new.id % 3 = 0) EXECUTE FUNCTION note();"
        "CREATE TRIGGER c AFTER UPDATE ON p EXECUTE FUNCTION note()",
        "UPDATE p SET n = 0 RETURNING *",
        None,
    ),
    "skipped deletes": (
        "CREATE TRIGGER a BEFORE DELETE ON p FOR EACH ROW EXECUTE FUNCTION stamp()",
        "DELETE FROM p RETURNING *",
        None,
    ),
    "returning": ("", f"{ORPHANS} RETURNING *; UPDATE p SET n = -n RETURNING (SELECT id FROM c WHERE c.id = n)", None),
    "the last row takes the new value of the first": (UNIQUE, f"UPDATE p SET n = -(n % {ROWS - 1})", "23505"),
    "a deferrable key": (f"{UNIQUE} DEFERRABLE", f"UPDATE p SET n = n + 1 WHERE id < {ROWS}", "23505"),
    "a row changes once": ("", "WITH u AS (UPDATE p SET n = 0) DELETE FROM p WHERE id > 5", None),
    "an upsert meets its first row": (
        "",
        f"INSERT INTO p SELECT g % {ROWS - 1} FROM {SERIES} ON CONFLICT (id) DO UPDATE SET n = 0",
        "21000",
    ),
    "merge": ("", "MERGE INTO p USING c ON c.p = p.id WHEN MATCHED THEN UPDATE SET id = -c.id", None),
    "a rule selects more rows than are changed": (
        "CREATE RULE a AS ON INSERT TO c DO ALSO SELECT * FROM p",
        "INSERT INTO c VALUES (0, 0)",
        None,
    ),
    "a rule returns": (
        "CREATE RULE a AS ON INSERT TO c DO INSTEAD INSERT INTO p VALUES (new.id, new.p) RETURNING *",
        f"{ORPHANS} RETURNING *",
        None,
    ),
    "a view's last new row repeats its first": (
        f"{VIEW}; UPDATE p SET n = 1 WHERE id = {ROWS}",
        REFRESH,
        "21000",
    ),
    "published keys": ("CREATE PUBLICATION a FOR TABLE p", "UPDATE p SET id = id - 1", None),
}


async def prepared(node, definitions, memory=LITTLE):
    session = session_of(node)
    await run_script(session, f"{TABLES}; {definitions}")
    session.context().work_memory = memory
    return session


async def answers(config, memory, name):
    """What each statement of a case says, and what the tables have afterwards."""
    definitions, statements, state = CASES[name]
    async with running_node(config) as node:
        session = await prepared(node, definitions, memory)
        *first, last = statements.split(";")
        found = [await session.execute(statement) for statement in first]
        if state is None:
            found.append(await session.execute(last))
        else:
            error = await failure(session, last)
            assert error.sqlstate == state
            found.append(error.detail)
        assert (node.instance.spill.files > 0) == (memory == LITTLE)
        assert node.instance.spill.used == node.instance.budget.statements == 0
        return found, [await run(session, f"SELECT * FROM {table} ORDER BY 1") for table in ("p", "c", "log")]


@pytest.mark.parametrize("name", CASES)
async def test_files_change_no_answer(name):
    assert await answers(STREAMING, LITTLE, name) == await answers(MEMORY, MEMORY.sql.work_memory, name)


async def test_a_concurrent_refresh_finds_the_difference_in_files(node):
    session = await prepared(node, VIEW)
    for change in ("NULL WHERE id % 3 = 0", "-id WHERE id % 2 = 0", "NULL WHERE id % 5 = 0", "id"):
        await run(session, f"UPDATE p SET n = {change}")
        files = node.instance.spill.files
        await run(session, REFRESH)
        assert node.instance.spill.files > files
        assert await run(session, "SELECT n FROM v ORDER BY n") == await run(session, "SELECT n FROM p ORDER BY n")
    assert node.instance.spill.used == node.instance.budget.statements == 0


async def test_the_tag_counts_the_changed_rows_however_many_a_rule_selects(node):
    definitions, statement, _ = CASES["a rule selects more rows than are changed"]
    session = await prepared(node, definitions)
    rows, tag = await session.execute(statement)
    assert (len(rows), tag) == (ROWS, "INSERT 0 1")
    counted = "INSERT INTO c VALUES (-1, 0); GET DIAGNOSTICS n = ROW_COUNT; ASSERT n = 1"
    await run(session, f"DO $$DECLARE n int; BEGIN {counted}; END$$")
    assert node.instance.spill.used == 0


def leave_little(node, monkeypatch):
    monkeypatch.setattr(accounts, "STEP_BYTES", LITTLE)
    monkeypatch.setattr(accounts, "WAIT_SECONDS", 0)
    node.instance.budget.limit = LITTLE


@pytest.mark.interpreted
@pytest.mark.parametrize(
    "definitions",
    [
        "CREATE TRIGGER a AFTER UPDATE ON p REFERENCING NEW TABLE n EXECUTE FUNCTION note()",
        "CREATE PUBLICATION a FOR TABLE p",
    ],
)
async def test_what_cannot_go_to_a_file_is_refused_when_the_node_has_no_room(node, definitions, monkeypatch):
    session = await prepared(node, definitions)
    await run(session, f"UPDATE p SET id = {MIRRORED}")
    leave_little(node, monkeypatch)
    assert (await failure(session, f"UPDATE p SET id = {MIRRORED}")).sqlstate == "53200"


@pytest.mark.interpreted
async def test_a_plan_with_deferred_checks_counts_once(monkeypatch):
    monkeypatch.setattr(deferral, "FEW_TASKS", 0)
    async with running_node() as node:
        session = await prepared(node, f"{KEY} {DEFERRED}")
        leave_little(node, monkeypatch)
        loop = "DO $$BEGIN FOR g IN 1..30 LOOP {}; END LOOP; END$$"
        await run(session, loop.format("UPDATE c SET p = p + 1 WHERE id = g"))
        different = loop.format("EXECUTE format('UPDATE c AS c%s SET p = p + 1 WHERE id = 1', g)")
        assert (await failure(session, different)).sqlstate == "53200"


@pytest.mark.parametrize("seed", range(5))
def test_a_spool_keeps_its_items_through_truncations_and_a_full_disk(seed):
    dice, space = random.Random(seed), SpillSpace()
    expected = list(range(300))
    spool = Spools(10_000, Budget(), space).of(expected)
    space.lacks_space = lambda: dice.random() < 0.2
    for _ in range(40):
        more = [dice.random() for _ in range(dice.randrange(600))]
        try:
            spool.extend(more)
        except DatabaseError:
            del expected[dice.choice([0, len(expected), dice.randint(0, len(expected))]) :]
            spool.truncate(len(expected))
        else:
            expected += more
        start = dice.randint(0, len(expected))
        assert (spool[start : start + 300], list(spool)) == (expected[start : start + 300], expected)
    del spool
    assert (space.files, space.used) == (1, 0)


def test_a_set_of_keys_knows_those_in_its_files():
    dice, space = random.Random(1), SpillSpace()
    keys, expected = KeySet(Spools(LITTLE, Budget(), space)), set()
    for _ in range(30):
        some = [b"%d" % dice.randrange(4000) for _ in range(100)]
        assert (some[0] in keys) == (some[0] in expected)
        assert sorted(keys.fresh(some)) == sorted(set(some) - expected)
        expected.update(some)
    assert space.files > 0
