"""Manages a replica's storage: opens its engine and log, installs snapshots, and forks the child of a split.

On disk, a snapshot is staged in its own folder and installed in three steps. The first step is the commit point:

    data.2/ is durable and named by metadata.toml  ->  it replaces data/  ->  the log restarts after its last entry

After a crash past the first step, the next `open` completes the installation. A crash before it has no effect. Readers
of the old engine continue with the files that they have open.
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
"""The name of the file that marks a corrupt shard with no other replica as read-only."""
QUARANTINE = "quarantine"
"""The name of the file that records why a replica's rows may be wrong.

A replica is also quarantined if its `KEPT` file lists lost commits.
"""


class ReadOnly(msgspec.Struct, frozen=True):
    """Records why a corrupt shard with no other replica is read-only."""

    reason: str = "its files are damaged"
    commits: str = ""
    """A description of the commits that were lost from its log."""
    writes: Sequence[KeyValue] = ()
    """Some writes of those commits, to the extent that they were readable."""
    is_accepted: bool = False
    """Whether an operator has accepted the data loss."""


class ShardFiles(ABC):
    """One replica's storage. Methods block. The defaults are for in-memory storage, which needs no repair."""

    kind: str
    """The file format that this storage exports and receives."""
    damage: DamageError | None = None
    """Corruption that was found outside the engine and the log."""
    quarantine = ""
    """Why the replica may silently return wrong rows, or empty if it is not quarantined. Set by `open`."""
    has_unstored_quarantine = False
    """Whether `store_quarantine` still needs to be called."""

    @property
    def alone(self) -> bool:
        """Whether this is the cluster's only node, in which case `open_salvaged` may repair corruption."""
        return False

    @property
    def kept(self) -> ReadOnly | None:
        """Why the shard is read-only, as passed to `keep_files` by this process or an earlier one."""
        return None

    @abstractmethod
    def open(self) -> tuple[Engine, ShardLog]:
        """Open the existing engine and log. Raises DamageError."""

    def open_salvaged(self, shard: ShardDescriptor, node: NodeId, wall_us: int) -> tuple[Engine, ShardLog]:
        """Salvage the only replica of a corrupt shard (`repair.salvage`). Raises DamageError if nothing is left."""
        return self.open()

    @abstractmethod
    def renew(self, engine: Engine) -> Engine:
        """Open a new engine over the files of one that no longer accepts writes. It has the state of the last flush.

        If the files are corrupt, the new engine is marked as corrupt too, and does not rewrite them.
        """

    @abstractmethod
    def stage(self) -> Engine:
        """Create an empty staging engine. The caller must pass it to `install`, `replace` or `drop`."""

    @abstractmethod
    def export(self, engine: Engine) -> Export:
        """Export the engine's current state as files for another node. Raises StorageError, OSError."""

    @abstractmethod
    def receive(self) -> Import:
        """Return an importer that builds a staged engine from another node's files. This method does not block."""

    def drop(self, staged: Engine) -> None:
        """Discard a staged engine that was not installed."""
        staged.close()

    def replace(self, staged: Engine, damaged: Engine) -> None:
        """Replace a corrupt engine with a staged one that has the same state. The log is unchanged."""
        staged.flush()

    def tell(self, repaired: str) -> None:  # noqa: B027
        """Notify the operator of corruption that was repaired without data loss."""

    @abstractmethod
    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Durably replace the old engine with a staged one, and make the log continue from the new state.

        Return the engine to use from now on. The old one is closed.
        """

    def keep_files(self, why: ReadOnly) -> None:  # noqa: B027
        """Mark the shard as read-only, so that engines opened from now on do not rewrite its files.

        Used when some files are corrupt and there is no other replica.
        """

    def set_quarantine(self, reason: str) -> None:
        """Set `quarantine` in memory. This method does not block."""
        self.quarantine, self.has_unstored_quarantine = reason, True

    def store_quarantine(self) -> None:
        """Persist the quarantine if it is not durable yet. Raises OSError."""
        self.has_unstored_quarantine = False

    def accept_loss(self) -> None:
        """Durably lift the quarantine. The shard stays read-only only if data files are corrupt. Raises OSError."""
        self.has_unstored_quarantine = False

    def copy_catalog(self, engine: Engine, since: int) -> None:  # noqa: B027
        """Ensure that a backup copy of the catalog in `engine` exists, as of entry `since` or later. Raises OSError."""

    def record(self, shard: ShardDescriptor, replicas: tuple[NodeId, ...]) -> None:  # noqa: B027
        """Persist the shard's span, epoch and replicas, for operators and for the next start."""

    @abstractmethod
    def fork(self, division: Division, engine: Engine) -> ShardFiles | None:
        """Durably create the child of a split from the parent's engine. Return None if it already exists."""

    def give_back(self, engine: Engine, log: ShardLog) -> None:
        """Close a split's child that no replica has taken over, so that a retry of the split can use it."""
        engine.close()
        log.close()
        self._was_opened = False

    def checks(self) -> Iterator[Check]:
        """Return integrity checks that cover the files outside the engine and the log."""
        return iter(())


class MemoryFiles(ShardFiles):
    """In-memory storage for a replica, which is lost when the process exits."""

    kind = MEMORY

    def __init__(
        self, engine: MemoryEngine | None = None, log: MemoryLog | None = None, shelf: Shelf | None = None
    ) -> None:
        self.engine = engine or MemoryEngine()
        self.log = log or MemoryLog()
        self._shelf = {} if shelf is None else shelf

    def open(self) -> tuple[Engine, ShardLog]:
        """Return the existing engine and log."""
        if self.engine.closed:
            self.engine = self.engine.crash(self.engine.unflushed_count)  # clean shutdown: no writes are lost
            self.log = self.log.crash()  # unsynced entries may or may not survive
        return self.engine, self.log

    def renew(self, engine: Engine) -> Engine:
        """Return a new engine with the data that `engine` has flushed."""
        assert isinstance(engine, MemoryEngine)
        renewed = engine.crash()
        renewed.damage = engine.damage
        return renewed

    def stage(self) -> Engine:
        """Create an empty engine."""
        return MemoryEngine()

    def export(self, engine: Engine) -> Export:
        """Export the engine's key-value pairs as a single file."""
        return MemoryExport(engine)

    def receive(self) -> Import:
        """Return an importer for a file created by `export`."""
        return MemoryImport()

    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Replace the old engine with the staged one."""
        assert isinstance(staged, MemoryEngine)
        staged.flush()
        _restart_log(log, staged)
        self.engine = staged
        old.close()
        return staged

    def fork(self, division: Division, engine: Engine) -> ShardFiles | None:
        """Create the child of a split, unless it is already registered in the node's `Shelf`."""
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
"""The registry of a node's in-memory shards, each with its descriptor at the time of creation."""


class DiskFiles(ShardFiles):
    """Storage for a replica in its folder of the data directory."""

    def __init__(self, directory: DataDirectory, shard: int, engines: Engines) -> None:
        self.kind = engines.kind
        self._directory = directory
        self._shard = shard
        self._folder = directory.shard(shard)
        self._engines = engines
        self._files = directory.files
        self._note = self._folder.path / KEPT
        self._quarantine_lock = threading.Lock()
        """Prevents a delayed `store_quarantine` from undoing `accept_loss`."""
        self._copy_lock = threading.Lock()
        """A flush and an erasure may both write the catalog's copy."""
        self._chosen: Engine | None = None
        """The staged engine most recently recorded in metadata.toml. Its folder must not be removed."""
        self._child: DiskFiles | None = None
        """The files of the last split's child."""
        self._was_opened = False

    def open(self) -> tuple[Engine, ShardLog]:
        """Open the existing engine and log, first completing any interrupted snapshot installation."""
        self._read_quarantine()
        path, installing = self._directory.engine_folder(self._shard)
        if not has_segments(self._files, self._folder.wal):
            self._check_not_wiped(path)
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

    def _check_not_wiped(self, path: Path) -> None:
        """Raise DamageError if a Raft member has lost both its log and its data. A new log would hide the loss."""
        make_durable_folder(self._files, self._folder.wal)
        with closing(self._engine(path)) as engine:
            if not applied_of(engine).index and self._directory.read_metadata(self._shard).replicas:
                raise DamageError(f'the log and the data files in "{self._folder.path}" are gone')

    def _check_flushed(self, engine: Engine) -> None:
        """Close the engine and raise DamageError if it is empty and cannot be rebuilt from the log alone."""
        try:
            if not applied_of(engine).index:
                recorded = self._directory.read_metadata(self._shard)
                # Rows inherited through a split or merge cannot be replayed from the log.
                if recorded.epoch > 1 and recorded.replicas:
                    raise DamageError(f'the files of "{self._folder.path / DATA}" are gone')
        except BaseException:
            engine.close()
            raise

    def renew(self, engine: Engine) -> Engine:
        """Open another engine in the same folder. The old engine becomes read-only."""
        self._engines.retire(engine)
        damaged = engine.damage is not None or self.kept is not None
        renewed = self._engines.open(self._engines.folder_of(engine), damaged=damaged, roomy=not damaged)
        renewed.damage = engine.damage
        return renewed

    def stage(self) -> Engine:
        """Create an empty engine in a new folder."""
        return self._engine(self._engines.new_folder(self._folder.path))

    def export(self, engine: Engine) -> Export:
        """Create a checkpoint in a new folder. The next start removes the folder if it still exists."""
        return self._engines.export(engine, self._engines.new_folder(self._folder.path))

    def receive(self) -> Import:
        """Return an importer that writes the files into a new folder."""
        return self._engines.receive(self._engines.new_folder(self._folder.path))

    def drop(self, staged: Engine) -> None:
        """Remove a staged engine and its folder."""
        if staged.damage is not None:
            self.tell(f"an incoming snapshot was damaged, and will be fetched again: {staged.damage.message}")
        staged.close()
        if staged is not self._chosen:
            with suppress(OSError):  # the next start removes any leftovers
                self._files.remove_folder(self._engines.folder_of(staged))

    def replace(self, staged: Engine, damaged: Engine) -> None:
        """Move the staged engine's folder to `data`."""
        self._promote(staged, damaged, installing=False)

    def tell(self, repaired: str) -> None:
        """Report the repair in the node's log, in `cluster status` and in the event history."""
        self._directory.repaired.append(f"shard {self._shard}: {repaired}")

    def install(self, staged: Engine, old: Engine, log: ShardLog) -> Engine:
        """Install the staged engine as the shard's engine."""
        self._promote(staged, old, installing=True)
        self._finish_install(log, staged)
        old.close()
        return staged

    def _promote(self, staged: Engine, old: Engine, *, installing: bool) -> None:
        """Replace the old engine's files with the staged engine's. Safe to retry after a disk-full error.

        Corrupt files are preserved for the operator, up to a limit.
        """
        if staged is not self._chosen:
            staged.flush()
            if old.damage is not None:
                self._directory.preserve_damaged(self._shard, self._engines.folder_of(old), str(old.damage))
            self._directory.use_folder(self._engines.folder_of(staged), installing=installing)
            self._chosen = staged
        self._engines.retire(old)
        try:
            self._reopen_in_place(staged)
        except DamageError as error:  # the old files are gone, so the replica cannot fall back to them
            raise EngineError(f"could not open the new data of shard {self._shard}: {error.message}") from error

    def _reopen_in_place(self, engine: Engine) -> None:
        """Reopen the engine that metadata.toml names after moving its folder to `data`. It has no readers yet."""
        engine.close()
        path, _ = self._directory.engine_folder(self._shard)
        engine.exchange(self._engine(path))

    def open_salvaged(self, shard: ShardDescriptor, node: NodeId, wall_us: int) -> tuple[Engine, ShardLog]:
        """Open what is left of a corrupt shard, and record what was lost.

        A node in a multi-node cluster never salvages, because a crash may have prevented it from recording that the
        shard has other replicas.
        """
        if self._directory.identity.members != (node,):
            return self.open()
        path, _ = self._directory.engine_folder(self._shard)
        kept = self.kept is not None
        engine, log = open_salvaged(self._directory, path, shard, node, self._engines, wall_us, kept, self._note_loss)
        if self._engines.folder_of(engine).name != DATA:  # the engine was rebuilt in another folder
            self._reopen_in_place(engine)
        return engine, log

    def _note_loss(self, loss: Loss) -> None:
        damage, commits, writes, is_silent = loss
        if is_silent or (commits and self._shard == META_SHARD):
            self.set_quarantine(damage if is_silent else _log_loss_reason(commits))
            self.store_quarantine()
        if damage or (commits and self._shard != META_SHARD):
            self.keep_files(ReadOnly(damage or _log_loss_reason(commits), commits, writes))
        self._read_quarantine()

    def _read_quarantine(self) -> None:
        try:
            self.quarantine = self._files.read(self._folder.path / QUARANTINE).decode(errors="replace") or "unknown"
        except FileNotFoundError:
            marker = self.kept
            if marker is not None and marker.commits:
                self.quarantine = f"it lost {marker.commits}"

    def store_quarantine(self) -> None:
        """Write the reason for the quarantine to the shard's folder."""
        with self._quarantine_lock:
            if self.has_unstored_quarantine:
                write_whole(self._files, self._folder.path / QUARANTINE, self.quarantine.encode())
                super().store_quarantine()

    def accept_loss(self) -> None:
        """Remove the marker files that record the loss."""
        with self._quarantine_lock:
            marker = self.kept
            if marker is not None and marker.reason == _log_loss_reason(marker.commits):
                self._files.remove(self._note)
            elif marker is not None:
                self.keep_files(ReadOnly(marker.reason, is_accepted=True))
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
            return ReadOnly(commits="an unknown number of commits, because its read-only marker is unreadable")

    def keep_files(self, why: ReadOnly) -> None:
        """Write the read-only marker, so that engines opened from now on do not rewrite files."""
        write_whole(self._files, self._note, msgspec.json.encode(why))

    def copy_catalog(self, engine: Engine, since: int) -> None:
        """Write a backup copy of the catalog, unless the existing copy is recent enough."""
        with self._copy_lock:
            try:
                if index_of(self._files, self._folder.path) >= since:
                    return
            except DamageError as error:
                self._directory.repaired.append(f"{error.message}. It was rewritten")
            write_copy(self._files, self._folder.path, engine)

    def record(self, shard: ShardDescriptor, replicas: tuple[NodeId, ...]) -> None:
        """Write the shard's description into metadata.toml."""
        self._directory.write_metadata(metadata_of(replace(shard, voters=replicas)))

    def checks(self) -> Iterator[Check]:
        """Return checks for metadata.toml, the directory's owner, and the catalog's backup copy."""
        yield self._check
        yield self._check_copy

    def _check_copy(self, _: int) -> tuple[int, bool]:
        """Verify the catalog's backup copy, and remove it if it is corrupt. The next flush writes a new one."""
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
        """Create the child's folder next to the parent's, from a checkpoint."""
        child = division.child
        if self._files.exists(self._directory.shard(child.id).path):
            if self._child is None or self._child._shard != child.id or self._child._was_opened:
                return None
            self._files.sync_folder(self._directory.shards)  # an earlier attempt failed after renaming the folder
            return self._child
        draft, data = self._directory.draft_shard(metadata_of(child))
        self._engines.checkpoint(engine, data)
        log = RaftLog.open(draft.wal, self._files)
        forked = self._engine(data, damaged=True)  # disables compactions, which `close` would have to wait for
        try:
            begin(division, forked, log)
            forked.flush()
            log.sync()
        finally:
            forked.close()
            log.close()
        self._child = DiskFiles(self._directory, child.id, self._engines)
        self._directory.publish_shard(child.id)
        return self._child

    def _finish_install(self, log: ShardLog, engine: Engine) -> None:
        """Restart the log after the last entry of the installed snapshot."""
        _restart_log(log, engine)
        self._directory.use_folder(self._folder.path / DATA)

    def _engine(self, path: Path, damaged: bool = False) -> Engine:
        return self._engines.open(path, damaged=damaged or self.kept is not None)


type Forked = tuple[ShardFiles, Engine, ShardLog]
"""The storage of a split's child, with its open engine and log."""


def fork(files: ShardFiles, division: Division, engine: Engine) -> Forked | None:
    """Create and open the child of a split. Return None if it already exists, as during replay. This blocks."""
    child_files = files.fork(division, engine)
    return None if child_files is None else (child_files, *child_files.open())


def _log_loss_reason(commits: str) -> str:
    return f"its log lost {commits}"


def metadata_of(shard: ShardDescriptor) -> ShardMetadata:
    """Convert a descriptor to the form stored in metadata.toml."""
    return ShardMetadata(shard.id, shard.span.start, shard.span.end, shard.epoch, tuple(shard.voters))


def _restart_log(log: ShardLog, engine: Engine) -> None:
    """Reset the log to continue from the engine's applied entry, unless the log already contains that entry."""
    applied = applied_of(engine)
    if not applied.index:
        raise StorageError("the snapshot has no applied index", "XX001")
    if log.term(applied.index) != applied.term:
        log.reset(applied.index, applied.term)
    log.sync()
