"""The advice is a script that runs as it is, says what it costs, and is empty once it has run."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.encoding.keys import shard_key_prefix
from shardforge.migration.layout import Layout
from shardforge.migration.selection import Selection
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function
from shardforge.tenancy.advice import advise
from shardforge.tenancy.model import Column, Database, Distribution, ForeignKey, Index, Table
from shardforge.tenancy.ownership import tenancy_of
from shardforge.tenancy.script import script_of
from tests.tenant_schemas import CASES, HOSTILE, PRICED, said, shard_keys, statements_of, tables, to

pytestmark = pytest.mark.costly


def dsn_of(connection, user="shardforge"):
    return f"{connection.info.dsn} user={user} password={connection.info.password}"


def advice_for(connection, *options, user="shardforge"):
    done = CliRunner().invoke(app, ["advise", dsn_of(connection, user), *options])
    assert done.exit_code == 0, done.output
    return done.stdout


def follow(connection, *options):
    """Run the advice, and check that nothing is left to advise."""
    before = shard_keys(connection)
    script = advice_for(connection, *options)
    assert shard_keys(connection) == before
    for statement in statements_of(script):
        connection.execute(statement.encode())
    assert not statements_of(advice_for(connection, *options))
    return said(script)


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_the_script_shards_the_tables_that_can_be_colocated(connection, case):
    connection.execute(case.sql)
    script = follow(connection)
    expected = {name.rpartition(".")[2]: column for name, column in case.columns.items() if name != "log"}
    assert shard_keys(connection) == expected
    assert ("No tenant was found" in script) == (not expected)
    assert all(f" public.{name} (" in script.partition("along this path")[2] for name in case.paths)


def test_each_step_has_its_reason_and_its_price(connection):
    connection.execute(PRICED)
    assert "Rewrites: all rows, whose number is unknown" in advice_for(connection)
    connection.execute(f"ANALYZE; CREATE ROLE guest LOGIN PASSWORD '{connection.info.password}'")
    hidden = advice_for(connection, user="guest")
    assert "the largest tenant" not in hidden
    script = follow(connection)
    assert (
        "public.task: org_id references public.org (id). Rewrites: about 100 rows."
        " Lock: ACCESS EXCLUSIVE, briefly at the end."
        " Global indexes: task_pkey (the primary key: two more round trips for each INSERT), task_x_idx."
        " Foreign keys that cross shards: (status_id) to public.status."
        " Foreign keys that lack the tenant, and may cross shards: (parent_id) to public.task."
        " Skew: the largest tenant has 70% of the rows; 10% have no tenant, and share one shard."
    ) in script
    assert "public.audit: org_id is NULL in 90% of the rows" in script
    assert "public.task_status (task_id) -> public.task (org_id)" in script
    assert "shared by all tenants: public.status." in script
    assert shard_keys(connection) == {"org": "id", "task": "org_id"}
    assert "public.task SET" in hidden


def test_a_load_brings_replicated_tables_and_caches(connection):
    connection.execute(
        tables("org", "currency", "counter")
        + f"""CREATE TABLE sale (id bigint GENERATED ALWAYS AS IDENTITY, line smallserial,
            {to("org")}, {to("currency")}, {to("counter")}) PARTITION BY HASH (id);
        CREATE TABLE sale_0 PARTITION OF sale FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE sale_1 PARTITION OF sale FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        INSERT INTO org VALUES (1); INSERT INTO currency VALUES (1), (2); INSERT INTO counter VALUES (1), (2);
        INSERT INTO sale (org_id, currency_id, counter_id) SELECT 1, 1, 1 FROM generate_series(1, 1200);
        UPDATE counter SET x = 'more'"""
    )
    script = follow(connection)
    assert (
        "public.currency: it belongs to no tenant, and has about 2 rows. Reads and foreign key checks: 1,200."
        " Rows written: 2 inserted, 0 updated or deleted."
    ) in script
    assert "public.counter: 2 rows were updated or deleted, against 1,200 reads." in script
    assert "public.sale_id_seq: it fills public.sale (id), which had 1,200 inserts." in script
    replicated = connection.execute("SELECT relname FROM pg_class WHERE 'sharding=replicated' = ANY (reloptions)")
    assert replicated.fetchall() == [("currency",)]
    caches = connection.execute("SELECT sequencename, cache_size FROM pg_sequences")
    assert dict(caches.fetchall()) == {"sale_id_seq": 100, "sale_line_seq": 1}


def test_a_resumed_migration_keeps_a_table_that_was_replicated_on_the_cluster(connection):
    connection.execute(tables("org", f"task: {to('org')}", f"quota: {to('org')}"))
    layout = Layout(SimpleNamespace(rows=lambda query: connection.execute(query.encode()).fetchall()), "org")
    connection.execute("ALTER TABLE quota SET (sharding = 'replicated')")  # the layout has read its source already
    _, steps = layout.missing(connection, Selection())
    assert [step.what for step in steps if "quota" in step.what or "task" in step.what] == ["shard key of public.task"]


@pytest.mark.parametrize(
    ("key", "others"),
    [("bigint", ["int", "smallint"]), ("text", ["varchar(9)", "char(9)"]), ("uuid", ["uuid"]), ("code", ["int"])],
)
def test_tables_that_are_advised_together_store_a_tenant_together(connection, key, others):
    value = "00000000-0000-0000-0000-000000000007" if key == "uuid" else "7"
    connection.execute(f"CREATE DOMAIN code AS bigint; CREATE TABLE org (id {key} PRIMARY KEY)")
    names = ["org", *(f"t{number}" for number in range(len(others)))]
    for name, kind in zip(names[1:], others, strict=True):
        connection.execute(f"CREATE TABLE {name} ({to('org', kind=kind)})")
    follow(connection)
    assert len(shard_keys(connection)) == len(names)
    types = connection.execute(
        "SELECT coalesce(nullif(typbasetype, 0), oid) FROM pg_type WHERE oid = ANY (%s::regtype[])", [[key, *others]]
    )
    assert len({shard_key_prefix([input_function(oid, STORED_TEXT)(value)], [oid]) for (oid,) in types}) == 1


@pytest.mark.parametrize("kind", ["numeric", "int[]", "jsonb", "int4range", "pair", "amount", "text COLLATE folded"])
def test_a_key_that_shardforge_refuses_is_not_proposed(connection, kind):
    connection.execute(
        f"""CREATE TYPE pair AS (a int); CREATE DOMAIN amount AS numeric;
        CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE org (id {kind} PRIMARY KEY); CREATE TABLE task (org_id {kind})"""
    )
    assert "public.org: id cannot be a shard key, because its" in follow(connection)
    assert not shard_keys(connection)


def test_earlier_choices_are_respected_and_blocking_is_announced(connection):
    connection.execute(
        tables("org", *(f"{name}: {to('org')}" for name in ("a", "b", "c", "d")))
        + """ALTER TABLE a SET (shard_key = 'x'); ALTER TABLE b SET (shard_key = 'org_id');
        ALTER TABLE c SET (sharding = 'hash'); CREATE TABLE e () INHERITS (d)"""
    )
    script = follow(connection)
    assert shard_keys(connection) == {"org": "id", "a": "x"} | dict.fromkeys("bcde", "org_id")
    assert "public.a: it is already sharded by (x)" in script
    assert "Already sharded by the tenant: public.b." in script
    assert "It loses its option sharding = 'hash'." in script
    assert "blocks their readers and writers: public.d." in script


def test_a_schema_gets_a_default_only_if_the_name_means_the_tenant_everywhere(connection):
    definitions = tables(
        "org", "s.partner", f"a: {to('org')}", f"s.a: {to('org')}", f"s.b: {to('s.partner', 'org_id')}"
    )
    connection.execute(f"CREATE SCHEMA s; {definitions}")
    follow(connection)
    connection.execute("CREATE TABLE later (org_id int); CREATE TABLE s.other (org_id int)")
    assert shard_keys(connection).keys() == {"org", "a", "later"}


def test_a_named_tenant_is_recognized_without_its_name_afterwards(connection):
    connection.execute(tables("org", "desk", f"seat: {to('org')}, {to('desk')}"))
    follow(connection, "--tenant", "desk")
    assert shard_keys(connection) == {"desk": "id", "seat": "desk_id"}
    assert not statements_of(advice_for(connection))
    done = CliRunner().invoke(app, ["advise", dsn_of(connection), "--tenant", "chair"])
    assert (done.exit_code, done.stdout) == (2, "")


def test_names_stay_names(connection, tmp_path):
    connection.execute(HOSTILE.encode())
    script = advice_for(connection)
    assert all(line.isprintable() for line in script.split("\n"))
    (tmp_path / "shard.sql").write_text(script)
    done = CliRunner().invoke(app, ["sql", dsn_of(connection), "-f", str(tmp_path / "shard.sql")])
    assert done.exit_code == 0, done.output
    assert len(shard_keys(connection)) == 3
    assert not statements_of(advice_for(connection))
    connection.execute("TABLE canary")


def test_a_partitioned_table_without_statistics_is_judged_by_its_largest_partition():
    def table(name, key, distribution=None, **more):
        return Table("public", name, {key: Column(key, "bigint", "integer", False, distribution=distribution)}, **more)

    partitions = (
        table("new", "org_id", Distribution(0, 0), rows=9),
        table("old", "org_id", Distribution(0.9, 0), rows=99),
    )
    org = table("org", "id", indexes=(Index("key", ("id",), unique=True, primary=True),))
    database = Database({one.name: one for one in (org, table("log", "org_id", partitions=partitions))}, {})
    assert advise(database, tenancy_of(database, "org")).declined == {
        "public.log": "org_id is NULL in 90% of the rows of public.old, which would all share one shard"
    }


def test_thousands_of_tables_in_a_chain_give_a_script_of_linear_size():
    def table(name, **targets):
        columns = {column: Column(column, "bigint", "integer", not_null=True) for column in ("id", *targets)}
        keys = tuple(ForeignKey("", (column,), f"public.{to}", ("id",)) for column, to in targets.items())
        return Table("public", name, columns, (Index("key", ("id",), unique=True, primary=True),), keys)

    found = [table("org"), table("t0", org_id="org"), *(table(f"t{n + 1}", up_id=f"t{n}") for n in range(2000))]
    database = Database({one.name: one for one in found}, {})
    tenancy = tenancy_of(database)
    assert len(tenancy.paths) == 2000
    assert len(script_of(database, tenancy)) < 2000 * 250
