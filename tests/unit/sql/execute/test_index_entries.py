"""Writes compute only the index entries that may change, and the many entries of inverted indexes stay cheap."""

from __future__ import annotations

import random

import pytest

from shardforge.node import Node
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.session.session import Session
from tests.beside_writers import described, indexes_agree
from tests.fixtures import session_after
from tests.inprocess import failure, run, run_each
from tests.three_nodes import until

SCHEMA = (
    "create extension pg_trgm",
    """create function refusing(s text) returns text immutable language plpgsql as $$ begin
        if current_setting('test.refuses', true) = '1' then raise 'computed'; end if;
        return s;
    end $$""",
    "create table t (id int primary key, n numeric, title text, name varchar(200), tags text[], attrs jsonb, k int)",
)
INDEXES = (
    "create index on t using gin (to_tsvector('english', title))",
    "create index on t using gin (name gin_trgm_ops) where k > 0",
    "create index on t using gin (tags, attrs)",
    "create index on t ((n::text))",
    "create unique index on t (id, lower(title)) where k <> 1",
)
ROWS = "insert into t select g, 1.0, 'cats ' || g, 'name ' || g, '{a,b}', '{\"a\": 1}', 1 from generate_series(1, 20) g"

session = session_after(*SCHEMA)


def leader_of(node: Node, key: bytes):
    assert node.instance is not None
    return node.instance.store.router.shard_of(key).leader


async def test_indexes_have_the_entries_of_their_rows_after_any_update(node: Node, session: Session) -> None:
    await run_each(session, *INDEXES, ROWS)
    values = {
        "n": ["n", "1.0", "1.00", "null"],
        "title": ["title", "title || ''", "upper(title)", "title || ' dogs'", "'dogs'", "null"],
        "name": ["name", "left(name || ' x', 30)", "'other'", "null"],
        "tags": ["tags", "'{b,a}'", "'{a,a,c}'", "null"],
        "attrs": ["attrs", "'{\"a\": 1.0}'", "'{\"b\": [2]}'", "null"],
        "k": ["k", "0", "1", "2"],
        "id": ["id", "id + 100"],
    }
    rng = random.Random(1)
    for _ in range(40):
        changes = ", ".join(f"{name} = {rng.choice(values[name])}" for name in rng.sample(sorted(values), 2))
        ((one,),) = await run(session, "select min(id) from t")
        await run(session, f"update t set {changes} where {rng.choice(['id % 2 = 0', 'id % 3 > 0', f'id = {one}'])}")
        await indexes_agree(node, session)


async def test_an_expression_is_computed_only_for_rows_whose_inputs_change(session: Session) -> None:
    await run(session, ROWS)
    await run(session, "create index on t using gin (to_tsvector('english', refusing(title)))")
    await run(session, "set test.refuses = 1")
    for change in ("k = k + 1", "k = 5 where id = 3", "title = title", "title = 'cats ' || id, k = 0"):
        await run(session, f"update t set {change}")
    assert (await failure(session, "update t set title = 'cats 1'")).message == "computed"


async def test_a_generated_column_is_computed_only_if_its_inputs_are_set(node: Node, session: Session) -> None:
    await run(session, ROWS)
    await run(
        session, "alter table t add words tsvector generated always as (to_tsvector('simple', refusing(title))) stored"
    )
    await run(session, "create index on t using gin (words)")
    await run(session, "set test.refuses = 1")
    upsert = "insert into t (id) values (3) on conflict (id) do update set k = 7"
    merge = "merge into t using (values (3), (4)) v (id) on t.id = v.id when matched then update set k = 8"
    for sql in (
        "update t set k = 5, words = default",
        "update t set k = 6 where id = 3",
        "update t set id = -id where id = 9",
        merge,
    ):
        await run(session, sql)
    for change in ("title = title", "title = title where id = 3"):
        assert (await failure(session, f"update t set {change}")).message == "computed"
    await run(session, "set test.refuses = 0")
    await run(session, upsert)
    await run(session, "update t set title = 'dogs' where id < 3")
    assert await run(session, "select count(*) from t where words = to_tsvector('simple', title)") == [(20,)]
    await indexes_agree(node, session)


async def test_only_the_terms_that_differ_are_written(node: Node, session: Session) -> None:
    for sql in (
        *INDEXES[:3],
        ROWS,
        "begin",
        "update t set title = title || ' dogs', tags = '{b,c}', attrs = '{\"a\": 1}'",
    ):
        await run(session, sql)
    assert node.instance is not None
    written = max(len(one.writes.values) for one in node.instance.store.coordinator.live.values())
    assert written == 20 * len(["the row", "dog", "a", "c"])


@pytest.mark.parametrize("layout", ["sharding = 'range'", "sharding = 'hash'", "shard_key = 'a'"])
@pytest.mark.parametrize("collation", ["C", "en-x-icu"])
async def test_the_keys_of_terms_are_those_of_any_other_entry(session: Session, layout: str, collation: str) -> None:
    await run(
        session,
        f'create table u (a int, b text collate "{collation}", c int[], primary key (a, b)) with ({layout})',
    )
    await run(session, "create index on u using gin (c, c)")
    table = await described(session, "u")
    space, terms = IndexSpace(table, table.indexes[1]), [b"", b"\0", b"a\0\0\xff", b"cat", b"x" * 3000]
    for number in (0, 1):
        made = space.term_keys(number).keys(terms, space.primary_suffix((-7, "Élan")))
        assert made == [space.plural_key([number, term, -7, "Élan"], ()) for term in terms]


async def test_many_entries_take_few_commands_and_leave_the_cache_alone(node: Node, session: Session) -> None:
    await run(session, "create index on t using gin (name gin_trgm_ops)")
    await run(session, "insert into t (id, k) values (0, 0)")
    table = await described(session)
    leader = leader_of(node, IndexSpace(table, table.indexes[1]).whole()[0][0])
    applied, cached = leader.machine.applied, len(leader.machine.cache)
    await run(session, "begin")
    await run(session, "update t set k = 1 where id = 0")
    await run(session, "insert into t (id, name) select g, md5(g::text) from generate_series(1, 200) g")
    await run(session, "commit")
    await until(lambda: not leader.pending.commits)
    assert leader.machine.applied - applied <= 30, "some 6,600 entries"
    assert len(leader.machine.cache) - cached <= 300
    assert await run(session, "select k from t where id = 0") == [(1,)]
    await indexes_agree(node, session)
