"""A table's layout reaches its partitions, however they arrive, unless they have a layout of their own."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node import Node
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.purge import Purger
from shardforge.sql.ddl.backfill import rewrite
from shardforge.sql.ddl.tables import alter_options, alter_table, create_table
from shardforge.sql.session.session import Session
from tests.beside_writers import Gate, described, indexes_agree, nothing_is_held, stored
from tests.inprocess import failure, run, run_each, run_script, session_of
from tests.three_nodes import until

COLUMNS = "(k int, day int, id int, PRIMARY KEY (k, day, id))"
KEYED = "WITH (shard_key = 'k')"
TREE = """
CREATE TABLE t (k int, day int, id int, PRIMARY KEY (k, day, id)) PARTITION BY RANGE (day) {options};
CREATE INDEX ON t (id);
CREATE TABLE early PARTITION OF t FOR VALUES FROM (0) TO (1);
CREATE TABLE late PARTITION OF t FOR VALUES FROM (1) TO (3) PARTITION BY LIST (day);
CREATE TABLE late_1 PARTITION OF late FOR VALUES IN (1);
CREATE TABLE late_2 (gone int, id int NOT NULL, day int NOT NULL, k int NOT NULL);
ALTER TABLE late_2 DROP gone;
INSERT INTO late_2 SELECT g, 2, g % 5 FROM generate_series(21, 30) g;
ALTER TABLE late ATTACH PARTITION late_2 FOR VALUES IN (2);
INSERT INTO t SELECT g % 5, g % 2, g FROM generate_series(1, 20) g
"""
TABLES = ("t", "early", "late", "late_1", "late_2")
LEAVES = ("early", "late_1", "late_2")


def everywhere(layout: str) -> dict[str, str]:
    return dict.fromkeys(TABLES, layout)


async def layouts(session: Session, name: str = "t") -> dict[str, str]:
    """The shard key, or else the sharding, of each table in a tree."""
    found = {}
    root = await described(session, name)
    for table in with_partitions(session.catalog, root):
        names = {column.id: column.name for column in table.columns}
        found[table.name] = ",".join(names[attnum] for attnum in table.sharding.shard_key) or table.sharding.kind
    return found


async def check_rows(node: Node, session: Session) -> None:
    assert await run(session, "SELECT count(*), sum(id) FROM t") == [(30, 465)]
    assert await run(session, "SELECT id FROM t WHERE k = 3 ORDER BY id") == [(n,) for n in range(3, 30, 5)]
    for name in LEAVES:
        await indexes_agree(node, session, name)


@pytest.fixture
def online(monkeypatch: pytest.MonkeyPatch) -> Gate:
    """Makes a small tree move beside writers, and holds it when all partitions are copied."""
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 6)
    return Gate(monkeypatch, rewrite, "catch_up")


@pytest.mark.parametrize(("options", "layout"), [(KEYED, "k"), ("WITH (sharding = 'hash')", "hash"), ("", "range")])
async def test_created_and_attached_partitions_take_the_layout(
    node: Node, session: Session, options: str, layout: str
) -> None:
    await run_script(session, TREE.format(options=options))
    assert await layouts(session) == everywhere(layout)
    await check_rows(node, session)


@pytest.mark.parametrize("rows_under_the_lock", [6, 1000])
async def test_set_and_reset_reach_every_level(
    node: Node, session: Session, monkeypatch: pytest.MonkeyPatch, rows_under_the_lock: int
) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", rows_under_the_lock)
    await run_script(session, TREE.format(options=""))
    for command, layout in (
        ("t SET (shard_key = 'k')", "k"),
        ("ONLY t SET (shard_key = 'id, k')", "id,k"),
        ("t RESET (sharding)", "id,k"),
        ("ONLY t RESET (shard_key)", "range"),
        ("t SET (sharding = 'hash')", "hash"),
        ("t RESET (sharding)", "range"),
    ):
        await run(session, f"ALTER TABLE {command}")
        assert await layouts(session) == everywhere(layout), command
        await check_rows(node, session)


async def test_one_statement_adds_the_column_and_shards_by_it(session: Session) -> None:
    await run_script(session, TREE.format(options=""))
    keys = "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (org, day, id)"
    await run(session, f"ALTER TABLE t SET (shard_key = 'org'), ADD org int DEFAULT 7, {keys}")
    assert await layouts(session) == everywhere("org")
    assert await run(session, "SELECT count(*) FROM t WHERE org = 7") == [(30,)]


async def test_an_attached_tree_takes_the_layout_under_its_current_name(session: Session) -> None:
    await run_script(session, TREE.format(options=""))
    await run_script(
        session,
        """CREATE TABLE top (org int, day int, id int) PARTITION BY RANGE (id) WITH (shard_key = 'org');
        ALTER TABLE top RENAME org TO k; ALTER TABLE top ATTACH PARTITION t DEFAULT""",
    )
    assert await layouts(session) == everywhere("k")


async def test_an_explicit_layout_stays_until_it_is_reset(node: Node, session: Session) -> None:
    await run_script(session, TREE.format(options=""))
    await run(session, "ALTER TABLE late SET (sharding = 'hash')")
    await run(session, "ALTER TABLE t SET (shard_key = 'k')")
    assert [notice.message for _, notice in session.notices] == ['partition "late" keeps its own layout, sharding=hash']
    await run_script(
        session,
        f"""CREATE TABLE made PARTITION OF t FOR VALUES FROM (3) TO (4) WITH (sharding = 'range');
        CREATE TABLE brought {COLUMNS} WITH (shard_key = 'id');
        ALTER TABLE t ATTACH PARTITION brought FOR VALUES FROM (4) TO (5)""",
    )
    own = {"made": "range", "brought": "id"}
    assert await layouts(session) == everywhere("hash") | {"t": "k", "early": "k"} | own
    await run_each(session, "ALTER TABLE late RESET (sharding)", "ALTER TABLE brought RESET (shard_key)")
    assert await layouts(session) == everywhere("k") | own | {"brought": "k"}
    await check_rows(node, session)


@pytest.mark.parametrize("option", ["shard_key=k", "sharding=hash"])
async def test_a_detached_partition_declares_the_layout_that_it_keeps(session: Session, option: str) -> None:
    await run_script(session, TREE.format(options=f"WITH ({option})"))
    before = await layouts(session, "late")
    await run(session, "ALTER TABLE t DETACH PARTITION late")
    assert await layouts(session, "late") == before
    declared = "SELECT relname, unnest(reloptions) FROM pg_class WHERE relname LIKE 'late%'"
    assert await run(session, declared) == [("late", option)]
    await run(session, "ALTER TABLE late RESET (shard_key, sharding)")
    assert set((await layouts(session, "late")).values()) == {"range"}


async def test_a_partition_that_cannot_take_the_layout_is_named(session: Session) -> None:
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(alter_options, "_check_shard_column", lambda column: None)
        await run(session, f"CREATE TABLE t (k jsonb, day int) PARTITION BY RANGE (day) {KEYED}")
    await run(session, "CREATE TABLE part (LIKE t)")
    error = await failure(session, "ALTER TABLE t ATTACH PARTITION part DEFAULT")
    assert (error.sqlstate, error.detail) == ("0A000", 'Partition "part" cannot take the layout of its parent.')


async def test_repeating_set_moves_only_the_partitions_that_were_left_behind(node: Node, session: Session) -> None:
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(create_table, "layout_in_force", lambda catalog, table: {})
        await run_script(session, TREE.format(options=KEYED))
    assert await layouts(session) == everywhere("range") | {"t": "k", "late_2": "k"}
    in_place = await described(session, "late_2")
    await run(session, "ALTER TABLE t SET (shard_key = 'k')")
    assert await layouts(session) == everywhere("k")
    assert await described(session, "late_2") == in_place
    await check_rows(node, session)


async def test_the_parents_owner_moves_partitions_of_other_owners(session: Session) -> None:
    await run_script(session, TREE.format(options=""))
    await run_each(session, "CREATE ROLE ada", "ALTER TABLE t OWNER TO ada", "SET ROLE ada")
    await run(session, "ALTER TABLE t SET (shard_key = 'k')")
    assert await layouts(session) == everywhere("k")


@pytest.mark.parametrize("key", ["", "ALTER TABLE t DROP CONSTRAINT t_pkey"])
async def test_writers_continue_until_all_partitions_are_copied(
    node: Node, session: Session, online: Gate, key: str
) -> None:
    await run_script(session, f"{TREE.format(options='')}; {key}")
    writer = session_of(node)
    async with online.beside(session, "ALTER TABLE t SET (shard_key = 'k')") as altering:
        await run_each(writer, "SET lock_timeout = 100", "UPDATE t SET day = (day + 1) % 3 WHERE id % 4 = 0")
        await run_each(writer, "DELETE FROM late_2 WHERE id = 21", "BEGIN", "INSERT INTO early VALUES (1, 0, 21)")
    await until(lambda: session.lock_owner.waiting_for is not None)
    await run(writer, "COMMIT")
    await altering
    assert await layouts(session) == everywhere("k")
    await check_rows(node, session)
    await run_each(session, "INSERT INTO early SELECT k, 0, id + 100 FROM t", "DELETE FROM t WHERE id > 100")
    await check_rows(node, session)
    await nothing_is_held(node)


async def test_a_partition_moves_only_after_the_key_checks_on_its_ancestor(
    node: Node, session: Session, online: Gate
) -> None:
    await run_script(session, TREE.format(options=""))
    await run(session, "CREATE TABLE child (k int, day int, id int, FOREIGN KEY (k, day, id) REFERENCES t)")
    writer = session_of(node)
    async with online.beside(session, "ALTER TABLE late SET (shard_key = 'k')") as altering:
        await run_each(writer, "BEGIN", "INSERT INTO child VALUES (1, 1, 1)")
    await until(lambda: session.lock_owner.waiting_for is not None)
    await run(writer, "COMMIT")
    await altering
    assert (await failure(session, "DELETE FROM t WHERE id = 1")).sqlstate == "23503"


async def test_a_change_that_fails_at_the_end_leaves_nothing(
    node: Node, session: Session, online: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert node.instance is not None
    await run_script(session, TREE.format(options=""))
    copies, copy = [], rewrite.copy
    monkeypatch.setattr(rewrite, "copy", lambda *given: copies.append(given[1].new) or copy(*given))
    reader = session_of(node)
    await run(session, "SET lock_timeout = 20")
    async with online.beside(session, "ALTER TABLE t SET (shard_key = 'k')") as altering:
        await run_each(reader, "BEGIN", "TABLE late_2")
    [error] = await asyncio.gather(altering, return_exceptions=True)
    assert error.sqlstate == "55P03"
    await run(reader, "COMMIT")
    assert await layouts(session) == everywhere("range")
    await nothing_is_held(node)
    while await Purger(node.instance.catalog, node.instance.store).purge():
        pass
    assert [any(await stored(node, one)) for one in copies] == [False] * len(LEAVES)
    await check_rows(node, session)


async def test_partitions_without_a_key_can_lose_their_former_shard_key(session: Session) -> None:
    await run_script(
        session,
        f"""CREATE TABLE t (k int, day int) PARTITION BY LIST (day) {KEYED};
        CREATE TABLE part PARTITION OF t DEFAULT; INSERT INTO t VALUES (1, 1);
        ALTER TABLE t RESET (shard_key); ALTER TABLE t DROP k; INSERT INTO t VALUES (2)""",
    )
    assert await run(session, "TABLE t ORDER BY day") == [(1,), (2,)]
