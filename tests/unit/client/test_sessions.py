"""Calls share kept connections, yet each seems to have a session of its own."""

import asyncio
import os
import warnings
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

import shardforge
from shardforge.client import connect, connect_async
from shardforge.client.pool import CALLS_MAX
from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError
from tests.refusals import fails_with

PID = "SELECT pg_backend_pid()"


@pytest.fixture(scope="module")
def node():
    with shardforge.connect() as node:
        for statement in ("CREATE TABLE t (id serial PRIMARY KEY, n int)", "CREATE ROLE other"):
            node.execute(statement)
        yield node


@pytest.fixture
def database(node):
    node.execute("TRUNCATE t")
    with connect(node.dsn) as database:
        yield database


def outcome(database, sql, **options):
    try:
        return database.execute(sql, **options).rows
    except DatabaseError as error:
        return error.sqlstate


@pytest.mark.parametrize(
    ("leaves", "probe"),
    [
        ("SET work_mem = '77MB'", "SHOW work_mem"),
        ("SELECT set_config('search_path', 'none', false)", "SHOW search_path"),
        ("SELECT set_config('app.tenant', '7', false)", "SELECT current_setting('app.tenant', true)"),
        ("SELECT set_config('app.tenant', '7', true)", "SELECT current_setting('app.tenant', true)"),
        ("SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY", "SHOW transaction_read_only"),
        ("SET ROLE other", "SELECT current_user"),
        ("SET SESSION AUTHORIZATION other", "SELECT session_user"),
        ("CREATE TEMP TABLE scratch ()", "TABLE scratch"),
        ("SELECT pg_advisory_lock(1)", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"),
        ("LISTEN news", "SELECT pg_listening_channels()"),
        ("PREPARE p AS SELECT 1", "EXECUTE p"),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", "FETCH c"),
        ("SELECT nextval('t_id_seq')", "SELECT lastval()"),
    ],
)
def test_nothing_of_a_call_reaches_the_next(database, leaves, probe):
    before, pid = outcome(database, probe), outcome(database, PID)
    for call in (database.execute, lambda sql: database.transaction([sql])):
        call(leaves)
        assert (outcome(database, probe), outcome(database, PID)) == (before, pid)


def test_a_seed_ends_with_its_call(database):
    draws = [database.execute("SELECT setseed(0.5)") and outcome(database, "SELECT random()") for _ in range(2)]
    assert draws[0] != draws[1]


@pytest.mark.parametrize("rest", [[("INSERT INTO t (n) VALUES (length($1))", ["\u00e4"])], ["SELECT chr(228)"]])
def test_a_call_cannot_change_the_encoding_of_its_values(database, rest):
    with fails_with("0A000"):
        database.transaction(["SET client_encoding = 'LATIN1'", *rest])
    assert outcome(database, "SELECT set_config('client_encoding', 'LATIN1', true), chr(228)") == "0A000"
    assert outcome(database, "SELECT chr(228), count(*) FROM t") == [("\u00e4", 0)]


def test_libpq_s_environment_is_not_read(database, monkeypatch, tmp_path):
    (tmp_path / "services").write_text("[other]\ntarget_session_attrs=standby\nchannel_binding=require\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGSERVICE", "other")
    monkeypatch.setenv("PGREQUIREAUTH", "gss")
    assert outcome(database, "SELECT 1") == [(1,)]


def test_a_failed_call_leaves_no_lock(node, database):
    with fails_with("22012"):
        database.transaction(["SELECT pg_advisory_lock(2)", "INSERT INTO t (n) VALUES (1)", "SELECT 1 / 0"])
    assert outcome(node, "SELECT pg_try_advisory_xact_lock(2), count(*) FROM t") == [(True, 0)]


def test_settings_are_of_one_call(database, monkeypatch):
    for name, value in (("PGOPTIONS", "-c work_mem=77MB"), ("PGTZ", "Asia/Tokyo"), ("PGSSLMODE", "require")):
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PGTARGETSESSIONATTRS", "standby")
    sql, text = "SELECT current_setting('app.text', true), current_user", "a b\\ 'c'\t\n=\\"
    for _ in range(2):
        assert outcome(database, sql, settings={"app.text": text, "role": "other"}) == [(text, "other")]
        assert outcome(database, sql) == [(None, "shardforge")]
        database.execute("RESET ROLE", settings={"app.text": text, "role": "other"})
    assert outcome(database, "SELECT current_setting('TimeZone'), current_setting('work_mem') = '77MB'") == [
        ("UTC", False)
    ]
    for name, sqlstate in (("nosuch", "42704"), ("statement_timeout", "22023")):
        assert outcome(database, "SELECT 1", settings={name: "x"}) == sqlstate


def test_what_would_outlast_a_call_is_refused(database):
    for sql in ("BEGIN", "/* x */ COMMIT", "SAVEPOINT a", "COPY t TO STDOUT", "COPY t FROM STDIN"):
        assert outcome(database, sql) == "0A000"
        with fails_with("0A000"):
            database.transaction(["INSERT INTO t (n) VALUES (1)", sql])
    assert (outcome(database, "SELECT 1; SELECT 2"), outcome(database, "TABLE t")) == ("42601", [])
    assert database.execute("").tag == ""


def test_a_statement_follows_ddl(node, database):
    node.execute("CREATE TABLE changing AS SELECT 1 AS a")
    assert [outcome(database, "TABLE changing") for _ in range(7)] == [[(1,)]] * 7
    node.execute("ALTER TABLE changing ADD b text DEFAULT 'x'")
    assert outcome(database, "TABLE changing") == [(1, "x")]


def test_a_call_follows_changes_of_its_role(node):
    node.execute("CREATE USER ann PASSWORD 'first'")
    with connect(node.dsn, user="ann", password="first") as ann:
        ann.execute("SELECT 1")
        node.execute("ALTER ROLE ann SET work_mem = '77MB'")
        assert outcome(ann, "SHOW work_mem") == [("77MB",)]
        node.execute("ALTER ROLE ann PASSWORD 'second'")
        with pytest.raises(NetworkError) as refusal:
            ann.transaction(["SELECT 1"])
        assert refusal.value.sqlstate == "28P01"


def test_an_idle_connection_gives_way(node):
    node.execute("CREATE DATABASE shop")
    node.execute("CREATE USER bob CONNECTION LIMIT 1")
    with connect(node.dsn, user="bob", database="shop") as one, connect(node.dsn, user="bob", database="shop") as two:
        assert [outcome(client, "SELECT 1") for client in (one, two, one)] == [[(1,)]] * 3
        node.execute("DROP DATABASE shop")
        assert outcome(one, "SELECT 1") == "3D000"


def test_a_refused_login_ends_no_connection_that_would_not_make_room(node, database):
    node.execute("CREATE USER eve CONNECTION LIMIT 0")
    pid = outcome(database, PID)
    with connect(node.dsn, user="eve") as eve:
        assert outcome(eve, "SELECT 1") == "53300"
    assert outcome(database, PID) == pid


def test_errors_and_notices_have_their_classes_and_fields(database):
    database.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(QueryError) as raised:
        database.execute("INSERT INTO t VALUES (1)")
    error = raised.value
    assert (error.sqlstate, error.table, error.constraint, bool(error.detail)) == ("23505", "t", "t_pkey", True)
    with pytest.raises(QueryError) as raised:
        database.execute("SELECT nosuch")
    assert raised.value.position == 8
    with pytest.raises(TransactionError):
        database.transaction(["DELETE FROM t"], read_only=True)
    assert database.execute("DROP TABLE IF EXISTS u").notices == ['NOTICE: table "u" does not exist, skipping']
    deleted = database.execute("DELETE FROM t")
    assert (deleted.tag, deleted.rows_affected, deleted.notices) == ("DELETE 1", 1, [])


def test_too_large_a_result_changes_nothing(database):
    sql = "INSERT INTO t (n) SELECT generate_series(1, 70) RETURNING repeat('x', 1000000)"
    assert (outcome(database, sql), outcome(database, "TABLE t")) == ("54000", [])


def test_no_error_invites_a_retry_after_a_commit(node, database):
    body = "INSERT INTO t (n) VALUES (1); {} PERFORM FROM t WHERE id = 0 FOR UPDATE NOWAIT"
    database.execute("INSERT INTO t VALUES (0)")
    with psycopg.connect(node.dsn) as holder:
        holder.execute("SELECT FROM t FOR UPDATE")
        found = [outcome(database, f"DO $$ BEGIN {body.format(step)}; END $$") for step in ("", "COMMIT;")]
    assert (found, outcome(database, "SELECT count(n) FROM t")) == (["55P03", "40003"], [(1,)])


@pytest.mark.parametrize("settings", [{}, {"client_min_messages": "error", "standard_conforming_strings": "off"}])
def test_a_commit_key_commits_once(database, settings):
    def run(*statements):
        return database.transaction(statements, commit_key=f"it's \\ {len(settings)}", settings=settings)

    first = run("INSERT INTO t VALUES (0, 1) RETURNING n")
    assert (first.committed_before, first.results[0].rows) == (False, [(1,)])
    for again in (run("INSERT INTO t VALUES (0, 1)"), run("INSERT INTO t (n) VALUES (2) RETURNING id")):
        assert (again.committed_before, again.results) == (True, [])
    assert run("SELECT 1 / (n - 1) FROM t").committed_before
    database.execute("CREATE TABLE IF NOT EXISTS elsewhere (n int)")
    for value in ("1", "1 / (random() * 0)"):
        with fails_with("22023"):
            run(f"INSERT INTO elsewhere SELECT {value}")
    assert outcome(database, "TABLE t") == [(0, 1)]


def test_a_notice_cannot_pass_a_duplicate_off_as_a_repetition(database):
    database.execute("INSERT INTO t VALUES (0)")
    with fails_with("23505"):
        database.transaction(["DO $$ BEGIN RAISE NOTICE SQLSTATE '01S00'; END $$", "INSERT INTO t VALUES (0)"])
    assert not database.transaction(["DO $$ BEGIN RAISE NOTICE SQLSTATE '01S00'; END $$"]).committed_before


def test_a_conflict_is_retried(database):
    database.execute("CREATE SEQUENCE attempts")
    conflict = "DO $$ BEGIN IF nextval('attempts') < 5 THEN RAISE serialization_failure; END IF; END $$"
    statements = ["INSERT INTO t (n) VALUES (1)", conflict, "SHOW transaction_isolation"]
    with fails_with("40001"):
        database.transaction(statements, retries=1)
    done = database.transaction(iter(statements), retries=5, isolation="serializable")
    assert (done.retries, done.results[2].rows, outcome(database, "SELECT n FROM t")) == (
        2,
        [("serializable",)],
        [(1,)],
    )


async def test_a_thousand_calls_at_once_all_succeed(node, database):
    async with connect_async(node.dsn) as client:
        sql = "INSERT INTO t VALUES ($1) RETURNING pg_backend_pid()"
        done = await asyncio.gather(*(client.execute(sql, [key]) for key in range(1000)))
    assert len({result.rows[0] for result in done}) <= CALLS_MAX
    assert outcome(database, "SELECT count(*) FROM t") == [(1000,)]


def test_threads_get_their_own_answers(database):
    with ThreadPoolExecutor(CALLS_MAX + 8) as threads:
        found = threads.map(lambda number: database.execute("SELECT $1", [number]).rows[0][0], range(200))
        assert list(found) == list(range(200))


def test_a_forked_process_has_connections_of_its_own(database):
    pid = outcome(database, PID)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # the node has threads
        child = os.fork()
    if not child:
        is_own = False
        try:
            is_own = database.execute(PID, timeout=60).rows != pid
            database.close()
        finally:
            os._exit(not is_own)
    assert (os.waitpid(child, 0)[1], outcome(database, PID)) == (0, pid)
