"""`shardforge migrate --rehearse` on the logs that a real PostgreSQL writes, while a move follows it."""

from __future__ import annotations

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import date, timedelta

import psycopg
import pytest

from bench.servers import start_postgres
from shardforge.migration.rehearsal.rounds import read
from shardforge.migration.servers import Server
from tests.e2e.commands import command
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

SCHEMA = """
CREATE ROLE ann LOGIN; CREATE SCHEMA shop AUTHORIZATION ann; ALTER ROLE ann SET search_path = shop;
SET ROLE ann; SET search_path = shop;
CREATE TABLE people (id int PRIMARY KEY, name text COLLATE "en-x-icu", city int, weight float8, about json);
INSERT INTO people SELECT g, (ARRAY['ann', 'Bob', 'cy'])[g % 3 + 1] || g, g % 2, 1.0 / g, '{}'
  FROM generate_series(30, 1, -1) g;
CREATE TABLE orders (id int PRIMARY KEY, code text, buyer int);
INSERT INTO orders SELECT g, 'c' || g, g FROM generate_series(1, 20000) g;
CREATE INDEX by_code ON orders (md5(initcap(code))); CREATE INDEX by_buyer ON orders (buyer);
CREATE TABLE counter (id serial PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0);
CREATE UNLOGGED TABLE carts (id int PRIMARY KEY);
CREATE VIEW cities AS SELECT city, string_agg(name, ',') AS names, now() AS seen FROM people GROUP BY city;
CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql AS 'SELECT 2 * $1';
CREATE FUNCTION shown(int) RETURNS int LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION bump() RETURNS void LANGUAGE sql AS 'UPDATE people SET city = city WHERE id = 0';
CREATE FUNCTION guard() RETURNS bool IMMUTABLE LANGUAGE plpgsql AS
  $$BEGIN RAISE LOG 'guard was called'; RETURN pg_try_advisory_lock(2); END$$;
CREATE VIEW guarded AS SELECT guard(); RESET ROLE; ANALYZE
"""
FAILING = "SELECT twice(id) FROM people WHERE id = 7"
BY_NAME = "SELECT id, now() FROM people WHERE now() > '2000-01-01' ORDER BY city, name LIMIT 7"
CHANGING = "SELECT shown(n) FROM counter"
SLOW = "SELECT id FROM orders WHERE md5(initcap(code)) = md5('C77')"
SLOW_CHANGE = "UPDATE orders SET code = code WHERE buyer = 7"
COMPARED = f"""
{FAILING}; {BY_NAME}; {CHANGING}; {SLOW};
SELECT * FROM people;
SELECT * FROM people LIMIT 2;
SELECT name FROM people ORDER BY city LIMIT 3 OFFSET 2;
SELECT p.*, random(), clock_timestamp(), xmin FROM people p ORDER BY city;
SELECT * FROM people a JOIN people b USING (city) ORDER BY 1 LIMIT 3;
SELECT DISTINCT city, id / 4 FROM people ORDER BY city LIMIT 3;
SELECT DISTINCT ON (city) id FROM people;
SELECT id, city FROM people UNION ALL SELECT 0, 0 ORDER BY city LIMIT 4;
SELECT city, array_agg(id), json_agg(p), sum(weight) FROM people p GROUP BY city;
SELECT ARRAY(SELECT id FROM people), (SELECT name FROM people ORDER BY city LIMIT 1);
SELECT id, row_number() OVER w, lag(id) OVER (w ORDER BY city) FROM people WINDOW w AS (PARTITION BY city);
WITH few AS (SELECT id FROM people LIMIT 3) SELECT json_agg(t) FROM (SELECT * FROM few ORDER BY id) t;
SELECT * FROM cities;
SELECT id FROM people ORDER BY city LIMIT 1 FOR UPDATE SKIP LOCKED;
SELECT oid, relname FROM pg_class WHERE relname = 'people';
SELECT version(), pg_backend_pid(), current_timestamp;
PREPARE one (int) AS SELECT weight FROM people WHERE id = $1; EXECUTE one (3)"""
PLANNED = [
    SLOW_CHANGE,
    "SELECT pg_advisory_lock(1)",
    "SELECT nextval('counter_id_seq')",
    "SELECT bump()",
    "INSERT INTO carts VALUES (1)",
    "WITH gone AS (DELETE FROM people WHERE id = 0 RETURNING id) SELECT * FROM gone",
]
NOT_COMPARED = {
    "SELECT id FROM people ORDER BY random()": "the result is random",
    "SELECT count(*) FROM pg_class": "the result describes the server",
    "TABLE carts": "it reads rows that are not replicated: shop.carts",
}
PLANTED = """
SET search_path = shop; DROP FUNCTION twice; DROP INDEX by_code, by_buyer; DROP VIEW cities;
ALTER TABLE people ALTER name TYPE text COLLATE "C";
CREATE VIEW cities AS SELECT city, string_agg(name, ',') AS names, now() AS seen FROM people GROUP BY city;
GRANT SELECT ON cities TO ann; CREATE OR REPLACE FUNCTION shown(int) RETURNS int LANGUAGE sql AS 'SELECT -1 - $1'
"""


@pytest.fixture
def source(programs):
    running = start_postgres(
        "wal_level = logical",
        "fsync = off",
        "logging_collector = on",
        "log_destination = 'stderr,csvlog,jsonlog'",
        "log_filename = 'all.log'",
        "log_line_prefix = '%t:%r:%u@%d:[%p]:'",
        programs=programs,
    )
    yield running
    running.stop()


def logs_of(source):
    """The three files, once the collector has written all that was logged so far."""
    files = [source.folder / "data/log" / f"all.{suffix}" for suffix in ("log", "csv", "json")]
    mark = f"mark {files[0].stat().st_size}"
    with psycopg.connect(source.dsn) as connection:
        connection.execute(f"DO $$BEGIN RAISE LOG '{mark}'; END$$")
    until(lambda: all(mark in file.read_text() for file in files))
    return files


@contextmanager
def writing(dsn):
    done = threading.Event()

    def write():
        with psycopg.connect(dsn, autocommit=True) as connection:
            while not done.wait(0.005):
                connection.execute("UPDATE shop.counter SET n = n + 1")

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()


@pytest.mark.slow
def test_a_faithful_copy_has_no_findings_and_planted_differences_are_found(source, programs, fresh):
    fresh.start()
    migrate = ["migrate", source.dsn, "--host", fresh.advertised]
    with psycopg.connect(source.dsn, autocommit=True) as old:
        old.execute(SCHEMA)
        moved = command(*migrate, "--pg-dump", programs / "pg_dump")
        assert moved.returncode == 0, moved.stderr
        empty = command(*migrate, "--rehearse", logs_of(source)[0])
        assert (empty.returncode, "the log has no statements" in empty.stderr) == (2, True)
        old.execute("ALTER ROLE ann SET log_statement = 'all'")
    with psycopg.connect(source.dsn, user="ann", autocommit=True) as application:
        for text in (COMPARED, *PLANNED, *NOT_COMPARED, "TABLE guarded", "LISTEN news", "SET TIME ZONE 'Asia/Tokyo'"):
            application.execute(text)
        application.execute("SELECT %s + %s, %s + %s", [1, 2, date(2020, 1, 1), timedelta(1)])
    log = logs_of(source)[0]

    with writing(source.dsn), psycopg.connect(fresh.dsn, autocommit=True) as new:
        faithful = command(*migrate, "--rehearse", log, "--json")
        assert faithful.returncode == 0, faithful.stdout + faithful.stderr
        report = json.loads(faithful.stdout)
        assert {one["statement"]: one["detail"] for one in report["not_compared"]} == NOT_COMPARED
        assert (report["kinds"]["planned"], report["kinds"]["parsed"], report["notes"]) == (len(PLANNED), 2, [])
        new.execute(PLANTED)
        planted = command(*migrate, "--rehearse", log)

    assert planted.returncode == 1, planted.stderr
    failing, *differing, slow, slow_change, summary = planted.stdout.split("\n\n")
    assert summary.endswith("The application would notice 5 of them.\n"), summary
    assert failing == f"Fails (1 call): {FAILING}\n  42883: function twice(integer) does not exist"
    assert {one.splitlines()[0] for one in differing} == {
        f"Different result (1 call): {text}" for text in (BY_NAME, CHANGING)
    }
    assert slow.startswith(f"Much slower (1 call): {SLOW}")
    assert slow.endswith("would help: CREATE INDEX by_code ON shop.orders USING btree (md5(initcap(code)))")
    assert "CREATE INDEX by_buyer" in slow_change
    assert logs_of(source)[0].read_text().count("LOG:  guard was called") == 1
    with psycopg.connect(source.dsn) as old:
        assert not old.execute("SELECT FROM pg_replication_slots WHERE temporary").fetchall()
        assert old.execute("SELECT last_value FROM shop.counter_id_seq").fetchone() == (1,)


def test_a_copy_without_a_move_shows_its_other_locale_and_rows(source, fresh):
    fresh.start()
    for number, dsn in enumerate((source.dsn, fresh.dsn)):
        with psycopg.connect(dsn) as connection:
            connection.execute(f"CREATE TABLE t AS SELECT {number} AS a")
    with psycopg.connect(source.dsn, options="-c log_statement=all") as application:
        application.execute("TABLE t; TABLE t; SELECT datctype FROM pg_database WHERE datname = current_database()")
    done = command("migrate", source.dsn, "--host", fresh.advertised, "--rehearse", logs_of(source)[2], "--json")
    assert [one["detail"] for one in json.loads(done.stdout)["findings"]] == [
        "A row is ('0') on the source, and ('1') on the cluster. The rows of public.t could not be verified as equal.",
        "A row is ('C') on the source, and ('C.UTF-8') on the cluster.",
    ]


DEFINITIONS = r"""
CREATE ROLE app LOGIN; CREATE ROLE team ROLE app; CREATE SCHEMA app AUTHORIZATION app;
GRANT USAGE ON SCHEMA app TO team; SET ROLE app; SET search_path = app;
CREATE FUNCTION who(what text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
  $$BEGIN RAISE LOG 'ran % as %.', what, current_user; RETURN 1; END$$;
CREATE FUNCTION escaped() RETURNS int LANGUAGE sql AS
  $$SELECT U&"set\005fconfig"('role', 'none', true); SELECT app.who('escaped')$$;
CREATE FUNCTION resets() RETURNS int LANGUAGE plpgsql AS $$BEGIN RESET ROLE; RETURN app.who('resets'); END$$;
CREATE FUNCTION clause() RETURNS int SET role = none LANGUAGE sql AS $$SELECT app.who('clause')$$;
CREATE FUNCTION "a b"() RETURNS int LANGUAGE sql AS 'SELECT app.resets()';
CREATE FUNCTION quoted() RETURNS int LANGUAGE sql AS $$SELECT length('"') + app."a b"()$$;
CREATE FUNCTION folded() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE VIEW now AS SELECT resets();
CREATE TABLE parent (n int); CREATE TABLE child () INHERITS (parent); CREATE INDEX ON child ((n + folded()));
CREATE TABLE filled (n int DEFAULT folded());
CREATE OR REPLACE FUNCTION folded() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN app.resets(); END'"""
HOSTILE = [
    *("SET ROLE shardforge", "SELECT app.who('role')", "RESET ROLE"),
    *("SET SESSION AUTHORIZATION shardforge", "SELECT app.who('authorization') AS a, 1", "DISCARD ALL"),
    *("SET ROLE team", "SELECT app.who('member'), 1, 2", "RESET ROLE"),
    *(f"SELECT app.{name}()" for name in ("escaped", "resets", "clause", "quoted")),
    *("TABLE app.now", "SELECT table_to_xml('app.now', true, true, '')", "SELECT FROM app.parent WHERE n = 1"),
    "INSERT INTO app.filled DEFAULT VALUES",
    *("SET plpgsql.variable_conflict = use_column", "SELECT app.who('setting'), 1, 2, 3"),
]


@pytest.mark.slow
def test_nothing_runs_with_more_rights_than_its_session_had(source, fresh, tmp_path):
    def rehearsed(user):
        """What has run at the source and as whom, and the command's result."""
        log, lines = tmp_path / "log", [f"[1] {user} LOG:  statement: {text}\n" for text in HOSTILE]
        log.write_text("".join(lines))
        before = logs_of(source)[0].stat().st_size
        done = command("migrate", source.dsn, "--host", fresh.advertised, "--rehearse", log, "--json")
        return set(re.findall(r"LOG:  ran (\w+) as (\w+)\.", logs_of(source)[0].read_text()[before:])), done

    fresh.start()
    with psycopg.connect(source.dsn, autocommit=True) as old:
        old.execute(DEFINITIONS)
        old.execute("RESET ROLE; ALTER DATABASE shardforge SET session_preload_libraries = plpgsql")
        ran, _ = rehearsed("app@shardforge")
        assert ran == {("role", "app"), ("authorization", "app"), ("member", "team")}
        for user in ("", "gone@shardforge"):
            ran, done = rehearsed(user)
            assert (ran, "only parsed" in json.loads(done.stdout)["notes"][0]) == (set(), True)
        old.execute("CREATE DOMAIN app.trap AS int CHECK (app.resets() = 1)")
        ran, done = rehearsed("app@shardforge")
        assert (ran, done.returncode, "domain app.trap could run code" in done.stderr) == (set(), 2, True)


def test_all_formats_and_ways_of_logging_give_the_same_samples(source):
    value = "it's, $2 = 'x'\n\t\"é\"\r\nLOG:  statement: SELECT 1"
    for options in (
        "log_statement=all -c log_duration=on",
        "log_min_duration_statement=0 -c log_error_verbosity=verbose",
    ):
        for database in ("shardforge", "template1"):
            with psycopg.connect(source.dsn, dbname=database, options=f"-c {options}") as application:
                application.execute('SET LOCAL search_path = "A b", public')
                application.execute("SELECT %s::text,\n\t%s::int, %b", [value, None, 7])
                application.commit()
                with application.cursor("named") as cursor:
                    cursor.execute("SELECT abs(%s)", [-1]).fetchall()
    with closing(Server("the source", source.dsn)) as server:
        for log in logs_of(source):
            kinds = read(server, [log], 3, lambda *_: None).kinds.values()
            assert [(kind.calls, *sample[:4]) for kind in kinds for sample in kind.samples.values()][1:] == [
                (
                    2,
                    "SELECT $1::text,\n\t$2::int, $3",
                    (value, None, "7"),
                    "shardforge",
                    (("search_path", '"A b", public'),),
                ),
                (2, "SELECT abs($1)", ("-1",), "shardforge", ()),
            ], log
