"""Rebuilds a cluster that has lost the majority of its nodes for good, from the data directories that are left.

The nodes of these directories are stopped. A directory counts with the folders of its further processes.
Of each shard the replica that has come furthest counts. All of these end up in one directory, whose node goes on alone,
and others may join it. It gets another cluster id, so lost nodes that come back can neither outvote it nor be taken for
its members.

Invariant: a directory has its new id only when all of its shards can go on alone. After a crash before that, the same
command does the rest.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId, Timestamp
from shardforge.shard.disk.bootstrap import joined_shards
from shardforge.shard.disk.files import DiskFiles, metadata_of
from shardforge.shard.log.log import ShardLog
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.shard.repair.survivor import Extent, extent_of, go_on_alone
from shardforge.shard.state.command import WINDOW_ANCHOR, Window
from shardforge.shard.state.description import described
from shardforge.shard.state.descriptor import KEY_SPACE_START, ShardDescriptor
from shardforge.shard.timeline.records import timeline_in
from shardforge.shard.timeline.timeline import Timeline
from shardforge.storage import process_folders
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.layout import DataDirectory
from shardforge.txn.hosts import rocksdb_engines
from shardforge.txn.shards.shardmap import ShardRow, existing, load_rows

HINT: Final = "Restore a backup, or name more data directories with --from."


@dataclass(frozen=True, slots=True)
class Survivor:
    """The replica that a shard goes on with."""

    shard: ShardDescriptor
    extent: Extent
    directory: DataDirectory
    replicas: int
    """How many of its voters' replicas were looked at."""

    @property
    def complete(self) -> bool:
        """Whether it has all that was ever committed: a majority was looked at, and this one came furthest."""
        return 2 * self.replicas > len(self.extent.voters)


@dataclass(frozen=True, slots=True)
class Survey:
    """The surviving part of a cluster."""

    directory: DataDirectory
    """The data directory of the node that is to go on."""
    survivors: Sequence[Survivor]
    missing: Sequence[ShardDescriptor]
    """Shards of which no replica is left."""
    damaged: Sequence[str]
    given: Sequence[DataDirectory]
    """All directories that were looked at."""
    timeline: Timeline
    """The times of the commits."""

    @property
    def lost(self) -> list[int]:
        """The members whose directories were not given."""
        return sorted({node for one in self.survivors for node in one.extent.voters} - self.present)

    @property
    def present(self) -> set[int]:
        """The nodes whose directories were."""
        return {directory.node.node_id for directory in self.given}


@contextmanager
def survey(path: Path, others: Iterable[Path], config: Config) -> Iterator[Survey]:
    """Look at the directories, which nobody else uses meanwhile; the first is to go on. Blocks. Raises StorageError."""
    if (machine := process_folders.machine_directory(path.absolute())) != path.absolute():
        raise StorageError(f'"{path}" is only a part of a data directory', "55000", hint=f"Name {machine} instead.")
    paths = [path, *others]
    further = [folder for one in paths for folder in process_folders.further_folders(one).values()]
    paths += [folder for folder in further if folder not in paths and not process_folders.is_foreign(folder)]
    with ExitStack() as closing:
        directories = []
        for one in paths:
            directory = DataDirectory.take(one)
            closing.callback(directory.close)
            directories.append(directory)
        names = {directory.identity.name for directory in directories}
        ids = {directory.identity.cluster_id for directory in directories}
        if len(ids) > 1:
            raise StorageError(
                f"the data directories belong to different clusters: {', '.join(sorted(names))}", "F0000"
            )
        yield _look(directories, config)


def _look(directories: Sequence[DataDirectory], config: Config) -> Survey:
    found: dict[ShardId, list[Survivor]] = {}
    damaged: list[str] = []
    shards: list[ShardDescriptor] = []
    rows: dict[ShardId, ShardRow] = {}
    timeline = Timeline()
    for directory in directories:
        known, unreadable = joined_shards(directory)
        damaged += [error.message for error in unreadable.values()]
        for shard in known:
            try:
                with opened(directory, shard, config) as (engine, log):
                    extent, shard_now = extent_of(engine, log), described(engine, shard)
                    if shard.id == META_SHARD:
                        rows |= load_rows(engine)
                        timeline = timeline.extended(timeline_in(engine).segments)
            except DamageError as error:
                damaged.append(error.message)
                continue
            if extent.voters:  # else nothing has reached it yet
                found.setdefault(shard.id, []).append(Survivor(shard_now, extent, directory, 0))
    if META_SHARD not in found:
        raise StorageError("no data directory has a whole replica of the meta shard", "XX001", hint=HINT)
    survivors = []
    for of_one in found.values():
        best = max(of_one, key=lambda one: (one.extent.order, one.directory is directories[0]))
        voting = {one.directory.node.node_id for one in of_one} & set(best.extent.voters)
        survivors.append(Survivor(best.shard, best.extent, best.directory, len(voting)))
        shards.append(best.shard)
    gone = {shard for one in shards for shard in one.absorbed}
    survivors = sorted((one for one in survivors if one.shard.id not in gone), key=lambda one: one.shard.id)
    whole = existing(rows, [one.shard for one in survivors]) if rows else []
    missing = [shard for shard in whole if shard.id not in found]
    if _has_gap([*(one.shard for one in survivors), *missing]):
        raise StorageError("some shards are missing, and the meta shard's files do not say which", "XX001", hint=HINT)
    return Survey(directories[0], survivors, missing, damaged, directories, timeline)


def _has_gap(shards: Iterable[ShardDescriptor]) -> bool:
    """Whether some keys are in no shard. Shards may overlap, because a split may still be in a log."""
    reached = KEY_SPACE_START
    for span in sorted(shard.span for shard in shards):
        if span.start > reached:
            return True
        reached = max(reached, span.end)
    return False


@contextmanager
def opened(directory: DataDirectory, shard: ShardDescriptor, config: Config) -> Iterator[tuple[Engine, ShardLog]]:
    """A replica's engine and log."""
    engine, log = DiskFiles(directory, shard.id, rocksdb_engines(config)).open()
    try:
        yield engine, log
    finally:
        log.close()
        engine.close()


def recover(survey: Survey, config: Config, wall_us: int) -> None:
    """Make the first directory's node a cluster of its own, of the shards as surveyed. Blocks. Raises StorageError."""
    home = survey.directory
    node = NodeId(home.node.node_id)
    # The meta shard may lack the last window of timestamps, out of which other shards have commits.
    newest = max(survey.timeline.timestamp_at(wall_us), *(one.extent.newest for one in survey.survivors))
    above = Window(WINDOW_ANCHOR, Timestamp(newest + WINDOW_US))
    for one in survey.survivors:
        if one.directory is not home:
            _bring(one.directory, home, one.shard.id)
        with opened(home, one.shard, config) as (engine, log):
            go_on_alone(engine, log, node, [above] if one.shard.id == META_SHARD else [])
        home.write_metadata(metadata_of(replace(one.shard, voters=(node,))))
    for shard in survey.missing:
        if home.shard(shard.id).path.exists():
            home.put_aside(shard.id, "no replica of the shard was whole")
        home.create_shard(metadata_of(replace(shard, voters=(node,))))
    # A pin counts as a raise: the meta shard may lack its last entries, and other shards may hold new forms already.
    home.found_new_cluster(max(directory.version.pinned for directory in survey.given))
    for directory in survey.given:
        if directory.path in process_folders.further_folders(home.path).values():
            # The first process has its shards now. Damaged files may be all that is left of a shard, so these stay.
            (process_folders.retire if survey.damaged or survey.missing else process_folders.remove)(directory.path)


def _bring(source: DataDirectory, home: DataDirectory, shard: ShardId) -> None:
    """Copy a shard's folder; after a crash it is there whole or not at all."""
    if home.shard(shard).path.exists():
        home.remove_shard(shard)
    draft = home.shard(shard).path.with_suffix(".draft")
    shutil.copytree(source.shard(shard).path, draft)
    os.sync()
    home.place_shard(shard)
