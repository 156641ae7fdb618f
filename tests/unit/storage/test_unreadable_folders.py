"""A folder that cannot be read is an error. It never counts as missing or empty."""

import errno
import os
from contextlib import contextmanager

import pytest

from shardforge.storage.files import OS_FILES
from shardforge.storage.rocksdb.engine_folders import link_flushed, remove_logs
from shardforge.storage.rocksdb.piece_files import PieceFiles


@contextmanager
def failing(call):
    def fail(*_args, **_options):
        raise OSError(errno.EIO, "the disk fails")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(OSError, match="the disk fails"):
            yield


def test_only_a_missing_name_is_missing(tmp_path):
    (file := tmp_path / "file").touch()
    assert [OS_FILES.exists(path) for path in (file, tmp_path / "other", file / "below")] == [True, False, False]
    with failing("stat"):
        OS_FILES.exists(file)


def test_no_copy_is_made_without_its_files(tmp_path):
    (tmp_path / "CURRENT").write_text("MANIFEST\n")
    (tmp_path / "MANIFEST").touch()
    pieces = PieceFiles(tmp_path)
    with failing("scandir"):
        link_flushed(tmp_path, tmp_path / "copy", lambda: True)
    with failing("scandir"):
        pieces.link_into(tmp_path / "copy")


@pytest.mark.parametrize("step", [remove_logs, PieceFiles])
def test_an_engine_does_not_open_without_a_list_of_its_files(tmp_path, step):
    with failing("scandir"):
        step(tmp_path)
