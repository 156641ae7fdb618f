"""A replica is copied as RocksDB's files: whole, resumed after a break, never damaged, or else as pairs."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.errors import StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.rpc.calls import pack, unpack
from shardforge.shard.snapshot import fetch
from shardforge.shard.snapshot.fetch import Fetch, RateLimiter
from shardforge.shard.snapshot.pins import Pins
from shardforge.shard.snapshot.transfer import FILE_PIECE, LIST_FILES, METHOD, PLACE, Pull, PullFile, SnapshotCounters
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine
from shardforge.storage.file_sets import Export
from shardforge.storage.files import Measure
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.engine_folders import new_folder, remove
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.shipping import ROCKSDB, RocksExport, RocksImport
from shardforge.storage.sst.writer import TableWriter
from tests.inline import Inline
from tests.refusals import fails_with


class Pair:
    """A sender, a receiver's folder, and the network between them."""

    kind = ROCKSDB

    def __init__(self, root: Path) -> None:
        self.memory = SharedMemory(8 << 20, 64 << 20)
        self.here, self.there = root / "here", root / "there"
        self.here.mkdir()
        self.opened: list[Engine] = []
        self.engine = self.open(self.there / "data")
        self.pins = Pins(Inline(), 64 << 10)
        self.calls = Counter[str]()
        self.is_lossy = False
        self.spoiled = "none"
        self.spoiled_at = 0.5
        draw = random.Random(1)
        self.engine.write([(b"v%06d" % number, draw.randbytes(100)) for number in range(3000)])

    def open(self, path: Path) -> RocksEngine:
        self.opened.append(engine := RocksEngine(path, self.memory))
        return engine

    def receive(self) -> RocksImport:
        return RocksImport(new_folder(self.here), self.open)

    def stage(self) -> Engine:
        return self.open(new_folder(self.here))

    def drop(self, staged: Any) -> None:
        staged.close()
        remove(staged.path)

    async def export(self, _kind: str) -> Export:
        folder = new_folder(self.there)
        export = RocksExport(self.engine, folder)
        for path in list(folder.glob(self.spoiled)):
            data = bytearray(path.read_bytes())
            data[int(len(data) * self.spoiled_at)] ^= 1
            path.unlink()  # the engine keeps its own
            path.write_bytes(data)
        return export

    async def call(self, node: NodeId, method: str, body: bytes, _seconds: float) -> bytes:
        self.calls[method] += 1
        if method == LIST_FILES:
            return pack(await self.pins.files(1, ROCKSDB, node, 0.0))
        if method == PLACE:
            return self.pins.place(1, node, 0.0).encode()
        if method == METHOD:
            return (await self.pins.piece(1, unpack(body, Pull).after, node, 0.0))[0]
        if method != FILE_PIECE:
            self.pins.taken(1, node, 0.0)
            return b""
        pull = unpack(body, PullFile)
        piece = await self.pins.file_piece(1, pull.name, pull.offset, node, 0.0)
        if self.is_lossy and self.calls[method] % 3 == 1:
            raise StorageError("the connection broke", "08006")
        return piece[1:] if self.is_lossy and self.calls[method] % 3 == 2 else piece

    async def copy(self, siblings: tuple[int, ...] = ()) -> None:
        """Copy the engine, and see that the copy has the same pairs and that nothing else is left."""
        me: Any = self
        pulling = Fetch(me, Inline(), SystemClock(), SnapshotCounters(), RateLimiter(1e9))
        pulling.siblings = siblings
        staged = await pulling.state(
            NodeId(2), ShardId(1), self.pins.pin(self.engine, 0.0, self.export), self, links=True
        )
        assert list(staged.scan(b"", b"\xff")) == list(self.engine.scan(b"", b"\xff"))
        await self.pins.wait_for_removals()
        assert len(list(self.here.iterdir())) == len(list(self.there.iterdir())) == 1


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(fetch, "PAUSE_SECONDS", 0.0)
    made = Pair(tmp_path)
    yield made
    for engine in made.opened:
        engine.close()


async def test_files_carry_large_values_pieces_linked_tables_and_removals(pair: Pair, tmp_path: Path) -> None:
    draw, writer = random.Random(2), TableWriter(tmp_path / "table")
    writer.add([b"vx%05d" % number for number in range(2000)], [draw.randbytes(50) for _ in range(2000)])
    writer.finish()
    pair.engine.ingest([(tmp_path / "table").read_bytes()])
    pair.engine.write([(b"vlarge", draw.randbytes(2 << 20)), mvcc.put_piece(b"x", 0, draw.randbytes(100_000))])
    pair.engine.delete_span(b"v000100", b"v000200")
    await pair.copy()
    assert not pair.calls[METHOD]
    assert list(pair.here.glob("*/*.pieces"))


@pytest.mark.parametrize("is_one_disk", [True, False])
async def test_a_process_of_the_same_machine_links_the_tables(pair: Pair, monkeypatch, is_one_disk: bool) -> None:
    if not is_one_disk:
        monkeypatch.setattr(pair.pins, "place", lambda *_: "/nowhere")
    await pair.copy(siblings=(2,))
    assert {path.stat().st_nlink for path in pair.here.glob("*/*.sst")} == {2 if is_one_disk else 1}
    assert (pair.calls[FILE_PIECE] == 2) == is_one_disk


async def test_a_piece_that_is_lost_or_damaged_is_the_only_one_that_comes_again(pair: Pair) -> None:
    pair.is_lossy = True
    await pair.copy()
    pieces = sum(-(-path.stat().st_size // (64 << 10)) for path in pair.here.glob("*/*.sst")) + 2
    assert (pair.calls[FILE_PIECE], pair.calls[METHOD]) == (3 * pieces, 0)


@pytest.mark.parametrize(
    ("name", "at"),
    [("*.sst", 0.5), ("*.sst", 0.99), ("*.sst", 0.999), ("*.pieces", 0.5), ("MANIFEST-*", 0.9), ("CURRENT", 0.5)],
)
async def test_a_damaged_file_is_not_taken(pair: Pair, name: str, at: float) -> None:
    pair.engine.write([mvcc.put_piece(b"x", 0, bytes(100_000))])
    pair.spoiled, pair.spoiled_at = name, at
    await pair.copy()
    assert pair.calls[METHOD], "pairs have come instead"


async def test_files_that_would_fill_the_disk_are_not_pulled(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    small = SimpleNamespace(measure=lambda _: Measure(100_000, 1 << 30))
    monkeypatch.setattr("shardforge.storage.rocksdb.shipping.OS_FILES", small)
    with fails_with("53100"):
        await pair.copy()
    assert pair.calls.keys() == {LIST_FILES}
    assert not list(pair.here.iterdir())
