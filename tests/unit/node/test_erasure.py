"""VACUUM FULL removes deleted values from real RocksDB files, logs and derived copies (tests/sim has the faults)."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.node import Node
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from tests.inprocess import on_disk, run_each, run_text, running_node, session_of

SECRET = b"ERASEME"


def holders(folder: Path) -> set[str]:
    """The kinds of the files that contain the secret. RocksDB's info log has keys in hexadecimal."""
    forms = SECRET, SECRET.hex().upper().encode()
    files = [path for path in folder.rglob("*") if path.is_file() and path.name != "reserve"]
    return {path.suffix or path.name.split("-")[0] for path in files if any(map(path.read_bytes().__contains__, forms))}


def test_an_engine_erases_one_span_and_waits_for_its_readers(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path, SharedMemory(1 << 20, 1 << 20), "none")  # compression would hide the secret
    engine.write([(b"vother", b"row")])
    engine.compact(b"v", b"w")
    (untouched,) = tmp_path.glob("*.sst")
    secret = b"vz" + SECRET
    engine.write([(secret, SECRET), (b"vzz", b"kept")])
    engine.compact(secret, b"w")
    snapshot = engine.snapshot()
    engine.write([(secret, None)])
    assert holders(tmp_path) == {".sst", "MANIFEST", "LOG"}
    steps = engine.erase_in_steps([(b"vz", b"w")])
    assert any(steps)
    assert snapshot.get(secret) == SECRET
    snapshot.close()
    del snapshot
    for _ in steps:
        pass
    assert holders(tmp_path) == set()
    assert untouched.exists()
    assert list(engine.scan(b"", b"\xff")) == [(b"vother", b"row"), (b"vzz", b"kept")]
    engine.close()


async def erased(node: Node) -> None:
    async with asyncio.timeout(120):
        while not any(event.text == "erasure 1 has finished" for event in node.peering.events):  # noqa: ASYNC110
            await asyncio.sleep(0.1)


@pytest.mark.costly
async def test_no_file_of_a_node_holds_deleted_values(tmp_path: Path) -> None:
    config = on_disk(tmp_path)
    storage = replace(config.storage, compression="none", gc_retention_sec=1)
    config = replace(config, storage=storage, columns=replace(config.columns, rows_min=10, wait_ms=60_000))
    report, nearest = "SELECT count(*), max(note) FROM member", "SELECT id FROM member ORDER BY place <-> '[0]' LIMIT 1"
    async with running_node(config) as node:
        session = session_of(node)
        await run_each(
            session,
            "CREATE EXTENSION vector",
            "CREATE TABLE member (id text PRIMARY KEY, note text UNIQUE, place vector(1))",
            "CREATE INDEX ON member USING hnsw (place vector_l2_ops)",
            "INSERT INTO member SELECT id, id, ARRAY[g] FROM generate_series(100, 299) g,"
            f" LATERAL (SELECT CASE WHEN g < 150 THEN '{SECRET.decode()}' ELSE 'kept' END || g) AS made (id)",
            "ANALYZE member",
            report,
        )
        await node.instance.vectors.wait_until_current()
        await session.close()
    assert {".sst", ".log"} <= holders(tmp_path)
    assert (tmp_path / "columns").exists()
    async with running_node(config) as node:
        session = session_of(node)
        await run_each(session, "DELETE FROM member WHERE id LIKE 'E%'", "VACUUM FULL member")
        await erased(node)
        assert holders(tmp_path) == set()
        assert not (tmp_path / "columns").exists()
        assert (await run_text(session, report))[0] == [["150", "kept299"]]
        assert (await run_text(session, nearest))[0] == [["kept150"]]
        await session.close()
