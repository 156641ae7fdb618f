"""Moves of sources that are not plain, and the comparison that lets the switch be short."""

from __future__ import annotations

import re
from contextlib import closing, contextmanager

import psycopg
import pytest

from shardforge.embedded import EmbeddedClient
from shardforge.errors import QueryError
from shardforge.migration import comparison
from shardforge.migration.large_objects import PIECE_BYTES
from shardforge.migration.move import Move
from shardforge.migration.progress import Progress
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Server
from shardforge.migration.sides import Sides
from shardforge.migration.switch import Switch
from shardforge.sql.subscriptions import moves
from tests.e2e.commands import command
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

SLOTS = "SELECT slot_name FROM pg_replication_slots"
TABLES = """
    CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('calm');
    CREATE TABLE keyed (id int, "a ""b]:" citext, n int, PRIMARY KEY (id, "a ""b]:"));
    CREATE TABLE history (r text, fine bool, bits varbit, at timestamptz, list text[], x float8, raw bytea, m mood);
    CREATE TABLE "Who.le: " (big text, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
    ALTER TABLE "Who.le: " REPLICA IDENTITY FULL, ALTER big SET STORAGE EXTERNAL;
    CREATE TABLE parted (id int PRIMARY KEY, n int) PARTITION BY LIST (id);
    CREATE TABLE part PARTITION OF parted DEFAULT;
    INSERT INTO parted VALUES (1, 1)"""
WRITES = r"""
    UPDATE keyed SET id = -id WHERE id > 0; INSERT INTO keyed SELECT txid_current(), E'It''s\\ "5%"', 0;
    UPDATE keyed SET n = n + 1; DELETE FROM keyed WHERE n = 3;
    INSERT INTO history VALUES
        (E'a\t"b\\\n'' x[text]:ä,)', true, '101', now(), '{"x y",NULL}', random(), '\x00', 'calm'),
        ('', false, '', NULL, '{}', 'NaN', '', NULL);
    INSERT INTO "Who.le: " VALUES (repeat('x', 9000), 0), (NULL, 0), (NULL, 0);
    UPDATE "Who.le: " SET n = n + 1; DELETE FROM "Who.le: " WHERE n = 3"""


def write(server, statements):
    server.rows(f"SET LOCAL search_path = public; {statements}")


@contextmanager
def moved(postgres, programs, definitions):
    """A move into a node of this process."""
    with (
        EmbeddedClient(None, "shardforge", "") as node,
        closing(Server("the source", postgres.dsn)) as source,
        closing(Server("the cluster", node.dsn)) as target,
    ):
        write(source, definitions)
        sides = Sides(source, target, print, Selection(), skip_errors=False, accept=["locale"])
        Move(sides).run(programs / "pg_dump", (), data_only=False)
        yield sides


@pytest.fixture
def read_whole(monkeypatch):
    """The tables whose rows a comparison has all read."""
    names, digests = [], comparison.digests

    def noted(there, here, table, say):
        names.append(table.name)
        return digests(there, here, table, say)

    monkeypatch.setattr(comparison, "digests", noted)
    return names


def test_rows_are_read_once_although_the_cluster_is_ahead_of_each_snapshot(postgres, programs, read_whole, monkeypatch):
    catch_up = Progress.catch_up

    def amid_writes(progress):
        write(progress._sides.source, WRITES)
        catch_up(progress)
        write(progress._sides.source, WRITES)

    monkeypatch.setattr(Progress, "catch_up", amid_writes)
    with moved(postgres, programs, TABLES) as sides:
        assert not comparison.Comparison(sides, Progress(sides)).run(sides.there)
        with pytest.raises(QueryError, match="still writing"):
            Switch(sides, print).finish((), None)
        monkeypatch.setattr(Progress, "catch_up", catch_up)
        with psycopg.connect(postgres.dsn) as late:
            late.execute("UPDATE parted SET n = 2")
            with pytest.raises(QueryError, match=r"still writing to public\.part"):
                Switch(sides, print).finish((), None)
        Switch(sides, print).finish((), None)
        assert sorted(read_whole) == sorted(sides.there)
        assert not sides.source.rows(SLOTS)
        assert not sides.target.rows(
            "SELECT FROM pg_trigger UNION SELECT FROM pg_namespace WHERE nspname ~ 'migration'"
        )


@pytest.mark.slow
def test_a_difference_since_the_last_comparison_is_found(postgres, programs):
    with moved(postgres, programs, f"{TABLES}; {WRITES}") as sides:
        source, target, whole = sides.source, sides.target, '"Who.le: "'
        unpublished = "ALTER PUBLICATION shardforge_migration DROP TABLE {0}; UPDATE {0} SET n = 7"
        for server, statements, name in (
            (target, "UPDATE parted SET n = 9", "part"),
            (target, "SET LOCAL session_replication_role = replica; DELETE FROM keyed", "keyed"),
            (target, "ALTER TABLE history DISABLE TRIGGER ALL; UPDATE history SET x = 0", "history"),
            (target, "ALTER TABLE keyed ALTER n TYPE int USING n + 1", "keyed"),
            (source, "ALTER TABLE keyed ALTER n TYPE int USING n + 1", "keyed"),
            (source, "UPDATE history SET x = 1", "history"),
            (source, unpublished.format("keyed"), "keyed"),
            (source, unpublished.format(whole), whole),
        ):
            write(server, statements)
            sides.read_tables()
            wrong = comparison.Comparison(sides, Progress(sides)).run(sides.there, at_rest=True)
            assert list(wrong) == [f"public.{name}"], statements
            Move(sides).run(None, wrong, data_only=False)
        write(source, "ALTER TYPE mood RENAME VALUE 'calm' TO 'still'")
        assert list(comparison.Comparison(sides, Progress(sides)).run(sides.there)) == ["public.history"]
        target.rows("DROP SUBSCRIPTION shardforge_migration")
        assert not source.rows(SLOTS)
        with pytest.raises(QueryError, match="abandoned"):
            Switch(sides, print).finish((), None)


@pytest.mark.slow
def test_a_comparison_that_keeps_too_much_log_is_given_up(postgres, programs, monkeypatch):
    with moved(postgres, programs, "CREATE TABLE t (n int)") as sides:
        for name, value in (("TICK_SECONDS", 0.1), ("LOG_BYTES_MAX", 0), ("LOG_SHARE_MAX", 0)):
            monkeypatch.setattr(moves, name, value)
        sides.target.rows("ALTER SUBSCRIPTION shardforge_migration ENABLE")
        until(lambda: not sides.target.rows("SELECT FROM pg_trigger"))
        assert sides.source.rows(SLOTS) == [(sides.slot,)]
        sides.target.rows("DROP SCHEMA shardforge_migration CASCADE")  # now it is as a move of 0.3.0
        write(sides.source, "INSERT INTO t VALUES (1); UPDATE t SET n = 2")
        Switch(sides, print).finish((), None)
        assert sides.target.rows("TABLE public.t") == [(2,)]


def typist(source, node, programs):
    def typed(*options, status=0):
        done = command("migrate", source, "--host", node.advertised, "--pg-dump", programs / "pg_dump", *options)
        assert done.returncode == status, done.stdout + done.stderr
        print(done.stdout + done.stderr)
        return done.stdout + done.stderr

    return typed


@pytest.mark.slow
def test_an_owner_moves_by_the_statements_that_the_check_prints(postgres, programs, fresh):
    fresh.start()
    typed = typist(f"{postgres.dsn} dbname=shop user=master", fresh, programs)
    with psycopg.connect(postgres.dsn, autocommit=True) as admin:
        admin.execute("CREATE ROLE master LOGIN; CREATE ROLE other; ALTER ROLE master SET lock_timeout = 1")
        admin.execute("CREATE DATABASE shop OWNER master")
        admin.execute("ALTER SYSTEM SET datestyle = 'German'")
        admin.execute("SELECT pg_reload_conf()")
    with psycopg.connect(postgres.dsn, dbname="shop", autocommit=True) as old:
        old.execute("""
            CREATE SCHEMA provider; CREATE TABLE provider.jobs (id serial);
            CREATE TABLE "Log" (id serial) PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF "Log" DEFAULT;
            CREATE TABLE theirs (id int PRIMARY KEY); ALTER TABLE theirs OWNER TO other;
            SET ROLE master; CREATE DOMAIN small AS int;
            CREATE TABLE hidden (id int PRIMARY KEY, n int, s small); INSERT INTO hidden VALUES (1, -1, 99), (2, 1, 99);
            CREATE TABLE tips (id int NOT NULL UNIQUE REFERENCES hidden); INSERT INTO tips VALUES (1);
            ALTER TABLE hidden ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY, ADD CHECK (n > 0) NOT VALID;
            ALTER DOMAIN small ADD CHECK (VALUE < 9) NOT VALID; RESET ROLE""")
        left_out = "--exclude-schema", "provider", "--exclude-table", "Lo*"
        remedies = re.findall(r"^    (.*);$", typed("--check", *left_out, status=1), re.MULTILINE)
        assert remedies.pop() == "ALTER TABLE public.tips REPLICA IDENTITY USING INDEX tips_id_key"
        old.execute("; ".join(remedies))
        accepted = "--accept", "passwords", "--accept", "settings"
        assert " ".join(accepted) in typed(*left_out, status=2)
        assert "Note: rollback" in typed("--check", *left_out, *accepted)
        typed(*left_out, *accepted)
        old.execute("DELETE FROM tips; INSERT INTO tips VALUES (1), (2); DELETE FROM tips WHERE id = 1")
        with psycopg.connect(fresh.dsn, dbname="shop", autocommit=True) as new:
            new.execute("INSERT INTO hidden VALUES (3, 3)")
            old.execute("INSERT INTO hidden VALUES (3, 4)")
            assert "--copy-again" in typed(status=2)
            assert "2 of 3 tables are equal" in typed("--copy-again", "hidden")
            old.execute("UPDATE hidden SET n = 2 WHERE id = 2")
            assert typed("--finish", "--reverse", status=2).endswith("It can resume on the source.\n")
            assert not new.execute(f"{SLOTS} UNION SELECT pubname FROM pg_publication").fetchall()
            assert "Copying public.tips again" in typed("--finish")
            assert new.execute("SELECT count(*) FROM pg_constraint WHERE NOT convalidated").fetchone() == (2,)
            assert new.execute("SHOW datestyle").fetchone() == old.execute("SHOW datestyle").fetchone()
            assert new.info.server_version // 10000 == max(old.info.server_version // 10000, 15)
            new.execute("INSERT INTO theirs VALUES (5)")
        assert "must not switch back" in typed("--back", status=2)
        typed("--back", "--copy-again", "*")
        assert old.execute("TABLE theirs").fetchall() == [(5,)]


@pytest.mark.slow
def test_large_objects_and_later_definitions_arrive_or_fail_the_switch(postgres, programs, fresh):
    fresh.start()
    typed = typist(postgres.dsn, fresh, programs)
    objects = """SELECT oid, lomowner::regrole::text, lomacl::text, obj_description(oid, 'pg_largeobject'),
        md5(lo_get(oid)) FROM pg_largeobject_metadata ORDER BY 1"""
    with psycopg.connect(postgres.dsn, autocommit=True) as old, fresh.connect() as new:
        old.execute(f"""
            CREATE ROLE ann LOGIN; CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n > 0)); CREATE PUBLICATION feed;
            SELECT lo_create(7), lo_from_bytea(8, 'gone'), lo_create(9), lo_put(9, {PIECE_BYTES}, 'far');
            ALTER LARGE OBJECT 9 OWNER TO ann; GRANT SELECT ON LARGE OBJECT 9 TO PUBLIC;
            COMMENT ON LARGE OBJECT 7 IS 'empty'""")
        assert typed(status=2).endswith("--accept replication\n")
        new.execute("SELECT lo_from_bytea(8, 'ours')")
        assert typed("--accept", "replication", status=2).endswith("--accept large-objects\n")
        assert new.execute("SELECT lo_get(8), lo_unlink(8)").fetchall() == [(b"ours", 1)]
        assert "3 were copied" in typed()

        old.execute(f"SELECT lo_unlink(8), lo_put(9, {PIECE_BYTES}, 'F'), lo_from_bytea(10, 'late')")
        changes = """CREATE SEQUENCE s; CREATE UNIQUE INDEX ON t (n); ALTER TABLE t DROP CONSTRAINT t_n_check;
            CREATE VIEW v AS TABLE t; CREATE FUNCTION f(a int) RETURNS int LANGUAGE sql AS 'SELECT 1';
            CREATE POLICY p ON t TO ann USING (n > 1); CREATE CAST (point AS date) WITH INOUT;
            ALTER DEFAULT PRIVILEGES FOR ROLE ann GRANT SELECT ON TABLES TO PUBLIC;
            REVOKE TEMPORARY ON DATABASE shardforge FROM PUBLIC"""
        old.execute(changes)
        old.execute("""
            CREATE FUNCTION noted() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
            CREATE EVENT TRIGGER noting ON sql_drop EXECUTE FUNCTION noted()""")
        said = typed("--finish", status=2)
        assert (said.count("has changed on the source"), "event trigger noting" in said) == (11, True)
        old.execute("DROP FUNCTION noted CASCADE; ALTER ROLE ann NOLOGIN")
        new.execute(changes)
        with psycopg.connect(postgres.dsn) as late:
            late.execute("SELECT lo_put(7, 0, 'open')")
            assert "still writing to large objects" in typed("--finish", status=2)
        typed("--finish", "--reverse")
        assert new.execute(objects).fetchall() == old.execute(objects).fetchall()

        new.execute("SELECT lo_unlink(7), lo_put(10, 0, 'L'), lo_from_bytea(0, 'new'); CREATE SEQUENCE added")
        assert "has no sequence public.added" in typed("--back", status=2)
        old.execute("SELECT lo_put(10, 0, 'old')")
        assert typed("--back", "--accept", "definitions", status=2).count("--accept large-objects") == 1
        assert old.execute("SELECT lo_get(10), lo_unlink(7), lo_unlink(10)").fetchall() == [(b"olde", 1, 1)]
        typed("--back", "--accept", "definitions")
        assert new.execute(objects).fetchall() == old.execute(objects).fetchall()


@pytest.mark.slow
def test_a_source_that_was_made_read_only_follows_and_takes_the_application_back(postgres, programs, fresh):
    fresh.start()
    typed = typist(postgres.dsn, fresh, programs)
    with psycopg.connect(postgres.dsn, autocommit=True) as old, fresh.connect() as new:
        old.execute("CREATE TABLE t (id serial PRIMARY KEY)")
        typed()
        old.execute("ALTER TABLE t ADD n int; INSERT INTO t DEFAULT VALUES")
        assert 'missing replicated columns: "n"' in typed(status=2)
        new.execute("ALTER TABLE t ADD n int")
        old.execute("ALTER DATABASE shardforge SET default_transaction_read_only = on")
        typed("--finish", "--reverse")
        new.execute("INSERT INTO t DEFAULT VALUES")
        assert "default_transaction_read_only is still enabled" in typed("--back")
        assert old.execute("SELECT max(id), nextval('t_id_seq') FROM t").fetchone() == (2, 3)
