"""Rebuilds a cluster from the surviving data directories after it has permanently lost its majority.

This implements `shardforge recover`. The nodes of these directories must be stopped. Each directory includes the
subdirectories of its machine's other processes.

1. `survey` chooses the most advanced replica of each shard. That replica is *complete*, meaning that it has every
   committed entry, if the replicas of a majority of the voters were examined.
2. `recover` gathers the chosen replicas in one directory, and makes its node the only voter of each.
3. Unless all replicas are complete, it *cuts* them: it removes all commits after a common timestamp, the recovery point
   (`recovery_point`, `recovery_cut`).
4. The directory gets a new cluster id, so lost nodes that return can neither outvote its node nor be mistaken for
   members. The node continues as a single-node cluster that others can join.

Invariant: a directory gets its new cluster id only when all its shards can run alone. After a crash before that point,
rerunning the command finishes the recovery.
"""

from __future__ import annotations

import asyncio
import dataclasses
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.backup.standby.record import RECORD_KEY
from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import INFINITY, META_SHARD, NodeId, ShardId, Timestamp
from shardforge.node.recovery_cut import apply_logs, cut
from shardforge.node.recovery_point import RecoveryPoint, read_point, write_point
from shardforge.shard.disk.bootstrap import joined_shards
from shardforge.shard.disk.files import DiskFiles, metadata_of
from shardforge.shard.log.consensus import found
from shardforge.shard.log.log import ShardLog
from shardforge.shard.oracle.timestamps import WINDOW_US
from shardforge.shard.repair.survivor import (
    Extent,
    collected_below,
    extent_of,
    force_single_voter,
    log_continues,
    unapplied_commands,
    unapplied_voters,
)
from shardforge.shard.state.command import WINDOW_ANCHOR, WITH_WRITES, Commit, CommitRecord, Split, Window, applied_of
from shardforge.shard.state.description import described
from shardforge.shard.state.descriptor import KEY_SPACE_START, ShardDescriptor
from shardforge.shard.timeline.records import timeline_in
from shardforge.shard.timeline.timeline import Timeline
from shardforge.storage import mvcc, process_folders
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.files import failure
from shardforge.storage.layout import DataDirectory
from shardforge.txn.hosts import rocksdb_engines
from shardforge.txn.shards.shardmap import SHARDS_START, ShardRow, decode_row, existing, load_rows, shard_key

HINT: Final = "Restore a backup, or name more data directories with --from."
CUT_US_MAX: Final = 60_000_000
"""The longest span of commits that a cut may discard: one minute.

Only a node that holds all shards advances its recovery point, so the point of any other node may be much older.
"""
LOG_LOST: Final = "a part of its log is lost, so only its data files count"


@dataclass(frozen=True, slots=True)
class Survivor:
    """The replica from which a shard is recovered."""

    shard: ShardDescriptor
    extent: Extent
    directory: DataDirectory
    replicas: int
    """The number of the shard's voters whose replicas were examined."""
    children: frozenset[ShardId]
    """The shards that unapplied splits in its log will create."""
    has_log: bool
    """False if its log is lost. It then has only the flushed data, and is also listed as damaged."""
    collected: Timestamp
    """Its GC threshold: it cannot reconstruct the state at an earlier timestamp."""
    log_base: int

    @property
    def complete(self) -> bool:
        """Whether it has every committed entry, because it is the most advanced of a majority of the replicas."""
        return 2 * self.replicas > len(self.extent.voters)

    def has(self, point: RecoveryPoint) -> bool:
        """Whether it can reconstruct the state at a recovery point, and is known to have no much later commit."""
        entry = point.entries.get(self.shard.id)
        has_commits = self.complete or (entry is not None and self.extent.order >= entry)
        is_dated = self.extent.newest > 0 or (entry is not None and self.log_base <= entry[1])
        is_recent = is_dated and self.extent.newest <= point.timestamp + CUT_US_MAX
        return has_commits and is_recent and self.collected <= point.timestamp


class Damaged(NamedTuple):
    """A replica that is partly or wholly unreadable."""

    shard: ShardId
    directory: DataDirectory
    problem: str


@dataclass(frozen=True, slots=True)
class Survey:
    """The surviving part of a cluster."""

    directory: DataDirectory
    """The data directory of the node that will continue."""
    survivors: Sequence[Survivor]
    missing: Sequence[ShardDescriptor]
    """The shards that have no surviving replica."""
    damaged: Sequence[Damaged]
    given: Sequence[DataDirectory]
    """All directories that were examined."""
    timeline: Timeline
    """Maps commit timestamps to wall-clock times."""
    is_standby: bool
    point: RecoveryPoint | None = None
    """The point to which all shards are cut back. None keeps every commit."""

    @property
    def may_be_partial(self) -> bool:
        """Whether the recovered data may contain partial transactions for a reason that `losses` does not list.

        Always False for a standby cluster, which verifies its rows afterwards.
        """
        return not (self.point or self.losses or self.is_standby or all(one.complete for one in self.survivors))

    @property
    def lost(self) -> list[int]:
        """The members whose directories were not given."""
        return sorted({node for one in self.survivors for node in one.extent.voters} - self.present)

    @property
    def present(self) -> set[int]:
        """The nodes whose directories were given."""
        return {directory.node.node_id for directory in self.given}

    def is_split_again(self, shard: ShardId) -> bool:
        """Whether its parent's log will recreate a missing shard, with the rows that it had at the split."""
        return any(shard in one.children for one in self.survivors)

    @property
    def losses(self) -> list[str]:
        """Describe the data that the recovery loses, in addition to what only the lost nodes had."""
        damaged = {one.shard for one in self.damaged}
        complete = {one.shard.id for one in self.survivors if one.complete}
        absorbed = {shard for one in self.survivors for shard in one.shard.absorbed}
        missing = {shard.id for shard in self.missing}
        return [
            *(f"shard {shard} has no replica" for shard in sorted(missing)),
            *(
                f"a damaged replica of shard {one} may have more"
                for one in sorted(damaged - complete - absorbed - missing)
            ),
        ]


@contextmanager
def survey(path: Path, others: Iterable[Path], config: Config) -> Iterator[Survey]:
    """Lock and examine the directories. The first is the one that will continue. Blocks. Raises StorageError."""
    if (machine := process_folders.machine_directory(path.absolute())) != path.absolute():
        raise StorageError(f'"{path}" is only a part of a data directory', "55000", hint=f"Name {machine} instead.")
    paths = [path, *others]
    further = [folder for one in paths for folder in process_folders.additional_folders(one).values()]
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
    replicas, damaged = _replicas(directories, config)
    if META_SHARD not in replicas:
        detail = "; ".join(one.problem for one in damaged if one.shard == META_SHARD)
        raise StorageError(
            "no data directory has an intact replica of the meta shard", "XX001", detail=detail, hint=HINT
        )
    best = {shard: _most_advanced(shard_replicas, damaged) for shard, shard_replicas in sorted(replicas.items())}
    absorbed = {shard for one in best.values() for shard in one.shard.absorbed}
    survivors = [one for shard, one in best.items() if shard not in absorbed]
    with opened(best[META_SHARD].directory, best[META_SHARD].shard, config) as (engine, log):
        rows, timeline, is_standby = _shard_map(engine, log), timeline_in(engine), _is_standby(engine, log)
    shards = [one.shard for one in survivors]
    missing = [shard for shard in existing(rows, shards) if shard.id not in best and shard.id not in absorbed]
    if _has_gap([*shards, *missing]):
        raise StorageError("some shards are missing, and the meta shard's files do not say which", "XX001", hint=HINT)
    result = Survey(directories[0], survivors, missing, damaged, directories, timeline, is_standby)
    return dataclasses.replace(result, point=_choose_point(result))


def _choose_point(survey: Survey) -> RecoveryPoint | None:
    """Return the newest recovery point that all shards can reach, or None if no cut is needed or possible.

    If an interrupted recovery has already started to cut, its point is returned instead.
    """
    stored = read_point(survey.directory)
    if stored is not None and stored.is_binding:
        return stored
    if survey.losses or all(one.complete for one in survey.survivors):
        return None
    points = filter(None, map(read_point, survey.given))
    usable = [point for point in points if all(one.has(point) for one in survey.survivors)]
    return max(usable, key=lambda point: point.timestamp, default=None)


def _is_standby(engine: Engine, log: ShardLog) -> bool:
    record = mvcc.read(engine, RECORD_KEY, INFINITY)
    for command in unapplied_commands(engine, log):
        if isinstance(command, WITH_WRITES):
            record = dict(command.writes).get(RECORD_KEY, record)
    return record is not None


def _replicas(
    directories: Sequence[DataDirectory], config: Config
) -> tuple[dict[ShardId, list[Survivor]], list[Damaged]]:
    """Return each shard's replicas, in the order of their directories, and the damaged replicas."""
    replicas: dict[ShardId, list[Survivor]] = {}
    damaged: list[Damaged] = []
    for directory in directories:
        known, unreadable = joined_shards(directory)
        damaged += [Damaged(shard, directory, error.message) for shard, error in unreadable.items()]
        for shard in known:
            try:
                replica = _replica(directory, shard, config)
            except DamageError as error:
                damaged.append(Damaged(shard.id, directory, error.message))
                continue
            if not replica.has_log:
                damaged.append(Damaged(shard.id, directory, LOG_LOST))
            if replica.extent.voters:  # otherwise it has not received any data yet
                replicas.setdefault(shard.id, []).append(replica)
    return replicas, damaged


def _replica(directory: DataDirectory, shard: ShardDescriptor, config: Config) -> Survivor:
    with opened(directory, shard, config) as (engine, log):
        extent = extent_of(engine, log)
        extent = extent._replace(voters=sorted({*extent.voters, *unapplied_voters(engine, log)}))
        children = frozenset(one.child for one in unapplied_commands(engine, log) if isinstance(one, Split))
        has_log, collected = log_continues(engine, log), collected_below(engine, log)
        return Survivor(described(engine, shard), extent, directory, 0, children, has_log, collected, log.base_index)


def _most_advanced(replicas: Sequence[Survivor], damaged: Sequence[Damaged]) -> Survivor:
    best = max(replicas, key=lambda one: one.extent.order)
    # Another copy of a node's directory may be older than the damaged one, so it does not count for that node.
    damaged_nodes = {one.directory.node.node_id for one in damaged if one.shard == best.shard.id}
    intact_nodes = {one.directory.node.node_id for one in replicas} - damaged_nodes
    return dataclasses.replace(best, replicas=len(intact_nodes.intersection(best.extent.voters)))


def _shard_map(engine: Engine, log: ShardLog) -> dict[ShardId, ShardRow]:
    """The rows of the shard map, including those that are only in the meta shard's log."""
    rows = {shard_key(shard): row for shard, row in load_rows(engine).items()}
    for command in unapplied_commands(engine, log):
        for key, value in command.writes if isinstance(command, Commit | CommitRecord) else ():
            if value is None:
                rows.pop(key, None)
            elif key.startswith(SHARDS_START):
                rows[key] = decode_row(value)
    return {row.id: row for row in rows.values()}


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
    """Open a replica's engine and log as a node start would. Raises DamageError if the engine is lost."""
    engine, log = DiskFiles(directory, shard.id, rocksdb_engines(config)).open()
    try:
        # Before its first flush, a shard exists only in its log. Without a log it must not look like a new, empty
        # shard.
        if not applied_of(engine).index:
            found(engine, log, shard.voters if log.last_index else ())
        yield engine, log
    finally:
        log.close()
        engine.close()


def recover(survey: Survey, config: Config, wall_us: int) -> None:
    """Turn the first directory into a single-node cluster with the surveyed shards. Blocks. Raises StorageError."""
    home = survey.directory
    node = NodeId(home.node.node_id)
    # The new cluster's timestamps must exceed every surviving commit. The meta shard alone cannot ensure that: it may
    # have lost its last reservation of timestamps (`Window`), which commits in other shards have used.
    newest = max(survey.timeline.timestamp_at(wall_us), *(one.extent.newest for one in survey.survivors))
    reservation = Window(WINDOW_ANCHOR, Timestamp(newest + WINDOW_US))
    if survey.point is not None:
        _write_binding_point(home, survey.point)
    local_shards = {one.shard.id for one in survey.survivors if one.directory is home}
    for damaged in (one for one in survey.damaged if one.directory is home):
        if damaged.shard in local_shards:
            home.preserve_damaged(damaged.shard, home.shard(damaged.shard).wal, damaged.problem)
        else:
            home.put_aside(damaged.shard, damaged.problem)
    for one in survey.survivors:
        if one.directory is not home:
            _copy_shard(one.directory, home, one.shard.id)
        with opened(home, one.shard, config) as (engine, log):
            force_single_voter(engine, log, node, [reservation] if one.shard.id == META_SHARD else [])
        home.write_metadata(metadata_of(replace(one.shard, voters=(node,))))
    for shard in survey.missing:
        if home.files.exists(home.shard(shard.id).path):
            home.put_aside(shard.id, "no replica of the shard was intact")
        if not survey.is_split_again(shard.id):  # replaying the split would adopt an empty child, losing rows
            home.create_shard(metadata_of(replace(shard, voters=())))  # an empty member would count as damaged
            with opened(home, shard, config) as (engine, log):
                found(engine, log, (node,))
                log.sync()
                engine.flush()
            home.write_metadata(metadata_of(replace(shard, voters=(node,))))
    if survey.point is not None:
        _cut_all(home, survey, survey.point.timestamp, config)
    # Adopt the highest cluster version that any directory was prepared (pinned) for. The meta shard may lack the
    # entries that raised the version, while other shards already use its new formats.
    home.found_new_cluster(max(directory.version.pinned for directory in survey.given))
    for directory in survey.given:
        if directory.path in process_folders.additional_folders(home.path).values():
            # The first process has these shards now. Keep damaged files, which may be all that is left of a shard.
            (process_folders.retire if survey.damaged or survey.missing else process_folders.remove)(directory.path)


def _write_binding_point(home: DataDirectory, point: RecoveryPoint) -> None:
    try:
        write_point(home, replace(point, is_binding=True))
        home.files.sync_folder(home.path / "cluster")
    except OSError as error:
        raise failure(error, "write the recovery point") from error


def _cut_all(home: DataDirectory, survey: Survey, timestamp: Timestamp, config: Config) -> None:
    absorbed = {shard for one in survey.survivors for shard in one.shard.absorbed}
    asyncio.run(apply_logs(home, config))
    for shard in joined_shards(home)[0]:  # including the children of splits that were only in a log
        if shard.id not in absorbed:
            with opened(home, shard, config) as (engine, log):
                cut(engine, log, timestamp)


def _copy_shard(source: DataDirectory, home: DataDirectory, shard: ShardId) -> None:
    """Copy a shard's directory, atomically with respect to crashes."""
    draft = home.shard(shard).path.with_suffix(".draft")
    try:
        shutil.copytree(source.shard(shard).path, draft)
    except OSError as error:
        hint = "Fix the cause, and run the command again."
        raise StorageError(f"could not copy shard {shard}: {error}", "58030", hint=hint) from error
    os.sync()
    home.remove_shard(shard)  # only after the copy has succeeded
    home.publish_shard(shard)
