"""A damaged Raft log: what was synced must be whole, or the log is refused, by place."""

import struct
from pathlib import Path

import pytest
from google_crc32c import value as crc32c

from shardforge.errors import StorageError
from shardforge.storage.wal.format import (
    BASE,
    ENTRY,
    HARD,
    HEADER_SIZE,
    START,
    Mark,
    pack_entry,
    pack_hard,
    pack_mark,
    pack_position,
    pack_record,
    records,
)
from shardforge.storage.wal.log import RaftLog
from tests.raft_logs import contents, entries, refused, reopened, segments, unsynced, write_log


def test_a_bit_flip_anywhere_below_the_mark_is_damage(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 3), entries(3, 5))
    segment = segments(tmp_path)[0]
    data, running = segment.read_bytes(), RaftLog.open(tmp_path)
    for at in range(len(data)):
        flipped = bytearray(data)
        flipped[at] ^= 0x04
        segment.write_bytes(flipped)
        error = refused(tmp_path)
        assert str(segment) in error.message
        with pytest.raises(StorageError, match="corrupt"):
            next(running.checks())(len(data))
    running.close()
    segment.write_bytes(data)
    RaftLog.open(tmp_path).close()


def test_the_refusal_names_the_place_and_what_is_lost(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 8))
    segment = segments(tmp_path)[0]
    data = bytearray(segment.read_bytes())
    third = data.index(b"entry 3 of 1")
    place = next(record.offset for record in records(bytes(data), 1) if record.offset < third < record.end)
    data[third] ^= 1
    segment.write_bytes(data)
    error = refused(tmp_path)
    assert f"{segment} at offset {place}" in error.message
    assert error.detail == "Entries from index 3 are lost; intact ones up to 7 follow."
    assert segment.read_bytes() == bytes(data)  # nothing was changed


def test_a_later_write_after_a_damaged_record_is_damage_even_past_the_mark(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 3))
    segment, durable = unsynced(tmp_path, entries(3, 6), entries(6, 7))
    data = bytearray(segment.read_bytes())
    data[durable + 20] ^= 1
    segment.write_bytes(data)
    assert "but one at offset" in refused(tmp_path).message


def test_segments_of_format_1_are_read_by_its_rules_and_continued_in_a_new_one(tmp_path: Path) -> None:
    """They do not tell where a write began: an intact record after a damaged one is damage."""
    header = b"SFWAL\x01" + struct.pack("<QQQ", 1, 0, 0)
    data = header + struct.pack("<I", crc32c(header))
    positions = [pack_position(0, 0), pack_hard(0, 0, 0), pack_position(0, 0)]
    for kind, payload in zip((START, HARD, BASE), positions, strict=True):
        data += pack_record(1, len(data), kind, payload)
    places = []
    for entry in entries(1, 4):
        places.append(len(data))
        data += pack_record(1, len(data), ENTRY, pack_entry(*entry))
    segment = tmp_path / "0000000000000001.log"
    segment.write_bytes(data)
    (tmp_path / "mark").write_bytes(pack_mark(Mark(1, len(data))))
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 4)
    log.append(entries(4, 5))
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 5)
    log.close()
    for path in segments(tmp_path):
        path.unlink()
    (tmp_path / "mark").unlink()
    segment.write_bytes(data[: places[1] + 20] + b"?" + data[places[1] + 21 :])
    assert "but one at offset" in refused(tmp_path).message


@pytest.mark.parametrize("mark", [None, b"rubbish that is no mark"])
def test_a_damaged_mark_is_told_and_an_unreadable_tail_is_damage_then(tmp_path: Path, mark: bytes | None) -> None:
    write_log(tmp_path, entries(1, 5))
    (tmp_path / "mark").unlink()
    if mark is not None:
        (tmp_path / "mark").write_bytes(mark)
    segment = segments(tmp_path)[0]
    whole = segment.read_bytes()
    segment.write_bytes(whole[:-1] + b"?")
    assert "neither can the mark" in refused(tmp_path).message
    segment.write_bytes(whole)
    log = RaftLog.open(tmp_path)
    assert str(tmp_path / "mark") in log.repaired
    assert contents(log) == entries(1, 5)
    log = reopened(log, tmp_path)
    assert not log.repaired
    log.close()


def test_a_file_shorter_than_the_mark_is_damage(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 5))
    segment = segments(tmp_path)[0]
    data = segment.read_bytes()
    for size in (len(data) - 1, len(data) // 2, HEADER_SIZE, 10, 0):
        segment.write_bytes(data[:size])
        refused(tmp_path)


def test_truncation_or_damage_of_an_older_segment_is_damage(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=200)
    for index in range(1, 10):
        log.append(entries(index, index + 1))
        log.sync()
    log.close()
    first, second, *_ = segments(tmp_path)
    (tmp_path / "mark").unlink()  # found even without the mark
    for path in (first, second):
        data = path.read_bytes()
        path.write_bytes(data[:-1])
        assert str(path) in refused(tmp_path).message
        flipped = bytearray(data)
        flipped[-1] ^= 1
        path.write_bytes(flipped)
        assert str(path) in refused(tmp_path).message
        path.write_bytes(data)
    second.unlink()
    assert "is missing" in refused(tmp_path).message


def test_missing_segments_are_damage(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=200)
    for index in range(1, 10):
        log.append(entries(index, index + 1))
        log.sync()
    log.close()
    *_, last = segments(tmp_path)
    data = last.read_bytes()
    last.unlink()
    assert "is missing" in refused(tmp_path).message
    last.write_bytes(data)
    for path in segments(tmp_path):
        path.unlink()
    assert "every segment" in refused(tmp_path).message


def test_damage_that_appears_while_running_is_found_by_the_read(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 4))
    log.sync()
    segment = segments(tmp_path)[0]
    data = segment.read_bytes()
    segment.write_bytes(data.replace(b"entry 2", b"entry 9"))
    assert log.read(1, 2) == entries(1, 2)
    with pytest.raises(StorageError, match="entry 2 cannot be read") as raised:
        log.read(1, 4)
    assert raised.value.sqlstate == "XX001"
    log.close()
