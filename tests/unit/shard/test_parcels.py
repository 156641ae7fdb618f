"""Parcels in an engine with damaged files."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.state.command import Prepare
from shardforge.shard.state.parcels import parcels_in, put_parcel, readable_parcels
from shardforge.storage.damage import DamageError
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory


def test_a_damaged_block_costs_only_its_own_parcels(tmp_path: Path) -> None:
    chance, txns = random.Random(1), [TxnId(number) for number in range(1, 301)]
    with closing(RocksEngine(tmp_path, SharedMemory(1 << 20, 1 << 20))) as engine:
        for txn in txns:
            parcel = Prepare(txn, Timestamp(0), Timestamp(1), 1, b"a", [(b"key", chance.randbytes(500))], True)
            engine.write([put_parcel(txn, parcel)])
    [table] = tmp_path.glob("*.sst")
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"lost")
    with closing(RocksEngine(tmp_path, SharedMemory(1 << 20, 1 << 20), damaged=True)) as engine:
        with pytest.raises(DamageError):
            parcels_in(engine)
        found = [parcel.txn for parcel in readable_parcels(engine)]
    assert (found[0], found[-1]) == (txns[0], txns[-1])
    assert 200 < len(found) < 300
