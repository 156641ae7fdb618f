"""`shardforge export` writes a whole, private, new file that loses nothing, or else it writes nothing."""

import os
import signal
import stat

import pytest

from shardforge.storage import files
from shardforge.storage.files import whole_file
from tests.e2e.commands import command
from tests.e2e.forks import Fork
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

QUERY = """SELECT 1 AS id, 'a "b"' AS t, '' AS e, NULL::date AS d, -1.50 AS n, 'NaN'::float8 AS f, true AS b,
    '{"a": [1]}'::jsonb AS j, 'null'::jsonb AS k -- a comment"""


def exported(server, file, *words):
    return command("export", file, "--from", server.dsn, *words)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", '"id","t","e","d","n","f","b","j","k"\n1,"a ""b""","",,-1.50,NaN,t,"{""a"": [1]}","null"\n'),
        (
            "a.jsonl",
            '{"id": 1, "t": "a \\"b\\"", "e": "", "d": null, "n": -1.50, "f": "NaN", "b": true, "j": {"a": [1]},'
            ' "k": "null"}\n',
        ),
    ],
    ids=["csv", "jsonl"],
)
def test_a_query_becomes_a_private_file_and_replaces_none(server, tmp_path, name, content):
    file = tmp_path / name
    assert exported(server, file, "--query", QUERY).stdout == f"{file}: 1 row\n"
    assert "File exists" in exported(server, file, "--query", "SELECT 2;").stderr
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode), list(tmp_path.iterdir())) == (content, 0o600, [file])


def test_a_file_that_appears_meanwhile_is_kept(tmp_path):
    file = tmp_path / "a.csv"
    with pytest.raises(FileExistsError), whole_file(file):
        file.write_text("theirs")
    assert (file.read_text(), list(tmp_path.iterdir())) == ("theirs", [file])


def test_the_name_is_on_disk_too(tmp_path, monkeypatch):
    file, synced = tmp_path / "a.csv", []
    monkeypatch.setattr(files, "sync_whole", lambda opened: synced.append((os.fstat(opened).st_ino, file.exists())))
    with whole_file(file):
        pass
    assert synced == [(file.stat().st_ino, False), (tmp_path.stat().st_ino, True)]


@pytest.mark.parametrize(
    ("name", "query", "message"),
    [
        ("a.csv", "SELECT 1 / (5000 - n) FROM generate_series(1, 5000) n", "division by zero"),
        ("a.csv", "SELECT 1 AS a, 2 AS a", '2 columns have the name "a"'),
        ("a.csv", "SELECT 1 AS a, 'x' AS b UNION ALL SELECT NULL, NULL ORDER BY 1", "--accept empty-rows"),
        ("a.csv", "SELECT lo_create(0)", "read-only transaction"),
        ("a.parquet", "SELECT 'infinity'::date", "cannot be written"),
    ],
)
def test_a_failure_leaves_no_file(server, tmp_path, name, query, message):
    done = exported(server, tmp_path / name, "--query", query)
    assert (done.returncode, list(tmp_path.iterdir())) == (2, [])
    assert message in done.stderr


def test_a_stop_leaves_no_file(server, tmp_path):
    (folder := tmp_path / "out").mkdir()
    fork = Fork(
        ["export", str(folder / "a.csv"), "--from", server.dsn, "--query", "SELECT pg_sleep(100)"],
        {},
        tmp_path / "errors",
    )
    with fork.stdout:
        until(lambda: list(folder.iterdir()))
        fork.send_signal(signal.SIGTERM)
        assert fork.wait(60)
    assert not list(folder.iterdir())


def test_formulas_need_a_decision(server, tmp_path):
    query = ("--query", "SELECT unnest(ARRAY['-5', '+49 30', 'a=b', '=1+1', E'\\t@a', '-a']) AS t")
    refused = exported(server, tmp_path / "a.csv", *query)
    assert (refused.returncode, list(tmp_path.iterdir())) == (2, [])
    assert 'column "t": a spreadsheet would run "=1+1"' in refused.stderr
    for name, options, mark in (("b.csv", ("--accept", "formulas"), ""), ("c.csv", ("--escape-formulas",), "'")):
        assert not exported(server, tmp_path / name, *query, *options).returncode
        assert (tmp_path / name).read_text() == f'"t"\n"-5"\n"+49 30"\n"a=b"\n"{mark}=1+1"\n"{mark}\t@a"\n"{mark}-a"\n'


def test_no_value_controls_the_terminal(server, tmp_path):
    query = ("--query", "SELECT '=' || chr(7) AS t")
    assert '"=\\x07"' in exported(server, tmp_path / "a.csv", *query).stderr
    assert '"=\\x07"' in exported(server, tmp_path / "a.csv", *query, "--accept", "formulas").stdout


def test_a_policy_hides_no_rows_of_a_table(server, tmp_path):
    with server.connect() as connection:
        connection.execute(
            """CREATE TABLE guarded AS SELECT 1 AS id; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
            CREATE ROLE exporter LOGIN; GRANT SELECT ON guarded TO exporter"""
        )
        done = exported(server, tmp_path / "guarded.csv", "--user", "exporter")
        connection.execute("DROP TABLE guarded; DROP ROLE exporter")
    assert "row-level security" in done.stderr


@pytest.mark.parametrize(
    ("columns", "rows"),
    [
        ("t text", "('a, b'), ('c, d'), (''), (E'e\\nf, g'), ('h, i')"),
        ("t text, u text", "('a', 'b'), (NULL, NULL), (' ', NULL), (NULL, '  ')"),
        ('id int, v tsvector, b varbit, c "char", x xml', "(1, '', '', ' ', ''), (2, NULL, NULL, '', ' ')"),
    ],
)
def test_empty_and_blank_values_come_back(server, tmp_path, columns, rows):
    file, query = tmp_path / "blanks.csv", "SELECT b::text FROM blanks b ORDER BY 1"
    with server.connect() as connection:
        connection.execute(f"CREATE TABLE blanks ({columns}); INSERT INTO blanks VALUES {rows}")
        before = connection.execute(query).fetchall()
        exported(server, file, "--accept", "empty-rows")
        connection.execute("TRUNCATE blanks")
        done = command("import", file, "--append", "--keep-empty", "--to", server.dsn)
        after = connection.execute(query).fetchall()
        connection.execute("DROP TABLE blanks")
    assert after == before, done.stderr
