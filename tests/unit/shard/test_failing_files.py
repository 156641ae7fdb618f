"""Each file operation of a replica's steps fails in turn, as in SQLite's `do_faultsim_test`.

The step must succeed when it is repeated: by the same process, or by the next one if the power has failed there.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from shardforge.errors import StorageError
from shardforge.raft.messages import ConfState
from shardforge.shard.disk.bootstrap import add_shards
from shardforge.shard.disk.files import DiskFiles, fork
from shardforge.shard.disk.split import Division
from shardforge.shard.state.command import Applied, applied_of, encode_applied
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.sim.disks import SimDisk, SimMemoryDisk
from shardforge.sim.files import SimFiles
from shardforge.storage import mvcc
from shardforge.storage.files import NoSpaceError
from shardforge.storage.layout import DataDirectory

SHARD, CHILD = ShardDescriptor(1, Span(b"", b"s")), ShardDescriptor(2, Span(b"m", b"s"))


class Process:
    def __init__(self, disk: SimDisk, *new: ShardDescriptor) -> None:
        self.directory = DataDirectory.open(Path("/srv/data"), node_id=1, cluster_name="main", files=disk.files)
        add_shards(self.directory, new)
        self.files = DiskFiles(self.directory, 1, disk)
        self.running = {
            shard: (self.files if shard == 1 else DiskFiles(self.directory, shard, disk)).open()
            for shard in self.directory.shard_ids()
        }

    def state(self) -> dict[int, tuple[int, int]]:
        return {shard: (applied_of(engine).index, log.last_index) for shard, (engine, log) in self.running.items()}

    def install(self) -> None:
        self.running[1][1].close()
        (old, log), staged = self.files.open(), self.files.stage()
        staged.write([mvcc.put_applied(encode_applied(Applied(5, 1)))])
        self.running[1] = self.files.install(staged, old, log), log

    def split(self) -> None:
        if forked := fork(self.files, Division(SHARD, CHILD, ConfState(voters=(1,)), 1, 0), self.running[1][0]):
            self.running[2] = forked[1:]

    def remove(self) -> None:
        if 1 in self.running:
            self.directory.remove_shard(1)
            del self.running[1]

    def put_aside(self) -> None:
        if 1 in self.running:
            self.directory.put_aside(1, "damaged")
            del self.running[1]

    def begin_segment(self) -> None:
        try:
            self.running[1][1].begin_segment()
        except StorageError:  # the log is out of use
            self.running[1] = self.files.open()


STEPS = {
    Process.install: {1: (5, 5)},
    Process.split: {1: (0, 0), 2: (1, 1)},
    Process.remove: {},
    Process.put_aside: {},
    Process.begin_segment: {1: (0, 0)},
}


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("step", STEPS)
def test_a_step_can_be_repeated_wherever_it_has_failed(step: Callable[[Process], None], power: bool) -> None:
    for failing in count():
        disk = SimMemoryDisk(SimFiles("disk", Random(failing)))
        process, made = Process(disk, SHARD), count(-failing)
        disk.files.fails = lambda _, made=made: errno.ENOSPC if (n := next(made)) == 0 or (power and n > 0) else None
        try:
            step(process)
        except OSError, StorageError:
            if power:
                process = Process(disk := disk.crash())
            step(process)
        assert process.state() == Process(disk.crash()).state() == STEPS[step], failing
        if next(made) <= 0:
            break


@pytest.mark.parametrize("step", [Process.install, Process.split])
def test_a_step_that_finds_the_disk_full_lets_its_replica_wait_for_room(step: Callable[[Process], None]) -> None:
    for free in range(0, 600, 20):
        disk = SimMemoryDisk(SimFiles("disk", Random(0)))
        process = Process(disk, SHARD)
        disk.files.fill(free)
        with suppress(NoSpaceError):
            step(process)
