"""Where a replica's engine and log come from, how a snapshot takes the engine's place, and how a split makes another.

On disk a snapshot is staged in a folder of its own and becomes the shard's in three steps, of which the first decides:

    data.2/ is durable and named by metadata.toml  ->  it replaces data/  ->  the log restarts behind it

A crash after the first is finished by the next `open`; one before it leaves nothing. Readers of the old engine go on
with the files that they have open.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.shard.disk.split import Division, begin
from shardforge.shard.log.log import MemoryLog, ShardLog
from shardforge.shard.repair.catalog_copy import NAME as COPY_NAME
from shardforge.shard.repair.catalog_copy import index_of, write_copy
from shardforge.shard.repair.salvage import Loss, open_salvaged
from shardforge.shard.state.command import KeyValue, applied_of
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, EngineError
from shardforge.storage.engines import Engines
from shardforge.storage.file_sets import MEMORY, Export, Import, MemoryExport, MemoryImport
from shardforge.storage.files import make_durable_folder, write_whole
from shardforge.storage.layout import DataDirectory, ShardMetadata
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine_folders import DATA, remove_others
from shardforge.storage.space import segment_size
from shardforge.storage.wal.log import RaftLog
from shardforge.storage.wal.recovery import has_segments

KEPT = "read-only"
"""The name of the file that marks a damaged shard without another copy."""
QUARANTINE = "quarantine"
"""The name of the file that says why a replica's rows may be wrong. Lost commits in `KEPT` count as such a reason."""


class ReadOnly(msgspec.Struct, frozen=True):
    """Why a damaged shard, of which there is no other copy, is only read."""

    reason: str = "its files are damaged"
    commits: str = ""
    """The commits that its log has lost."""
    writes: Sequence[KeyValue] = ()
    """Some of the writes of those commits, as far as they could be read."""
    is_accepted: bool = False
    """Whether an operator has accepted what the damage has cost."""


class ShardFiles(ABC):
    """One replica's storage. Every method blocks. The defaults are for storage without files, which needs no repair."""

    kind: str
    """The kind of files that it exports and receives."""
    damage: DamageError | None = None
    """The damage that was found outside the engine and the log."""
    quarantine = ""
    """Why the replica's rows may be wrong without an error, or empty. It is known once the files are open."""
    has_unstored_quarantine = False
    """Whether `store_quarantine` is due."""

    @property
    def alone(self) -> bool:
        """Whether no other node belongs to the cluster, so that `open_salvaged` may repair what is damaged."""
        return False

    @property
    def kept(self) -> ReadOnly | None:
        """Why the shard is read-only, as this process or an earlier one has passed it to `keep_files`."""
        return None

    @abstractmethod
    def open(self) -> tuple[Engine, ShardLog]:
        """Open the engine and the log as they were left. Raises DamageError."""

    def open_salvaged(self, shard: ShardDescriptor, node: NodeId, wall_us: int) -> tuple[Engine, ShardLog]:
        """Salvage the only copy of a damaged shard (`repair.salvage`). Raises DamageError if nothing is left."""
        return self.open()

    @abstractmethod
    def renew(self, engine: Engine) -> Engine:
        """Open a new engine over the files of one that has stopped taking writes. It has the state of the last flush.

        If the files are damaged, the new engine counts as damaged too, and rewrites none of them.
        """

    @abstractmethod
    def stage(self) -> Engine:
        """Make an empty engine beside the present one. It ends by `install`, `replace` or `drop`."""

    @abstractmethod
    def export(self, engine: Engine) -> Export:
        """Make files of the engine's present state, for another node. Raises StorageError, OSError."""

    @abstractmethod
    def receive(self) -> Import:
        """Return what makes a staged engine of another node's files. This method does not block."""

    def drop(self, staged: Engine) -> None:
        """Remove a staged engine that is not installed."""
        staged.close()

    def replace(self, staged: Engine, damaged: Engine) -> None:
        """Put a staged engine in the place of a damaged one with the same state. The log stays as it is."""
        staged.flush()

    def tell(self, repaired: str) -> None:  # noqa: B027
        """Report to the operator some damage that was repaired without loss."""

    @abstractmethod
    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Put a staged engine in the old one's place, durably, and let the log continue from its state.

        Return the engine that is in use from now on. The old one is closed.
        """

    def keep_files(self, why: ReadOnly) -> None:  # noqa: B027
        """Keep future engines from rewriting files, because some are damaged and there is no other copy."""

    def put_in_quarantine(self, reason: str) -> None:
        """Set `quarantine` for this process. This method does not block."""
        self.quarantine, self.has_unstored_quarantine = reason, True

    def store_quarantine(self) -> None:
        """Make the quarantine durable, if that is due. Raises OSError."""
        self.has_unstored_quarantine = False

    def accept_loss(self) -> None:
        """End the quarantine for later starts. Only damaged data files keep the shard read-only. Raises OSError."""
        self.has_unstored_quarantine = False

    def copy_catalog(self, engine: Engine, since: int) -> None:  # noqa: B027
        """Make sure that a second copy of the engine exists, as of entry `since` or a later one. Raises OSError."""

    def record(self, shard: ShardDescriptor, replicas: tuple[NodeId, ...]) -> None:  # noqa: B027
        """Write down the shard's span, epoch and replicas, for operators and for the next start."""

    @abstractmethod
    def fork(self, division: Division, engine: Engine) -> ShardFiles | None:
        """Make the child of a split from the parent's engine, durably. Return None if it exists already."""

    def give_back(self, engine: Engine, log: ShardLog) -> None:
        """Close a split's child that no replica has taken, so that the repeated split finds it."""
        engine.close()
        log.close()
        self._was_opened = False

    def checks(self) -> Iterator[Check]:
        """Return checks that together read the files that belong to neither the engine nor the log."""
        return iter(())


class MemoryFiles(ShardFiles):
    """A replica that lives and dies with the process."""

    kind = MEMORY

    def __init__(
        self, engine: MemoryEngine | None = None, log: MemoryLog | None = None, shelf: Shelf | None = None
    ) -> None:
        self.engine = engine or MemoryEngine()
        self.log = log or MemoryLog()
        self._shelf = {} if shelf is None else shelf

    def open(self) -> tuple[Engine, ShardLog]:
        """The engine and the log, as they were left."""
        if self.engine.closed:
            self.engine = self.engine.crash(self.engine.unflushed_count)  # closed in order: nothing is lost
            self.log = self.log.crash()  # what was not synced may be, or not
        return self.engine, self.log

    def renew(self, engine: Engine) -> Engine:
        """Return an engine with the data that this one has flushed."""
        assert isinstance(engine, MemoryEngine)
        renewed = engine.crash()
        renewed.damage = engine.damage
        return renewed

    def stage(self) -> Engine:
        """An empty engine."""
        return MemoryEngine()

    def export(self, engine: Engine) -> Export:
        """The engine's pairs as one file."""
        return MemoryExport(engine)

    def receive(self) -> Import:
        """A place for such a file."""
        return MemoryImport()

    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Put the staged engine in the old one's place."""
        assert isinstance(staged, MemoryEngine)
        staged.flush()
        _restart_log(log, staged)
        self.engine = staged
        old.close()
        return staged

    def fork(self, division: Division, engine: Engine) -> ShardFiles | None:
        """Make the child of a division, unless the shelf has it."""
        child = division.child
        if child.id in self._shelf:
            return None
        assert isinstance(engine, MemoryEngine)
        with engine.lock:
            files = MemoryFiles(MemoryEngine(dict(engine.pairs)), shelf=self._shelf)
        begin(division, files.engine, files.log)
        files.engine.flush()
        files.log.sync()
        self._shelf[child.id] = (child, files)
        return files


type Shelf = dict[ShardId, tuple[ShardDescriptor, MemoryFiles]]
"""The shards of one node with replicas in memory, as they were made."""


class DiskFiles(ShardFiles):
    """A replica in its folder of the data directory."""

    def __init__(self, directory: DataDirectory, shard: int, engines: Engines) -> None:
        self.kind = engines.kind
        self._directory = directory
        self._shard = shard
        self._folder = directory.shard(shard)
        self._engines = engines
        self._files = directory.files
        self._note = self._folder.path / KEPT
        self._noting = threading.Lock()
        """Keeps a late write of the quarantine from undoing the acceptance of its loss."""
        self._chosen: Engine | None = None
        """The staged engine that metadata.toml has named last. Its folder must not be removed."""
        self._child: DiskFiles | None = None
        """The files of the last split's child."""
        self._was_opened = False

    def open(self) -> tuple[Engine, ShardLog]:
        """Engine and log as they were left, after finishing the installation of a snapshot."""
        self._read_quarantine()
        path, installing = self._directory.engine_folder(self._shard)
        if not has_segments(self._files, self._folder.wal):
            self._check_data_left(path)
        log = RaftLog.open(
            self._folder.wal, self._files, segment_size=segment_size(self._files.measure(self._folder.wal).total)
        )
        if log.repaired:
            self._directory.repaired.append(log.repaired)
        try:
            engine = self._engine(path)
            if installing:
                self._finish_install(log, engine)
            self._check_flushed(engine)
            remove_others(self._files, self._folder.path)
        except BaseException:
            log.close()
            raise
        self._was_opened = True
        return engine, log

    def _check_data_left(self, path: Path) -> None:
        """Raise DamageError if a member without a log has no data either. A new log would hide that for ever."""
        make_durable_folder(self._files, self._folder.wal)
        with closing(self._engine(path)) as engine:
            if not applied_of(engine).index and self._directory.read_metadata(self._shard).replicas:
                raise DamageError(f'the log and the data files in "{self._folder.path}" are gone')

    def _check_flushed(self, engine: Engine) -> None:
        """Close an engine that is empty although the log alone cannot fill it, and raise DamageError."""
        try:
            if not applied_of(engine).index:
                recorded = self._directory.read_metadata(self._shard)
                if recorded.epoch > 1 and recorded.replicas:  # the rows of a split or merge were never in the log
                    raise DamageError(f'the files of "{self._folder.path / DATA}" are gone')
        except BaseException:
            engine.close()
            raise

    def renew(self, engine: Engine) -> Engine:
        """Open another engine in the same folder. The first one is only read from now on."""
        self._engines.retire(engine)
        damaged = engine.damage is not None or self.kept is not None
        renewed = self._engines.open(self._engines.folder_of(engine), damaged=damaged, roomy=not damaged)
        renewed.damage = engine.damage
        return renewed

    def stage(self) -> Engine:
        """An empty engine in a folder of its own."""
        return self._engine(self._engines.new_folder(self._folder.path))

    def export(self, engine: Engine) -> Export:
        """A checkpoint in a folder of its own, which the next start removes if it is still there."""
        return self._engines.export(engine, self._engines.new_folder(self._folder.path))

    def receive(self) -> Import:
        """A folder of its own for the files."""
        return self._engines.receive(self._engines.new_folder(self._folder.path))

    def drop(self, staged: Engine) -> None:
        """Remove a staged engine and its folder."""
        if staged.damage is not None:
            self.tell(f"a copy on its way here was damaged, and is fetched again: {staged.damage.message}")
        staged.close()
        if staged is not self._chosen:
            with suppress(OSError):  # what stays is removed at the next start
                self._files.remove_folder(self._engines.folder_of(staged))

    def replace(self, staged: Engine, damaged: Engine) -> None:
        """Make the staged engine's folder `data`."""
        self._promote(staged, damaged, installing=False)

    def tell(self, repaired: str) -> None:
        """Have the repair shown in the node's log, in `cluster status` and among the events."""
        self._directory.repaired.append(f"shard {self._shard}: {repaired}")

    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Make the staged engine the shard's."""
        self._promote(staged, old, installing=True)
        self._finish_install(log, staged)
        old.close()
        return staged

    def _promote(self, staged: Engine, old: Engine, *, installing: bool) -> None:
        """Put a staged engine's files in the old one's place. If a full disk stops this, it may be called again.

        Damaged files are kept for the operator, up to a limit.
        """
        if staged is not self._chosen:
            staged.flush()
            if old.damage is not None:
                self._directory.keep_damaged(self._shard, self._engines.folder_of(old), str(old.damage))
            self._directory.use_folder(self._engines.folder_of(staged), installing=installing)
            self._chosen = staged
        self._engines.retire(old)
        try:
            self._move_in(staged)
        except DamageError as error:  # the old files are gone, so the replica cannot go on with them
            raise EngineError(f"could not open the new data of shard {self._shard}: {error.message}") from error

    def _move_in(self, engine: Engine) -> None:
        """Let the engine whose folder metadata.toml names go on in `data`. Nobody reads it yet."""
        engine.close()
        path, _ = self._directory.engine_folder(self._shard)
        engine.exchange(self._engine(path))

    def open_salvaged(self, shard: ShardDescriptor, node: NodeId, wall_us: int) -> tuple[Engine, ShardLog]:
        """Open what is left of a damaged shard, and note what is lost.

        A node of a larger cluster does not salvage. A crash may have kept it from noting that others have the shard
        too.
        """
        if self._directory.identity.members != (node,):
            return self.open()
        path, _ = self._directory.engine_folder(self._shard)
        kept = self.kept is not None
        engine, log = open_salvaged(self._directory, path, shard, node, self._engines, wall_us, kept, self._note_loss)
        if self._engines.folder_of(engine).name != DATA:  # it was rebuilt
            self._move_in(engine)
        return engine, log

    def _note_loss(self, loss: Loss) -> None:
        damage, commits, writes, is_silent = loss
        if is_silent or (commits and self._shard == META_SHARD):
            self.put_in_quarantine(damage if is_silent else _log_lost(commits))
            self.store_quarantine()
        if damage or (commits and self._shard != META_SHARD):
            self.keep_files(ReadOnly(damage or _log_lost(commits), commits, writes))
        self._read_quarantine()

    def _read_quarantine(self) -> None:
        try:
            self.quarantine = self._files.read(self._folder.path / QUARANTINE).decode(errors="replace") or "unknown"
        except FileNotFoundError:
            kept = self.kept
            if kept is not None and kept.commits:
                self.quarantine = f"it lost {kept.commits}"

    def store_quarantine(self) -> None:
        """Write the reason into the shard's folder."""
        with self._noting:
            if self.has_unstored_quarantine:
                write_whole(self._files, self._folder.path / QUARANTINE, self.quarantine.encode())
                super().store_quarantine()

    def accept_loss(self) -> None:
        """Remove the notes of the loss."""
        with self._noting:
            kept = self.kept
            if kept is not None and kept.reason == _log_lost(kept.commits):
                self._files.remove(self._note)
            elif kept is not None:
                self.keep_files(ReadOnly(kept.reason, is_accepted=True))
            with suppress(FileNotFoundError):
                self._files.remove(self._folder.path / QUARANTINE)
            self._files.sync_folder(self._folder.path)
            super().accept_loss()

    @property
    def alone(self) -> bool:
        """Whether the directory knows of no other node."""
        return len(self._directory.identity.members) == 1

    @property
    def kept(self) -> ReadOnly | None:
        """Why the shard is read-only, or None if it is not."""
        try:
            return msgspec.json.decode(self._files.read(self._note) or b"{}", type=ReadOnly)
        except FileNotFoundError:
            return None
        except msgspec.MsgspecError:
            return ReadOnly(commits="an unknown number of commits, as the note of its damage is unreadable")

    def keep_files(self, why: ReadOnly) -> None:
        """Open engines from now on that rewrite no files."""
        write_whole(self._files, self._note, msgspec.json.encode(why))

    def copy_catalog(self, engine: Engine, since: int) -> None:
        """Write a copy of the catalog, unless the present one is new enough."""
        try:
            if index_of(self._files, self._folder.path) >= since:
                return
        except DamageError as error:
            self._directory.repaired.append(f"{error.message}. It was written anew")
        write_copy(self._files, self._folder.path, engine)

    def record(self, shard: ShardDescriptor, replicas: tuple[NodeId, ...]) -> None:
        """Write the shard's description into metadata.toml."""
        self._directory.write_metadata(metadata_of(replace(shard, voters=replicas)))

    def checks(self) -> Iterator[Check]:
        """The checks of metadata.toml, of the directory's owner, and of the catalog's copy."""
        yield self._check
        yield self._check_copy

    def _check_copy(self, _: int) -> tuple[int, bool]:
        """Check the catalog's copy, and remove it if it is damaged. The next flush writes a new one."""
        path = self._folder.path / COPY_NAME
        try:
            return (self._files.status(path).size if index_of(self._files, self._folder.path) else 0), False
        except DamageError as error:
            self._files.remove(path)
            self._directory.repaired.append(f"{error.message}. Another one will be written")
        return 0, False

    def _check(self, _: int) -> tuple[int, bool]:
        try:
            return self._directory.check(self._shard), False
        except DamageError as error:
            self.damage = error
            raise

    def fork(self, division: Division, engine: Engine) -> ShardFiles | None:
        """Make the child's folder beside the parent's, from a checkpoint."""
        child = division.child
        if self._files.exists(self._directory.shard(child.id).path):
            if self._child is None or self._child._shard != child.id or self._child._was_opened:
                return None
            self._files.sync_folder(self._directory.shards)  # the disk has failed since the child got its name
            return self._child
        draft, data = self._directory.draft_shard(metadata_of(child))
        self._engines.checkpoint(engine, data)
        log = RaftLog.open(draft.wal, self._files)
        forked = self._engine(data, damaged=True)  # so it begins no compaction, for which `close` would wait
        try:
            begin(division, forked, log)
            forked.flush()
            log.sync()
        finally:
            forked.close()
            log.close()
        self._child = DiskFiles(self._directory, child.id, self._engines)
        self._directory.place_shard(child.id)
        return self._child

    def _finish_install(self, log: ShardLog, engine: Engine) -> None:
        """Let the log begin behind the engine of a snapshot."""
        _restart_log(log, engine)
        self._directory.use_folder(self._folder.path / DATA)

    def _engine(self, path: Path, damaged: bool = False) -> Engine:
        return self._engines.open(path, damaged=damaged or self.kept is not None)


type Forked = tuple[ShardFiles, Engine, ShardLog]
"""A child's files, and what they hold, opened."""


def fork(files: ShardFiles, division: Division, engine: Engine) -> Forked | None:
    """Make and open the child of a split. Return None if it exists already, as in a replay. This blocks."""
    made = files.fork(division, engine)
    return None if made is None else (made, *made.open())


def _log_lost(commits: str) -> str:
    return f"its log lost {commits}"


def metadata_of(shard: ShardDescriptor) -> ShardMetadata:
    """The descriptor as metadata.toml keeps it."""
    return ShardMetadata(shard.id, shard.span.start, shard.span.end, shard.epoch, tuple(shard.voters))


def _restart_log(log: ShardLog, engine: Engine) -> None:
    """Let the log continue from the engine's state, unless it holds that entry already."""
    applied = applied_of(engine)
    if not applied.index:
        raise StorageError("the snapshot has no applied index", "XX001")
    if log.term(applied.index) != applied.term:
        log.reset(applied.index, applied.term)
    log.sync()
