"""Opens a shard's only replica despite corrupt files, keeping as much of its data as possible.

    what is corrupt      action                                                            what is lost
    any RocksDB file     if the log is complete from the first entry, replay it            nothing
    the catalog's files  otherwise rebuild from its copy (`repair.catalog_salvage`)        nothing
    the MANIFEST         otherwise build a new one from the intact data files              unknown
    a data file          otherwise serve the other files; reads of that file fail          its rows
    the log              replace unreadable entries with no-ops                            their commits
    all files            create an empty engine and log, except for the catalog            all commits

If anything is lost, the shard becomes read-only, and its file `read-only` records the reason. If the loss would not
cause any read to fail, the shard is also quarantined. The original files are preserved in `damaged/`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from shardforge.ids import META_SHARD, NodeId, Timestamp
from shardforge.shard.log.consensus import FIRST, found, membership_of
from shardforge.shard.log.log import Entry, ShardLog
from shardforge.shard.repair.catalog_salvage import rebuild_catalog, recreate_metadata
from shardforge.shard.repair.survivor import NORMAL, commands_in, force_single_voter
from shardforge.shard.snapshot.transfer import END, START
from shardforge.shard.state.command import (
    WINDOW_ANCHOR,
    WITH_WRITES,
    Applied,
    Command,
    Ingest,
    KeyValue,
    Piece,
    Window,
    applied_of,
    decode,
    encode,
)
from shardforge.shard.state.description import described
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.dirty_prefixes import dirt_of
from shardforge.shard.state.ledger import ledger_of
from shardforge.shard.timeline.records import timeline_in
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Outline
from shardforge.storage.engines import Engines
from shardforge.storage.files import Files
from shardforge.storage.layout import DataDirectory
from shardforge.storage.wal.format import unpack_entry
from shardforge.storage.wal.log import RaftLog
from shardforge.storage.wal.recovery import has_segments
from shardforge.storage.wal.salvage import SalvagedLog, rewrite_log

SAVED_WRITES_MAX: Final = 1000
"""The maximum number of writes of lost commits that are saved for operators."""
AHEAD_US: Final = 60_000_000
"""How far ahead of the current time the oracle's upper bound is set after the meta shard's log was corrupt.

That log holds the previous bound. No timestamp was ever further ahead than this.
"""


class Loss(NamedTuple):
    """Describes what a salvaged replica has lost."""

    damage: str
    """Why rows are missing, or "" if none are."""
    commits: str
    """A description of the missing commits."""
    writes: Sequence[KeyValue] = ()
    """Some writes of those commits, to the extent that they could be decoded."""
    is_silent: bool = False
    """Whether the `damage` may cause reads to return wrong results instead of failing."""


def open_salvaged(
    directory: DataDirectory,
    path: Path,
    shard: ShardDescriptor,
    node: NodeId,
    engines: Engines,
    wall_us: int,
    is_read_only: bool,
    record_loss: Callable[[Loss], None],
) -> tuple[Engine, ShardLog]:
    """Salvage and open a shard that has no other replica. Blocks.

    `path` is the engine's folder. If `is_read_only` is true, the shard is already read-only and its files must not be
    rewritten. `record_loss` is called with the loss before anything is repaired, because a later start could no longer
    detect the loss from the files.

    Raises: DamageError if nothing can be salvaged.
    """
    wal = directory.shard(shard.id).wal
    had_log = has_segments(directory.files, wal)
    log = _open_intact_log(directory.files, wal) if had_log else None
    # An empty log also counts as gone, because an earlier attempt to open the shard created it.
    is_log_gone = not had_log or (log is not None and not log.last_index)
    engine, loss = _salvage_engine(directory, path, shard, node, engines, wall_us, is_read_only, log, is_log_gone)
    record_loss(loss)
    if (folder := engines.folder_of(engine)).name != path.name:
        directory.use_folder(folder)
    if not _has_readable_metadata(engine, shard):
        assert log is not None, "without one, nothing can be had of such files"
        recreate_metadata(engine, shard, node, log, wall_us)
    applied = applied_of(engine)
    if log is not None and not log.base_index <= max(applied.index, FIRST) <= log.last_index:
        log.close()  # the log does not connect to the engine's state
        log = None
    window: list[Command] = []
    if log is None:
        directory.preserve_damaged(shard.id, wal, "The log could not be read")
        base = applied if applied.index else Applied(FIRST, FIRST)
        lost, writes, rewrite = _salvage_log(directory.files, wal, engine, base)
        if is_log_gone:
            lost = f"{'the last' if applied.index else 'all'} commits, as its files are gone"
        record_loss(loss._replace(commits=", and ".join(filter(None, (loss.commits, lost))), writes=writes))
        rewrite()
        log = RaftLog.open(wal, directory.files)
        what = f"It lost {lost}" if lost else "Nothing is lost, as the data files have its commits"
        directory.repaired.append(f"shard {shard.id}: the log was damaged. {what}")
        if shard.id == META_SHARD:
            window.append(Window(WINDOW_ANCHOR, Timestamp(_timestamp_at(engine, wall_us) + AHEAD_US)))
    found(engine, log, (node,))
    force_single_voter(engine, log, node, window)
    return engine, log


def _salvage_engine(
    directory: DataDirectory,
    path: Path,
    shard: ShardDescriptor,
    node: NodeId,
    engines: Engines,
    wall_us: int,
    is_read_only: bool,
    log: ShardLog | None,
    is_log_gone: bool,
) -> tuple[Engine, Loss]:
    """Return an engine with the salvageable data, and what was lost. The caller must install a rebuilt engine."""
    damage = commits = ""
    engine, damage_text = _open_intact_engine(path, shard, engines, is_read_only)
    if engine is None and log is not None and log.base_index <= FIRST <= log.last_index and shard.epoch == 1:
        directory.preserve_damaged(shard.id, path, "Its engine could not be opened")
        engine = engines.open(engines.new_folder(path.parent))
        found(engine, log, (node,))
        engine.flush()
        directory.repaired.append(f"shard {shard.id}: data files were damaged, and were rebuilt from its log")
    elif engine is None and shard.id == META_SHARD:
        engine, damage = _catalog(directory, path, shard, node, damage_text, log, engines, wall_us)
    elif engine is None:
        engine, damage, missing_files = _open_damaged_engine(directory, path, shard, damage_text, engines)
        if missing_files:
            commits = f"the commits in {', '.join(missing_files)}, as the MANIFEST is damaged too"
        if not _has_readable_metadata(engine, shard):
            if log is None:
                engine.close()
                raise DamageError(damage)
            commits = commits or "possibly the last commits, because the metadata in its data files is unreadable"
    elif not applied_of(engine).index:  # the engine was never flushed, or its files are gone
        if shard.id == META_SHARD and (is_log_gone or (log is not None and log.base_index > FIRST)):
            engine.close()
            damage_text = f'the files of "{path}" are gone'
            engine, lacks_some = rebuild_catalog(directory, shard, node, None, True, damage_text, log, engines, wall_us)
            damage = _catalog_damage(directory, damage_text, is_lost=lacks_some)
        elif is_log_gone:
            damage = "its log and its data files are gone"
        elif shard.epoch > 1:
            damage, commits = "its data files are gone", "the commits before its last split or merge"
    # These losses are silent: a rebuilt catalog lacks unreadable rows, and a rebuilt MANIFEST may revive deleted ones.
    is_rebuilt = shard.id == META_SHARD or engines.folder_of(engine).name != path.name
    return engine, Loss(damage, commits, is_silent=bool(damage) and is_rebuilt)


def _timestamp_at(meta: Engine, wall_us: int) -> int:
    try:
        return max(wall_us, timeline_in(meta).timestamp_at(wall_us))
    except DamageError:
        return wall_us


def _open_intact_log(files: Files, folder: Path) -> RaftLog | None:
    try:
        return RaftLog.open(folder, files)
    except DamageError:
        return None


def _open_intact_engine(path: Path, shard: ShardDescriptor, engines: Engines, kept: bool) -> tuple[Engine | None, str]:
    """Open and check the engine. Return it if the checks pass, or else None and a description of the problem.

    The catalog is read in full, because a single node needs all of it.
    """
    try:
        engine = engines.open(path, damaged=kept)
    except DamageError as damage:
        return None, damage.message
    damage_text = "the shard's metadata cannot be read"
    if _has_readable_metadata(engine, shard):
        if shard.id != META_SHARD:
            return engine, ""
        try:
            read_everything(engine)
        except DamageError as damage:
            damage_text = damage.message
        else:
            return engine, ""
    elif engine.damage is not None:  # this error names the corrupt file
        damage_text = engine.damage.message
    engine.close()
    return None, damage_text


def read_everything(engine: Engine) -> None:
    """Scan a whole engine to detect any corruption. Blocks. Raises DamageError."""
    for _ in engine.scan(START, END):
        pass


def _catalog(
    directory: DataDirectory,
    path: Path,
    shard: ShardDescriptor,
    node: NodeId,
    damage_text: str,
    log: ShardLog | None,
    engines: Engines,
    wall_us: int,
) -> tuple[Engine, str]:
    """Rebuild the catalog's engine. Also return a description of the corruption if data was lost, otherwise ""."""
    old: Engine | None = None
    lacking: list[str] = []
    try:
        old, damage_text, lacking = _open_damaged_engine(directory, path, shard, damage_text, engines)
    except DamageError as damage:
        damage_text = damage.message
    try:
        engine, lost = rebuild_catalog(directory, shard, node, old, bool(lacking), damage_text, log, engines, wall_us)
    finally:
        if old is not None:
            old.close()
    return engine, _catalog_damage(directory, damage_text, is_lost=lost)


def _catalog_damage(directory: DataDirectory, said: str, *, is_lost: bool) -> str:
    """Return `said` if the rebuilt catalog lost data. Otherwise report a successful repair and return ""."""
    if is_lost:
        return said
    directory.repaired.append(f"shard {META_SHARD}: data files were damaged, and were rebuilt from their copy: {said}")
    return ""


def _open_damaged_engine(
    directory: DataDirectory, path: Path, shard: ShardDescriptor, damage_text: str, engines: Engines
) -> tuple[Engine, str, list[str]]:
    """Open an engine on corrupt files. Also return a description of the problem, and the files silently omitted.

    The original files are preserved in `damaged/`.
    """
    directory.preserve_damaged(shard.id, path, damage_text)
    try:
        return engines.open(path, damaged=True), damage_text, []
    except DamageError:
        pass
    folder = engines.new_folder(path.parent)
    try:
        missing_files = engines.make_manifest(path, folder)
    except DamageError as error:
        raise DamageError(f"{damage_text}; and it cannot be rebuilt: {error.message}") from error
    damage_text += ". It was rebuilt from the data files, so recently deleted rows may have reappeared"
    return engines.open(folder, damaged=True), damage_text, missing_files


def _has_readable_metadata(engine: Engine, shard: ShardDescriptor) -> bool:
    """Whether the shard's metadata, such as its applied index and membership, is readable from the engine."""
    try:
        applied_of(engine)
        membership_of(engine)
        described(engine, shard)
        mvcc.gc_threshold(engine)
        ledger_of(engine)
        dirt_of(engine)
    except DamageError:
        return False
    return True


def _salvage_log(
    files: Files, folder: Path, engine: Engine, applied: Applied
) -> tuple[str, list[KeyValue], Callable[[], None]]:
    """Read what is left of a log after the engine's last applied entry.

    Return a description of the lost commits, their writes, and a function that rewrites the log with the remaining
    entries.
    """
    remains = SalvagedLog(files, folder, applied.index)
    entries: list[Entry] = []
    missing, term = 0, applied.term
    for index in range(applied.index + 1, remains.last + 1):
        term, data = remains.entries.get(index, (term, b""))
        missing += not data
        entries.append((index, term, data or NORMAL))
    torn = drop_torn_files(engine, entries) if missing else 0
    hard = remains.hard._replace(term=max(remains.hard.term, term))
    rewrite = partial(rewrite_log, files, folder, (applied.index, applied.term), hard, entries)
    lost = f"{missing} of the last {len(entries)} entries, with their commits" if missing else ""
    if torn:
        lost += f", and {torn} files of loaded rows"
    if remains.cut_off:
        lost += f"{', and ' if lost else ''}the last commits, as its end cannot be read"
    writes = [write for payload in remains.damaged for write in _writes_in(payload, applied.index)]
    return lost, writes[:SAVED_WRITES_MAX] if lost else [], rewrite


def drop_torn_files(engine: Engine, entries: list[Entry]) -> int:
    """Remove the `Ingest` commands of bulk-load files whose pieces were lost, and return how many were removed."""
    pieces: set[tuple[bytes, int]] = set()
    torn = 0
    for at, (index, term, data) in enumerate(entries):
        if data[:1] != NORMAL or data == NORMAL:
            continue
        commands, intact = decode(data[1:]), []
        for command in commands:
            if isinstance(command, Piece):
                pieces.add((command.first, command.number))
            if isinstance(command, Ingest) and not all(
                (command.first, number) in pieces or mvcc.has_piece(Outline(engine), command.first, number)
                for number in range(command.pieces)
            ):
                torn += 1
            else:
                intact.append(command)
        if len(intact) < len(commands):
            entries[at] = index, term, NORMAL + encode(intact)
    return torn


def _writes_in(payload: bytes, after: int) -> Iterator[KeyValue]:
    """Yield the writes of a corrupt entry. They are shown to operators, and never applied."""
    try:
        index, _, data = unpack_entry(payload)
        commands = list(commands_in(data)) if index > after else []
    except msgspec.MsgspecError, ValueError, OverflowError, struct.error:
        return
    for command in commands:
        if isinstance(command, WITH_WRITES):
            yield from command.writes
