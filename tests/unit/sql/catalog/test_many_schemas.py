"""DDL and questions about one schema cost the same however many other schemas there are."""

from __future__ import annotations

import pytest

from shardforge.sql.plan.catalog_narrowing import FINDERS, SCHEMA_COLUMNS, lists_schemas
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.sql.virtual import row_cache, virtual_tables
from tests.inprocess import run, run_script, running_node, session_of
from tests.unit.sql.test_linear_statements import calls

TENANT = """
CREATE ROLE {s}; CREATE SCHEMA {s}; SET search_path = {s};
CREATE TYPE mood AS ENUM ('a'); CREATE DOMAIN small AS int CHECK (VALUE < 9); CREATE TYPE pair AS (x int);
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TABLE a (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, m mood, n small, p pair, v int CHECK (v > 0));
CREATE TABLE b (id serial, a int CONSTRAINT k REFERENCES a DEFERRABLE, g int GENERATED ALWAYS AS (a + 1) STORED);
CREATE VIEW v AS SELECT id FROM a; CREATE MATERIALIZED VIEW w AS SELECT id FROM a;
CREATE POLICY p ON b USING (a > 0); CREATE RULE r AS ON DELETE TO b DO INSTEAD NOTHING;
CREATE TRIGGER g AFTER INSERT ON b FOR EACH ROW EXECUTE FUNCTION fire();
CREATE STATISTICS s ON id, a FROM b; GRANT SELECT ON a TO {s}
"""
STATEMENTS = [
    "ALTER TABLE a ADD c int",
    "ALTER TABLE a RENAME v TO x",
    "ALTER TABLE a ALTER v TYPE bigint",
    "ALTER TABLE a DROP v",
    "ALTER TABLE a DROP CONSTRAINT a_pkey CASCADE",
    "ALTER TABLE a ALTER id RESTART",
    "ALTER TABLE b OWNER TO s0",
    "ALTER TABLE b SET SCHEMA public",
    "CREATE TABLE c (LIKE a INCLUDING ALL)",
    "CREATE TEMPORARY TABLE c (id serial); SELECT * FROM c",
    "CREATE INDEX ON b (a)",
    "CREATE VIEW x AS SELECT * FROM v",
    "CREATE SEQUENCE q OWNED BY a.v",
    "CREATE SCHEMA x",
    "TRUNCATE b RESTART IDENTITY",
    "SET CONSTRAINTS k DEFERRED",
    "GRANT SELECT ON ALL TABLES IN SCHEMA s0 TO s1; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA s0 TO s1",
    "ALTER TYPE mood RENAME TO state",
    "ALTER TYPE pair ADD ATTRIBUTE y int",
    "ALTER DOMAIN small SET NOT NULL",
    "ALTER FUNCTION fire RENAME TO burn",
    "ALTER SCHEMA s0 RENAME TO x",
    "DROP TABLE a CASCADE",
    "DROP TYPE mood CASCADE",
    "DROP FUNCTION fire CASCADE",
    "DROP SCHEMA s0 CASCADE",
    "CREATE STATISTICS x ON id, v FROM a; DROP STATISTICS s",
    "CREATE EXTENSION citext; ALTER EXTENSION citext SET SCHEMA s1; DROP EXTENSION citext",
    "CREATE ROLE x; ALTER ROLE x RENAME TO y; GRANT y TO s0",
    "CREATE TABLE x (i int PRIMARY KEY) PARTITION BY LIST (i); CREATE TABLE y PARTITION OF x DEFAULT",
    "COMMENT ON TABLE a IS 'x'; ANALYZE a; REINDEX TABLE b",
]
QUESTIONS = [
    "SELECT column_name FROM information_schema.columns WHERE table_schema = '{s}'",
    "SELECT pg_get_ruledef(oid), obj_description(oid) FROM pg_rewrite WHERE ev_class = 'b'::regclass",
    "SELECT routine_name FROM information_schema.routines WHERE routine_schema = '{s}'",
    "SELECT domain_name FROM information_schema.domains WHERE domain_schema = '{s}'",
    "SELECT stxname FROM pg_statistic_ext WHERE stxrelid = 'b'::regclass",
    "SELECT indexdef FROM pg_indexes WHERE schemaname = '{s}'",
    "SELECT n_live_tup FROM pg_stat_user_tables WHERE schemaname = current_schema()",
    "SELECT seq_scan, n_mod_since_analyze FROM pg_stat_all_tables WHERE relid = 'a'::regclass",
    "SELECT idx_scan FROM pg_stat_user_indexes WHERE schemaname = '{s}'",
    "SELECT pg_stat_get_numscans(oid), pg_stat_get_analyze_count(oid) FROM pg_class WHERE oid = 'a'::regclass",
    "SELECT relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = '{s}'",
    "SELECT attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace"
    " WHERE nspname = '{s}' AND relname = 'b'",
    "SELECT relname, obj_description(c.oid, 'pg_class') FROM pg_class c"
    " LEFT JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'v')"
    " AND nspname NOT IN ('pg_catalog', 'pg_toast') AND pg_table_is_visible(c.oid)",
    "SELECT conname FROM pg_constraint JOIN pg_class c ON conrelid = c.oid"
    " WHERE relname = 'a' AND pg_table_is_visible(c.oid)",
    "SELECT column_name FROM information_schema.table_constraints t"
    " JOIN information_schema.key_column_usage k USING (constraint_schema, constraint_name)"
    " WHERE t.table_schema = '{s}'",
]
OTHER_OBJECTS = """
CREATE SCHEMA x; CREATE TYPE e AS ENUM ('a'); CREATE FUNCTION f() RETURNS int RETURN 1;
CREATE STATISTICS x ON id, v FROM a
"""
AFTER_DDL = [
    "SELECT enumlabel FROM pg_type t JOIN pg_enum ON enumtypid = t.oid WHERE t.oid = 'e'::regtype",
    "SELECT proname FROM pg_proc WHERE pronamespace = 's0'::regnamespace",
    "SELECT objid FROM pg_depend WHERE refobjid = 'a'::regclass",
    "SELECT description FROM pg_description WHERE objoid = 'a'::regclass",
    "SELECT attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE c.oid = 'a'::regclass",
    "SELECT conname FROM pg_constraint WHERE contypid = 'small'::regtype",
]


async def add_tenants(session: Session, numbers: range) -> None:
    for number in numbers:
        await run_script(session, TENANT.format(s=f"s{number}"))


async def test_ddl_and_questions_cost_the_same_among_4_and_30_schemas() -> None:
    work: dict[str, list[int]] = {}
    async with running_node() as node:
        session = session_of(node)
        for numbers in (range(4), range(4, 30)):
            await add_tenants(session, numbers)
            for text in QUESTIONS:
                counts = []
                for number in numbers[-3:]:  # nobody has asked about these schemas yet
                    await run(session, f"SET search_path = s{number}")
                    own = text.format(s=f"s{number}").replace(" FROM", f" AS c{number} FROM", 1)  # it shares no plan
                    counts.append(await calls(run(session, own), "shardforge.sql"))
                work.setdefault(text, []).append(min(counts))
            await run(session, "SET search_path = s0")
            committed = "CREATE TABLE c (id serial PRIMARY KEY REFERENCES a); DROP TABLE c"
            counts = [await calls(run_script(session, committed), "shardforge.sql.catalog") for _ in range(4)]
            work.setdefault(committed, []).append(min(counts))
            for text in AFTER_DDL:
                counts = []
                for _ in range(3):  # the first brings the indexes up to date
                    await run_script(session, f"BEGIN; {OTHER_OBJECTS}")
                    counts.append(await calls(run(session, text), "shardforge.sql"))
                    await run(session, "ROLLBACK")
                work.setdefault(text, []).append(min(counts))
            for text in STATEMENTS:
                counts = []
                for _ in range(2):  # the first brings the indexes up to date
                    await run(session, "BEGIN")
                    counts.append(await calls(run_script(session, text), "shardforge.sql"))
                    await run(session, "ROLLBACK")
                work.setdefault(text, []).append(min(counts))
    assert not {text: (few, many) for text, (few, many) in work.items() if many > few + 25}


async def test_a_search_by_schema_finds_what_a_filter_passes(session: Session) -> None:
    await add_tenants(session, range(2))
    await run_script(
        session,
        """CREATE FUNCTION f(i int) RETURNS int RETURN i; CREATE VIEW calls AS SELECT f(1);
        CREATE TABLE uses (i serial CHECK (f(i) > 0), tags text[], answer information_schema.yes_or_no);
        CREATE FUNCTION reads() RETURNS bigint RETURN (SELECT i + nextval('uses_i_seq') FROM uses);
        CREATE TRIGGER g BEFORE UPDATE OF i ON uses EXECUTE FUNCTION suppress_redundant_updates_trigger()""",
    )
    await run_script(session, "INSERT INTO a (v) VALUES (1); ANALYZE a; CREATE TEMPORARY TABLE a (i int UNIQUE)")
    searches = [("pg_class", "pg_table_is_visible(oid)"), ("pg_type", "pg_type_is_visible(oid)")]
    searches += [("pg_index", "pg_table_is_visible(indexrelid)"), ("pg_namespace", "nspname IN ('s1', 'x', NULL)")]
    for name, columns in SCHEMA_COLUMNS.items():
        types = {one.name: one.type_oid for one in virtual_tables()[15][tuple(name.split("."))].columns}
        searches += [(name, f"{one} = 's1'{'::regnamespace' * (types[one] == oids.OID)}") for one in columns]
    for name in (name for name in FINDERS if name.startswith("information_schema")):
        searches += [(name, f"{one} = 's1'") for one, finder in FINDERS[name].items() if lists_schemas(finder)]
    for table, condition in searches:
        passed = await run(session, f"SELECT count(*) FILTER (WHERE {condition}) FROM {table}")
        assert await run(session, f"SELECT count(*) FROM {table} WHERE {condition}") == passed != [(0,)], table


async def test_kept_rows_are_bounded_and_come_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_cache, "ROWS_MAX", 40)
    monkeypatch.setattr(row_cache, "_SCAN_SHARE", 1)
    async with running_node() as node:
        session = session_of(node)
        await add_tenants(session, range(5))
        for _ in range(2):
            assert await run(session, "SELECT count(*) FROM pg_constraint WHERE conname = 'k'") == [(5,)]
            assert await run(session, "SELECT count(*) FROM pg_attribute WHERE attname = 'g'") == [(5,)]
        groups = session.catalog.derived[row_cache._Groups]._of_objects.values()
        assert 0 < sum(len(group.rows) for group in groups) <= 40


async def test_a_scan_of_more_than_fits_gives_the_same_rows_and_keeps_none(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    tables = ["pg_class", "pg_attrdef", "pg_constraint", "pg_depend", "pg_enum", "pg_index", "pg_trigger"]
    await add_tenants(session, range(2))
    with monkeypatch.context() as patch:
        patch.setattr(row_cache, "_SCAN_SHARE", row_cache.ROWS_MAX)
        unkept = [await run(session, f"SELECT ROW(t.*)::text FROM {table} t ORDER BY 1") for table in tables]
    assert not session.catalog.derived[row_cache._Groups]._of_objects
    assert unkept == [await run(session, f"SELECT ROW(t.*)::text FROM {table} t ORDER BY 1") for table in tables]
