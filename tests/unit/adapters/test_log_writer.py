"""Logs on threads: their bounds, their rotation, and files that fail or hang."""

from __future__ import annotations

import errno
import logging
import os
import threading

import pytest

from shardforge.adapters import log_sinks, log_writer
from shardforge.adapters.log_sinks import FileSink, RotatingSink
from shardforge.adapters.log_writer import LogWriter
from shardforge.config import Config


def lines(numbers):
    return [b"line %04d\n" % number for number in numbers]


class Gated:
    """A sink that hangs until it is released."""

    def __init__(self):
        self.entered, self.released, self.data = threading.Event(), threading.Event(), b""

    def write(self, data):
        self.entered.set()
        assert self.released.wait(60)
        self.data += data

    def close(self):
        pass


def test_a_hanging_log_keeps_its_newest_lines_and_reports_the_others(caplog, monkeypatch):
    monkeypatch.setattr(log_writer, "DRAIN_SECONDS", 60)
    caplog.set_level(logging.WARNING, "shardforge")
    sink = Gated()
    writer = LogWriter("query.log", sink, queue_bytes=100)
    writer.put(b"first\n")
    assert sink.entered.wait(60)
    for line in lines(range(1000)):
        writer.put(line)
    assert writer.dropped == 990
    sink.released.set()
    assert writer.close()
    assert sink.data == b"".join([b"first\n", *lines(range(990, 1000))])
    assert "990 lines of query.log were dropped" in caplog.text


def test_a_hanging_log_is_closed_without_its_lines(monkeypatch):
    monkeypatch.setattr(log_writer, "DRAIN_SECONDS", 0.01)
    sink = Gated()
    writer = LogWriter("query.log", sink)
    writer.put(b"first\n")
    assert not writer.close()
    sink.released.set()


def test_logs_are_bounded_by_default_and_keep_their_newest_lines_in_two_files(tmp_path):
    assert Config().monitoring.log_max_size > 0
    sink = RotatingSink(tmp_path / "query.log", 100)
    for line in lines(range(95)):
        sink.write(line)
    sink.close()
    newer, older = sorted(tmp_path.iterdir())
    assert (older.name, older.read_bytes() + newer.read_bytes()) == ("query.log.1", b"".join(lines(range(80, 95))))


def test_writers_that_share_a_file_rotate_it_once(tmp_path):
    sinks = [RotatingSink(tmp_path / "log", 100) for _ in range(2)]
    for number, line in enumerate(lines(range(15))):
        sinks[number % 2].write(line)
    for sink in sinks:
        sink.close()
    assert (tmp_path / "log.1").read_bytes() + (tmp_path / "log").read_bytes() == b"".join(lines(range(15)))


@pytest.mark.parametrize("rotation", ["none", "rename", "remove", "truncate"])
def test_a_line_that_a_full_disk_has_torn_is_completed_or_repeated(tmp_path, monkeypatch, rotation):
    file, data, room = tmp_path / "log", b"".join(lines(range(3))), [15]

    def write_some(descriptor, some):
        if not room:
            raise OSError(errno.ENOSPC, "full")
        return os.write(descriptor, some[: room.pop()])

    sink = FileSink(file)
    with monkeypatch.context() as patch:
        patch.setattr(log_sinks, "_write_some", write_some)
        with pytest.raises(OSError, match="full"):
            sink.write(data)
    rotations = {"rename": lambda: file.rename(tmp_path / "old"), "remove": file.unlink}
    (rotations | {"none": lambda: None, "truncate": lambda: os.truncate(file, 0)})[rotation]()
    sink.write(data)
    sink.close()
    assert file.read_bytes() == (data if rotation == "none" else data[10:])


def test_a_line_that_an_earlier_process_has_torn_does_not_corrupt_the_next_one(tmp_path):
    path = tmp_path / "audit.log"
    path.write_bytes(b"whole\nto")
    for line in lines(range(2)):
        sink = FileSink(path)
        sink.write(line)
        sink.close()
    assert path.read_bytes() == b"whole\nto\nline 0000\nline 0001\n"
