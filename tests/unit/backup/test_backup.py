"""Backups of a running node, and what comes back of them: all objects, working, and at any moment that was kept."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.backup import creation, levels, recovery
from shardforge.backup.archive import Archive, chain, moments
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.fixtures import node_with
from tests.inprocess import failure, hashed, run, running_node, session_of

SCHEMA = """
CREATE ROLE reader LOGIN PASSWORD 'secret';
ALTER ROLE reader SET search_path = 'app';
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE SCHEMA app;
CREATE DOMAIN score AS int CHECK (value < 10);
CREATE DOMAIN app.even AS score DEFAULT 4 CHECK (value % 2 = 0);
CREATE TABLE app.person (id serial PRIMARY KEY, name text UNIQUE, m mood DEFAULT 'ok', ms mood[] DEFAULT '{sad,ok}');
CREATE TABLE visit (
    n int GENERATED ALWAYS AS IDENTITY, person int REFERENCES app.person, at date CHECK (at > '2000-01-01'));
CREATE TABLE place (
    town text, street text, score app.even, scores app.even[],
    names text[] DEFAULT '{a,b}', PRIMARY KEY (town, street)) WITH (shard_key = 'town');
CREATE INDEX place_street ON place (street);
CREATE INDEX place_names ON place USING gin (names);
CREATE TABLE log (at timestamptz, what text) WITH (sharding = 'range');
CREATE INDEX visit_at ON visit (at) WHERE person > 1;
CREATE VIEW seen AS SELECT name, at FROM app.person JOIN visit ON person = id;
CREATE TYPE hours AS RANGE (subtype = time);
CREATE TYPE spot AS (x int, label text);
CREATE TABLE booking (
    id int PRIMARY KEY, days daterange, open hours DEFAULT '[09:00,17:00)', spot spot DEFAULT (1, 'door'),
    EXCLUDE USING gist (days WITH &&));
INSERT INTO booking VALUES (1, '[2024-01-01,2024-01-05)'), (2, '[2024-01-05,2024-01-09)');
CREATE TYPE feeling AS (m mood, at spot);
CREATE TABLE diary (f feeling);
INSERT INTO diary VALUES (('ok', (1, 'door')));
COMMENT ON TABLE visit IS 'who came when';
SECURITY LABEL FOR shardforge ON SCHEMA public IS 'shard_key=org';
CREATE EXTENSION unaccent;
CREATE TEXT SEARCH CONFIGURATION app.fr (COPY = french);
ALTER TEXT SEARCH CONFIGURATION app.fr ALTER MAPPING FOR word WITH unaccent, french_stem;
CREATE TABLE article (
    body text PRIMARY KEY, words tsvector GENERATED ALWAYS AS (to_tsvector('app.fr', body)) STORED);
CREATE INDEX article_words ON article USING gin (words);
INSERT INTO article VALUES ('Les élèves');
INSERT INTO app.person (name) SELECT 'p' || i FROM generate_series(1, 500) i;
INSERT INTO visit (person, at) SELECT i, date '2024-01-01' + i FROM generate_series(1, 500) i;
INSERT INTO place SELECT 'town ' || i % 20, 'street ' || i FROM generate_series(1, 300) i;
INSERT INTO log SELECT now(), 'event ' || i FROM generate_series(1, 50) i;
"""


async def script(session: Session, text: str) -> None:
    for statement in text.split(";\n"):
        if statement.strip():
            await run(session, statement)


def cluster_of(node: Node) -> LocalCluster:
    assert node.instance is not None, "running"
    return LocalCluster(node.instance)


node = node_with(hashed(2))


@async_fixture
async def archive(node: Node, tmp_path: Path) -> Archive:
    await script(session_of(node), SCHEMA)
    return await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)


async def check(session: Session, people: int = 500) -> None:
    """Everything is there, and works."""
    assert await run(session, "SELECT objname, label FROM pg_seclabels") == [("public", "shard_key=org")]
    assert await run(session, "SELECT f::text FROM diary") == [('(ok,"(1,door)")',)]
    assert await run(session, "SELECT DISTINCT score FROM place WHERE names @> '{b}'") == [(4,)]
    for values in ("12", "3", "4, '{5}'"):
        columns = "town, street, score" + ", scores" * ("," in values)
        error = await failure(session, f"INSERT INTO place ({columns}) VALUES ('a', 'b', {values})")
        assert error.sqlstate == "23514"
    assert await run(session, "SELECT count(*), max(m)::text, min(ms::text) FROM app.person") == [
        (people, "ok", "{sad,ok}")
    ]
    assert await run(session, "SELECT count(*) FROM seen WHERE name = 'p7'") == [(1,)]
    assert await run(
        session, "SELECT count(*) FROM visit WHERE at BETWEEN '2024-01-10' AND '2024-01-19' AND person > 1"
    ) == [(10,)]
    assert await run(session, "SELECT count(*) FROM place WHERE town = 'town 3'") == [(15,)]
    assert await run(session, "SELECT town FROM place WHERE street = 'street 41'") == [("town 1",)]
    assert await run(session, "SELECT count(*), count(DISTINCT what) FROM log") == [(50, 50)]
    [(number,)] = await run(session, "INSERT INTO app.person (name) VALUES ('new') RETURNING id")
    assert number > people
    assert (await failure(session, "INSERT INTO app.person (name) VALUES ('p7')")).sqlstate == "23505"
    booked = "SELECT id FROM booking WHERE open = '[09:00,17:00)' AND (spot).label = 'door' ORDER BY days"
    assert await run(session, booked) == [(1,), (2,)]
    assert await run(session, "UPDATE article SET body = 'Hôtels' RETURNING words::text") == [("'hotel':1",)]
    assert await run(session, "SELECT body FROM article WHERE words @@ to_tsquery('app.fr', 'HÔTEL')") == [("Hôtels",)]
    assert (await failure(session, "INSERT INTO booking VALUES (3, '[2024-01-04,2024-01-05)')")).sqlstate == "23P01"
    assert (await failure(session, "INSERT INTO visit (person, at) VALUES (99999, '2024-01-01')")).sqlstate == "23503"
    assert (await failure(session, "INSERT INTO visit (person, at) VALUES (1, '1999-01-01')")).sqlstate == "23514"
    assert (await failure(session, "DELETE FROM app.person WHERE id = 7")).sqlstate == "23503"
    assert await run(session, "SELECT obj_description('visit'::regclass)") == [("who came when",)]


async def test_everything_comes_back_in_another_cluster(node: Node, archive: Archive) -> None:
    told: list[tuple[int, int]] = []
    made = await creation.create(cluster_of(node), archive, progress=lambda *done: told.append(done))
    assert made.full
    assert 0 < told[-1][0] == told[-1][1]
    assert made.size > 0
    async with running_node(hashed(5)) as other:
        await recovery.restore(cluster_of(other), archive)
        session = session_of(other)
        await check(session)
        assert await run(session, "SELECT rolname, rolcanlogin FROM pg_roles WHERE rolname = 'reader'") == [
            ("reader", True)
        ]
        again = await creation.create(cluster_of(other), archive, take_over=True)
        assert again.full, "another cluster continues nothing"


async def test_the_next_one_carries_only_what_changed(node: Node, archive: Archive) -> None:
    session = session_of(node)
    first = await creation.create(cluster_of(node), archive)
    await run(session, "UPDATE app.person SET name = 'q' || id WHERE id % 50 = 0")
    await run(session, "DELETE FROM visit WHERE person > 495")
    await run(session, "DELETE FROM app.person WHERE id > 495")
    await run(session, "CREATE TABLE late AS SELECT i FROM generate_series(1, 10) i")
    assert node.instance is not None
    second = await creation.create(cluster_of(node), archive)
    assert (second.base, second.after) == (first.id, first.until)
    assert second.size < first.size / 3
    async with running_node() as other:
        await recovery.restore(cluster_of(other), archive)
        session = session_of(other)
        assert await run(session, "SELECT count(*) FROM app.person WHERE name LIKE 'q%'") == [(9,)]
        assert await run(session, "SELECT sum(i) FROM late") == [(55,)]
        await check(session, 495)
    async with running_node() as other:
        await recovery.restore(cluster_of(other), archive, first.until)
        await check(session_of(other))


async def test_any_moment_comes_back_where_every_change_was_kept(node: Node, archive: Archive) -> None:
    assert node.instance is not None
    session, oracle = session_of(node), node.instance.store.coordinator.oracle
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "INSERT INTO t SELECT i, 0 FROM generate_series(1, 20) i")
    await creation.create(cluster_of(node), archive, keep_seconds=60)
    moments = []
    for number in range(1, 10):
        await run(session, f"UPDATE t SET v = {number} WHERE id <= {number}")
        await run(session, f"DELETE FROM t WHERE id = {20 - number}")
        moments.append((await oracle.next(), await run(session, "SELECT id, v FROM t ORDER BY id")))
        if number == 5:
            await creation.create(cluster_of(node), archive, keep_seconds=60)
    await run(session, "DROP TABLE t")
    await creation.create(cluster_of(node), archive, keep_seconds=60)
    for number, (moment, rows) in enumerate(moments):
        found = await recovery.restore(
            cluster_of(node), archive, moment, 0, Selection("shardforge", "", f"then{number}")
        )
        assert found.at == moment
        then = session_of(node, database=f"then{number}")
        assert await run(then, "SELECT id, v FROM t ORDER BY id") == rows


async def test_full_backups_and_long_chains_leave_no_moment_out(
    node: Node, archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(levels, "CHAIN_MAX", 3)
    assert node.instance is not None
    session, oracle = session_of(node), node.instance.store.coordinator.oracle
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    states, made = [], []
    for number in range(10):
        await run(session, f"INSERT INTO t VALUES ({number}, 0) ON CONFLICT DO NOTHING")
        await run(session, f"UPDATE t SET v = {number} WHERE id = {number // 2}")
        states.append((await oracle.next(), await run(session, "SELECT id, v FROM t ORDER BY id")))
        await run(session, f"DELETE FROM t WHERE id = {number - 1}")
        made.append(await creation.create(cluster_of(node), archive, full=number == 6, keep_seconds=60))
    assert [backup.full for backup in made] == [number in (0, 6) for number in range(10)]
    assert max(len(chain(made, backup)) for backup in made) == 3
    assert list(moments(made)) == [(made[0].until, made[-1].until)]
    for number, (moment, rows) in list(enumerate(states))[1:]:
        await recovery.restore(cluster_of(node), archive, moment, 0, Selection("shardforge", "t", f"then{number}"))
        assert await run(session, f"SELECT id, v FROM then{number} ORDER BY id") == rows


async def test_two_clusters_at_one_place_do_not_continue_each_other(node: Node, archive: Archive) -> None:
    await creation.create(cluster_of(node), archive)
    async with running_node() as other:
        assert (await creation.create(cluster_of(other), archive, take_over=True)).full
    await run(session_of(node), "DELETE FROM log")
    assert (await creation.create(cluster_of(node), archive, take_over=True)).full
    async with running_node() as other:
        await recovery.restore(cluster_of(other), archive)
        assert await run(session_of(other), "SELECT (SELECT count(*) FROM log), (SELECT count(*) FROM place)") == [
            (0, 300)
        ]


async def test_a_database_comes_back_beside_the_living_one(node: Node, archive: Archive) -> None:
    await creation.create(cluster_of(node), archive)
    session = session_of(node)
    await run(session, "DELETE FROM visit")
    with pytest.raises(DatabaseError, match="not empty"):
        await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge"))
    await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "", "before"))
    await check(session_of(node, database="before"))
    assert await run(session, "SELECT count(*) FROM visit") == [(0,)]


async def test_what_is_temporary_does_not_come_back(node: Node, archive: Archive) -> None:
    session = session_of(node)
    await run(session, "CREATE TYPE pg_temp.brief AS ENUM ('a')")
    await run(session, "CREATE FUNCTION pg_temp.brief() RETURNS int RETURN 1")
    await creation.create(cluster_of(node), archive)
    await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "", "restored"))
    await run(session, "CREATE DATABASE copied TEMPLATE shardforge")
    names = "SELECT * FROM (SELECT typname FROM pg_type UNION SELECT proname FROM pg_proc) _(n) WHERE n = 'brief'"
    assert await run(session, names) == [("brief",)]
    for database in ("restored", "copied"):
        assert await run(session_of(node, database=database), names) == []


async def test_a_table_comes_back_beside_the_living_one(node: Node, archive: Archive) -> None:
    await creation.create(cluster_of(node), archive)
    session = session_of(node)
    await run(session, "DELETE FROM visit")
    await run(session, "UPDATE app.person SET name = 'x' || id")
    with pytest.raises(DatabaseError, match="already exists"):
        await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "app.person"))
    wanted = Selection("shardforge", "app.person", "people")
    await recovery.restore(cluster_of(node), archive, wanted=wanted)
    joined = "SELECT count(*) FROM app.people b JOIN app.person a USING (id) WHERE b.name = 'p' || id AND a.m = b.m"
    assert await run(session, joined) == [(500,)]
    [(number,)] = await run(session, "INSERT INTO app.people (name) VALUES ('new') RETURNING id")
    assert number > 500
    assert (await failure(session, "INSERT INTO app.people (name) VALUES ('p7')")).sqlstate == "23505"
    await run(session, "DROP TABLE app.people")
    await run(session, "INSERT INTO app.person (name) VALUES ('still')")
    await run(session, "DROP TABLE place")
    await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "place"))
    assert await run(session, "SELECT town FROM place WHERE street = 'street 41'") == [("town 1",)]
    found = await recovery.restore(
        cluster_of(node), archive, wanted=Selection("shardforge", "visit", "visits"), accept=["foreign-keys"]
    )
    assert "visit_person_fkey" in found.notices[0]
    found = await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "booking", "booked"))
    assert not found.notices, "its types are still the same"
    found = await recovery.restore(cluster_of(node), archive, wanted=Selection("shardforge", "article", "same"))
    assert not found.notices, "its configuration is still the same"
    await run(session, "ALTER TEXT SEARCH CONFIGURATION app.fr DROP MAPPING FOR word")
    found = await recovery.restore(
        cluster_of(node), archive, wanted=Selection("shardforge", "article", "other"), accept=["names"]
    )
    assert found.notices == ['text search configuration "fr" has changed: the backup\'s version is restored as "fr1"']
    for table, words in (("same", ""), ("other", "'hotel':1")):
        made = await run(session, f"INSERT INTO {table} VALUES ('Hôtel') RETURNING words::text")
        assert made == [(words,)]
