"""Scenes with the extension `colours`. `tests/unit/sql/types/test_added_extension.py` runs them in a new process."""

from __future__ import annotations

from pathlib import Path
from typing import Final
from unittest.mock import PropertyMock

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.node import Node
from shardforge.sql import pgdata
from shardforge.sql.bulk import choice, jobs, texts
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import answer, hashed, on_disk, run, run_script, run_text, running_node, session_of
from tests.planting import entries, findings_of, write
from tests.unit.sql.bulk.test_copy import copied
from tests.written_files import sizes_of, written_files

COLOURS: Final = {number: (number % 256, number * 7 % 256, number // 8) for number in range(1500)}
LINES: Final = "".join(f"{number}\t{number % 3}\t#{bytes(colour).hex()}\n" for number, colour in COLOURS.items())
TABLE: Final = (
    "CREATE EXTENSION colours; CREATE EXTENSION btree_gist; CREATE TABLE t (id int PRIMARY KEY, org int, c colour)"
)
INDEXES: Final = "CREATE INDEX bright ON t USING gist (c); CREATE INDEX channels ON t USING gin (c)"


async def check(node: Node) -> None:
    """The rows are there, each index finds the right ones by reading few keys, and the cluster verifies."""
    session = session_of(node)
    await run_script(session, "ANALYZE t; SET shardforge.fast_paths_off = on")
    assert await run(session, "SELECT c::text, brightness(c) FROM t WHERE id = 9") == [("#093f01", 73)]
    near = sorted(number for number, colour in COLOURS.items() if abs(sum(colour) - 300) <= 2)
    nearest = sorted(COLOURS, key=lambda number: (abs(sum(COLOURS[number]) - 300), number))[:3]
    for query, expected in (
        ("WHERE c && '#646464' ORDER BY id + 0", near),
        ("WHERE c @> 200 ORDER BY id + 0", [number for number, colour in COLOURS.items() if 200 in colour]),
        ("ORDER BY c <-> '#646464', id LIMIT 3", nearest),
    ):
        session.take_keys_read()
        assert [number for (number,) in await run(session, f"SELECT id FROM t {query}")] == expected, query
        assert session.take_keys_read() < 100, query
    assert node.instance is not None
    assert not await findings_of(node.instance)


async def test_values_are_parsed_stored_and_constrained(session: Session) -> None:
    await run_script(
        session, f"{TABLE}; ALTER TABLE t ADD many colour[], ADD EXCLUDE USING gist (org WITH =, c WITH &&)"
    )
    await run(session, "INSERT INTO t VALUES (1, 1, '#0A0000', '{#000001,NULL}'), (2, 2, '#0a0000'::colour, NULL)")
    assert (await run_text(session, "SELECT c, many FROM t WHERE id = 1"))[0] == [["#0a0000", "{#000001,NULL}"]]
    assert await answer(session, "INSERT INTO t VALUES (3, 1, 'red')") == "22P02"
    assert await answer(session, "INSERT INTO t VALUES (3, 1, '#000606')") == "23P01"
    assert await answer(session, "INSERT INTO t VALUES (3, 1, '#000607')") == []
    await run(session, "CREATE TABLE keyed (c colour, n int, PRIMARY KEY (c, n)) WITH (shard_key = 'c')")
    await run(session, "INSERT INTO keyed SELECT c, id FROM t")
    assert await answer(session, "INSERT INTO keyed VALUES ('#0A0000', 1)") == "23505"
    assert await run(session, "SELECT sum(n) FROM keyed") == [(6,)]


async def test_an_update_that_keeps_the_key_is_checked(session: Session) -> None:
    await run_script(
        session,
        f"""{TABLE}; ALTER TABLE t ADD EXCLUDE USING gist (c WITH &&);
        INSERT INTO t VALUES (1, 1, '#00000a'), (2, 1, '#00000d')""",
    )
    assert await answer(session, "UPDATE t SET c = '#00000b' WHERE id = 1") == "23P01"
    assert await answer(session, "UPDATE t SET c = '#0a0000' WHERE id = 1") == []


@pytest.mark.parametrize("indexes_first", [True, False])
async def test_workers_load_and_index_it(indexes_first: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    monkeypatch.setattr(choice, "DDL_ROWS", 100)
    files = written_files(monkeypatch, jobs._Job)
    slowly = sizes_of(monkeypatch, texts.TextReader, "_convert_individually", len)
    async with running_node(hashed(2)) as node:
        session = session_of(node)
        await run_script(session, f"{TABLE}; {INDEXES}" if indexes_first else TABLE)
        await copied(session, "COPY t FROM STDIN", LINES)
        assert (any(files), slowly) == (True, [])
        if not indexes_first:
            files.clear()
            await run_script(session, INDEXES)
            assert any(files)
        await check(node)


async def test_a_worker_process_knows_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 1000)
    async with running_node(on_disk(tmp_path)) as node:
        session = session_of(node)
        await run_script(session, f"{TABLE}; {INDEXES}")
        await copied(session, "COPY t FROM STDIN", LINES)
        await check(node)
        assert node.instance is not None
        assert node.instance.workers.counts["copy", "workers"] == 1


def test_its_oids_may_lie_between_those_of_other_extensions() -> None:
    around = (14000, 14100, 14300, 14400, 14600, 16249, 16300)
    owners = ["citext", "colours", "hstore", "colours", "ltree", "vector", "colours"]
    assert list(map(pgdata.extension_of, around)) == owners


async def test_a_backup_restores_it_and_verify_checks_it(node: Node, session: Session, tmp_path: Path) -> None:
    await run_script(session, f"{TABLE}; {INDEXES}")
    await copied(session, "COPY t FROM STDIN", LINES)
    archive = await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)
    assert node.instance is not None
    await creation.create(LocalCluster(node.instance), archive)
    async with running_node(hashed(3)) as other:
        assert other.instance is not None
        await recovery.restore(LocalCluster(other.instance), archive)
        await check(other)
    await write(session, {(await entries(session, "t", "bright"))[0][0]: None})
    assert len(await findings_of(node.instance)) == 1


async def test_it_waits_for_the_cluster_version(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    assert await answer(session, "CREATE EXTENSION colours") == "55000"
