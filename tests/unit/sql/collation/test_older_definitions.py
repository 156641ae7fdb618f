"""What older releases have defined over collated columns keeps its meaning."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shardforge.node import Node
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, session_of


def as_an_older_release_stores(change: Change) -> Change:
    """Releases up to 0.3.0 recorded no order of texts in a table or in its indexes."""
    table = change.descriptor
    if not isinstance(table, Table):
        return change
    indexes = [replace(one, columns=tuple(replace(part, order="") for part in one.columns)) for one in table.indexes]
    return change._replace(descriptor=replace(table, text_order=None, indexes=tuple(indexes)))


async def before_the_upgrade(node: Node, *statements: str) -> Session:
    session, apply = session_of(node), Ddl.apply
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Ddl, "apply", lambda ddl, changes: apply(ddl, map(as_an_older_release_stores, changes)))
        for sql in statements:
            await run(session, sql)
    return session


async def test_indexes_stay_in_byte_order_until_reindex(node: Node) -> None:
    session = await before_the_upgrade(
        node,
        'create table t (a text collate "en_US" primary key, b text collate "de-x-icu" unique)',
        "insert into t values ('a', 'a'), ('B', 'B'), ('c', 'c')",
    )
    for is_sorted in (True, False):
        for column in "ab":
            query = f"select a from t where {column} < 'C' order by {column} limit 2"
            assert await run(session, query) == [("a",), ("B",)]
            assert ("Sort" in str(await run(session, f"explain {query}"))) is is_sorted
        assert (await failure(session, "insert into t values ('B', 'x')")).sqlstate == "23505"
        await run(session, "reindex table t")


async def test_a_check_keeps_the_order_of_icu_that_its_rows_have_passed(node: Node) -> None:
    columns = "(a text collate \"en_US\" check (a < 'ab'))"
    session = await before_the_upgrade(
        node, 'create table parent (a text collate "en_US")', f"create table t {columns} inherits (parent)"
    )
    await run(session, "alter table t add check (a > '')")
    await run(session, "insert into t values ('a c')")
    assert await run(session, "update parent set a = a where a > 'ab' returning a") == [("a c",)]
    await run(session, f"create table newer {columns}")
    assert (await failure(session, "insert into newer values ('a c')")).sqlstate == "23514"


async def test_indexes_and_partitions_keep_the_upper_case_that_they_were_made_with(node: Node) -> None:
    session = await before_the_upgrade(
        node,
        'create table t (a text collate "de-x-icu") partition by list (upper(a))',
        "create table sharp partition of t for values in ('ß')",
        "create unique index on sharp (upper(a))",
        "insert into t values ('ß')",
    )
    assert (await failure(session, "insert into t values ('ß')")).sqlstate == "23505"
    assert await run(session, "delete from t where upper(a) = 'SS' returning a") == [("ß",)]
    await run(session, "insert into sharp values ('ß')")


async def test_an_older_table_without_such_definitions_gets_the_new_meaning(node: Node) -> None:
    session = await before_the_upgrade(node, "create table t (a text collate \"de-x-icu\" check (a > ''))")
    await run(session, "create unique index on t (upper(a))")
    assert (await failure(session, "insert into t values ('ß'), ('ss')")).sqlstate == "23505"
