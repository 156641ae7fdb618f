"""When the results of functions change, no query reads a stale index, and the controller rebuilds it."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.encoding import keys
from shardforge.encoding.letters import lower_keeping_dotted_i
from shardforge.errors import QueryError
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.ddl.indexes import concurrently, stale
from shardforge.sql.ddl.tables import text_orders
from shardforge.sql.plan.paths.terms import KeyColumns
from shardforge.sql.session.background import rebuilds
from shardforge.sql.stored import staleness
from tests.golden.releases import waiting_in
from tests.planting import entries, findings_of, write
from tests.sim.mutation import mutated
from tests.sim.scenes import now, run_scene, until
from tests.sim.test_upgrade import play_upgrade, upgrade_nodes
from tests.unit.sql.replication.test_eras import CHANGES

TO_18 = "ALTER DATABASE shardforge SET shardforge.postgresql_version = 18"
TO_15 = "ALTER DATABASE shardforge RESET shardforge.postgresql_version"
QUARTER = "extract(quarter FROM i)"
FUNCTIONS = (
    f"CREATE FUNCTION inner_quarter(i interval) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT {QUARTER}'",
    "CREATE FUNCTION q(i interval) RETURNS numeric IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_quarter(i); END'",
)
SPANS = (
    "CREATE TABLE t (id int PRIMARY KEY, i interval)",
    "INSERT INTO t SELECT n, CASE WHEN n <= 3 THEN -1 ELSE 4 END * interval '1 month' FROM generate_series(1, 200) n",
)


def catalog_of(cluster):
    return cluster[cluster.controller].instance.catalog.current("shardforge")


async def settled(cluster):
    await until(lambda: not waiting_in(catalog_of(cluster)), 40)
    await asyncio.sleep(0.5)


def job_of(cluster):
    return next(job for job in cluster[cluster.controller].host.jobs.statuses() if job.name == "rebuilds")


async def problems(cluster):
    return [(one.name, one.problem) for one in await findings_of(cluster[1].instance)]


async def reads(client, query, index):
    return index in str(await client.rows(f"EXPLAIN {query}"))


async def holding_off(cluster, *tables):
    """A transaction that keeps the job from some tables, as DDL would."""
    other = await cluster.session(1)
    await other.run("BEGIN", f"LOCK {', '.join(tables)} IN SHARE UPDATE EXCLUSIVE MODE")
    return other


async def stale_indexes(cluster):
    client = await cluster.session(len(cluster.nodes))
    await client.run(*FUNCTIONS, *SPANS, f"CREATE INDEX direct ON t (({QUARTER}))", "CREATE INDEX called ON t (q(i))")
    await client.run(f"CREATE INDEX partial ON t ((id + 0)) WHERE {QUARTER} < 0", "CREATE INDEX other ON t (abs(id))")
    await client.run("ANALYZE t")
    conditions = {"direct": f"{QUARTER} = -1", "called": "q(i) = -1", "partial": f"{QUARTER} < 0 AND id + 0 < 9"}
    queries = {index: f"SELECT count(*) FROM t WHERE {condition}" for index, condition in conditions.items()}
    for query in queries.values():
        assert await client.value(query) == 0
    other = await holding_off(cluster, "t")
    await client.run(TO_18)
    assert [await client.value(query) for query in queries.values()] == [3, 3, 3], "a stale index was read"
    assert await reads(client, "SELECT * FROM t WHERE abs(id) = 1", "other")
    assert {name for name, _ in await problems(cluster)} == set(queries)
    await other.run("COMMIT")
    await settled(cluster)
    assert [await client.value(query) for query in queries.values()] == [3, 3, 3]
    assert await reads(client, queries["direct"], "direct")
    assert await reads(client, queries["partial"], "partial")
    assert await problems(cluster) == []


async def change_that_is_undone(cluster):
    client = await cluster.session(1)
    await client.run(*FUNCTIONS, *SPANS, "CREATE INDEX called ON t (q(i))")
    other = await holding_off(cluster, "t")
    await client.run(TO_18, "INSERT INTO t VALUES (0, '-1 month')", TO_15)
    await asyncio.sleep(1)  # the attempt that began in between gives up
    await other.run("COMMIT")
    await settled(cluster)
    assert await problems(cluster) == [], "a stale index was kept"


async def unique_indexes(cluster):
    client = await cluster.session(1)
    await client.run(*FUNCTIONS, "CREATE TABLE a (i interval, n int)", "CREATE TABLE b (LIKE a)")
    await client.run(f"CREATE UNIQUE INDEX direct ON a (({QUARTER}))", "CREATE UNIQUE INDEX called ON b (q(i))")
    await client.run("INSERT INTO a VALUES ('-1 month'), ('4 months')", "INSERT INTO b TABLE a")
    other = await holding_off(cluster, "a", "b")
    await client.run(TO_18)
    outcomes = [await client.outcome(f"INSERT INTO {table} VALUES ('-1 month')") for table in "ab"]
    assert outcomes == ["23505", "55000"], "a stale index admitted a duplicate"
    assert await client.outcome("UPDATE b SET i = '-2 months' WHERE i > '0'") == "55000"
    await client.run("UPDATE b SET n = 1", "DELETE FROM b WHERE i > '0'", "INSERT INTO a VALUES ('7 months')")
    await other.run("COMMIT")
    await settled(cluster)
    for table in "ab":
        assert await client.outcome(f"INSERT INTO {table} VALUES ('-2 months')") == "23505"
        await client.run(f"INSERT INTO {table} VALUES ('1 month')")
    assert await problems(cluster) == []


async def upsert_by_a_stale_index(cluster):
    """The stale entry of a negative interval has the key that a positive one gets now."""
    client = await cluster.session(1)
    await client.run(*FUNCTIONS, "CREATE TABLE t (i interval, n int)", "CREATE UNIQUE INDEX ON t (q(i))")
    await client.run("INSERT INTO t VALUES ('-1 month', 1)")
    await holding_off(cluster, "t")
    await client.run(TO_18)
    for action in ("(q(i)) DO UPDATE SET n = 2", "DO NOTHING"):
        assert await client.outcome(f"INSERT INTO t VALUES ('1 month') ON CONFLICT {action}") == "55000"
    assert await client.value("SELECT n FROM t") == 1


async def replaced_function(cluster):
    """An index becomes stale although neither its table nor its database changes."""
    client = await cluster.session(1)
    define = "CREATE OR REPLACE FUNCTION f(i interval) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT {}'".format
    await client.run(define("extract(epoch FROM i)"), "CREATE TABLE t (i interval)", "CREATE UNIQUE INDEX ON t (f(i))")
    await client.run(TO_18)
    await settled(cluster)
    await client.run(define(f"extract(epoch FROM i) + 0 * {QUARTER}"))
    await settled(cluster)
    await client.run("INSERT INTO t VALUES ('1 month')")


async def index_dropped_amid_its_rebuild(cluster):
    client = await cluster.session(1)
    await client.run(*SPANS, f"CREATE UNIQUE INDEX once ON t ((id + 0 * {QUARTER}))")
    fill, built = stale.fill_and_exchange, []

    async def after_the_drop(ddl, index, twin):
        await client.run("DROP INDEX once")
        await fill(ddl, index, twin)
        built.extend(one.name for one in ddl.catalog.table_by_id(twin.table_id).indexes[1:] if one.state == "public")

    with patch.object(stale, "fill_and_exchange", after_the_drop):
        await client.run(TO_18)
        await settled(cluster)
    assert (built, await client.value("SELECT count(*) FROM pg_indexes WHERE tablename = 't'")) == ([], 1)


async def duplicates(cluster):
    client = await cluster.session(1)
    await client.run(TO_18, "CREATE TABLE t (i interval)", f"CREATE UNIQUE INDEX once ON t (({QUARTER}))")
    await client.run(f"CREATE TABLE e (i interval, EXCLUDE (({QUARTER}) WITH =))")
    await client.run("INSERT INTO t VALUES ('-1 month'), ('1 month')", "INSERT INTO e TABLE t", TO_15)
    await until(lambda: job_of(cluster).failing)
    assert 'index "once" of table "public.t" in database "shardforge": duplicate keys (23505)' in job_of(cluster).error
    assert '"public.e" in database "shardforge": an error (23P01)' in job_of(cluster).error
    assert await client.value(f"SELECT count(*) FROM t WHERE {QUARTER} = 1") == 2
    await client.run("DELETE FROM t WHERE i < '0'", "DELETE FROM e WHERE i < '0'")
    await settled(cluster)
    await until(lambda: not job_of(cluster).failing)
    assert await client.value("SELECT count(*) FROM pg_indexes WHERE schemaname = 'public'") == 2
    assert await problems(cluster) == []


async def updates_beside_stale_constraints(cluster):
    """A row that keeps its entry needs no check, whichever path writes it."""
    client = await cluster.session(1)
    await client.run(
        *FUNCTIONS,
        "CREATE TABLE e (id int PRIMARY KEY, i interval, n int, EXCLUDE (q(i) WITH =))",
        "CREATE TABLE published (id int PRIMARY KEY, i interval, n int)",
        "CREATE UNIQUE INDEX ON published (q(i))",
        "CREATE PUBLICATION p FOR TABLE published",
        "INSERT INTO e VALUES (1, '-1 month', 0)",
        "INSERT INTO published TABLE e",
    )
    await holding_off(cluster, "e", "published")
    await client.run(TO_18)
    statements = ("UPDATE {} SET n = 1, i = i", "INSERT INTO {} VALUES (2, '-1 month') ON CONFLICT DO NOTHING")
    outcomes = [await client.outcome(one.format(table)) for one in statements for table in ("e", "published")]
    assert outcomes == ["ok", "ok", "55000", "55000"]


async def conflict_committed_after_the_fill(cluster):
    """Its writer has looked into the twin before the other row's entry was there."""
    client, writer = await cluster.session(1), await cluster.session(1)
    await client.run(TO_18, f"CREATE TABLE e (i interval, EXCLUDE (({QUARTER}) WITH =))")
    await client.run("INSERT INTO e VALUES ('-1 month')")
    fill, filled = concurrently._fill, asyncio.Event()

    async def after_the_insert(*args):
        if not filled.is_set():
            assert await writer.start("BEGIN", "INSERT INTO e VALUES ('1 month')") == "ok"
        await fill(*args)
        filled.set()

    with patch.object(concurrently, "_fill", after_the_insert):
        await client.run(TO_15)
        await filled.wait()
        await asyncio.sleep(0.1)
        await writer.run("COMMIT")
        await until(lambda: job_of(cluster).failing or not waiting_in(catalog_of(cluster)))
    assert "23P01" in (job_of(cluster).error or ""), "the constraint is violated, and nobody is told"


async def ddl_amid_a_fill(cluster):
    """All other statements queue behind it, so the job gives way. A weaker lock holds up nobody, and waits."""
    client = await cluster.session(cluster.controller % len(cluster.nodes) + 1)
    await client.run(*SPANS, f"CREATE INDEX direct ON t (({QUARTER}))")
    fill, fills = concurrently._fill, []

    async def slowly(*args):
        fills.append(now())
        await asyncio.sleep(10)
        await fill(*args)

    with patch.object(concurrently, "_fill", slowly):
        await client.run(TO_18)
        await until(lambda: fills)
        await client.run("ALTER TABLE t ADD n int")
        assert now() - fills[0] < 2
        await until(lambda: fills[1:])
        await (await holding_off(cluster, "t")).run("COMMIT")
        await settled(cluster)
    assert (len(fills), await problems(cluster)) == (2, [])


async def recomputing_a_published_table(cluster):
    """Generated columns are not published, so a subscriber must not get the rows a second time."""
    client = await cluster.session(1)
    await client.run(
        f"CREATE TABLE t (id int PRIMARY KEY, i interval, g int GENERATED ALWAYS AS ({QUARTER}) STORED)",
        "INSERT INTO t VALUES (1, '-1 month')",
        "CREATE PUBLICATION p FOR TABLE t WITH (publish = 'insert')",
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        TO_18,
    )
    await settled(cluster)
    await client.run("INSERT INTO t VALUES (2, '1 month')")
    assert await client.value("SELECT g FROM t WHERE id = 1") == -1
    assert await client.value(f"SELECT count(*) FROM {CHANGES} WHERE get_byte(data, 0) = ascii('I')") == 1


async def generated_columns_of_partitions(cluster):
    client = await cluster.session(1)
    await client.run(
        f"CREATE TABLE t (id int, i interval, g int GENERATED ALWAYS AS ({QUARTER}) STORED) PARTITION BY LIST (id)",
        "CREATE TABLE changed PARTITION OF t FOR VALUES IN (1)",
        "CREATE TABLE same PARTITION OF t FOR VALUES IN (2)",
        f"CREATE INDEX ON t (g, ({QUARTER}))",
        "INSERT INTO t VALUES (1, '-1 month'), (2, '1 month')",
    )
    storages = {table.name: table.storage_id for table in catalog_of(cluster).tables()}
    other = await holding_off(cluster, "t")
    await client.run(TO_18)
    assert ("g", "stale generated values") in await problems(cluster)
    await other.run("COMMIT")
    await settled(cluster)
    assert await client.rows("SELECT g FROM t ORDER BY id") == [(-1,), (1,)]
    assert [one.name for one in catalog_of(cluster).tables() if one.storage_id != storages[one.name]] == ["changed"]
    assert await problems(cluster) == []


async def recomputing_as_the_owner(cluster):
    client = await cluster.session(1)
    await client.run(
        f"""CREATE FUNCTION who(i interval) RETURNS text IMMUTABLE LANGUAGE plpgsql
        AS 'BEGIN RETURN current_user || {QUARTER}; END'""",
        "CREATE ROLE alice",
        "CREATE TABLE t (i interval, g text GENERATED ALWAYS AS (who(i)) STORED)",
        "ALTER TABLE t OWNER TO alice",
        "INSERT INTO t VALUES ('-1 month')",
        TO_18,
    )
    await settled(cluster)
    assert await client.value("SELECT g FROM t") == "alice-1"


async def misplaced_rows(cluster):
    client = await cluster.session(1)
    await client.run(
        f"CREATE TABLE t (i interval) PARTITION BY LIST (({QUARTER}))",
        "CREATE TABLE first PARTITION OF t FOR VALUES IN (1)",
        "INSERT INTO t VALUES ('-1 month')",
        TO_18,
    )
    await until(lambda: job_of(cluster).failing)
    assert 'the partition key of table "public.t"' in job_of(cluster).error
    await client.run("DELETE FROM first")
    await settled(cluster)


def only_for(role):
    """A function that is stale after a change of the version, and fails if another role than this one calls it."""
    return f"""CREATE FUNCTION for_{role}(i interval) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
    IF current_user <> '{role}' THEN RAISE insufficient_privilege; END IF; RETURN {QUARTER}; END$$"""


async def partition_keys_as_their_owners(cluster):
    client = await cluster.session(1)
    await client.run(
        "CREATE ROLE alice",
        "CREATE ROLE bob",
        *(only_for(one).replace("<>", "=") for one in ("alice", "bob")),
        "CREATE TABLE t (i interval) PARTITION BY LIST (for_alice(i))",
        "CREATE TABLE middle PARTITION OF t FOR VALUES IN (1) PARTITION BY LIST (for_bob(i))",
        "CREATE TABLE leaf PARTITION OF middle FOR VALUES IN (1)",
        "INSERT INTO t VALUES ('1 month')",
        "ALTER TABLE t OWNER TO alice",
        "ALTER TABLE middle OWNER TO bob",
        *(only_for(one).replace("CREATE", "CREATE OR REPLACE") for one in ("alice", "bob")),
        TO_18,
    )
    await until(lambda: job_of(cluster).failing or not waiting_in(catalog_of(cluster)))
    assert not job_of(cluster).error, "a function ran as another role"


async def domain_in_a_rewritten_index(cluster):
    """The text of the index names no function."""
    client = await cluster.session(1)
    with await without_the_job(cluster, revision=0), patch.object(text_orders, "new_key_revision", lambda _ddl: 0):
        await client.run(
            "CREATE EXTENSION citext",
            "CREATE ROLE alice",
            only_for("alice"),
            "CREATE DOMAIN checked AS interval CHECK (for_alice(VALUE) > 0)",
            "CREATE TABLE t (name citext PRIMARY KEY, i interval)",
            "CREATE INDEX ON t ((i::checked))",
            "ALTER TABLE t OWNER TO alice",
            "SET ROLE alice",
            "INSERT INTO t VALUES ('İ', '1 month')",
        )
    await until(lambda: job_of(cluster).failing or not waiting_in(catalog_of(cluster)))
    assert not job_of(cluster).error, "a function ran as another role"


async def without_the_job(cluster, **fields):
    """Stop the job until the result exits, and set fields of the database. An upgraded one begins at revision 0."""
    held = ExitStack()
    held.enter_context(patch.object(rebuilds, "may_change_catalog", lambda _instance: False))
    catalog = catalog_of(cluster)
    steps = rebuilds._Steps(cluster[cluster.controller].instance, catalog, 1000)
    await steps.run(lambda ddl: ddl.put(replace(catalog.database, **fields)))
    return held


async def table_restored_before_the_raise(cluster):
    """Writers would compute its entries as 0.6.0 does, and after the raise nothing would show that."""
    node, archive, client = cluster[1], memory_archive(), await cluster.session(1)
    await client.run('CREATE TABLE t (code text COLLATE "C")', "CREATE UNIQUE INDEX ON t (lower(code))")
    await client.run("INSERT INTO t VALUES ('É')", "CREATE TABLE plain AS TABLE t")
    local = LocalCluster(node.instance)
    await node.begin(create(local, archive))

    async def restore_copy(table):
        await node.begin(restore(local, archive, wanted=Selection("shardforge", table, f"{table}_copy")))

    with await without_the_job(cluster, revision=0):
        await restore_copy("plain")
        with pytest.raises(QueryError, match="until the upgrade") as refusal:
            await restore_copy("t")
        assert refusal.value.sqlstate == "55000"
    await settled(cluster)
    await restore_copy("t")
    assert await client.outcome("INSERT INTO t_copy VALUES ('É')") == "23505"


async def table_restored_into_another_database(cluster):
    """That database later gets the version, and the count of changes, that the table has recorded."""
    node, archive, client = cluster[1], memory_archive(), await cluster.session(1)
    await client.run(TO_18, *FUNCTIONS, *SPANS, "CREATE INDEX called ON t (q(i))")
    local = LocalCluster(node.instance)
    await node.begin(create(local, archive))
    await client.run("DROP TABLE t", TO_15)
    with await without_the_job(cluster, version_changes=0):
        await node.begin(restore(local, archive, wanted=Selection("shardforge", "t")))
        await client.run("INSERT INTO t VALUES (0, '-1 month')", TO_18)
    await settled(cluster)
    assert await problems(cluster) == []


async def change_undone_before_the_raise(cluster):
    client = await cluster.session(1)
    with await without_the_job(cluster, revision=0):
        await client.run(*FUNCTIONS, *SPANS, "CREATE INDEX called ON t (q(i))")
        await client.run(TO_18, "INSERT INTO t VALUES (0, '-1 month')", TO_15)
    await settled(cluster)
    assert await problems(cluster) == []


async def index_that_waits_during_the_raise(cluster):
    client, other = await cluster.session(1), await cluster.session(1)
    with await without_the_job(cluster, revision=0):
        await client.run("CREATE TABLE t (about text)", "INSERT INTO t VALUES ('İstanbul')")
        await other.run("BEGIN", "LOCK t")
        building = asyncio.create_task(client.run("CREATE INDEX ON t USING gin (to_tsvector('simple', about))"))
        await asyncio.sleep(0.1)
    await settled(cluster)
    await other.run("COMMIT")
    await building
    await settled(cluster)
    assert await problems(cluster) == []


async def index_that_waits_during_the_change(cluster):
    client, other = await cluster.session(1), await cluster.session(1)
    await client.run(*FUNCTIONS, *SPANS)
    await other.run("BEGIN", "LOCK t")
    building = asyncio.create_task(client.run(f"CREATE INDEX ON t (q(i), ({QUARTER}))"))
    await asyncio.sleep(0.1)
    await (await cluster.session(1)).run(TO_18)
    await other.run("COMMIT")
    await building
    await settled(cluster)
    assert await problems(cluster) == []


async def unit_from_a_column(cluster):
    client = await cluster.session(1)
    await client.run(
        "CREATE FUNCTION part(u text, i interval) RETURNS float8 IMMUTABLE LANGUAGE sql AS 'SELECT date_part(u, i)'",
        "CREATE TABLE t AS SELECT 'quarter' AS u, interval '-1 month' AS i",
        "CREATE INDEX ON t (part(u, i))",
        TO_18,
    )
    await settled(cluster)
    assert await problems(cluster) == []


async def planning_beside_current_indexes(cluster):
    client = await cluster.session(1)
    await client.run(*SPANS, "CREATE INDEX ON t (abs(id))", "CREATE UNIQUE INDEX ON t (i) WHERE id > 500")
    await client.run("SELECT * FROM t WHERE abs(id) = 1")
    with patch.object(staleness, "bind_table_expression", wraps=staleness.bind_table_expression) as bind:
        await client.run("SELECT id FROM t WHERE abs(id) < 2", "UPDATE t SET i = i WHERE id > 199")
    assert bind.call_count == 0


async def function_that_is_no_longer_affected(cluster):
    """The job has nothing left to do, so no change of the table invalidates the plan that refuses new keys."""
    client = await cluster.session(1)
    await client.run(*FUNCTIONS, "CREATE TABLE t (i interval)", "CREATE UNIQUE INDEX ON t (q(i))")
    await holding_off(cluster, "t")
    await client.run(TO_18, "PREPARE adding AS INSERT INTO t VALUES ('1 month')")
    assert [await client.outcome("EXECUTE adding") for _ in range(3)] == ["55000"] * 3
    await client.run(FUNCTIONS[0].replace("CREATE", "CREATE OR REPLACE").replace(QUARTER, "1"))
    assert await client.outcome("EXECUTE adding") == "ok"


async def temporary_tables(cluster):
    """No job rebuilds their indexes. So a unique one would enforce its former meaning for ever."""
    client = await cluster.session(1)
    await client.run(*FUNCTIONS, SPANS[0].replace("TABLE", "TEMP TABLE"), SPANS[1], "CREATE TEMP TABLE u (i interval)")
    await client.run(f"CREATE INDEX direct ON t (({QUARTER}))", "CREATE INDEX called ON t (q(i))", "ANALYZE t")
    await client.run(f"CREATE UNIQUE INDEX once ON u (({QUARTER}))", "INSERT INTO u VALUES ('-3 months')", TO_18)
    queries = {
        "direct": f"SELECT count(*) FROM t WHERE {QUARTER} = -1",
        "called": "SELECT count(*) FROM t WHERE q(i) = -1",
    }
    assert [await client.value(query) for query in queries.values()] == [3, 3]
    assert await client.outcome("INSERT INTO u VALUES ('-1 month')") == "55000"
    await client.run("REINDEX TABLE t", "REINDEX INDEX once", "INSERT INTO u VALUES ('-1 month')")
    assert await client.outcome("INSERT INTO u VALUES ('-2 months')") == "23505"
    assert await reads(client, queries["direct"], "direct")


async def stale_values_of_temporary_tables(cluster):
    """No job renews their generated columns and partition keys either, so queries would get the former results."""
    client = await cluster.session(1)
    await client.run(
        f"CREATE TEMP TABLE g (i interval, q numeric GENERATED ALWAYS AS ({QUARTER}) STORED)",
        "INSERT INTO g VALUES ('-1 month')",
        "CREATE TEMP TABLE p (i interval) PARTITION BY LIST (i)",
        f"CREATE TEMP TABLE middle PARTITION OF p DEFAULT PARTITION BY LIST (({QUARTER}))",
        "CREATE TEMP TABLE leaf PARTITION OF middle FOR VALUES IN (1, 2)",
        "INSERT INTO p VALUES ('4 months')",
        "PREPARE reading AS SELECT q FROM g",
        "EXECUTE reading",
        TO_18,
    )
    queries = "EXECUTE reading", f"SELECT count(*) FROM p WHERE {QUARTER} = -1"
    assert [await client.outcome(query) for query in queries] == ["55000"] * 2
    await client.run(f"ALTER TABLE g ALTER q SET EXPRESSION AS ({QUARTER})", "REINDEX TABLE p")
    assert [await client.value(query) for query in queries] == [-1, 0]


async def function_that_never_returns(cluster):
    client = await cluster.session(1)
    body = f"BEGIN WHILE {QUARTER} = -1 LOOP PERFORM pg_sleep(1); END LOOP; RETURN 0; END"
    await client.run(f"CREATE FUNCTION endless(i interval) RETURNS int IMMUTABLE LANGUAGE plpgsql AS '{body}'")
    await client.run("CREATE TABLE a AS SELECT interval '-1 month' AS i", "CREATE INDEX stuck ON a (endless(i))")
    await client.run(*SPANS, f"CREATE INDEX direct ON t (({QUARTER}))", "ANALYZE t", TO_18)
    await asyncio.sleep(70)
    assert await reads(client, f"SELECT * FROM t WHERE {QUARTER} = -1", "direct"), "the other table has waited"
    assert 'index "stuck" of table "public.a" in database "shardforge": a function' in job_of(cluster).error


async def failover(cluster):
    first = cluster.controller
    client = await cluster.session(first % 3 + 1)
    await client.run(*SPANS, f"CREATE INDEX direct ON t (({QUARTER}))", TO_18)

    def states():
        return [one.state for table in catalog_of(cluster).tables() for one in table.indexes if one.is_twin]

    async def insert():
        for number in range(201, 241):
            await client.outcome(f"INSERT INTO t VALUES ({number}, '-1 month')")
            await asyncio.sleep(0.05)

    writing = asyncio.create_task(insert())
    while states() != ["write_only"]:
        assert not writing.done(), "the twin was missed"
        await asyncio.sleep(0.001)
    await cluster.crash(first)
    await writing
    await cluster.restart(first)
    await asyncio.sleep(15)
    assert await client.rows("SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1") == [
        ("direct",),
        ("t_pkey",),
    ], "a twin was left"
    assert waiting_in(catalog_of(cluster)) == []
    assert await problems(cluster) == []


OF_0_6 = (
    "CREATE EXTENSION citext",
    "CREATE EXTENSION pg_trgm",
    """CREATE TABLE town (
        name citext PRIMARY KEY, alias citext UNIQUE, about text, code text COLLATE "C",
        words tsvector GENERATED ALWAYS AS (to_tsvector('simple', about)) STORED)""",
    "CREATE INDEX by_trigrams ON town USING gin (about gin_trgm_ops)",
    "CREATE INDEX by_words ON town USING gin (to_tsvector('simple', about))",
    "CREATE UNIQUE INDEX by_code ON town (lower(code))",
    "INSERT INTO town SELECT n::text, n::text, md5(n::text), n FROM generate_series(1, 150) n",
    "INSERT INTO town VALUES ('İzmir', 'İ', 'İstanbul किताब', 'É')",
    "ANALYZE town",
    "CREATE TABLE tenant (name citext) WITH (shard_key = name)",
    "INSERT INTO tenant VALUES ('İ'), ('i')",
    "CREATE TABLE moved AS TABLE tenant",
    "ALTER TABLE moved SET (shard_key = name)",
    "CREATE TABLE plain (name citext PRIMARY KEY)",
    "INSERT INTO plain VALUES ('a')",
)
SEARCHES = {
    "town_pkey": "name = 'izmir'",
    "town_alias_key": "alias = 'i'",
    "by_trigrams": "about LIKE '%िताब%' AND about %> 'istanbul'",
    "by_words": "to_tsvector('simple', about) @@ to_tsquery('simple', 'istanbul')",
    "by_code": "lower(code) = 'É'",
}


async def upgrade(cluster):
    client = await cluster.session(1)
    await client.run(*OF_0_6)
    await upgrade_nodes(cluster, 1, 2)
    client = await cluster.session(1)
    await client.run("CREATE TEMP TABLE own (name citext PRIMARY KEY)", "INSERT INTO own VALUES ('İ')")
    # Nodes of 0.6.0 still read and write these entries.
    assert await client.rows("SELECT words::text, lower(code) FROM town WHERE name = 'İzmir'") == [
        ("'İstanbul':1 'किताब':2", "é")
    ]
    assert await client.outcome("INSERT INTO town (name, code) VALUES ('x', 'é')") == "23505"
    for index, condition in SEARCHES.items():
        assert await reads(client, f"SELECT * FROM town WHERE {condition}", index), index
    storage = next(table.storage_id for table in catalog_of(cluster).tables() if table.name == "plain")
    await upgrade_nodes(cluster, 3)
    await settled(cluster)
    for index, condition in SEARCHES.items():
        assert await client.rows(f"SELECT name::text FROM town WHERE {condition}") == [("İzmir",)], index
        assert await reads(client, f"SELECT * FROM town WHERE {condition}", index), index
    assert await client.value("SELECT count(*) FROM town WHERE words @@ 'istanbul'") == 1
    for table in ("tenant", "moved"):
        assert await client.value(f"SELECT count(*) FROM {table} WHERE name = 'I'") == 2
    assert await client.outcome("INSERT INTO town VALUES ('izmir')") == "23505"
    assert await client.outcome("INSERT INTO own VALUES ('i')") == "55000"
    await client.run("REINDEX TABLE own")
    assert await client.outcome("INSERT INTO own VALUES ('i')") == "23505"
    assert storage in [table.storage_id for table in catalog_of(cluster).tables()], "no key of it has changed"
    assert await problems(cluster) == []


async def ranks_of_0_5(cluster):
    """Release 0.5.0 has computed other ranks, so its index lacks the entries that a query seeks."""
    client, rank = await cluster.session(1), "ts_rank(body, 'tea:*'::tsquery)"
    await client.run("CREATE TABLE doc (body tsvector)", f"CREATE INDEX ranks ON doc (({rank}))")
    await client.run("INSERT INTO doc SELECT array_to_tsvector(ARRAY['cup' || n]) FROM generate_series(1, 60) n")
    await client.run("INSERT INTO doc VALUES ('tea:1 teas:2')", "ANALYZE doc")
    direct, query = cluster.direct(1), f"SELECT count(*) FROM doc WHERE {rank} = %s::real"
    await write(direct, {key: None for key, _ in await entries(direct, "doc", "ranks")})
    query %= await client.value(f"SELECT max({rank})::text FROM doc")
    assert await client.value(query) == 1
    await upgrade_nodes(cluster, 1, 2, 3)
    await until(lambda: cluster[1].controller)
    await settled(cluster)
    client = await cluster.session(1)
    assert (await client.value(query), await reads(client, query, "ranks")) == (1, True)


async def key_written_during_the_check(cluster):
    """A row whose key changes is committed after the scan's snapshot."""
    await (await cluster.session(1)).run("CREATE EXTENSION citext", "CREATE TABLE t (name citext PRIMARY KEY)")
    await upgrade_nodes(cluster, 1, 2)
    client = await cluster.session(1)
    await client.run("BEGIN", "INSERT INTO t VALUES ('İ')")
    await upgrade_nodes(cluster, 3)
    watcher = await cluster.session(1)
    while not await watcher.value("SELECT count(*) FROM pg_locks WHERE NOT granted"):  # noqa: ASYNC110 - it asks by SQL
        await asyncio.sleep(0.1)
    await client.run("COMMIT")
    await settled(cluster)
    assert await client.value("SELECT count(*) FROM t WHERE name = 'i'") == 1, "a row was lost"


async def keys_that_become_duplicates(cluster):
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        "CREATE TABLE t (name citext PRIMARY KEY, n int)",
        "INSERT INTO t VALUES ('İ', 1), ('i', 2)",
        "CREATE TABLE other AS SELECT 'i'::citext AS name",
        "CREATE TABLE whole (name citext) PARTITION BY LIST (name)",
        "CREATE TABLE part PARTITION OF whole FOR VALUES IN ('İ')",
        "INSERT INTO whole VALUES ('İ')",
    )
    await upgrade_nodes(cluster, 1, 2, 3)
    await until(lambda: cluster[1].controller and job_of(cluster).failing)
    assert 'the primary key of table "public.t" in database "shardforge": duplicate keys' in job_of(cluster).error
    client = await cluster.session(2)
    assert await client.rows("SELECT n FROM t WHERE name = 'i' ORDER BY n") == [(1,), (2,)]
    assert await client.value("SELECT count(*) FROM other LEFT JOIN t USING (name)") == 2
    assert await client.value("SELECT count(*) FROM whole WHERE name = 'i'") == 1
    assert await client.outcome("INSERT INTO t VALUES ('İ', 3)") == "23505"
    await client.run("DELETE FROM t WHERE name = 'i' AND n = 2")
    await settled(cluster)
    assert await client.rows("SELECT n FROM t WHERE name = 'i'") == [(1,)]
    assert await problems(cluster) == []


async def keys_with_citext_inside(cluster):
    client = await cluster.session(1)
    await client.run("CREATE EXTENSION citext", "CREATE TYPE named AS (name citext)")
    await client.run("CREATE TABLE t (k named PRIMARY KEY)")
    with patch.dict(keys._PAYLOADS, citext=partial(keys._citext, lower_keeping_dotted_i)):  # as 0.6.0 encodes fields
        keys._field_columns.cache_clear()
        await client.run("INSERT INTO t VALUES (ROW('İ'))")
    keys._field_columns.cache_clear()
    await upgrade_nodes(cluster, 1, 2, 3)
    await until(lambda: cluster[1].controller)
    await settled(cluster)
    assert await (await cluster.session(1)).outcome("INSERT INTO t VALUES (ROW('İ'))") == "23505"


async def tenants_that_become_duplicates(cluster):
    """Until their primary key is renewed, each keeps its own referring rows, and queries find both."""
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        "CREATE TABLE t (name citext PRIMARY KEY, n int) WITH (shard_key = name)",
        "CREATE INDEX ON t (name, n)",
        "CREATE TABLE child (name citext REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE, n int)",
        "CREATE INDEX ON child (name)",
        "INSERT INTO t VALUES ('İ', 1), ('i', 2), ('İİ', 3), ('ii', 4)",
        "INSERT INTO child TABLE t",
    )
    await upgrade_nodes(cluster, 1, 2, 3)
    await until(lambda: cluster[1].controller and job_of(cluster).failing)
    client = await cluster.session(2)
    found = await client.value("SELECT count(*) FROM t WHERE name = 'i' AND n = 1")
    await client.run("DELETE FROM t WHERE n = 2", "UPDATE t SET name = 'other' WHERE n = 4")
    children = await client.rows("SELECT name::text, n FROM child ORDER BY n")
    assert (found, children) == (1, [("İ", 1), ("İİ", 3), ("other", 4)])
    await settled(cluster)
    assert await problems(cluster) == []


async def referring_index_renewed_last(cluster):
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        "CREATE TABLE t (name citext PRIMARY KEY)",
        "CREATE TABLE child (name citext REFERENCES t)",
        "CREATE INDEX ON child (name)",
        "INSERT INTO t VALUES ('İ')",
    )
    await upgrade_nodes(cluster, 1, 2)
    await holding_off(cluster, "child")
    await upgrade_nodes(cluster, 3)
    await until(lambda: cluster[1].controller and "primary key" not in str(waiting_in(catalog_of(cluster))))
    client = await cluster.session(2)
    await client.run("INSERT INTO child VALUES ('i')")
    assert await client.outcome("DELETE FROM t") == "23503"


async def referring_shard_key_renewed_last(cluster):
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        "CREATE TABLE t (name citext PRIMARY KEY)",
        "CREATE TABLE child (name citext REFERENCES t, n int, PRIMARY KEY (n, name)) WITH (shard_key = name)",
        "CREATE INDEX ON child (name, n)",
        "INSERT INTO t VALUES ('İ')",
    )
    await upgrade_nodes(cluster, 1, 2)
    await (await cluster.session(1)).run("BEGIN", "SELECT FROM child")
    await upgrade_nodes(cluster, 3)
    await until(lambda: cluster[1].controller and "ccold" in str(waiting_in(catalog_of(cluster))))
    await until(lambda: '"public.t"' not in str(waiting_in(catalog_of(cluster))))
    client = await cluster.session(2)
    await client.run("INSERT INTO child VALUES ('i', 1)")
    assert await client.outcome("DELETE FROM t") == "23503"


async def long_reader(cluster):
    """A dump keeps the primary key from being renewed. Queries still use it, and writers seldom wait for the job."""
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        "CREATE TABLE t (name citext PRIMARY KEY)",
        "INSERT INTO t SELECT n::text FROM generate_series(1, 20) n",
    )
    await upgrade_nodes(cluster, 1, 2)
    dump, client = await cluster.session(1), await cluster.session(1)
    await dump.run("BEGIN", "SELECT count(*) FROM t")
    await upgrade_nodes(cluster, 3)
    waited, end = 0.0, now() + 20
    while (began := now()) < end:
        await client.run("DELETE FROM t WHERE name = 'absent'")
        waited += now() - began
        await asyncio.sleep(0.2)
    assert waited < 4
    with patch.object(rebuilds, "FAILING_SECONDS", 0):
        await until(lambda: job_of(cluster).failing)
    assert await reads(client, "SELECT * FROM t WHERE name = '1'", "t_pkey")
    await dump.run("COMMIT")
    await settled(cluster)


async def plain_application(cluster):
    """No statement of an ordinary application fails while its indexes and columns are renewed."""
    await (await cluster.session(1)).run(
        "CREATE EXTENSION citext",
        """CREATE TABLE account (name citext PRIMARY KEY, login citext UNIQUE, email text, n int,
        words tsvector GENERATED ALWAYS AS (to_tsvector('simple', email)) STORED)""",
        "CREATE UNIQUE INDEX ON account (lower(email))",
        "CREATE TABLE visit (login citext REFERENCES account (login))",
        "INSERT INTO account VALUES ('İ', 'İ', 'İ', 0)",
    )
    await upgrade_nodes(cluster, 1, 2)
    counts = []

    async def write_by(node, arbiter):
        client, count = await cluster.session(node), 0
        while waiting_in(cluster[node].instance.catalog.current("shardforge")):
            name = f"{node} {arbiter} {count // 2}"
            await client.run(
                f"INSERT INTO account VALUES ('{name}', '{name}', '{name}', 1)"
                f" ON CONFLICT ({arbiter}) DO UPDATE SET n = account.n + 1",
                f"INSERT INTO visit VALUES ('{name}')",
                "INSERT INTO account VALUES ('İ', 'İ', 'İ', 1)"
                f" ON CONFLICT ({arbiter}) DO UPDATE SET n = account.n + 1",
            )
            count += 1
            await asyncio.sleep(0.05)
        counts.append(2 * count)

    await asyncio.gather(upgrade_nodes(cluster, 3), write_by(1, "login"), write_by(2, "lower(email)"))
    assert await (await cluster.session(1)).value("SELECT sum(n) FROM account") == sum(counts)
    assert await problems(cluster) == []


def alone(scene):
    run_scene(scene, nodes=1, shards=1)


@pytest.mark.parametrize(
    "scene",
    [
        stale_indexes,
        change_that_is_undone,
        unique_indexes,
        upsert_by_a_stale_index,
        replaced_function,
        index_dropped_amid_its_rebuild,
        duplicates,
        updates_beside_stale_constraints,
        conflict_committed_after_the_fill,
        ddl_amid_a_fill,
        recomputing_a_published_table,
        generated_columns_of_partitions,
        recomputing_as_the_owner,
        misplaced_rows,
        partition_keys_as_their_owners,
        table_restored_into_another_database,
        index_that_waits_during_the_change,
        unit_from_a_column,
        planning_beside_current_indexes,
        function_that_is_no_longer_affected,
        temporary_tables,
        stale_values_of_temporary_tables,
        function_that_never_returns,
    ],
)
def test_a_change_of_the_reported_version(scene):
    alone(scene)


@pytest.mark.parametrize(
    "scene",
    [
        domain_in_a_rewritten_index,
        table_restored_before_the_raise,
        change_undone_before_the_raise,
        index_that_waits_during_the_raise,
    ],
)
def test_the_time_before_a_database_has_the_newest_revision(scene):
    alone(scene)


@pytest.mark.parametrize(
    "scene", [*(pytest.param(one, marks=pytest.mark.slow) for one in (stale_indexes, ddl_amid_a_fill)), failover]
)
def test_other_nodes_follow_and_a_new_controller_finishes_the_work(scene):
    run_scene(scene)


@pytest.mark.parametrize(
    "scene",
    [
        upgrade,
        ranks_of_0_5,
        *(
            pytest.param(one, marks=pytest.mark.slow)
            for one in (
                key_written_during_the_check,
                keys_that_become_duplicates,
                keys_with_citext_inside,
                tenants_that_become_duplicates,
                referring_index_renewed_last,
                referring_shard_key_renewed_last,
                long_reader,
                plain_application,
            )
        ),
    ],
)
def test_results_and_keys_change_only_after_the_last_node_is_upgraded(scene):
    assert play_upgrade(scene) == []


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("play", "scene", "mistake", "violation"),
    [
        (
            alone,
            stale_indexes,
            (KeyColumns.usable_indexes.func, " if not is_stale(self.catalog, table, index)", ""),
            "was read",
        ),
        (
            alone,
            change_that_is_undone,
            (staleness._lies_between, " or record.version_changes != now.version_changes", ""),
            "was kept",
        ),
        (alone, unique_indexes, (staleness._is_reproduced, "dependency.is_direct and ", ""), "admitted a duplicate"),
        (run_scene, failover, (rebuilds._work_on, "if index.is_twin)", "if False)"), "a twin was left"),
        (
            play_upgrade,
            key_written_during_the_check,
            (stale._will_have_row, "return await was_written()", "return False"),
            "a row was lost",
        ),
    ],
    ids=["stale reads", "no count of changes", "stale constraints", "forgotten twins", "late writes"],
)
def test_a_broken_build_is_noticed(play, scene, mistake, violation):
    with mutated(*mistake), pytest.raises(AssertionError, match=violation):
        play(scene)
