"""Shared tables are replicated, and sequences cached, only where the counters show that it pays."""

from __future__ import annotations

import pytest

from shardforge.tenancy.bottlenecks import bottlenecks_of
from shardforge.tenancy.model import Activity, Column, Database, ForeignKey, Index, Sequence, Table
from shardforge.tenancy.ownership import tenancy_of
from shardforge.tenancy.script import script_of
from tests.tenant_schemas import said, statements_of

SERIAL = Sequence("sale_id_seq", "id", cache=1, values=1 << 62)


def table(name, *targets, **more):
    names = ("id", *(f"{target}_id" for target in targets))
    columns = {column: Column(column, "bigint", "integer", not_null=True) for column in names}
    keys = tuple(ForeignKey("", (f"{target}_id",), f"public.{target}", ("id",)) for target in targets)
    return Table("public", name, columns, (Index("key", ("id",), unique=True, primary=True),), keys, **more)


def shop(shared, sales=5_000, sequence=SERIAL, *others):
    sale = table("sale", "org", shared.bare_name, activity=Activity(inserted=sales), sequences=(sequence,))
    return Database({one.name: one for one in (table("org"), shared, sale, *others)}, {})


def judged(database):
    return bottlenecks_of(database, tenancy_of(database))


@pytest.mark.parametrize(
    ("shared", "objection"),
    [
        (table("currency", activity=Activity(inserted=200, changed=5)), ""),
        (table("carrier", activity=Activity(inserted=50)), ""),
        (table("currency", activity=Activity(changed=6)), "6 rows were updated or deleted, against 5,000 reads"),
        (table("carrier", activity=Activity(inserted=51)), "51 rows were inserted, against 5,000 reads"),
        (table("currency", rows=10_001), "it has about 10,001 rows"),
        (table("currency", rows=3, activity=Activity(live=10_001)), "it has about 10,001 rows"),
        (table("currency", sharding="hash"), "it was given another layout"),
        (table("currency", is_partitioned=True), "it is part of a partitioned or inherited table"),
        (table("auth_user"), "it seems to list people, whose sign-ups and logins write to it"),
    ],
)
def test_only_a_small_table_that_is_rarely_written_is_replicated(shared, objection):
    database = shop(shared)
    assert judged(database).shared == ((shared, 5_000, objection),)
    script = script_of(database, tenancy_of(database))
    assert (f"ALTER TABLE {shared.name} SET (sharding = 'replicated');" in statements_of(script)) == (not objection)
    assert ("Foreign keys that cross shards" in script) == bool(objection)
    assert objection in said(script)


def test_a_schema_without_load_gets_neither():
    assert judged(shop(table("currency"), 199)) == ((), ())


def test_a_table_that_is_only_queried_is_replicated_even_without_a_tenant():
    database = Database({"public.flag": table("flag", activity=Activity(scans=200))}, {})
    script = script_of(database, tenancy_of(database))
    assert "No tenant was found" in script
    assert statements_of(script)[1:] == ["ALTER TABLE public.flag SET (sharding = 'replicated');"]


@pytest.mark.parametrize(
    ("sales", "sequence", "events", "is_cached"),
    [
        (1_000, SERIAL, 99_000, True),
        (999, SERIAL, 0, False),
        (1_000, SERIAL, 100_000, False),
        (1_000, SERIAL._replace(cache=20), 0, False),
        (1_000, SERIAL._replace(values=32_767), 0, False),
    ],
)
def test_only_a_busy_sequence_with_values_to_spare_is_cached(sales, sequence, events, is_cached):
    database = shop(table("currency"), sales, sequence, table("event", "org", activity=Activity(inserted=events)))
    script = script_of(database, tenancy_of(database))
    assert ("ALTER SEQUENCE public.sale_id_seq CACHE 100;" in statements_of(script)) == is_cached
    assert ("change the order of generated ids" in script) == is_cached


def test_a_replicated_table_with_the_tenants_column_stays_replicated():
    database = shop(table("currency"), 0, SERIAL, table("quota", "org", sharding="replicated"))
    script = script_of(database, tenancy_of(database))
    assert "public.quota: it is replicated" in script
    assert not any("quota" in statement for statement in statements_of(script))
