"""The notes of changed keys name every later version, whatever happens to the engine, and little else."""

from __future__ import annotations

import random

import pytest

from shardforge.ids import Timestamp
from shardforge.storage import change_notes, changes, mvcc
from shardforge.storage.change_notes import ChangeNotes
from shardforge.storage.changes import ChangeReader
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Pair
from shardforge.storage.memory import MemoryEngine


def key_of(number: int) -> bytes:
    return b"r" + bytes(8) + number.to_bytes(4)


def commit(engine: MemoryEngine, notes: ChangeNotes, keys: list[bytes], at: int, *, is_noted: bool = True) -> None:
    versions = [(key, Timestamp(at), b"row") for key in keys]
    writes = notes.writes(keys, at, []) if is_noted else []
    engine.write([*writes, *(mvcc.put_version(*version) for version in versions)])
    if is_noted:
        notes.written()


def read(engine: MemoryEngine, notes: ChangeNotes, after: int) -> list[Pair]:
    return list(ChangeReader(engine, notes, after).pairs(b"v", b"w"))


@pytest.mark.interpreted
@pytest.mark.parametrize("seed", range(6))
def test_no_change_is_missed(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    small = {"NOTES_MAX": 4, "PAGE_BYTES": 200, "KEYS_MAX": 6, "KEY_BYTES": 16, "SPANS_MAX": 1 + seed}
    for name, value in (small | {"PAGES_MIN": 3, "ENGINE_BYTES_A_PAGE": 2000}).items():
        monkeypatch.setattr(change_notes, name, value)
    monkeypatch.setattr(changes, "LOOKED_MAX", 7)
    pick, engine, skipped = random.Random(seed), MemoryEngine(), 0
    notes = ChangeNotes(engine)
    for step in range(10, 200):
        numbers = [pick.randrange(3000) for _ in range(pick.choice([0, 1, 1, 1, 3, 12]))]
        keys = [key_of(number) + b"\xff" * (number % 7) for number in numbers]
        if pick.random() < 0.1:  # a batch that is made and not written
            notes.writes(keys * 3, step, [])
        commit(engine, notes, keys, step - pick.randrange(5), is_noted=step > 10 + 3 * seed)
        if pick.random() < 0.2:
            engine.flush()
        if pick.random() < 0.1:
            engine = engine.crash(pick.randint(0, engine.unflushed_count))
            notes = ChangeNotes(engine)
        after = max(0, step - pick.randrange(1, 40))
        every, found = list(engine.scan(b"v", b"w")), read(engine, notes, after)
        assert found == sorted(set(found))
        assert {pair for pair in every if mvcc.time_of(*pair) > after} <= set(found)
        start, end = sorted(key_of(pick.randrange(3000)) for _ in range(2))
        wanted = [version[:2] for version in mvcc.versions_in(engine, start, end, after, step - 2)]
        reader, listed = ChangeReader(engine, notes, after), []
        while start:
            some, start = reader.versions(start, end, step - 2, 3)
            listed += some
        assert listed == wanted
        skipped += len(found) < len(every)
    assert skipped > 20


@pytest.mark.parametrize("rows", [300, 5000])
def test_one_change_reads_one_row(rows: int) -> None:
    engine = MemoryEngine()
    notes = ChangeNotes(engine)
    commit(engine, notes, [key_of(number) for number in range(rows)], 5)
    assert read(engine, notes, 5) == []
    commit(engine, notes, [key_of(7)], 6)
    assert len(read(engine, ChangeNotes(engine), 5)) == 2


@pytest.mark.interpreted
@pytest.mark.parametrize(("megabytes", "pages"), [(0, 3), (20, 20)])
def test_the_notes_grow_with_the_engine_and_no_further(
    monkeypatch: pytest.MonkeyPatch, megabytes: int, pages: int
) -> None:
    for name, value in {"NOTES_MAX": 4, "PAGES_MIN": 3, "ENGINE_BYTES_A_PAGE": 1 << 20, "SPANS_MAX": 3}.items():
        monkeypatch.setattr(change_notes, name, value)
    engine = MemoryEngine()
    engine.write([(b"x", bytes(megabytes << 20))])
    notes = ChangeNotes(engine)
    for step in range(1, 200):
        commit(engine, notes, [key_of(step * 37 % 199 * 2)], step)
    assert len(list(engine.scan(*mvcc.NOTES))) == 1 + 4 + pages
    assert len(read(engine, notes, 150)) == (49 if megabytes else 199)
    assert len(notes.changed_spans(150, b"").spans) <= 6


def test_data_of_an_earlier_release_is_read_until_a_backup_is_later_than_all_of_it() -> None:
    engine = MemoryEngine()
    notes = ChangeNotes(engine)
    commit(engine, notes, [key_of(number) for number in range(5000)], 5, is_noted=False)
    assert not list(engine.scan(*mvcc.NOTES))
    assert notes.is_floor_unknown()
    notes.bound(20)
    assert len(read(engine, notes, 19)) == 5000
    assert read(engine, notes, 20) == []
    commit(engine, notes, [key_of(7)], 22)
    again = ChangeNotes(engine)
    assert not again.is_floor_unknown()
    assert len(read(engine, again, 21)) == 2


@pytest.mark.parametrize("had_notes", [False, True])
def test_notes_that_begin_anew_after_damage_miss_nothing(monkeypatch: pytest.MonkeyPatch, had_notes: bool) -> None:
    def damaged(*_: object) -> None:
        raise DamageError("a block cannot be read")

    engine = MemoryEngine()
    commit(engine, ChangeNotes(engine), [key_of(1)], 4, is_noted=had_notes)
    with monkeypatch.context() as patch:
        patch.setattr(MemoryEngine, "get", damaged)
        commit(engine, ChangeNotes(engine), [key_of(2)], 5)
    assert [mvcc.key_of(key) for key, _ in read(engine, ChangeNotes(engine), 3)] == [key_of(1), key_of(2)]
