"""`shardforge sql` prints what psql prints, and ends as psql does with ON_ERROR_STOP."""

import os
import pty
import select
import signal
import subprocess
import sys
import termios
from contextlib import closing, suppress

import pytest

from shardforge.cli.exchange import QueryRunner
from shardforge.cli.script import Script
from shardforge.cli.shell import DESCRIBING
from tests.e2e.commands import command
from tests.e2e.forks import Fork
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

TABLES = r"""
SELECT repeat('0123456789', 20) long, md5('a')::uuid, ':smile: [b]', '1 month'::interval, 'infinity'::date,
  '\x00'::bytea;
SELECT '{"a": 1}'::jsonb j, ARRAY[1, NULL] a, true b, 1e100::float8 f, 1.50 n, 2::money m, NULL::int, '' AS empty;
SELECT * FROM (VALUES (1, E'a\nlonger line\n', E'x\ty\r\x01\u0085', E'last\n日本'), (-1000, '', 'é' || U&'\0301', NULL))
  v("a number", "two
lines", "日本語", z);
SELECT E'日\ta\nb' AS first, 22 AS "n
n" UNION ALL SELECT 'c', 333;
SELECT 1 AS a, 'b' AS b WHERE false; SELECT FROM generate_series(1, 2);
"""
SCRIPTS = {
    "aligned": TABLES,
    "expanded": "\\x\n" + TABLES.replace('"two\nlines"', "two").replace('"n\nn"', "n"),
    "statements": r"""-- a comment; with a 'quote
        CREATE TEMP TABLE t (id int, v text); INSERT INTO t VALUES (1, E'it\'s;\n'), (2, $q$;
\q
$$ $q$) RETURNING id;
        /* a; /* nested;
        */ comment */ CREATE RULE r AS ON UPDATE TO t DO INSTEAD (DELETE FROM t WHERE false; SELECT 7);
        CREATE FUNCTION pg_temp.f() RETURNS int BEGIN ATOMIC
          SELECT 1; SELECT CASE WHEN true THEN 2 END;
        END;;
        SELECT pg_temp.f() AS "a;b"; \x on
        SET standard_conforming_strings = off; SET escape_string_warning = off;
        SELECT 'a\';' AS c;
        SELECT count(*) FROM t -- no semicolon""",
    "copy": "CREATE TEMP TABLE t (id int, v text);\nCOPY t FROM stdin; SELECT 1;\n1\tit's; \\\\q\n2\t\\N\n\\.\n"
    'COPY t FROM stdin (FORMAT csv);\r\n3,"a\r\nb"\r\n\\.\r\n'
    "COPY (TABLE t ORDER BY 1) TO STDOUT;\nCOPY t FROM stdin;\n4\tend",
    "notices": "DROP TABLE IF EXISTS nosuch; COMMIT; DO $$ BEGIN RAISE NOTICE 'a' USING HINT = 'b'; END $$;",
    "error": "SELECT 1;\n\n-- where\nSELECT 2,\n  nosuch;\nSELECT 3;\n",
    "bad data": "CREATE TEMP TABLE t (id int);\nCOPY t FROM stdin;\nSELECT 1;\n\\.\nSELECT 2;\n",
    "open string": "SELECT 1; SELECT 'a;\n",
    "quit": "\ufeffSELECT 1;\n\\q\nSELECT 1 / 0;\n",
    "quit amid a statement": "SELECT 1\n\\q\nSELECT 1 / 0;\n",
    "a command amid a statement": "SELECT 1 AS a\\x\nFROM generate_series(1, 2);",
    "a binary cursor": "BEGIN; DECLARE c BINARY CURSOR FOR SELECT 1 AS n, 'a' AS t; FETCH c; COMMIT;",
    "an encoding amid a line": "SET client_encoding = LATIN1; SELECT length('é€\n');",
    "an encoding": "SET client_encoding = LATIN1;\nSELECT 'é;' AS a, length('é');",
    "a dump": "\\restrict abc\nSELECT 1;\n\\unrestrict abc\n\\x\n",
}


def outcome(done):
    return done.returncode, done.stdout, done.stderr.replace("psql:", "shardforge:")


def psql(server, *words, typed=""):
    line = ["psql", "-X", "-v", "ON_ERROR_STOP=1", server.dsn, *words]
    done = subprocess.run(line, input=typed.encode(), capture_output=True, timeout=120, check=False)
    return outcome(subprocess.CompletedProcess(line, done.returncode, done.stdout.decode(), done.stderr.decode()))


def shell(server, *words, typed=""):
    return outcome(command("sql", server.dsn, *words, typed=typed))


@pytest.mark.needs("psql")
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_runs_as_in_psql(server, name):
    wanted = psql(server, typed=SCRIPTS[name])
    assert wanted[0] == (3 if name in ("error", "bad data", "open string") else 0), wanted
    assert shell(server, typed=SCRIPTS[name]) == wanted


@pytest.mark.needs("psql")
def test_options_work_as_in_psql(server, tmp_path):
    file = tmp_path / "script.sql"
    file.write_text(SCRIPTS["notices"] + "\n" + SCRIPTS["error"])
    (quitting := tmp_path / "quitting.sql").write_text(SCRIPTS["quit"])
    assert shell(server, "-f", quitting, "-f", file) == psql(server, "-f", quitting, "-f", file)
    copy = ("-c", "CREATE TEMP TABLE t (id int); COPY t FROM stdin; TABLE t")
    for words in (("-f", file), ("-1", *copy), ("-c", "SELECT 1; SELECT 1 / 0", "-c", "SELECT 2")):
        assert shell(server, *words, typed="5\n") == psql(server, *words, typed="5\n")
    for words in (("-f", tmp_path / "missing"), ("-c", "SELECT pg_terminate_backend(pg_backend_pid())")):
        assert shell(server, *words)[:2] == psql(server, *words)[:2]


@pytest.mark.parametrize(
    ("words", "script", "kept"),
    [
        ((), "INSERT INTO kept VALUES (1); SELECT 1 / 0; INSERT INTO kept VALUES (2);", 1),
        (("-1",), "INSERT INTO kept VALUES (1); SELECT 1 / 0;", 0),
        ((), "BEGIN; INSERT INTO kept VALUES (1);", 0),
        ((), "\\nosuch\nINSERT INTO kept VALUES (1);", 0),
        ((), "\\dn \\\\ INSERT INTO kept VALUES (1);", 0),
        ((), "\\restrict a\n\\q\n", 0),
        ((), "INSERT INTO kept SELECT 1\0 WHERE false;", 0),
    ],
)
def test_a_script_that_does_not_commit_everything_fails(server, words, script, kept):
    with server.connect() as connection:
        connection.execute("CREATE TABLE kept (id int)")
        code, _, errors = shell(server, *words, typed=script)
        [(count,)] = connection.execute("SELECT count(*) FROM kept")
        connection.execute("DROP TABLE kept")
    assert (code, count, bool(errors)) == (3, kept, True)


def test_every_describe_command_answers(server):
    script = """BEGIN; CREATE SCHEMA shown; SET search_path = shown; CREATE ROLE lasting VALID UNTIL 'infinity';
        CREATE TABLE parted (id serial PRIMARY KEY, up int REFERENCES parted CHECK (up > 0)) PARTITION BY HASH (id);
        CREATE TABLE part PARTITION OF parted FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE MATERIALIZED VIEW stored AS SELECT 1 AS n; CREATE VIEW plain AS TABLE stored;
        CREATE DOMAIN amount int; CREATE FUNCTION f() RETURNS int RETURN 42;\n"""
    lines = [f"{name}{plus} {'f' * (name[1:] == 'sf')}" for name in DESCRIBING for plus in ("", "+")]
    code, printed, errors = shell(server, typed=script + "\n".join([*lines, "\\d *", "\\d+ shown.*", "\\d nosuch"]))
    assert (code, errors) == (3, "Did not find any relation named nosuch.\n")
    for wanted in ("partitioned table", "materialized view", "infinity", "RETURN 42", "PRIMARY KEY", "CHECK (up > 0)"):
        assert wanted in printed


def is_sleeping(server):
    with server.connect() as connection:
        query = "SELECT FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(100)%' AND state = 'active'"
        return bool(connection.execute(query).fetchall())


def test_ctrl_c_cancels_the_statement_and_ends_the_script(server, tmp_path):
    (script := tmp_path / "script.sql").write_text("SELECT pg_sleep(100); SELECT 1;")
    fork = Fork(["sql", server.dsn], {}, tmp_path / "errors", typed=script)
    with fork.stdout:
        until(lambda: is_sleeping(server))
        fork.send_signal(signal.SIGINT)
        assert (fork.wait(60), os.read(fork.stdout.fileno(), 100)) == (3, b"")
    assert "ERROR:  canceling statement due to user request" in (tmp_path / "errors").read_text()


def test_ctrl_c_just_after_a_statement_is_sent_cancels_it(server, capfd):
    class Interrupted:
        def __getattr__(self, name):
            return getattr(connection.pgconn, name)

        def send_query(self, sql):
            connection.pgconn.send_query(sql)
            until(lambda: is_sleeping(server))
            raise KeyboardInterrupt

    with closing(server.connect()) as connection, suppress(KeyboardInterrupt):
        runner = QueryRunner(connection, Script(()))
        runner._pgconn = Interrupted()
        assert not runner.run(b"SELECT pg_sleep(100)")
    assert "canceling statement" in capfd.readouterr().err


def test_the_prompt_continues_after_errors_and_ctrl_c(server, tmp_path):
    ours, theirs = pty.openpty()
    environment = os.environ | {"HOME": str(tmp_path), "TERM": "dumb"}
    line = [sys.executable, "-m", "shardforge", "sql", server.dsn]

    def expect(*texts):
        seen = b""
        for text in texts:
            while text.encode() not in seen:
                assert select.select([ours], [], [], 60)[0], seen
                seen += os.read(ours, 4096)
            seen = seen.partition(text.encode())[2]

    def type_in(text):
        until(lambda: not termios.tcgetattr(theirs)[3] & termios.ICANON)  # the prompt shows before it takes the keys
        os.write(ours, text.encode())

    with subprocess.Popen(line, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        try:
            expect("shardforge=> ")
            for typed, *answers in (
                ("SELECT 1 / 0;\r", "division by zero", "shardforge=> "),
                ("SELECT (chr(27) || '[2J')::int;\r", 'integer: "\\x1B[2J"', "shardforge=> "),
                ("LISTEN a; SELECT pg_notify('a', chr(27));\r", 'payload "\\x1B"', "shardforge=> "),
                ("SET client_encoding = LATIN1;\r", "SET\r\n", "shardforge=> "),
                ("SELECT '€';\r", "has no equivalent", "shardforge=> "),
                ("SELECT 'dropped;\r", "shardforge-> "),
                ("\x03", "shardforge=> "),
                ("CREATE TEMP TABLE t (n int); COPY t FROM stdin;\r", ">> "),
                ("6\r", ">> "),
                ("\x04", "COPY 1", "shardforge=> "),
                ("BEGIN; SELECT n * 7 FROM t;\r", " 42", "shardforge=*> "),
                ("SELECT pg_sleep(100);\r",),
            ):
                type_in(typed)
                expect(*answers)
            until(lambda: is_sleeping(server))
            process.send_signal(signal.SIGINT)
            expect("canceling statement", "shardforge=!> ")
            type_in("quit\r")
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)
