"""The Raft log on disks that fail or are full."""

import errno
from pathlib import Path
from random import Random

import pytest

from shardforge.errors import StorageError
from shardforge.sim.files import SimFiles
from shardforge.storage.files import NoSpaceError, OsFiles
from shardforge.storage.wal.log import RaftLog
from shardforge.storage.wal.recovery import segments_in
from tests.raft_logs import (
    SEGMENT_SIZE_SMALL,
    FaultyFiles,
    contents,
    entries,
    reopened,
)
from tests.refusals import fails_with


def test_after_a_failed_sync_the_log_is_out_of_use(tmp_path: Path) -> None:
    files = FaultyFiles()
    log = RaftLog.open(tmp_path, files)
    log.append(entries(1, 3))
    log.sync()
    files.sync_error = errno.EIO
    log.append(entries(3, 5))
    with fails_with("58030", StorageError):
        log.sync()
    files.sync_error = None
    for call in (log.sync, lambda: log.append([]), lambda: log.truncate_suffix(1)):
        with fails_with("58030", StorageError, match="is unusable"):
            call()
    assert log.read(1, 3) == entries(1, 3)
    log = reopened(log, tmp_path)
    assert contents(log)[:2] == entries(1, 3)
    log.append(entries(log.last_index + 1, log.last_index + 2))
    log.sync()
    log.close()


def no_room(_descriptor: int, _offset: int, _size: int) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("noticed_by", ["write", "reserve"])
def test_a_full_disk_is_no_failure_what_is_pending_waits_for_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, noticed_by: str
) -> None:
    files = FaultyFiles()
    log = RaftLog.open(tmp_path, files, segment_size=2000)
    log.append(entries(1, 3))
    log.sync()
    with monkeypatch.context() as full:
        if noticed_by == "write":
            files.write_error, files.write_limit = errno.ENOSPC, 30
        else:
            full.setattr(files, "reserve", no_room)
        log.append([(3, 1, b"x" * (2 << 20))])
        for _ in range(2):
            with pytest.raises(NoSpaceError):
                log.sync()
        log.append(entries(4, 5))
        assert log.durable_index == 2
    files.write_error = None
    assert log.sync() == 4
    log = reopened(log, tmp_path)
    assert [index for index, _, _ in contents(log)] == [1, 2, 3, 4]
    log.close()


def test_a_log_goes_on_in_a_full_segment_when_there_is_no_room_for_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = OsFiles()
    log = RaftLog.open(tmp_path, files, segment_size=SEGMENT_SIZE_SMALL)
    open_file = files.open

    def no_more_files(path: Path, *, create: bool = False) -> int:
        if create:
            raise OSError(errno.ENOSPC, "No space left on device")
        return open_file(path)

    with monkeypatch.context() as full:
        full.setattr(files, "open", no_more_files)
        for index in range(1, 9):
            log.append([(index, 1, b"x" * SEGMENT_SIZE_SMALL)])
            log.sync()
        assert log.segment_count == 1
    log.append([(9, 1, b"")])
    log.sync()
    assert log.segment_count == 2
    log = reopened(log, tmp_path)
    assert log.last_index == 9
    log.close()


def test_a_log_writes_no_more_to_a_segment_whose_successor_has_its_name() -> None:
    files = SimFiles("disk", Random(0))
    log = RaftLog.open(Path("/"), files, segment_size=SEGMENT_SIZE_SMALL)
    refusals = [errno.ENOSPC]
    files.fails = lambda _: refusals.pop() if refusals and len(segments_in(files, Path("/"))) > 1 else None
    log.append([(1, 1, b"x" * SEGMENT_SIZE_SMALL)])
    with pytest.raises(StorageError, match="No space"):
        log.sync()
    with pytest.raises(StorageError, match="is unusable"):
        log.append([(2, 1, b"a start would not read this")])
    assert RaftLog.open(Path("/"), files).last_index == 1
