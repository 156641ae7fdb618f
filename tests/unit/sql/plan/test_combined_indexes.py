"""An index over columns of different operator classes finds what a scan finds, and its leading scalars narrow it."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final
from unittest.mock import PropertyMock

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import answer, failure, run, run_script, session_of
from tests.planting import findings_of

EXTENSIONS: Final = "".join(
    f"CREATE EXTENSION {name};" for name in ("btree_gist", "btree_gin", "ltree", "pg_trgm", "intarray", "citext")
)
COLUMNS: Final = {
    "org": ("int", "", ("0", "1", "2"), ("=", "=", "<", ">=")),
    "mail": ("citext", " gist_trgm_ops", ("'Anna Berg'", "'anna borg'", "'Bert'", "''"), ("LIKE", "%", "=")),
    "name": ("text", "", ("'a'", "'b'", "repeat('x', 200)", "repeat('x', 200) || 'y'"), ("=", "<=", ">")),
    "path": ("ltree", "", ("'a'", "'a.b'", "'a.b.c'", "'d'", "''"), ("=", "<@", "@>")),
    "seats": ("int[]", "", ("'{}'", "'{1}'", "'{1,2}'", "'{2,3}'", "'{4}'"), ("&&", "@>", "=")),
    "during": ("int4range", "", ("'[1,3)'", "'[2,90)'", "'[90,)'", "'empty'"), ("&&", "@>", "<@", "<<", "=", "-|-")),
    "net": ("inet", " inet_ops", ("'10.0.0.0/8'", "'10.1.2.3'", "'11.0.0.1'"), ("<<=", ">>", "&&", "=", "<")),
    "area": ("box", "", ("'(0,0),(1,1)'", "'(1,1),(90,5)'", "'(50,4),(50,4)'"), ("&&", "<@", "@>", "<<", "~=")),
}
"""Each column's type, its GiST class if that must be named, some values, and the operators to search with."""
EXCLUDING: Final = {
    "org": ("=", "<>"),
    "name": ("=",),
    "path": ("=",),
    "seats": ("&&", "&&", "="),
    "during": ("&&", "-|-"),
    "net": ("&&",),
    "area": ("&&", "~="),
}
SHARDINGS: Final = ("sharding = 'range'", "sharding = 'hash'", "shard_key = 'org'")
READ: Final = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_user_tables"


def value(dice: Random, column: str) -> str:
    kind, _, values, _ = COLUMNS[column]
    return f"({dice.choice(values)})::{kind}"


def row(dice: Random) -> dict[str, str]:
    return {name: "NULL" if name != "org" and dice.random() < 0.1 else value(dice, name) for name in COLUMNS}


def condition(dice: Random, column: str) -> str:
    operator = dice.choice(COLUMNS[column][3])
    if column == "mail":
        return "mail LIKE '%ANN%'" if operator == "LIKE" else f"mail::text {operator} {value(dice, column)}::text"
    if column != "seats" and dice.random() < 0.25:
        return f"{column} {operator} ANY (ARRAY[{value(dice, column)}, {value(dice, column)}, NULL])"
    sides = [column, value(dice, column)]
    dice.shuffle(sides)
    return f" {operator} ".join(sides)


async def create_table(session: Session, name: str, sharding: str) -> None:
    columns = ", ".join(f"{column} {kind}" for column, (kind, *_) in COLUMNS.items())
    await run(session, f"CREATE TABLE {name} (id int, {columns}, PRIMARY KEY (org, id)) WITH ({sharding})")


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(6, 24))])
async def test_results_are_the_same_with_and_without_the_index(node: Node, session: Session, seed: int) -> None:
    dice = Random(seed)
    await run_script(session, EXTENSIONS)
    rows = [f"({number}, {', '.join(row(dice).values())})" for number in range(120)]
    indexed = dice.sample(sorted(COLUMNS), dice.randint(2, 4))
    if seed % 2:
        indexed = ["org", *(column for column in indexed if column != "org")]
    for table in ("plain", "t"):
        await create_table(session, table, SHARDINGS[seed % 3])
        await run(session, f"INSERT INTO {table} VALUES {', '.join(rows[:60])}")
    await run(session, f"CREATE INDEX mixed ON t USING gist ({', '.join(one + COLUMNS[one][1] for one in indexed)})")
    changes = [f"SET {column} = {value(dice, column)} WHERE id % 7 = {at}" for at, column in enumerate(indexed)]
    for table in ("plain", "t"):
        await run(session, f"INSERT INTO {table} VALUES {', '.join(rows[60:])}")
        await run(session, f"DELETE FROM {table} WHERE id % 11 = 0")
        for change in changes:
            await run(session, f"UPDATE {table} {change}")
    searched = 0
    for _ in range(25):
        where = " AND ".join(condition(dice, column) for column in dice.choices(indexed, k=dice.randint(1, 3)))
        expected = await run(session, f"SELECT id FROM plain WHERE {where} ORDER BY id + 0")
        query = f"SELECT id FROM t WHERE {where} ORDER BY id + 0"
        assert await run(session, query) == expected, (indexed, where)
        searched += any("mixed" in line for (line,) in await run(session, f"EXPLAIN {query}"))
    assert searched, indexed
    assert node.instance is not None
    assert not await findings_of(node.instance)


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(6, 24))])
async def test_an_exclusion_constraint_refuses_the_rows_that_a_scan_finds(
    node: Node, session: Session, seed: int
) -> None:
    dice = Random(seed)
    await run_script(session, EXTENSIONS)
    operators = {column: dice.choice(EXCLUDING[column]) for column in dice.sample(sorted(EXCLUDING), 3)}
    await create_table(session, "t", SHARDINGS[seed % 3])
    elements = ", ".join(f"{column}{COLUMNS[column][1]} WITH {operator}" for column, operator in operators.items())
    await run(session, f"ALTER TABLE t ADD EXCLUDE USING gist ({elements})")
    refused = 0
    for _ in range(50):
        number, new = dice.randrange(30), row(dice)
        tests = " AND ".join(
            f"{column} {operator} {new[column]}::{COLUMNS[column][0]}" for column, operator in operators.items()
        )
        conflicts = await run(session, f"SELECT FROM t WHERE id <> {number} AND ({tests}) IS TRUE")
        statement = f"INSERT INTO t VALUES ({number}, {', '.join(new.values())})"
        if await run(session, f"SELECT FROM t WHERE id = {number}"):
            statement = f"UPDATE t SET ({', '.join(new)}) = ({', '.join(new.values())}) WHERE id = {number}"
        assert await answer(session, statement) == ("23P01" if conflicts else []), (elements, statement)
        refused += bool(conflicts)
    assert refused, elements
    assert node.instance is not None
    assert not await findings_of(node.instance)


async def test_a_new_row_waits_for_a_change_that_may_remove_its_conflict(node: Node, session: Session) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (id int PRIMARY KEY, seats int[], EXCLUDE USING gist (seats WITH &&));
        INSERT INTO t VALUES (1, '{{1,2}}')""",
    )
    for change, seats in (("UPDATE t SET seats = '{1,3}'", "{2}"), ("DELETE FROM t WHERE id = 1", "{3}")):
        await run(session, "BEGIN")
        await run(session, change)
        insert = asyncio.ensure_future(answer(session_of(node), f"INSERT INTO t VALUES ({seats[1]}, '{seats}')"))
        while not insert.done() and not await run(session, "SELECT FROM pg_locks WHERE NOT granted"):
            await asyncio.wait([insert], timeout=0.01)
        assert not insert.done(), change
        await run(session, "COMMIT")
        assert await insert == []


async def test_a_row_whose_terms_were_reordered_does_not_conflict_with_itself(session: Session) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (id int, seats int[], EXCLUDE USING gist (seats WITH &&) INITIALLY DEFERRED);
        BEGIN; INSERT INTO t VALUES (1, '{{1}}'), (2, '{{1,2}}');
        UPDATE t SET seats = '{{2,1}}' WHERE id = 2; UPDATE t SET seats = '{{1,2}}' WHERE id = 2;
        DELETE FROM t WHERE id = 1""",
    )
    assert await answer(session, "COMMIT") == []


async def test_equal_values_without_terms_conflict_under_gin(session: Session) -> None:
    await run_script(session, "CREATE TABLE t (tags text[], EXCLUDE USING gin (tags WITH =))")
    assert await answer(session, "INSERT INTO t VALUES ('{}'), ('{a}')") == []
    assert await answer(session, "INSERT INTO t VALUES ('{}')") == "23P01"


@pytest.mark.parametrize("sharding", SHARDINGS)
async def test_leading_scalars_narrow_a_search(session: Session, sharding: str) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (id int, org int, name text, tags text[], spot point) WITH ({sharding});
        INSERT INTO t SELECT n, n % 2, word, ARRAY[word], point(n / 2, 0)
            FROM generate_series(0, 1999) n, LATERAL (SELECT CASE WHEN n % 2 = 0 OR n = 7 THEN 'oak' END) w (word);
        ANALYZE t; SET shardforge.fast_paths_off = on; SET shardforge.planner_off = rival_indexes""",
    )
    # Half of the rows have the term, and the other half belong to organization 1. Only row 7 is in both halves.
    for index, query, expected in (
        ("gist (org, name gist_trgm_ops)", "WHERE org = 1 AND name LIKE '%oak%'", 7),
        ("gin (org, tags)", "WHERE org IN (1, 2) AND tags @> '{oak}'", 7),
        ("gist (org, spot)", "WHERE org = 1 ORDER BY spot <-> point '(700,0)' LIMIT 1", 1401),
    ):
        await run(session, f"CREATE INDEX mixed ON t USING {index}")
        session.take_keys_read()
        assert await run(session, f"SELECT id FROM t {query}") == [(expected,)], query
        assert session.take_keys_read() < 10, query
        await run(session, "DROP INDEX mixed")


@pytest.mark.parametrize("other_index", ["", "CREATE INDEX ON t (org);"])
async def test_the_nearest_texts_are_sought_among_those_of_the_leading_scalars(
    session: Session, other_index: str
) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (id int PRIMARY KEY, org int, name text);
        INSERT INTO t SELECT n, n % 2, md5((n / 2)::text) FROM generate_series(0, 2999) n;
        CREATE INDEX ON t USING gist (org, name gist_trgm_ops); {other_index} ANALYZE t""",
    )
    [[before]] = await run(session, READ)
    assert await run(session, "SELECT id FROM t WHERE org = 1 ORDER BY name <-> md5('700') LIMIT 1") == [(1401,)]
    assert await run(session, READ) == [(before + 1,)]


async def test_a_nearest_scan_returns_no_row_that_a_policy_hides(session: Session) -> None:
    """The policy is enforced by the shard key, which the scan of the other index must take over."""
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (id int, org int, name text, spot point) WITH (shard_key = 'org');
        INSERT INTO t SELECT n, nullif(n % 3, 2), md5(n::text), point(n, 0) FROM generate_series(1, 3600) n;
        CREATE INDEX texts ON t USING gist (org, name gist_trgm_ops); CREATE INDEX spots ON t USING gist (org, spot);
        ANALYZE t; CREATE ROLE tenant; GRANT SELECT ON t TO tenant; ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON t USING (org = 1); SET ROLE tenant""",
    )
    for distance in ("name <-> md5('699')", "spot <-> point(699, 0)"):
        query = "SELECT id FROM t ORDER BY {}, id LIMIT 2"
        assert "Order By" in str(await run(session, f"EXPLAIN {query.format(distance)}"))
        assert await run(session, query.format(distance)) == await run(session, query.format(f"({distance}) + 0"))


async def test_bounds_do_not_search_keys_that_sort_differently_from_their_values(session: Session) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (q tsquery, path ltree);
        INSERT INTO t SELECT ('w' || n || repeat(' & a', n % 3))::tsquery, 'a' FROM generate_series(1, 3000) n""",
    )
    query = "SELECT count(*) FROM t WHERE q >= 'a & a' AND q <= 'a & a & a'"
    expected = await run(session, query)
    await run(session, "CREATE INDEX ON t USING gist (q, path)")
    assert await run(session, query) == expected != [(0,)]


async def test_combinations_wait_for_the_cluster_version(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run_script(session, EXTENSIONS)
    await create_table(session, "t", SHARDINGS[0])
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    for statement in (
        "CREATE INDEX ON t USING gist (org, path)",
        "CREATE INDEX ON t USING gist (path, during)",
        "ALTER TABLE t ADD EXCLUDE USING gist (path WITH =)",
        "ALTER TABLE t ADD EXCLUDE USING gist (seats WITH &&)",
        "ALTER TABLE t ADD EXCLUDE USING gist (mail gist_trgm_ops WITH %)",
    ):
        error = await failure(session, statement)
        assert (error.sqlstate, "operator classes" in error.message) == ("55000", True), statement
    await run(session, "CREATE INDEX ON t USING gin (org, mail gin_trgm_ops)")
    await run(session, "CREATE INDEX ON t USING gist (path, seats)")


async def test_class_parameters_are_discarded_until_the_cluster_is_upgraded(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run(session, "CREATE TABLE t (words tsvector)")
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    await run(session, "CREATE INDEX i ON t USING gist (words tsvector_ops (siglen = 100))")
    expected = "CREATE INDEX i ON public.t USING gist (words)"
    assert await run(session, "SELECT pg_get_indexdef('i'::regclass)") == [(expected,)]


async def test_rows_with_different_shard_keys_can_conflict(session: Session) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (org int, name text, EXCLUDE USING gist (name WITH =, org WITH <>))
            WITH (shard_key = 'org');
        INSERT INTO t VALUES (1, 'a'), (1, 'a')""",
    )
    assert await answer(session, "INSERT INTO t VALUES (2, 'a')") == "23P01"


async def test_an_inverted_exclusion_constraint_may_include_the_shard_key(session: Session) -> None:
    await run_script(
        session,
        f"""{EXTENSIONS} CREATE TABLE t (org int, seats int[]) WITH (shard_key = 'org');
        INSERT INTO t VALUES (1, '{{1,2}}'); ALTER TABLE t ADD EXCLUDE USING gist (org WITH =, seats WITH &&)""",
    )
    assert await answer(session, "INSERT INTO t VALUES (2, '{2}')") == []
    assert await answer(session, "INSERT INTO t VALUES (1, '{2}')") == "23P01"


async def test_an_index_that_is_less_effective_here_is_accepted_with_a_notice(session: Session) -> None:
    await run_script(session, "CREATE EXTENSION cube; CREATE TABLE t (c cube, place tid, places tid[])")
    for column, words in (("c", "does not sort"), ("place", "does not sort"), ("places", "does not speed up")):
        session.notices.clear()
        await run(session, f"CREATE INDEX ON t ({column})")
        assert [words in notice.message for _, notice in session.notices] == [True]
        assert await answer(session, f"CREATE UNIQUE INDEX ON t ({column})") == "0A000"
