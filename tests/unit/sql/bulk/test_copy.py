"""COPY of many rows, and copying stored ones, by files: the same tables and the same errors as row by row."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.bulk import choice, jobs, lines, stored
from shardforge.sql.bulk.received import ReceivedLines
from shardforge.sql.catalog.purge import Purger
from shardforge.sql.copy import bulk
from shardforge.sql.ddl.backfill import by_workers
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, running_node, session_of
from tests.written_files import written_files


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Files for few rows, in runs of a few hundred; how many files each run was."""
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(jobs, "RUN_BYTES", 20_000)
    monkeypatch.setattr(stored, "BLOCK_ROWS", 200)
    monkeypatch.setattr(choice, "DDL_ROWS", 100)
    return written_files(monkeypatch, jobs._Job)


@asynccontextmanager
async def copying(session: Session, command: str) -> AsyncIterator[Any]:
    session.begin_statement(command)
    prepared = session.prepare(command)
    assert prepared is not None
    copy = (await session.run(prepared, ())).copy_in
    assert copy is not None
    try:
        yield copy
    finally:
        await copy.close()


async def copied(session: Session, command: str, data: str | bytes, size: int = 777) -> str:
    """The tag of a COPY of the data in pieces. Lone surrogates stand for bytes that are not UTF-8."""
    try:
        async with copying(session, command) as copy:
            for at in range(0, len(data), size):
                piece = data[at : at + size]
                await copy.feed(piece.encode(errors="surrogateescape") if isinstance(piece, str) else piece)
            tag: str = await copy.finish()
        await session.finish_implicit()
    except DatabaseError:
        await session.fail()
        raise
    return tag


@asynccontextmanager
async def made(columns: str = "a int, b text, c numeric(9,2)") -> AsyncIterator[tuple[Node, Session]]:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "BEGIN")
        await run(session, f"CREATE TABLE t ({columns})")
        yield node, session


ROWS = 1000
LINES = "".join(f"{n}\ttext {n}\t{n}.50\n" for n in range(1, ROWS + 1))
SUMS = "SELECT count(*), sum(a), min(b), sum(c)::text FROM t"
EXPECTED = [(ROWS, ROWS * (ROWS + 1) // 2, "text 1", f"{ROWS * (ROWS + 1) // 2 + ROWS // 2}.00")]


async def test_a_table_that_was_made_here_is_loaded_by_files(small: list[int]) -> None:
    async with made("a int PRIMARY KEY, b text UNIQUE, c numeric(9,2)") as (node, session):
        assert await copied(session, "COPY t FROM STDIN", LINES + "\\.\n") == f"COPY {ROWS}"
        assert len(small) > 2
        assert await run(session, SUMS) == EXPECTED
        assert (await failure(session_of(node), "SELECT * FROM t")).sqlstate == "42P01"
        await run(session, "COMMIT")
        other = session_of(node)
        assert await run(other, SUMS) == EXPECTED
        assert await run(other, "SELECT a FROM t WHERE b = 'text 77'") == [(77,)]
        assert (await failure(other, "INSERT INTO t VALUES (5, 'new', 1)")).sqlstate == "23505"


async def test_rows_without_a_key_are_numbered_and_later_ones_go_on(small: list[int]) -> None:
    async with made() as (_, session):
        await copied(session, "COPY t FROM STDIN", LINES)
        await run(session, "INSERT INTO t VALUES (0, 'last', 0.50)")
        await run(session, "COMMIT")
        assert small
        assert await run(session, "SELECT a FROM t OFFSET 998") == [(999,), (1000,), (0,)]


def test_a_load_keeps_its_lines_compressed_in_its_own_folder(tmp_path: Path) -> None:
    received, data = ReceivedLines(tmp_path / "received"), LINES.encode()
    received.add(data, row=0, line=1)
    received.add(data[::-1], row=ROWS, line=ROWS + 1)
    assert (tmp_path / "received").stat().st_size < 2 * len(data)
    assert [received.block(number) for number in range(3)] == [data, data[::-1], b""]
    assert received.around(ROWS - 1) == (1, data, ROWS - 1)
    assert received.around(ROWS) == (ROWS + 1, data[::-1], 0)


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_an_empty_table_that_the_block_has_truncated_gets_a_new_storage(end: str) -> None:
    async with made() as (node, session):
        for statement in ("COMMIT", "BEGIN", "TRUNCATE t"):
            await run(session, statement)
        [before] = session.catalog.tables()
        await copied(session, "COPY t FROM STDIN", LINES)
        assert session.catalog.table_by_id(before.id).storage_id != before.storage_id
        assert await run(session, SUMS) == EXPECTED
        await run(session, end)
        assert await run(session_of(node), "SELECT count(*) FROM t") == [(ROWS if end == "COMMIT" else 0,)]


async def test_a_rollback_leaves_nothing(small: list[int]) -> None:
    async with made() as (node, session):
        await run(session, "COMMIT")
        await run(session, "INSERT INTO t VALUES (1, 'old', 1)")
        await run(session, "BEGIN")
        await run(session, "TRUNCATE t")
        await copied(session, "COPY t FROM STDIN", LINES)
        assert await run(session, SUMS) == EXPECTED
        await run(session, "ROLLBACK")
        assert small
        assert await run(session, "SELECT * FROM t") == [(1, "old", 1)]
        assert node.instance is not None
        await Purger(node.instance.catalog, node.instance.store).purge()
        engines = [replica.machine.engine for replica in node.instance.store.host.replicas]
        assert len([pair for engine in engines for pair in engine.scan(b"vr", b"vs")]) == 1


@pytest.mark.parametrize(
    ("line", "message", "context"),
    [
        ("x\ttext\t1.00", 'invalid input syntax for type integer: "x"', 'COPY t, line 801, column a: "x"'),
        ("5\ttext", 'missing data for column "c"', 'COPY t, line 801: "5\ttext"'),
        ("\\N\ttext\t1", 'null value in column "a" of relation "t" violates not-null constraint', "COPY t, line 801"),
        ("1801\ttext\t12345678.00", "numeric field overflow", "COPY t, line 801, column c"),
        ("77\ttext\t1.00", 'duplicate key value violates unique constraint "t_pkey"', "COPY t, line 801"),
        ("1801\ttext 3\t1.00", 'duplicate key value violates unique constraint "t_b_key"', "COPY t, line 801"),
    ],
)
async def test_errors_are_those_of_rows(line: str, message: str, context: str) -> None:
    lines = LINES.splitlines(keepends=True)
    data = "".join([*lines[:800], line + "\n", *lines[800:]])
    async with made("a int PRIMARY KEY, b text UNIQUE, c numeric(9,2)") as (_, session):
        with pytest.raises(DatabaseError) as failed:
            await copied(session, "COPY t FROM STDIN", data)
        assert failed.value.message == message
        assert failed.value.context.startswith(context)


async def test_lines_that_only_rows_can_tell_are_read_by_rows_from_there_on(small: list[int]) -> None:
    lines = LINES.splitlines(keepends=True)
    data = "".join([*lines[:600], "1801\ta\\tb\\\\\t2\n", *lines[600:]])
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (_, session):
        assert await copied(session, "COPY t FROM STDIN", data) == f"COPY {ROWS + 1}"
        assert small
        assert await run(session, "SELECT b FROM t WHERE a = 1801") == [("a\tb\\",)]
        await run(session, "DELETE FROM t WHERE a = 1801")
        assert await run(session, SUMS) == EXPECTED


async def test_csv_with_a_header_and_line_ends_in_quotes(small: list[int]) -> None:
    data = "a,b,c\n" + "".join(f'{n},"text\n{n}",{n}.50\n' for n in range(1, ROWS + 1))
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (_, session):
        await copied(session, "COPY t FROM STDIN WITH (FORMAT csv, HEADER)", data, 100)
        assert small
        assert await run(session, SUMS.replace("min(b)", "replace(min(b), chr(10), ' ')")) == EXPECTED
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (_, session):
        with pytest.raises(DatabaseError) as failed:
            await copied(session, "COPY t FROM STDIN WITH (FORMAT csv, HEADER)", data + "9,x,1\n")
        assert failed.value.context == f"COPY t, line {2 * ROWS + 2}"


async def test_a_copy_that_is_given_up_leaves_no_worker(small: list[int]) -> None:
    async with made() as (node, session):
        async with copying(session, "COPY t FROM STDIN") as copy:
            await copy.feed(LINES.encode())
        assert node.instance is not None
        assert node.instance.workers is not None
        assert node.instance.workers._count == 0
        await session.fail()


async def filled(session: Session) -> None:
    await copied(session, "COPY t FROM STDIN", LINES)
    await run(session, "COMMIT")
    await run(session, "UPDATE t SET c = c + 1 WHERE a = 7")
    await run(session, "DELETE FROM t WHERE a = 8")


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t ADD PRIMARY KEY (a)",
        "ALTER TABLE t ALTER a TYPE bigint",
        "ALTER TABLE t ALTER a TYPE numeric",
        "ALTER TABLE t SET (sharding = 'hash')",
        "CREATE INDEX ON t (b, a)",
        "CREATE UNIQUE INDEX ON t (a)",
        "ALTER TABLE t ADD UNIQUE (c, b)",
    ],
)
async def test_stored_rows_are_copied_by_files(
    small: list[int], monkeypatch: pytest.MonkeyPatch, change: str, workers: int
) -> None:
    monkeypatch.setattr(by_workers, "ROWS_A_WORKER", 10_000 if workers == 1 else 400)
    async with made() as (_, session):
        await filled(session)
        before = await run(session, "SELECT a::int, b, c FROM t ORDER BY a")
        small.clear()
        await run(session, change)
        assert small
        assert await run(session, "SELECT a::int, b, c FROM t ORDER BY a") == before
        assert await run(session, "SELECT b, c FROM t WHERE a = 7") == [("text 7", before[6][2])]
        assert await run(session, "SELECT a::int FROM t WHERE b = 'text 9' AND a = 9 AND c = 9.5") == [(9,)]
        assert await run(session, "SELECT b FROM t WHERE a = 8") == []


async def test_workers_copy_a_relabeled_column_unchanged(small: list[int]) -> None:
    async with made() as (_, session):
        await filled(session)
        await run(session, "SET timezone = 'UTC'")
        await run(session, "ALTER TABLE t ADD at timestamp DEFAULT '2024-01-01'")
        small.clear()
        await run(session, "ALTER TABLE t ALTER a TYPE bigint USING a::bigint, ALTER at TYPE timestamptz")
        assert small
        assert await run(session, "SELECT DISTINCT at::text FROM t") == [("2024-01-01 00:00:00+00",)]


@pytest.mark.parametrize("rows_a_worker", [100, 10_000])
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("CREATE UNIQUE INDEX u ON t (b)", 'could not create unique index "u"'),
        ("ALTER TABLE t ADD PRIMARY KEY (b)", 'could not create unique index "t_pkey"'),
        ("ALTER TABLE t ADD PRIMARY KEY (c)", 'column "c" of relation "t" contains null values'),
    ],
)
async def test_what_rows_break_is_told_as_by_rows(
    monkeypatch: pytest.MonkeyPatch, change: str, message: str, rows_a_worker: int
) -> None:
    monkeypatch.setattr(by_workers, "ROWS_A_WORKER", rows_a_worker)
    async with made() as (_, session):
        await filled(session)
        await run(session, "UPDATE t SET b = 'text 9', c = NULL WHERE a = 990")
        error = await failure(session, change)
        assert error.message == message
        if "unique" in message:
            assert error.detail == "Key (b)=(text 9) is duplicated."


async def committed(session: Session) -> None:
    await run(session, "COMMIT")
    await run(session, "CREATE INDEX ON t (b)")


async def test_an_empty_table_that_others_know_is_loaded_by_files_outside_of_a_block(small: list[int]) -> None:
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (node, session):
        await committed(session)
        other = session_of(node)
        async with copying(session, "COPY t FROM STDIN") as copy:
            await copy.feed(LINES.encode())
            assert await run(other, "SELECT count(*) FROM t") == [(0,)]
            await copy.finish()
        await session.finish_implicit()
        assert small
        assert await run(other, SUMS) == EXPECTED
        small.clear()
        await run(session, "BEGIN")
        await run(session, "CREATE TABLE again AS TABLE t")
        await run(session, "DELETE FROM t")
        await copied(session, "COPY t FROM STDIN", LINES)
        assert not small
        assert await run(session, SUMS) == EXPECTED


@pytest.mark.parametrize("how", ["reads", "writes"])
async def test_rows_go_in_beside_those_who_use_the_table(
    small: list[int], monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(bulk, "LOCK_MS", 10)
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (node, session):
        await committed(session)
        other = session_of(node)
        async with copying(session, "COPY t FROM STDIN WITH (HEADER)") as copy:
            await copy.feed(b"a\tb\tc\n" + LINES.encode())
            if how == "reads":
                await run(other, "BEGIN")
                assert await run(other, "SELECT count(*) FROM t") == [(0,)]
            else:
                await run(other, "INSERT INTO t VALUES (0, 'text 9999', 0)")
            assert await copy.finish() == f"COPY {ROWS}"
        await session.finish_implicit()
        await run(other, "COMMIT")
        assert small
        await run(other, "DELETE FROM t WHERE a = 0")
        assert await run(other, SUMS) == EXPECTED


async def test_others_see_how_far_a_copy_and_an_index_are(monkeypatch: pytest.MonkeyPatch) -> None:
    async with made() as (node, session):
        await committed(session)
        other = session_of(node)
        async with copying(session, "COPY t FROM STDIN") as copy:
            await copy.feed(LINES.encode())
            await copy.feed(b"5001\tlast\t1\n")
            shown = "SELECT pid, datname, relid::regclass::text, bytes_processed FROM pg_stat_progress_copy"
            assert await run(other, shown) == [(session.process_id, "shardforge", "t", len(LINES) + 12)]
            await copy.finish()
        await session.finish_implicit()
        assert await run(other, shown) == []
        seen: list[Any] = []
        ingest = BulkWriter.ingest

        async def watched(*arguments: Any) -> None:
            seen.extend(await run(other, "SELECT command, tuples_done FROM pg_stat_progress_create_index"))
            await ingest(*arguments)

        monkeypatch.setattr(BulkWriter, "ingest", watched)
        await run(session, "CREATE INDEX ON t (c)")
        assert seen[0][0] == "CREATE INDEX"
        assert seen[-1][1] == ROWS + 1
        assert await run(other, "SELECT * FROM pg_stat_progress_create_index") == []


async def test_columns_that_are_not_named_get_their_defaults(small: list[int]) -> None:
    identity = "GENERATED ALWAYS AS IDENTITY (INCREMENT 5)"
    columns = f"id serial PRIMARY KEY, a int, n int {identity}, d text DEFAULT 'x' || 'y', e date"
    async with made(columns) as (_, session):
        await run(session, "SELECT nextval('t_id_seq')")
        await copied(session, "COPY t (a) FROM STDIN", "".join(f"{n}\n" for n in range(1, ROWS + 1)))
        assert small
        expected = [(2, 1, 1, "xy", None), (ROWS + 1, ROWS, 5 * ROWS - 4, "xy", None)]
        assert await run(session, f"SELECT * FROM t WHERE a IN (1, {ROWS}) ORDER BY id") == expected
        assert await run(session, "SELECT currval('t_id_seq')") == [(ROWS + 1,)]
        await run(session, "INSERT INTO t (a) VALUES (0)")
        assert await run(session, "SELECT id, n FROM t WHERE a = 0") == [(ROWS + 2, 5 * ROWS + 1)]


async def test_a_default_that_differs_by_row_has_them_read_one_by_one(small: list[int]) -> None:
    async with made("a int, b float DEFAULT random()") as (_, session):
        await copied(session, "COPY t (a) FROM STDIN", "".join(f"{n}\n" for n in range(ROWS)))
        assert not small
        assert await run(session, "SELECT count(DISTINCT b) > 900 FROM t") == [(True,)]


@pytest.mark.parametrize("form", ["text", "csv"])
async def test_a_line_that_is_too_long_for_a_worker_is_stored_as_it_came(
    form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 3000)
    value = "".join(f"{number}," for number in range(4000))
    line = f'"{value}"' if form == "csv" else value
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (v text)")
        assert await copied(session, f"COPY t FROM STDIN (FORMAT {form})", f"{line}\n{line}\n") == "COPY 2"
        assert await run(session, "SELECT v FROM t") == [(value,), (value,)]


ODD = ("\\\n", "\r", "\r\n", "\n", "\\.", "\n\\.\n", '"', '"a\nb"', '""', "\ufeff", "\udcff", "\0", "\\N", "\\", "ä")


def odd_stream(pick: random.Random, delimiter: str) -> str:
    """Lines of two texts, with one kind of oddity in some places."""
    odd, often, count = pick.choice(ODD), pick.choice((0.02, 0.5)), 40
    ends = [pick.choice(("\n", "\r\n"))] * count
    if pick.random() < 0.2:
        ends[count // 2 :] = [pick.choice(("\n", "\r\n"))] * (count // 2)
    lines = [["", f"{number:03}", delimiter, "", "text", "", end] for number, end in enumerate(ends)]
    for line in lines:
        if pick.random() < often or (line is lines[0] and pick.random() < 0.3):
            line[pick.choice((0, 3, 5))] = odd
    return "".join(part for line in lines for part in line).removesuffix(pick.choice(("", ends[-1])))


async def result_of(session: Session, command: str, data: str, *, filled: bool) -> object:
    await run(session, "TRUNCATE t")
    if filled:
        await run(session, "INSERT INTO t VALUES ('there', 'before')")
    try:
        return await copied(session, command, data, 10), await run(session, "SELECT * FROM t ORDER BY a, b")
    except DatabaseError as error:
        return error.sqlstate, error.message, error.context


MORE_SEEDS = [pytest.param(range(first, first + 245), marks=pytest.mark.slow) for first in range(30, 1500, 245)]


@pytest.mark.parametrize("seeds", [range(30), *MORE_SEEDS], ids=str)
async def test_any_stream_gives_the_rows_or_the_error_that_it_gives_row_by_row(
    seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    async with made("a text, b text") as (_, session):
        await run(session, "COMMIT")
        for seed in seeds:
            pick = random.Random(seed)
            form, delimiter = pick.choice((("text", "\t"), ("csv", ",")))
            command = f"COPY t FROM STDIN (FORMAT {form}, HEADER {pick.random() < 0.5})"
            data, filled, results = odd_stream(pick, delimiter), pick.random() < 0.5, []
            for held in (50, 1 << 20):
                monkeypatch.setattr(choice, "COPY_BYTES", held)
                results.append(await result_of(session, command, data, filled=filled))
            assert results[0] == results[1], (seed, command, data)


@pytest.mark.parametrize(("kind", "text"), [("mood[]", "{ok,sad}"), ("regtype[]", "{integer}")])
async def test_arrays_of_names_are_read_with_the_catalog(kind: str, text: str) -> None:
    async with made() as (_, session):
        await run(session, "CREATE TYPE mood AS ENUM ('sad', 'ok')")
        await run(session, f"CREATE TABLE named (v {kind})")
        await copied(session, "COPY named FROM STDIN", f"{text}\n" * 300)
        assert await run(session, "SELECT v::text, count(*) FROM named GROUP BY 1") == [(text, 300)]


@pytest.mark.parametrize("target", ["v", "t"], ids=["into a view", "without fast paths"])
async def test_many_rows_go_one_by_one_where_no_worker_may_read_them(small: list[int], target: str) -> None:
    body = "BEGIN INSERT INTO t SELECT NEW.*; RETURN NEW; END"
    async with made("a int PRIMARY KEY, b text, c numeric(9,2)") as (_, session):
        await run(session, "CREATE VIEW v AS TABLE t")
        await run(session, f"CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
        await run(session, "CREATE TRIGGER pass INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION pass()")
        await run(session, f"SET shardforge.fast_paths_off = {target == 't'}")
        assert await copied(session, f"COPY {target} FROM STDIN", LINES) == f"COPY {ROWS}"
        assert not small
        assert await run(session, SUMS) == EXPECTED
