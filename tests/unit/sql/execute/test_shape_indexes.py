"""Indexes over shapes find the rows that a scan finds."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, running_node, session_of

ROWS = """insert into shapes select i, point(i % 97 / 3.0, i % 89), box(point(i % 83, 0), point(i % 83 + i % 5, i % 7)),
    circle(point(i % 79, i % 11), i % 6 + 0.5), polygon(box(point(i % 73, 0), point(i % 73 + 2, i % 9)))
    from generate_series(1, 3000) i"""
UNUSUAL = """insert into shapes values (0, null, null, null, null),
    (-1, '(nan,1)', '(nan,1),(2,3)', '<(nan,1),nan>', '((nan,1),(2,3))'),
    (-2, '(inf,-inf)', '(inf,1),(2,3)', '<(inf,1),4>', '((inf,1),(2,3))')"""
CONDITIONS = [
    "at <@ box '(10,10),(12,20)'",
    "box '(10,10),(12,20)' @> at",
    "at <@ circle '<(10,10),2.5>'",
    "at <@ polygon '((0,0),(10,0),(0,20))'",
    "at ~= point '(1,3)'",
    "at ~= point '(nan,1)'",
    "at << point '(1,1)'",
    "point '(31,1)' << at",
    "area && box '(10,2),(12,20)'",
    "area <@ box '(10,0),(20,20)'",
    "area @> point '(10,1)'",
    "area ~= box '(10,0),(10,0)'",
    "area &> box '(80,10),(80,10)'",
    "area >> box '(80,10),(80,10)'",
    "area &< box '(3,3),(1,1)'",
    "reach && circle '<(10,10),4>'",
    "reach <@ circle '<(10,10),14>'",
    "reach @> circle '<(10,10),1>'",
    "outline && polygon '((10,1),(12,1),(10,2))'",
    "outline @> polygon '((10,1),(10.5,1),(10,2))'",
    "point(at[1], at[0]) <@ box '(5,5),(6,6)'",
]


@pytest.mark.parametrize("sharding", ["hash", "range"])
def test_indexes_over_shapes_find_what_a_scan_finds(sharding: str) -> None:
    async def found(session: Session) -> list[list[tuple[int]]]:
        return [await run(session, f"select id from shapes where {condition} order by id") for condition in CONDITIONS]

    async def test() -> None:
        async with running_node() as node:
            session = session_of(node)
            await run(
                session,
                "create table shapes (id int primary key, at point, area box, reach circle, outline polygon)"
                f" with (sharding = '{sharding}')",
            )
            await run(session, ROWS)
            await run(session, UNUSUAL)
            expected = await found(session)
            assert all(expected), "each condition holds for some row"
            await run(session, "create index on shapes using gist (at)")
            await run(session, "create index on shapes using gist (area)")
            await run(session, "create index on shapes using gist (reach)")
            await run(session, "create index on shapes using spgist (outline)")
            await run(session, "create index on shapes using gist (point(at[1], at[0]))")
            await run(session, "analyze shapes")
            for condition, ids in zip(CONDITIONS, expected, strict=True):
                assert await run(session, f"select id from shapes where {condition} order by id") == ids, condition
            plan = await run(session, f"explain select id from shapes where {CONDITIONS[0]}")
            assert any("Index Scan using shapes_at_idx" in line for (line,) in plan), plan
            await run(session, "update shapes set at = '(500,500)' where id = 7")
            assert await run(session, "select id from shapes where at ~= point '(500,500)'") == [(7,)]
            plan = await run(session, f"explain select id from shapes where {CONDITIONS[-1]}")
            assert any("Index Scan using shapes_point_idx" in line for (line,) in plan), plan

    asyncio.run(test())


NEAREST = [
    "order by at <-> point '(10,20)', id limit 5",
    "where id % 3 = 0 order by point '(-4,200)' <-> at, id limit 4 offset 3",
    "order by at <-> box '(10,20),(12,21)', id limit 7",
    "order by at <-> circle '<(30,30),2>', id limit 1",
    "order by at <-> point '(nan,1)', id limit 3",
    "where id < 5 order by at <-> point '(1,1)', id limit 50",
    "where id <= 2 order by at <-> point '(1,1)' nulls first, id limit 2",
    "order by point(at[1], at[0]) <-> point '(20,10)', id limit 5",
]


@pytest.mark.parametrize("sharding", ["hash", "range"])
async def test_the_nearest_rows_by_an_index_are_those_of_a_scan(session: Session, sharding: str) -> None:
    await run(
        session,
        "create table shapes (id int primary key, at point, area box, reach circle, outline polygon)"
        f" with (sharding = '{sharding}')",
    )
    await run(session, ROWS)
    await run(session, UNUSUAL)
    expected = [await run(session, f"select id from shapes {wanted}") for wanted in NEAREST]
    await run(session, "create index on shapes using gist (at)")
    await run(session, "create index on shapes using gist (point(at[1], at[0]))")
    for wanted, ids in zip(NEAREST, expected, strict=True):
        assert await run(session, f"select id from shapes {wanted}") == ids, wanted
    plan = await run(session, f"explain select id from shapes {NEAREST[0]}")
    assert any("Index Scan using shapes_at_idx" in line for (line,) in plan), plan
    await run(session, "begin")
    await run(session, "insert into shapes values (9000, '(10,20.001)')")
    assert await run(session, f"select id from shapes {NEAREST[0]}") != expected[0], "own rows are found"
    await run(session, "rollback")
    lateral = "select a.id, b.id from shapes a, lateral (select id from shapes b where b.id <> a.id"
    found = await run(session, f"{lateral} order by a.at <-> b.at, id limit 1) b where a.id in (5, 6) order by 1")
    slow = await run(session, f"{lateral} order by (a.at <-> b.at) + 0, id limit 1) b where a.id in (5, 6) order by 1")
    assert found == slow
    assert len(found) == 2


async def test_places_on_the_earth_are_found_by_their_index(session: Session) -> None:
    await run(session, "create extension earthdistance cascade")
    await run(session, "create table places (id int primary key, lat float8, lng float8)")
    await run(
        session,
        "insert into places select i, i % 60 * 3 - 89, i / 60 * 7 - 175 from generate_series(1, 3000) i",
    )
    near = "earth_box(ll_to_earth(52.5, 13.4), 500000) @> ll_to_earth(lat, lng)"
    expected = await run(session, f"select id from places where {near} order by id")
    assert len(expected) > 1
    await run(session, "create index places_spot on places using gist (ll_to_earth(lat, lng))")
    await run(session, "analyze places")
    assert await run(session, f"select id from places where {near} order by id") == expected
    plan = await run(session, f"explain select id from places where {near}")
    assert any("Index Scan using places_spot" in line for (line,) in plan), plan
    assert (await failure(session, "create unique index on places (ll_to_earth(lat, lng))")).sqlstate == "0A000"


async def test_shapes_exclude_each_other_wherever_they_are(session: Session) -> None:
    await run(session, "create table areas (id int, area box, exclude using gist (area with &&))")
    await run(
        session,
        "insert into areas select i, box(point(i, 0), point(i + 0.5, 1)) from generate_series(1, 300) i",
    )
    await run(session, "insert into areas values (0, '(-50,5),(500,6)')")
    for area in ("(7.4,0.5),(7.6,0.7)", "(100,2),(101,5.5)", "(-100,0),(1,1)", "(299.9,0),(300,0)"):
        error = await failure(session, f"insert into areas values (1000, '{area}')")
        assert error.sqlstate == "23P01", area
    await run(session, "insert into areas values (1000, '(7.6,0.5),(7.9,0.7)')")
    await run(session, "create table spots (id int, spot point)")
    await run(session, "insert into spots select i, point(i / 20, i % 20) from generate_series(0, 399) i")
    await run(session, "alter table spots add constraint once exclude using gist (spot with ~=)")
    assert (await failure(session, "insert into spots values (400, '(7,3.0000005)')")).sqlstate == "23P01"
    await run(session, "alter table spots drop constraint once")
    await run(session, "insert into spots values (400, '(7,3.0000005)')")
    error = await failure(session, "alter table spots add constraint once exclude using gist (spot with ~=)")
    assert error.sqlstate == "23P01"


async def test_joins_of_shapes_look_up_their_places(session: Session) -> None:
    await run(session, "create table spots (id int primary key, spot point)")
    await run(session, "create table areas (id int primary key, area polygon)")
    await run(session, "insert into spots select i, point(i % 60, i / 60) from generate_series(1, 2400) i")
    await run(
        session,
        "insert into areas select i, polygon(6, circle(point(i * 3, i), 2.5)) from generate_series(1, 20) i",
    )
    queries = [
        "select a.id, s.id from areas a join spots s on s.spot <@ a.area order by 1, 2",
        "select a.id, count(spot) from areas a left join spots s on area @> spot group by 1 order by 1",
        "select id from spots s where exists (select from areas where area @> s.spot) order by 1",
    ]
    expected = [await run(session, query) for query in queries]
    assert all(expected)
    await run(session, "create index spots_spot on spots using gist (spot)")
    await run(session, "create index areas_area on areas using gist (area)")
    await run(session, "analyze")
    for query, rows in zip(queries, expected, strict=True):
        assert await run(session, query) == rows, query
    plan = await run(session, f"explain {queries[0]}")
    assert any("Index Scan using spots_spot" in line for (line,) in plan), plan
