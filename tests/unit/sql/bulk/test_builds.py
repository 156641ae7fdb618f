"""Workers build every kind of index and test constraints, with the entries and the errors of the way by rows."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk import choice, jobs, stored
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.ddl.backfill import by_rows, by_workers, checks, worker_evaluation
from shardforge.sql.ddl.indexes import concurrently
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script, running_node, session_of
from tests.written_files import written_files

ROWS = 120
SCHEMA = """
CREATE EXTENSION pg_trgm;
CREATE EXTENSION btree_gin;
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN amount AS numeric;
CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT 2 * $1); END';
CREATE TABLE parent (id bigint PRIMARY KEY, name varchar UNIQUE, n numeric UNIQUE, UNIQUE (name, id));
INSERT INTO parent SELECT n, 'Name ' || n, n FROM generate_series(0, 59) n;
CREATE TABLE t (id int PRIMARY KEY, a int, name text, price amount, doc jsonb, at timestamptz, m mood, tags text[]);
INSERT INTO t SELECT n, nullif(n % 50, 7), 'Name ' || n % 50, n / 4.0, jsonb_build_object('k', n % 9, 'c', 'v' || n),
    timestamptz '2020-01-01' + n * interval '1 day', (ARRAY['sad', 'glad'])[n % 2 + 1]::mood, ARRAY['x' || n % 3]
FROM generate_series(1, {rows}) n;
UPDATE t SET doc = NULL, tags = NULL WHERE id % 11 = 0;
DELETE FROM t WHERE id % 13 = 0;
ALTER TABLE t ADD late int DEFAULT 5;
"""


class Counts:
    """What the node and the workers have done."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rows, self.files = 0, written_files(monkeypatch, jobs.Copying)
        """Rows that the node has decoded, and files that workers have written."""
        scan, widener = by_rows.scan_rows, checks.widener

        async def scanned(*arguments: Any) -> AsyncIterator[Any]:
            async for chunk in scan(*arguments):
                self.rows += len(chunk)
                yield chunk

        def widening(*arguments: Any) -> Any:
            widened = widener(*arguments)

            def counted(row: bytes) -> Any:
                self.rows += 1
                return widened(row)

            return counted

        monkeypatch.setattr(by_rows, "scan_rows", scanned)
        monkeypatch.setattr(checks, "widener", widening)
        monkeypatch.setattr(worker_evaluation, "widener", widening)
        monkeypatch.setattr(jobs, "RUN_BYTES", 3000)
        monkeypatch.setattr(stored, "BLOCK_ROWS", 40)
        monkeypatch.setattr(stored, "PORTION_ROWS", 15)
        monkeypatch.setattr(checks, "TARGET_ROWS_MIN", 1)


@asynccontextmanager
async def filled(rows: int = ROWS) -> AsyncIterator[Session]:
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, SCHEMA.format(rows=rows))
        yield session


def use_workers(monkeypatch: pytest.MonkeyPatch, wanted: bool) -> None:
    monkeypatch.setattr(choice, "DDL_ROWS", 1 if wanted else 1 << 30)


async def entries(session: Session) -> list[tuple[bytes, bytes]]:
    """Those of the newest index of `t`, without the index's number."""
    [(oid,)] = await run(session, "SELECT 't'::regclass::oid")
    store, table = session.instance.catalog, session.catalog.table_by_id(oid)
    space, reading = IndexSpace(table, table.indexes[-1]), store.coordinator.begin(by_workers.Isolation.READ_COMMITTED)
    place = space.columns_offset()
    found = [
        (key[: place - 4] + key[place:], row) async for chunk in reading.scan_spans(space.whole()) for key, row in chunk
    ]
    await reading.rollback()
    return sorted(found)


INDEXES = {
    "INDEX {} ON t (lower(name) DESC, a, (price * 2))": False,
    "UNIQUE INDEX {} ON t ((doc ->> 'c'), (at AT TIME ZONE 'UTC'))": False,
    "INDEX {} ON t ((100 / a)) WHERE a <> 0 AND doc @> '{{\"k\": 2}}'": False,
    "UNIQUE INDEX {} ON t (a) WHERE id < 50": False,
    "INDEX {} ON t (a) WHERE late > 5": False,
    "INDEX {} ON t (name COLLATE loose, (a > 5), (ARRAY[a]), (md5(name)::uuid))": False,
    "INDEX {} ON t (tags COLLATE loose)": False,
    "INDEX {} ON t USING gin (to_tsvector('english', name), tags) WHERE m = 'glad'": False,
    "INDEX {} ON t USING gin (lower(name) gin_trgm_ops, doc)": False,
    "INDEX {} ON t USING gin (a, lower(name), tags)": False,
    "INDEX {} ON t (twice(a)) WHERE twice(late) > a": True,
}
"""Whether the node has to evaluate each."""


async def test_workers_make_the_entries_that_rows_get(monkeypatch: pytest.MonkeyPatch) -> None:
    counts = Counts(monkeypatch)
    async with filled() as session:
        for text, needs_session in INDEXES.items():
            use_workers(monkeypatch, False)
            await run(session, "CREATE " + text.format(""))
            wanted = await entries(session)
            use_workers(monkeypatch, True)
            for how in ("",) if needs_session else ("", "CONCURRENTLY"):
                counts.rows, counts.files[:] = 0, []
                await run(session, "CREATE " + text.format(how))
                assert await entries(session) == wanted, text
                assert (counts.rows > 0, any(counts.files)) == (needs_session, bool(wanted)), text
        await run(session, "ALTER TABLE t ADD CHECK (id * 2 > 0)")
        counts.files.clear()
        await run(session, "ALTER TABLE t ALTER id TYPE bigint")
        assert sum(counts.files)
        assert len(await entries(session)) == len(wanted)


KEPT = [
    "ALTER TABLE t ADD CHECK (price >= 0 AND a < 50)",
    "ALTER TABLE t ADD CHECK (at < now() AND at > '2019-01-01'::date)",
    "ALTER TABLE t ADD CHECK (true)",
    "ALTER TABLE t ALTER name SET NOT NULL",
    "ALTER TABLE t ALTER late SET NOT NULL",
    "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES parent",
    "ALTER TABLE t ADD FOREIGN KEY (name) REFERENCES parent (name)",
    "ALTER TABLE t ADD FOREIGN KEY (a, name) REFERENCES parent (id, name)",
    "ALTER TABLE t ADD CONSTRAINT k FOREIGN KEY (late) REFERENCES t NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT k",
    "ALTER TABLE t ADD UNIQUE (price) DEFERRABLE",
    "ALTER DOMAIN amount ADD CHECK (VALUE > 0)",
    "CREATE TABLE p (LIKE t) PARTITION BY RANGE (id); ALTER TABLE p ATTACH PARTITION t FOR VALUES FROM (0) TO (9999)",
]


@pytest.mark.parametrize("rows", [ROWS, 5 * ROWS])
async def test_the_node_reads_one_batch_of_rows_for_a_constraint(monkeypatch: pytest.MonkeyPatch, rows: int) -> None:
    counts = Counts(monkeypatch)
    monkeypatch.setattr(by_rows, "ROWS_A_TURN", 10)
    monkeypatch.setattr(stored, "READS_A_SEEK", 0 if rows == ROWS else 50)  # referenced keys are sought, or all read
    use_workers(monkeypatch, True)
    async with filled(rows) as session:
        for text in KEPT:
            counts.rows = 0
            await run_script(session, text)
            assert counts.rows <= 10, text


BROKEN = [
    "ALTER TABLE t ADD CHECK (id <> 100)",
    "ALTER TABLE t ADD CHECK (1 / (id - 100) < 5)",
    "ALTER TABLE t ADD CHECK (twice(id) <> 200)",
    "ALTER TABLE t ADD CHECK (m::text || id <> 'sad100')",
    "ALTER TABLE t ADD CHECK (id::text <> current_setting('extra_float_digits') || '00')",
    "ALTER TABLE t ADD CHECK (id <> 100 OR at > now())",
    "ALTER TABLE t ALTER doc SET NOT NULL",
    "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES parent",
    "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES parent (n)",
    "ALTER TABLE t ADD FOREIGN KEY (late, name) REFERENCES parent (id, name)",
    "ALTER TABLE t ADD FOREIGN KEY (name) REFERENCES parent (name)",
    "ALTER TABLE t ADD UNIQUE (name) DEFERRABLE",
    "ALTER DOMAIN amount ADD CHECK (VALUE <> 25)",
    "ALTER TABLE p ATTACH PARTITION t FOR VALUES FROM (0) TO (120)",
    "ALTER TABLE p ATTACH PARTITION t DEFAULT",
    "CREATE INDEX ON t ((1 / (id - 100)))",
    "CREATE UNIQUE INDEX ON t (lower(name)) WHERE id IN (1, 101)",
]


@pytest.mark.parametrize("reads_a_seek", [0, 50])
async def test_errors_are_those_of_the_way_by_rows(monkeypatch: pytest.MonkeyPatch, reads_a_seek: int) -> None:
    def told(error: DatabaseError) -> Any:
        return error.sqlstate, error.message, error.detail

    Counts(monkeypatch)
    monkeypatch.setattr(by_rows, "ROWS_A_TURN", 1)
    monkeypatch.setattr(stored, "READS_A_SEEK", reads_a_seek)
    async with filled() as session:
        await run_script(
            session,
            """DELETE FROM parent WHERE id = 49;
            CREATE TABLE p (LIKE t) PARTITION BY RANGE (id);
            CREATE TABLE last PARTITION OF p FOR VALUES FROM (120) TO (121)""",
        )
        for text in BROKEN:
            use_workers(monkeypatch, False)
            wanted = told(await failure(session, text))
            use_workers(monkeypatch, True)
            assert told(await failure(session, text)) == wanted, text
        await run(session, "DELETE FROM t WHERE a = 49")
        error = await failure(
            session, "ALTER TABLE t ADD FOREIGN KEY (a, name) REFERENCES parent (id, name) MATCH FULL"
        )
        assert error.detail == "MATCH FULL does not allow mixing of null and nonnull key values."


async def test_a_transaction_s_own_writes_count(monkeypatch: pytest.MonkeyPatch) -> None:
    Counts(monkeypatch)
    monkeypatch.setattr(by_rows, "ROWS_A_TURN", 1)
    use_workers(monkeypatch, True)
    async with filled() as session:
        for change in ("DELETE FROM parent WHERE id = 49", "UPDATE t SET a = 99 WHERE id = 110"):
            await run(session, "BEGIN")
            await run(session, change)
            assert (await failure(session, "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES parent")).sqlstate == "23503"
            await run(session, "ROLLBACK")


@pytest.mark.parametrize("second", [2, 101])
async def test_a_duplicate_is_shown_without_reading_the_table(monkeypatch: pytest.MonkeyPatch, second: int) -> None:
    counts = Counts(monkeypatch)
    monkeypatch.setattr(jobs, "RUN_BYTES", 100)
    use_workers(monkeypatch, True)
    async with filled() as session:
        text = f"CREATE UNIQUE INDEX {{}} ON t ((CASE id WHEN {second} THEN 1 ELSE id END)) WHERE id <> 3"
        counts.rows = 0
        assert (await failure(session, text.format(""))).detail.endswith("=(1) is duplicated.")
        assert counts.rows == 0
        assert (await failure(session, text.format("CONCURRENTLY"))).sqlstate == "23505"


@pytest.mark.parametrize("wanted", [False, True])
async def test_arrays_are_keys_in_a_nondeterministic_collation(monkeypatch: pytest.MonkeyPatch, wanted: bool) -> None:
    use_workers(monkeypatch, wanted)
    async with filled() as session:
        await run_script(
            session,
            """CREATE TABLE u (id int PRIMARY KEY, names text[] COLLATE loose);
            INSERT INTO u SELECT n, ARRAY['a', NULL, 'b' || n] FROM generate_series(1, 30) n;
            CREATE UNIQUE INDEX ON u (names);
            SET enable_seqscan = off""",
        )
        assert await run(session, "SELECT id FROM u WHERE names = '{A,NULL,B7}'") == [(7,)]
        assert (await failure(session, "INSERT INTO u VALUES (0, '{A,NULL,B7}')")).sqlstate == "23505"


@pytest.mark.parametrize("key", ["(tenant, code)", "(code)", "(tenant, code) WHERE id > 0"])
async def test_a_concurrent_unique_index_is_compared_with_its_own_table_among_tenants(
    monkeypatch: pytest.MonkeyPatch, key: str
) -> None:
    """The rows of other tables with a shard key lie in the same span. They must not count."""
    counts, by_locks, fill = Counts(monkeypatch), [], concurrently._fill

    async def filled_by_rows(*arguments: Any) -> None:
        by_locks.append(True)
        await fill(*arguments)

    monkeypatch.setattr(concurrently, "_fill", filled_by_rows)
    monkeypatch.setattr(jobs, "RUN_BYTES", 100)  # the two rows with one key come in different runs
    use_workers(monkeypatch, True)
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            """CREATE TABLE t (tenant int, id int, code int, PRIMARY KEY (tenant, id)) WITH (shard_key = 'tenant');
            CREATE TABLE other (LIKE t INCLUDING ALL) WITH (shard_key = 'tenant');
            INSERT INTO t SELECT n % 2, n, n FROM generate_series(1, 200) n;
            INSERT INTO other SELECT n % 3, n, 0 FROM generate_series(1, 30) n""",
        )
        await run(session, f"CREATE UNIQUE INDEX CONCURRENTLY i ON t {key}")
        assert (sum(counts.files) > 1, by_locks) == (True, [])
        for code in 1, 199:
            assert (await failure(session, f"INSERT INTO t VALUES (1, 999, {code})")).sqlstate == "23505"
        await run_script(session, "DROP INDEX i; UPDATE t SET code = 1 WHERE id = 199")
        assert (await failure(session, f"CREATE UNIQUE INDEX CONCURRENTLY i ON t {key}")).sqlstate == "23505"


@pytest.mark.parametrize("how", ["", "CONCURRENTLY"])
async def test_a_function_in_a_domain_s_check_may_wait(monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    """The text of the index does not name the function. Only the statement's own task can wait for it."""
    use_workers(monkeypatch, True)
    monkeypatch.setattr(by_workers, "ROWS_A_WORKER", 10)
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            """CREATE FUNCTION slowly(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_sleep(0.0001); RETURN $1; END';
            CREATE DOMAIN positive AS int CHECK (slowly(VALUE) > 0);
            CREATE TYPE wrapped AS (value positive);
            CREATE TABLE t (id int PRIMARY KEY, a int) WITH (sharding = 'hash');
            INSERT INTO t SELECT n, 1 + n % 2 FROM generate_series(1, 40) n""",
        )
        for expression in "a::positive", "ROW(a)::wrapped", "ARRAY[a]::positive[]":
            await run(session, f"CREATE INDEX {how} ON t (({expression}))")
            assert await run(session, f"SELECT count(*) FROM t WHERE {expression} IS NOT NULL") == [(40,)]
