"""The Raft log after a crash: what no sync had covered is kept or cut, and nothing else is lost."""

import errno
from pathlib import Path

import pytest

from shardforge.errors import StorageError
from shardforge.ids import NodeId
from shardforge.raft.messages import ConfState, HardState
from shardforge.shard.log.consensus import LogReader
from shardforge.shard.state.command import Applied
from shardforge.storage.wal.format import HEADER_SIZE, MARK_SIZE, unpack_mark
from shardforge.storage.wal.log import RaftLog
from tests.raft_logs import (
    FaultyFiles,
    contents,
    entries,
    reopened,
    segments,
    unsynced,
    write_log,
)


def test_unsynced_entries_may_be_kept_and_are_synced_anew(tmp_path: Path) -> None:
    """The page cache had them, no sync did: what lies after the mark goes to a new synced segment."""
    write_log(tmp_path, entries(1, 4))
    mark = (tmp_path / "mark").read_bytes()
    log = RaftLog.open(tmp_path)
    log.append(entries(4, 6))
    log.sync()
    log.close()
    (tmp_path / "mark").write_bytes(mark)  # as if the last sync had never returned
    files = FaultyFiles()
    synced: list[int] = []
    files.before_sync = lambda: synced.append(1)
    log = RaftLog.open(tmp_path, files)
    assert contents(log) == entries(1, 6)
    assert log.durable_index == 5
    assert synced
    assert len(segments(tmp_path)) == 2
    old = segments(tmp_path)[0]
    where = unpack_mark(mark)
    assert where is not None
    log.close()
    old.write_bytes(old.read_bytes()[: where.offset])  # the disk never had the old tail
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 6)
    log.append(entries(6, 7))
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 7)
    log.close()


def test_truncation_at_every_byte_of_the_last_record_is_a_torn_tail(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 4))
    segment, durable = unsynced(tmp_path, entries(4, 5))
    mark, data = (tmp_path / "mark").read_bytes(), segment.read_bytes()
    for size in range(durable, len(data)):
        for path in segments(tmp_path):
            path.unlink()
        segment.write_bytes(data[:size])
        (tmp_path / "mark").write_bytes(mark)
        log = RaftLog.open(tmp_path)
        assert contents(log) == entries(1, 4)
        assert log.torn_bytes == len(data[durable:size].rstrip(b"\x00"))
        log.append(entries(4, 6, term=2))
        log.sync()
        log = reopened(log, tmp_path)
        assert contents(log) == entries(1, 4) + entries(4, 6, term=2)
        assert log.torn_bytes == 0
        log.close()


@pytest.mark.parametrize("tail", [bytes(5000), bytes(50) + b"\xff" * 100, b"\xf5SFE" * 50])
def test_rubbish_after_the_durable_end_is_a_torn_tail(tmp_path: Path, tail: bytes) -> None:
    write_log(tmp_path, entries(1, 4))
    segment = segments(tmp_path)[-1]
    segment.write_bytes(segment.read_bytes() + tail)
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 4)
    assert log.torn_bytes == len(tail.rstrip(b"\x00"))
    log.close()


def test_bit_flips_in_the_last_unsynced_record_are_a_torn_tail(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 4))
    segment, durable = unsynced(tmp_path, entries(4, 5))
    mark, data = (tmp_path / "mark").read_bytes(), segment.read_bytes()
    for at in range(durable, len(data)):
        for path in segments(tmp_path):
            path.unlink()
        flipped = bytearray(data)
        flipped[at] ^= 0x10
        segment.write_bytes(flipped)
        (tmp_path / "mark").write_bytes(mark)
        log = RaftLog.open(tmp_path)
        assert contents(log) == entries(1, 4)
        log.close()


@pytest.mark.parametrize("size", [0, 1, HEADER_SIZE - 1])
def test_a_segment_that_was_created_and_never_synced_is_removed(tmp_path: Path, size: int) -> None:
    write_log(tmp_path, entries(1, 4))
    header = segments(tmp_path)[0].read_bytes()[:size]
    (tmp_path / "0000000000000002.log").write_bytes(header)
    (tmp_path / "0000000000000003.draft").write_bytes(b"half a segment")
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 4)
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 4)
    assert not list(tmp_path.glob("*.draft"))
    log.close()


def test_a_crash_before_the_first_record_of_a_new_segment(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=1)  # each sync begins a segment
    log.append(entries(1, 3))
    log.sync()
    assert log.segment_count == 2
    log = reopened(log, tmp_path, segment_size=1)
    assert contents(log) == entries(1, 3)
    log.append(entries(3, 5))
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 5)
    log.close()


@pytest.mark.parametrize("mark", [None, b"", b"\x00" * MARK_SIZE, b"rubbish that is no mark"])
def test_a_lost_mark_costs_a_rewrite_and_nothing_else(tmp_path: Path, mark: bytes | None) -> None:
    log = RaftLog.open(tmp_path, segment_size=200)
    for index in range(1, 10):
        log.append(entries(index, index + 1))
        log.sync()
    log.close()
    if mark is None:
        (tmp_path / "mark").unlink()
    else:
        (tmp_path / "mark").write_bytes(mark)
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 10)
    assert log.segment_count == 1
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 10)
    log.close()


def test_a_restart_that_crashes_while_it_rewrites_the_tail_loses_nothing(tmp_path: Path) -> None:
    write_log(tmp_path, entries(1, 4))
    unsynced(tmp_path, entries(4, 6))
    files = FaultyFiles()
    files.sync_error = errno.EIO
    with pytest.raises(StorageError):
        RaftLog.open(tmp_path, files)
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 6)
    log.close()


def test_a_hole_in_the_last_write_is_a_torn_tail(tmp_path: Path) -> None:
    """A power cut leaves any pages of what was not synced, whatever their order."""
    write_log(tmp_path, entries(1, 3))
    segment, _ = unsynced(tmp_path, [(index, 1, bytes([index]) * 3000) for index in range(3, 9)])
    data = bytearray(segment.read_bytes())
    data[8192:12288] = bytes(4096)
    segment.write_bytes(data)
    log = RaftLog.open(tmp_path)
    assert log.read(1, 3) == entries(1, 3)
    assert log.last_index == 4, "the hole begins in the fifth"
    assert log.torn_bytes > 0
    log.close()


def test_a_voter_knows_of_no_more_commits_than_a_torn_write_has_left_entries(tmp_path: Path) -> None:
    """A follower that catches up writes it before the entries. A voter that starts with more than it has would stop."""
    write_log(tmp_path, entries(1, 3))
    mark = (tmp_path / "mark").read_bytes()
    log = RaftLog.open(tmp_path)
    log.set_hard_state(7, 2, 8)
    log.append([(index, 1, bytes([index]) * 3000) for index in range(3, 9)])
    log.sync()
    log.close()
    (tmp_path / "mark").write_bytes(mark)
    segment = segments(tmp_path)[-1]
    segment.write_bytes(segment.read_bytes()[:8192])
    log = RaftLog.open(tmp_path)
    assert log.last_index == 4
    voter = LogReader(log, ConfState(voters=(NodeId(1), NodeId(2))), Applied(2, 1), bytes)
    assert voter.initial_state()[0] == HardState(7, 2, 4)
    log.close()


def test_a_record_inside_user_data_does_not_count_as_intact(tmp_path: Path) -> None:
    """A log copied into a bytea column must not turn a torn tail into damage."""
    write_log(tmp_path, entries(1, 3))
    log_bytes = segments(tmp_path)[0].read_bytes()
    segment, durable = unsynced(tmp_path, [(3, 1, log_bytes)])
    data = bytearray(segment.read_bytes())
    data[durable] ^= 1
    segment.write_bytes(data)
    log = RaftLog.open(tmp_path)
    assert contents(log) == entries(1, 3)
    log.close()
