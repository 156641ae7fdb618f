"""The Raft log: what was synced is found again, and what was replaced or cut is not."""

import os
import queue
import threading
from pathlib import Path

from shardforge.storage.wal.format import HardState
from shardforge.storage.wal.log import RaftLog
from tests.raft_logs import FaultyFiles, contents, entries, reopened, segments


def test_a_new_log_is_empty(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    assert (log.base_index, log.last_index, log.durable_index) == (0, 0, 0)
    assert log.hard_state == HardState(0, 0, 0)
    assert log.term(0) == 0
    assert log.term(1) is None
    log = reopened(log, tmp_path)
    assert log.last_index == 0
    log.close()


def test_entries_and_hard_state_are_found_again(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 4))
    log.set_hard_state(3, 2, 1)
    assert log.durable_index == 0
    assert log.read(2, 4) == entries(2, 4)  # from memory
    assert log.sync() == 3
    assert log.read(2, 4) == entries(2, 4)  # from the file
    log.append(entries(4, 6, term=3))
    assert log.read(3, 6) == entries(3, 4) + entries(4, 6, term=3)  # from both
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 4) + entries(4, 6, term=3)
    assert log.hard_state == HardState(3, 2, 1)
    assert [log.term(index) for index in range(7)] == [0, 1, 1, 1, 3, 3, None]
    assert log.durable_index == 5
    log.close()


def test_reads_stop_at_the_size_limit_but_give_one_entry(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append([(index, 1, bytes(100)) for index in range(1, 10)])
    log.sync()
    assert len(log.read(1, 10, bytes_max=350)) == 3
    assert len(log.read(1, 10, bytes_max=1)) == 1
    log.close()


def test_a_later_entry_replaces_all_from_its_index(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 6))
    log.sync()
    log.append(entries(3, 5, term=2))
    assert log.last_index == 4
    assert log.durable_index == 2
    log.sync()
    assert contents(log) == entries(1, 3) + entries(3, 5, term=2)
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 3) + entries(3, 5, term=2)
    log.close()


def test_a_cut_suffix_stays_cut(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 6))
    log.sync()
    log.truncate_suffix(4)
    assert (log.last_index, log.durable_index) == (3, 3)
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 4)
    log.close()


def test_entries_replaced_while_they_are_written_are_not_durable(tmp_path: Path) -> None:
    files = FaultyFiles()
    log = RaftLog.open(tmp_path, files)
    log.append(entries(1, 4))

    def replace() -> None:
        files.before_sync = lambda: None
        log.append(entries(2, 3, term=2))

    files.before_sync = replace
    assert log.sync() == 1
    assert contents(log) == entries(1, 2) + entries(2, 3, term=2)
    assert log.sync() == 2
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 2) + entries(2, 3, term=2)
    log.close()


def test_segments_follow_one_another_and_old_ones_go(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=400)
    for index in range(1, 41):
        log.append(entries(index, index + 1))
        log.set_hard_state(7, 1, index - 1)
        log.sync()
    assert log.segment_count == len(segments(tmp_path)) > 4
    log = reopened(log, tmp_path, segment_size=400)
    assert contents(log) == entries(1, 41)
    before = log.segment_count
    log.truncate_prefix(20)
    assert (log.base_index, log.last_index) == (20, 40)
    assert log.term(20) == 1
    assert log.segment_count == len(segments(tmp_path)) < before
    log = reopened(log, tmp_path, segment_size=400)
    assert contents(log) == entries(21, 41)
    assert log.term(20) == 1
    assert log.hard_state == HardState(7, 1, 39)
    log.truncate_prefix(40)
    assert log.segment_count <= 2
    log.append(entries(41, 43))
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(41, 43)
    log.close()


def test_the_base_is_right_when_a_removed_segment_was_overwritten_later(tmp_path: Path) -> None:
    """The first remaining segment begins at entry 10, but replaces entries from 8 on."""
    log = RaftLog.open(tmp_path, segment_size=300)
    log.append(entries(1, 11))
    log.sync()  # this fills the segment
    log.append(entries(8, 10, term=2))
    log.sync()
    assert log.segment_count == 2 or log.segment_count == 3
    log.truncate_prefix(7)
    assert len(segments(tmp_path)) < 3
    log = reopened(log, tmp_path)
    assert (log.base_index, log.term(7)) == (7, 1)
    assert contents(log) == entries(8, 10, term=2)
    log.close()


def test_a_suffix_cut_below_the_first_remaining_segment(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=300)
    log.append(entries(1, 11))
    log.sync()
    log.truncate_suffix(8)
    log.sync()
    log.truncate_prefix(7)
    log = reopened(log, tmp_path)
    assert (log.base_index, log.last_index, log.term(7)) == (7, 7, 1)
    log.close()


def test_a_snapshot_replaces_the_log(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.append(entries(1, 6))
    log.sync()
    log.reset(100, 9)
    log.append(entries(101, 103, term=9))
    assert log.sync() == 102
    log = reopened(log, tmp_path)
    assert (log.base_index, log.last_index, log.term(100)) == (100, 102, 9)
    log.reset(101, 9)  # an entry that is here: what follows stays
    log.sync()
    log = reopened(log, tmp_path)
    assert contents(log) == entries(102, 103, term=9)
    log.close()


def test_reserved_room_is_no_tail_and_goes_when_the_segment_is_full(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path, segment_size=1000)
    log.append(entries(1, 4))
    log.sync()
    (segment,) = segments(tmp_path)
    assert segment.stat().st_size > 1 << 20
    log = reopened(log, tmp_path, segment_size=1000)
    assert (log.torn_bytes, log.segment_count) == (0, 1)
    assert contents(log) == entries(1, 4)
    log.append(entries(4, 40))
    log.sync()
    assert log.segment_count == 2
    assert segment.stat().st_size < 5000
    log = reopened(log, tmp_path)
    assert contents(log) == entries(1, 40)
    log.close()


def test_a_large_entry_is_read_before_and_after_it_is_written(tmp_path: Path) -> None:
    large = bytes(range(256)) * 8192
    log = RaftLog.open(tmp_path)
    log.append([(1, 1, b"small")])
    log.append_large(2, 1, large[:1], large[1:])
    log.append([(3, 1, b"after")])
    for _ in range(2):
        assert log.read(1, 4) == [(1, 1, b"small"), (2, 1, large), (3, 1, b"after")]
        log.sync()
    log.close()
    log = RaftLog.open(tmp_path)
    assert log.read(2, 3) == [(2, 1, large)]
    log.close()


def test_a_cut_does_not_wait_until_the_space_is_free(tmp_path: Path, monkeypatch) -> None:
    log = RaftLog.open(tmp_path, segment_size=1)
    for index in range(1, 4):
        log.append(entries(index, index + 1))
        log.sync()
    close, may_free, freed = os.close, threading.Event(), queue.Queue()

    def close_slowly(descriptor: int) -> None:
        last = os.fstat(descriptor).st_nlink == 0
        waited = last and may_free.wait(30)
        close(descriptor)
        if last:
            freed.put(waited)

    monkeypatch.setattr(os, "close", close_slowly)
    before = set(segments(tmp_path))
    log.truncate_prefix(2)
    gone = before - set(segments(tmp_path))
    may_free.set()
    assert [freed.get(timeout=30) for _ in gone] == [True, True]
    log.close()
