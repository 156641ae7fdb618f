"""COPY with files of the server: as through the client, for those who may, with PostgreSQL's errors."""

import pytest

from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, run_each, session_of

ROWS = [(1, "one"), (2, None), (3, "tab\tand \\")]


@async_fixture
async def session(node):
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, s text)")
    await run(session, "INSERT INTO t VALUES (1, 'one'), (2, NULL), (3, E'tab\\tand \\\\')")
    return session


@pytest.mark.parametrize("form", ["text", "csv", "binary", "parquet"])
async def test_what_goes_into_a_file_comes_back(session, tmp_path, form):
    path = tmp_path / "it's.data"
    quoted = str(path).replace("'", "''")
    await run(session, f"COPY t TO '{quoted}' (FORMAT {form})")
    await run(session, "CREATE TABLE copy (LIKE t)")
    await run(session, f"COPY copy FROM '{quoted}' (FORMAT {form})")
    assert await run(session, "SELECT * FROM copy ORDER BY id") == ROWS


async def test_a_file_is_replaced_by_the_rows_of_a_query(session, tmp_path):
    path = tmp_path / "out.csv"
    path.write_text("much more than what follows, over\nseveral lines\n" * 10, encoding="utf-8")
    await run(session, f"COPY (SELECT id FROM t ORDER BY id DESC) TO '{path}' CSV HEADER")
    assert path.read_text(encoding="utf-8") == "id\n3\n2\n1\n"


async def test_a_file_of_many_pieces_is_read_whole(session, tmp_path):
    path = tmp_path / "in.txt"
    path.write_text("".join(f"{number}\trow {number}\n" for number in range(10, 60_010)), encoding="utf-8")
    await run(session, f"COPY t FROM '{path}'")
    assert await run(session, "SELECT count(*), max(s) FROM t WHERE id >= 10") == [(60_000, "row 9999")]


async def test_a_bad_line_leaves_nothing_and_the_next_statement_runs(session, tmp_path):
    path = tmp_path / "bad.txt"
    path.write_text("10\tten\nx\televen\n", encoding="utf-8")
    assert (await failure(session, f"COPY t FROM '{path}'")).sqlstate == "22P02"
    assert await run(session, "SELECT count(*) FROM t") == [(3,)]


async def test_what_cannot_be_opened_is_told_as_postgresql_does(session, tmp_path):
    cases = {
        f"COPY t FROM '{tmp_path}/no'": (
            "58P01",
            f'could not open file "{tmp_path}/no" for reading: No such file or directory',
        ),
        f"COPY t FROM '{tmp_path}'": ("42809", f'"{tmp_path}" is a directory'),
        "COPY t TO 'here.txt'": ("42602", "relative path not allowed for COPY to file"),
        f"COPY t TO '{tmp_path}/no/x'": (
            "58P01",
            f'could not open file "{tmp_path}/no/x" for writing: No such file or directory',
        ),
        f"COPY t TO '{tmp_path}'": ("42809", f'could not open file "{tmp_path}" for writing: Is a directory'),
        "COPY t TO PROGRAM 'cat'": ("0A000", "COPY with a program of the server is not supported"),
    }
    for sql, expected in cases.items():
        error = await failure(session, sql)
        assert (error.sqlstate, error.message) == expected


async def test_a_failed_copy_to_a_table_that_is_not_there_makes_no_file(session, tmp_path):
    assert (await failure(session, f"COPY nothing TO '{tmp_path}/x'")).sqlstate == "42P01"
    assert not list(tmp_path.iterdir())


async def test_files_are_for_superusers_and_members_of_the_predefined_roles(session, tmp_path):
    path = tmp_path / "t.txt"
    await run_each(session, "CREATE ROLE low", "GRANT ALL ON t TO low", "SET ROLE low")
    for sql, role in ((f"COPY t TO '{path}'", "write"), (f"COPY t FROM '{path}'", "read")):
        error = await failure(session, sql)
        assert error.sqlstate == "42501"
        assert f"pg_{role}_server_files" in error.message
    await run(session, "RESET ROLE")
    await run(session, "GRANT pg_write_server_files TO low")
    await run(session, "SET ROLE low")
    await run(session, f"COPY t TO '{path}'")
    assert path.stat().st_size
