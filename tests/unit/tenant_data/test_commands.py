"""`tenant export`, `restore` and `erase` cover all of a tenant's rows, and no others."""

import json
import re
import shlex
import shutil
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import count
from unittest.mock import AsyncMock, patch

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from typer.testing import CliRunner

import shardforge
from bench.servers import start_postgres
from shardforge.cli.main import app
from shardforge.errors import DatabaseError
from shardforge.losses import Losses
from shardforge.sql.session.commands import concurrently
from shardforge.tenant_data import changing, erasing, survey
from tests.e2e.pages import blocks

pytestmark = pytest.mark.costly

SHOP = """
CREATE TABLE currency (code text PRIMARY KEY);
CREATE TABLE tenant (id bigint PRIMARY KEY, name text UNIQUE, referrer bigint REFERENCES tenant ON DELETE CASCADE,
    first_task bigint) WITH (shard_key = 'id');
CREATE TABLE task (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, tenant_id bigint NOT NULL REFERENCES tenant,
    title text UNIQUE, size int GENERATED ALWAYS AS (length(title)) STORED, code text REFERENCES currency, extra json)
    WITH (shard_key = 'tenant_id');
ALTER TABLE tenant ADD FOREIGN KEY (first_task) REFERENCES task;
CREATE TABLE comment (id serial PRIMARY KEY, task_id bigint NOT NULL REFERENCES task ON DELETE CASCADE, body text);
CREATE TABLE "Like %s" (comment_id int NOT NULL REFERENCES comment, "who's" text);
CREATE TABLE event (tenant_id bigint, day int) PARTITION BY RANGE (day) WITH (shard_key = 'tenant_id');
CREATE TABLE event_old PARTITION OF event FOR VALUES FROM (0) TO (10);
CREATE TABLE event_new PARTITION OF event DEFAULT;
CREATE TABLE invoice (tenant_id int REFERENCES tenant, total numeric);
CREATE TABLE refund (reason text) INHERITS (invoice);
CREATE TABLE person (id bigint PRIMARY KEY) WITH (shard_key = 'id');
CREATE TABLE login (user_id bigint REFERENCES person) WITH (shard_key = 'user_id');
"""
ROWS = r"""
INSERT INTO currency VALUES ('EUR'), ('USD');
INSERT INTO tenant VALUES (7, 'seven'), (8, 'eight');
INSERT INTO task (tenant_id, title, code, extra) VALUES (7, 'a', 'USD', '{"a":  1}'), (7, 'b', NULL, NULL),
    (8, 'c', 'EUR', NULL);
UPDATE tenant SET first_task = id * 2 - 13;
INSERT INTO comment (task_id, body) VALUES (1, E'two\nlines\n\\.\n'), (3, 'other');
INSERT INTO "Like %s" VALUES (1, 'ann'), (1, 'ann'), (2, 'bob');
INSERT INTO event VALUES (7, 1), (7, 11), (8, 1), (NULL, 2);
INSERT INTO invoice VALUES (7, 1.50), (8, 2);
INSERT INTO refund VALUES (7, 3, 'late'), (8, 4, 'lost');
INSERT INTO person VALUES (7);
INSERT INTO login VALUES (7);
"""
OF_SEVEN = {
    "tenant": "id = 7",
    "task": "tenant_id = 7",
    "comment": "task_id < 3",
    '"Like %s"': "comment_id = 1",
    "event": "tenant_id = 7",
    "ONLY invoice": "tenant_id = 7",
    "refund": "tenant_id = 7",
    "currency": "false",
    "person": "false",
    "login": "false",
}
AUDIT = """
CREATE TABLE audit (line text);
CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN INSERT INTO public.audit VALUES (TG_NAME); RETURN NULL; END';
CREATE TRIGGER usual AFTER INSERT OR DELETE ON task FOR EACH ROW EXECUTE FUNCTION log();
CREATE TRIGGER always AFTER INSERT OR DELETE ON event FOR EACH ROW EXECUTE FUNCTION log();
ALTER TABLE event ENABLE ALWAYS TRIGGER always;
CREATE RULE copied AS ON DELETE TO comment DO ALSO INSERT INTO audit VALUES (old.body);
ALTER TABLE comment ENABLE REPLICA RULE copied;
"""
_numbers = count()


class Database:
    """A new database on the node, and the commands for it."""

    def __init__(self, node, definitions):
        self.name = f"shop{next(_numbers)}"
        node.execute(f"CREATE DATABASE {self.name}")
        self.dsn = make_conninfo(node.dsn, dbname=self.name)
        self.sql(definitions)

    def sql(self, text):
        with psycopg.connect(self.dsn, autocommit=True) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else None

    def rows(self, test="IS NOT NULL OR true"):
        """The rows of all tables for which "is tenant 7's" passes the test."""
        selects = (f"SELECT '{name}' || t::text FROM {name} t WHERE ({of}) {test}" for name, of in OF_SEVEN.items())
        return sorted(self.sql(" UNION ALL ".join(selects)))

    def now(self):
        return self.sql("SELECT clock_timestamp()")[0][0].isoformat()

    def command(self, *words, answer=None):
        options = conninfo_to_dict(self.dsn)
        words = [*map(str, words), "--host", f"{options['host']}:{options['port']}"]
        environment = {"PGPASSWORD": options["password"]}
        return CliRunner().invoke(app, words, input=answer, env=environment, catch_exceptions=False)

    def tenant(self, verb, *more, code=0, answer="y\n"):
        operand = ["--database", self.name, *(() if "--table" in more else ("--table", "task"))]
        result = self.command(
            "tenant", verb, *operand, *(() if "--value" in more else ("--value", 7)), *more, answer=answer
        )
        assert result.exit_code == code, result.output
        error = result.exception
        while error is not None and not isinstance(error, DatabaseError):
            error = error.__context__
        return result.output + (error.sqlstate if error else "")

    def refused(self, verb, *more):
        before = self.rows()
        output = self.tenant(verb, *more, code=2)
        assert self.rows() == before
        return output


@pytest.fixture(scope="module")
def server():
    with shardforge.connect(":memory:") as client:
        yield client


@pytest.fixture
def shop(server):
    return Database(server, SHOP + ROWS)


# ---- erase ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("table", ["task", "tenant", "event_old"])
def test_erase_deletes_all_rows_of_the_tenant_and_no_others(shop, table):
    others = shop.rows("IS NOT TRUE")
    output = shop.tenant("erase", "--table", table)
    assert shop.rows() == others
    assert "public.comment: 1 row, through public.task\n" in output
    assert "not the tenant's: public.currency, public.login, public.person\n" in output
    assert "the tenant is erased: 10 rows\n" in output


@pytest.mark.interpreted
def test_erase_fails_if_the_cluster_starts_no_erasure(shop):
    with patch.object(concurrently, "_request_erasure", AsyncMock()):
        assert "their values remain in files" in shop.tenant("erase", code=2)
    assert "will remove deleted values" in shop.tenant("erase")


def test_erase_needs_consent_and_a_valid_operand(shop):
    before = shop.rows()
    shop.tenant("erase", answer="n\n", code=1)
    shop.tenant("erase", answer="", code=1)
    assert shop.rows() == before
    assert "invalid input syntax" in shop.refused("erase", "--value", "7' OR '1'='1")
    assert "is (tenant_id)" in shop.refused("erase", "--value", 7, "--value", 8)
    assert "has no shard key" in shop.refused("erase", "--table", "comment")
    assert "does not exist" in shop.refused("erase", "--table", "nothing")
    assert "cannot be excluded" in shop.refused("erase", "--exclude", "event_old")


def test_erase_neither_cascades_into_another_tenant_nor_orphans_its_rows(shop):
    shop.sql("UPDATE tenant SET referrer = 7 WHERE id = 8")
    assert "(referrer)=(7)" in shop.refused("erase")
    shop.sql("UPDATE tenant SET referrer = NULL")
    assert "a row of public.comment that is not the tenant's" in shop.refused("erase", "--exclude", "comment")


def test_erase_fires_nothing_and_refreshes_materialized_views(shop):
    shop.sql(AUDIT)
    shop.sql("""CREATE VIEW plain AS SELECT title FROM task; CREATE MATERIALIZED VIEW z AS TABLE plain;
        CREATE MATERIALIZED VIEW a AS TABLE z; CREATE MATERIALIZED VIEW unrelated AS TABLE currency""")
    modes = "SELECT tgenabled FROM pg_trigger UNION ALL SELECT ev_enabled FROM pg_rewrite ORDER BY 1"
    before = shop.sql(modes)
    assert "unrelated" not in shop.tenant("erase")
    assert shop.sql("TABLE audit") == []
    assert shop.sql("TABLE a") == [("c",)]
    assert shop.sql(modes) == before


def test_a_guess_needs_a_decision(shop):
    shop.sql("""
        CREATE TABLE note (tenant_id text); INSERT INTO note VALUES ('7'), ('8');
        CREATE TABLE viewer (last_task bigint REFERENCES task); INSERT INTO viewer VALUES (1), (NULL);
        CREATE TABLE unused (tenant_id bigint);
        CREATE TABLE landlord_client (id bigint PRIMARY KEY); INSERT INTO landlord_client VALUES (7);
        CREATE TABLE lease (tenant_id bigint REFERENCES landlord_client) WITH (shard_key = 'tenant_id');
        INSERT INTO lease VALUES (7)""")
    guesses = [line.split()[1] for line in shop.refused("erase").splitlines() if "guesses: " in line]
    assert guesses == ["public.note", "public.viewer"]
    shop.sql("UPDATE viewer SET last_task = NULL")
    shop.tenant("erase", "--value", "007", "--accept", "guesses", "--exclude", "viewer")
    assert shop.sql("SELECT (TABLE note), (TABLE lease), (SELECT count(*) FROM viewer)") == [("8", 7, 2)]


def test_the_rows_of_another_kind_of_tenant_are_a_guess(shop):
    shop.sql("""CREATE TABLE seat (tenant_id bigint, user_id bigint NOT NULL REFERENCES person)
        WITH (shard_key = 'tenant_id'); INSERT INTO seat VALUES (8, 7)""")
    assert "it has another shard key, tenant_id" in shop.refused("erase", "--table", "login")


def test_tables_without_foreign_keys_are_matched_by_name_and_by_the_equality_of_the_type(server):
    database = Database(
        server,
        """CREATE EXTENSION citext;
        CREATE TABLE task (org_id citext) WITH (shard_key = 'org_id'); INSERT INTO task VALUES ('ACME'), ('b');
        CREATE TABLE note (org_id citext) WITH (shard_key = 'org_id'); INSERT INTO note VALUES ('Acme');
        CREATE TABLE app_orgs (id citext PRIMARY KEY); INSERT INTO app_orgs VALUES ('acme');
        CREATE TABLE pair (a int, b text) WITH (shard_key = 'a,b'); INSERT INTO pair VALUES (1, 'x'), (1, 'y')""",
    )
    assert "public.app_orgs is taken" in database.tenant("erase", "--value", "acme", code=2)
    assert "erased: 3 rows" in database.tenant("erase", "--value", "acme", "--accept", "guesses")
    database.tenant("erase", "--table", "pair", "--value", 1, "--value", "x")
    assert database.sql("SELECT org_id::text, b FROM task, pair") == [("b", "y")]


def test_tables_are_named_as_the_commands_print_them_or_without_quotes(server):
    database = Database(
        server,
        """CREATE SCHEMA "a.b"; CREATE TABLE "Task" (org_id int) WITH (shard_key = 'org_id');
        CREATE TABLE "a.b"."c.""d" (org_id int) WITH (shard_key = 'org_id');
        INSERT INTO "Task" VALUES (7); INSERT INTO "a.b"."c.""d" VALUES (7)""",
    )
    dotted = '"a.b"."c.""d"'
    assert "erased: 1 row" in database.tenant("erase", "--table", dotted, "--exclude", 'public."Task"')
    assert "erased: 1 row" in database.tenant("erase", "--table", "Task", "--exclude", dotted)


def test_erase_reports_the_rows_that_no_enforced_foreign_key_protects(server):
    database = Database(
        server,
        """CREATE TABLE task (id int PRIMARY KEY, org_id int) WITH (shard_key = 'org_id');
        CREATE TABLE note (org_id int, task_id int REFERENCES task NOT ENFORCED) WITH (shard_key = 'org_id');
        INSERT INTO task VALUES (1, 7); INSERT INTO note VALUES (NULL, 1)""",
    )
    assert "--accept unowned-rows" in database.tenant("erase", code=2)
    assert "erased: 1 row" in database.tenant("erase", "--accept", "unowned-rows")


def test_large_objects_are_a_loss(shop):
    shop.sql("ALTER TABLE comment ADD file oid; UPDATE comment SET file = lo_from_bytea(0, 'x')")
    assert "--accept large-objects" in shop.refused("erase")


def test_a_role_without_privileges_changes_and_reads_nothing(shop, tmp_path):
    shop.sql("CREATE ROLE clerk LOGIN")
    for words in (["erase"], ["restore", "--to", shop.now()], ["export", tmp_path / "x.sql"]):
        assert "42501" in shop.refused(*words, "--user", "clerk")
    shop.sql("GRANT SELECT ON ALL TABLES IN SCHEMA public TO clerk")
    shop.tenant("export", tmp_path / "all.sql", "--user", "clerk")
    shop.sql("ALTER TABLE comment ENABLE ROW LEVEL SECURITY")
    assert "42501" in shop.refused("export", tmp_path / "x.sql", "--user", "clerk")
    assert [path.name for path in tmp_path.iterdir()] == ["all.sql"]


def erase(database):
    operand = survey.Operand("public.task", ("7",))
    with survey.connected(database.dsn) as connection:
        changing.become_replica(connection)
        return erasing.erase(changing.Change(connection, operand, survey.find(connection, operand), Losses()))


def beside(database, statement, work):
    """Return the result of `work`, which has to wait for a transaction that has run the statement."""
    with ThreadPoolExecutor(1) as threads, psycopg.connect(database.dsn) as writer:
        writer.execute(statement)
        running = threads.submit(work)
        while not running.done() and not database.sql("SELECT 1 FROM pg_locks WHERE NOT granted"):
            wait([running], 0.05)
        assert not running.done(), running.result()
    return running.result()


def test_erase_sees_the_references_of_concurrent_writers(shop):
    with pytest.raises(DatabaseError, match="would lose its target"):
        beside(shop, "INSERT INTO tenant VALUES (9, 'nine', 7)", lambda: erase(shop))
    shop.sql("DELETE FROM tenant WHERE id = 9")
    assert beside(shop, "INSERT INTO comment (task_id) VALUES (2)", lambda: erase(shop))["public.comment"] == 2


def test_erase_starts_again_if_a_row_has_escaped_its_locks(shop, monkeypatch):
    shop.sql("""CREATE TABLE tag (id int PRIMARY KEY, tenant_id bigint) WITH (shard_key = 'tenant_id');
        ALTER TABLE person ADD tag int REFERENCES tag ON DELETE SET NULL""")
    delete = changing.Change.delete

    def late(change):
        shop.sql("INSERT INTO tag VALUES (1, 7); UPDATE person SET tag = 1")
        return delete(change)

    monkeypatch.setattr(changing.Change, "delete", late)
    assert "a row of public.person that is not the tenant's" in shop.tenant("erase", code=2)


# ---- export ---------------------------------------------------------------------------------------


@pytest.mark.needs("psql")
def test_an_export_is_private_and_loads_with_psql(server, shop, tmp_path):
    file = tmp_path / "seven.sql"
    assert f"{file}: 10 rows" in shop.tenant("export", file)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "File exists" in shop.refused("export", file)
    empty = Database(server, SHOP + AUDIT.replace("ALTER TABLE event ENABLE ALWAYS TRIGGER always;", ""))
    subprocess.run([shutil.which("psql"), "-Xq", empty.dsn, "-f", file], check=True, capture_output=True)
    assert empty.rows() == shop.rows("IS TRUE")
    assert empty.sql("TABLE audit") == []
    assert empty.sql("INSERT INTO task (tenant_id) VALUES (7) RETURNING id") == [(3,)]


@pytest.mark.needs("psql", "initdb")
def test_an_export_loads_into_postgresql_beside_a_user_of_a_cached_sequence(server, tmp_path):
    table = "CREATE TABLE task (id int GENERATED BY DEFAULT AS IDENTITY (CACHE 5), tenant_id int)"
    source = Database(server, f"{table} WITH (shard_key = 'tenant_id'); INSERT INTO task VALUES (20, 7)")
    source.tenant("export", file := tmp_path / "seven.sql")
    with start_postgres("fsync=off", "lock_timeout=1000") as postgres, psycopg.connect(postgres.dsn) as writer:
        writer.execute(f"{table}; COMMIT; BEGIN; INSERT INTO task (tenant_id) VALUES (8)")
        subprocess.run([shutil.which("psql"), "-Xq", postgres.dsn, "-f", file], check=True, capture_output=True)
        assert writer.execute("SELECT last_value FROM task_id_seq").fetchall() == [(20,)]


def test_an_export_reads_one_snapshot(shop, tmp_path, monkeypatch):
    shop.tenant("export", tmp_path / "before.sql")
    monkeypatch.setattr(survey, "check", lambda *_: shop.sql("UPDATE comment SET body = 'later'"))
    shop.tenant("export", tmp_path / "beside.sql")
    assert (tmp_path / "beside.sql").read_bytes() == (tmp_path / "before.sql").read_bytes()


def test_an_export_reports_rows_that_two_tenants_share(shop, tmp_path):
    shop.sql("""CREATE TABLE link (a bigint NOT NULL REFERENCES task, b bigint NOT NULL REFERENCES task);
        INSERT INTO link VALUES (1, 2), (1, 3)""")
    assert "--accept unowned-rows" in shop.refused("export", tmp_path / "x.sql")
    assert "public.link: 1 row" in shop.tenant("export", tmp_path / "x.sql", "--accept", "unowned-rows")
    assert "no rows" in shop.refused("export", tmp_path / "y.sql", "--value", 9)


# ---- restore --------------------------------------------------------------------------------------

ACCIDENT = """
UPDATE tenant SET first_task = NULL WHERE id = 7;
DELETE FROM "Like %s" WHERE comment_id = 1;
DELETE FROM task WHERE id = 1;
UPDATE task SET title = 'a' WHERE id = 2;
INSERT INTO task (tenant_id, title) VALUES (7, 'b'), (8, 'new');
UPDATE event SET day = day + 10;
UPDATE invoice SET total = total + 0.000;
"""


def test_restore_returns_one_tenant_and_fires_nothing(shop):
    shop.sql(AUDIT)
    before, then = shop.rows("IS TRUE"), shop.now()
    shop.sql(f"{ACCIDENT}; DELETE FROM audit")
    others = shop.rows("IS NOT TRUE")
    shop.tenant("restore", "--to", then, answer="n\n", code=1)
    assert "public.comment: 0 rows now, 1 then" in shop.tenant("restore", "--to", then)
    assert (shop.rows("IS TRUE"), shop.rows("IS NOT TRUE"), shop.sql("TABLE audit")) == (before, others, [])


def test_restore_leaves_unchanged_rows_and_references_to_them_alone(shop):
    then = shop.now()
    shop.sql("UPDATE tenant SET name = name || '!', referrer = 7")
    versions = shop.sql("SELECT id, xmin FROM task ORDER BY id")
    shop.tenant("restore", "--to", then)
    assert shop.sql("SELECT name, referrer FROM tenant ORDER BY id") == [("seven", None), ("eight!", 7)]
    assert shop.sql("SELECT id, xmin FROM task ORDER BY id") == versions


@pytest.mark.parametrize(
    ("since", "error"),
    [
        ("UPDATE task SET title = 'x' WHERE id = 1; UPDATE task SET title = 'a' WHERE id = 3", "23505"),
        ("UPDATE task SET tenant_id = 8 WHERE id = 2", "23505"),
        ("UPDATE comment SET task_id = 3", "23505"),
        ("UPDATE task SET code = NULL; DELETE FROM currency", "(code)=(USD)"),
        ("INSERT INTO task (tenant_id) VALUES (7); UPDATE tenant SET first_task = 4 WHERE id = 8", "(first_task)=(4)"),
    ],
)
def test_restore_changes_nothing_if_a_constraint_would_break(shop, since, error):
    then = shop.now()
    shop.sql(since)
    assert error in shop.refused("restore", "--to", then)


def test_restore_checks_deferred_keys_and_waits_for_the_deletion_of_a_target(shop, monkeypatch):
    shop.sql("ALTER TABLE comment ADD UNIQUE (body) DEFERRABLE INITIALLY DEFERRED; UPDATE comment SET body = id")
    then = shop.now()
    shop.sql("UPDATE comment SET body = 3 - id")
    assert "23505" in shop.refused("restore", "--to", then)
    shop.sql("UPDATE comment SET body = id; UPDATE task SET code = NULL")
    monkeypatch.setattr("signal.signal", lambda *_: None)  # the command runs on another thread
    assert "23503" in beside(shop, "DELETE FROM currency", lambda: shop.tenant("restore", "--to", then, code=2))


def test_restore_empties_the_caches_of_a_restarted_sequence(shop):
    then = shop.now()
    shop.sql('DELETE FROM "Like %s"; DELETE FROM comment; ALTER SEQUENCE comment_id_seq RESTART 0 MINVALUE 0 CACHE 10')
    assert shop.sql("SELECT nextval('comment_id_seq')") == [(0,)]
    shop.tenant("restore", "--to", then)
    assert shop.sql("INSERT INTO comment (task_id) VALUES (1) RETURNING id") == [(10,)]
    assert shop.sql("SELECT cache_size FROM pg_sequences WHERE sequencename = 'comment_id_seq'") == [(10,)]


def test_restore_refuses_a_time_that_it_cannot_read(shop):
    then = shop.now()
    assert "had no rows" in shop.refused("restore", "--to", then, "--value", 9)
    shop.sql("ALTER TABLE task ADD note text")
    assert "Give the destination of the backups" in shop.refused("restore", "--to", then)


def test_restore_from_a_backup_follows_changes_of_the_schema(tmp_path):
    with shardforge.connect(":memory:") as node:
        shop, backups = Database(node, SHOP + ROWS), tmp_path / "backups"
        shop.sql("ALTER TABLE task RESET (shard_key); ALTER TABLE comment DROP body, ADD body text DEFAULT 'text'")
        assert shop.command("backup", "create", backups).exit_code == 0
        shop.sql(ACCIDENT)
        shop.sql("""
            ALTER TABLE task SET (shard_key = 'tenant_id'); ALTER TABLE task ADD rank int DEFAULT 0, DROP extra;
            UPDATE task SET rank = id; ALTER TABLE comment RENAME body TO words; ALTER TABLE comment RENAME TO remark;
            ALTER SEQUENCE comment_id_seq RESTART; DROP TABLE refund; ALTER TABLE invoice ADD paid date;
            CREATE TABLE later (tenant_id bigint) WITH (shard_key = 'tenant_id'); INSERT INTO later VALUES (7), (8)""")
        output = shop.tenant("restore", backups, code=2)
        assert [line.strip().removeprefix("schema: public.") for line in output.splitlines() if "schema: " in line] == [
            "later did not exist, so the tenant's rows in it are deleted",
            "task has the new column rank, which keeps its value, or gets its default in a row that returns",
            "task has lost the column extra",
            "invoice has the new column paid, which is reset to its default, because no primary key pairs the rows",
            "remark is taken to be the former public.comment",
            "remark has the column words, which is taken to be the former body",
            "refund is no longer one of the tenant's tables, so it is not restored",
        ]
        shop.tenant("restore", backups, "--accept", "schema")
        tasks = [(1, "a", 1, 0), (2, "b", 1, 2), (3, "c", 1, 3), (5, "new", 3, 5)]
        assert shop.sql("SELECT id, title, size, rank FROM task ORDER BY id") == tasks
        assert shop.sql("SELECT words, (TABLE later), nextval('comment_id_seq') FROM remark WHERE id = 1") == [
            ("text", 8, 2)
        ]


def test_restore_refuses_values_that_would_name_other_objects_in_the_copy_of_a_backup(tmp_path):
    with shardforge.connect(":memory:") as node:
        node.execute("CREATE TABLE elsewhere (id int)")  # so that the copy gets other oids
        shop, backups = Database(node, "CREATE TABLE task (org_id int, kind regclass)"), tmp_path / "backups"
        shop.sql("""CREATE TABLE shared (kind regclass) PARTITION BY LIST (kind);
            CREATE TABLE of_tasks PARTITION OF shared FOR VALUES IN ('task'); CREATE INDEX ON shared ((kind::int % 2));
            ALTER TABLE task SET (shard_key = 'org_id'); INSERT INTO task VALUES (7, 'task')""")
        assert shop.command("backup", "create", backups).exit_code == 0
        assert "--accept reg-values" in shop.tenant("restore", backups, code=2)


def test_restore_sends_its_changes_to_a_change_feed(server):
    shop = Database(server, "CREATE TABLE task (id int PRIMARY KEY, org_id int, n int) WITH (shard_key = 'org_id')")
    shop.sql("INSERT INTO task VALUES (1, 7, 0), (2, 7, 0), (3, 7, 0), (4, 8, 0)")
    then = shop.now()
    shop.sql("UPDATE task SET n = 1 WHERE id IN (1, 4); UPDATE task SET id = 5 WHERE id = 2")
    clock = "SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint"
    [(start,)] = shop.sql(clock)
    shop.tenant("restore", "--to", then)
    [(end,)] = shop.sql(clock)
    feed = f"COPY task TO STDOUT (CHANGEFEED, CURSOR '{start}', UNTIL '{end}')"
    with psycopg.connect(shop.dsn, autocommit=True) as connection, connection.cursor().copy(feed) as copy:
        changes = [row for row in copy.rows() if row[1] != "resolved"]
    assert len({timestamp for timestamp, *_ in changes}) == 1
    found = sorted((json.loads(after or before)["id"], event) for _, event, before, after in changes)
    assert found == [(1, "update"), (2, "insert"), (5, "delete")]


def test_the_commands_of_the_guide(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shop = Database(server, "CREATE TABLE task (tenant_id int) WITH (shard_key = 'tenant_id')")
    shop.sql("INSERT INTO task VALUES (42), (43)")
    [then] = re.findall(r"as of (.*?),", shop.command("backup", "create", "backups").output)
    [block] = blocks("guides/tenants.md", "sh", "Exporting, restoring and erasing a tenant")
    lines = re.sub(r"'.*'", f"'{then}'", block).replace("/backups", "backups").splitlines()
    shop.sql("INSERT INTO task VALUES (42)")
    export, restore, erase = (shop.tenant(*shlex.split(line)[2:]) for line in lines)
    assert "42.sql: 2 rows" in export
    assert "2 rows now, 1 then" in restore
    assert "erased: 1 row" in erase
    assert shop.sql("TABLE task") == [(43,)]
