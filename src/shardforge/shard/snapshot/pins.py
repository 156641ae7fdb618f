"""Implements the sending side of a snapshot: keeps a replica's pinned states while other nodes pull them.

A *pinned* state is an engine snapshot with a number. The receiver quotes that number in each request, and pulls the
state piece by piece, either as exported files or as key-value pairs (`transfer`). A state that is no longer pulled is
released after a timeout.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import count

from shardforge.errors import StorageError
from shardforge.ids import NodeId
from shardforge.ports import Blocking
from shardforge.scheduler.waiting import Tasks, shielded, spawn
from shardforge.shard.snapshot.transfer import END, PIECE_BYTES, packed_bytes, packed_pieces
from shardforge.storage.engine import Engine, Snapshot
from shardforge.storage.file_sets import Export, ListedFile
from shardforge.storage.files import off_loop

IDLE_SECONDS = 10.0
"""How long a pinned state is kept without being pulled."""
PULLED_SECONDS = 2.0
"""How long a fully pulled state is kept. Its receiver is about to acknowledge it."""

type Exporter = Callable[[str], Awaitable[Export | None]]
"""Exports the pinned state, or a later one, as files of a given kind. None means that pairs must be pulled instead."""

log = logging.getLogger("shardforge.shard")


@dataclass(slots=True)
class _Pinned:
    state: Snapshot
    used_at: float
    exporter: Exporter | None
    export: asyncio.Task[Export | None] | None = None
    """The export task. It outlives the call that started it, because a flush may exceed the caller's timeout."""
    busy: bool = False
    pulled: bool = False
    node: NodeId | None = None
    """The node that is pulling the state, or None before its first call."""

    @property
    def exported(self) -> Export | None:
        """The exported files, once they are ready."""
        return self.export.result() if self.export is not None and self.export.done() else None

    def forgotten(self, now: float) -> bool:
        """Whether the state has been unused for long enough to be released."""
        limit = PULLED_SECONDS if self.pulled else IDLE_SECONDS
        return not self.busy and now - self.used_at > limit


class Pins:
    """One replica's pinned states. Calls for a state that was released raise StorageError 55000."""

    def __init__(self, blocking: Blocking, piece_bytes: int = PIECE_BYTES) -> None:
        self._blocking = blocking
        self._piece_bytes = piece_bytes
        self._pinned: dict[int, _Pinned] = {}
        self._numbers = count(1)
        self._removals = Tasks()

    def pin(self, engine: Engine, now: float, exporter: Exporter | None = None) -> int:
        """Pin the engine's current state, and return its number."""
        number = next(self._numbers)
        self._pinned[number] = _Pinned(engine.snapshot(), now, exporter)
        return number

    def _used(self, number: int, node: NodeId, now: float) -> _Pinned:
        pinned = self._pinned.get(number)
        if pinned is None:
            raise StorageError("the snapshot has expired", "55000")
        pinned.node, pinned.used_at = node, now
        return pinned

    async def _read[T](self, pinned: _Pinned, read: Callable[[], T]) -> T:
        if pinned.busy:
            raise StorageError("a piece of the snapshot is being read", "55006")
        pinned.busy = True
        try:
            return await off_loop(self._blocking, read, "read a snapshot")
        finally:
            pinned.busy = False

    async def piece(self, number: int, after: bytes, node: NodeId, now: float) -> tuple[bytes, bool]:
        """Return the next piece of pairs, and whether it is the last.

        Raises 55006 if busy, or 58030 on a disk error.
        """
        pinned = self._used(number, node, now)
        self._remove_files(pinned)
        piece, pinned.pulled = await self._read(pinned, partial(_read_pairs, pinned.state, after, self._piece_bytes))
        return piece, pinned.pulled

    async def files(self, number: int, kind: str, node: NodeId, now: float) -> list[ListedFile]:
        """List a state's files, exporting them on the first call. Return [] if pairs have to be pulled instead."""
        pinned = self._used(number, node, now)
        if pinned.exporter is None:
            return []
        if pinned.export is None:
            pinned.export = spawn(_try_export(pinned.exporter, kind))
        export = await shielded(pinned.export)
        return [] if export is None else list(export.files)

    def place(self, number: int, node: NodeId, now: float) -> str:
        """Return the path from which a state's listed files can be hard-linked, or ""."""
        export = self._used(number, node, now).exported
        return "" if export is None else export.place

    async def file_piece(self, number: int, name: str, offset: int, node: NodeId, now: float) -> bytes:
        """Return the piece of a listed file that starts at `offset`. Raises the same errors as `piece`."""
        pinned = self._used(number, node, now)
        export = pinned.exported
        size = None if export is None else dict(export.files).get(name)
        if export is None or size is None or not 0 <= offset <= size:
            raise StorageError("the snapshot has no such file", "55000")
        # A file that holds the pieces of a bulk load may have grown since it was listed, so stop at the listed size.
        length = min(self._piece_bytes, size - offset)
        return await self._read(pinned, partial(_read_file, export, name, offset, length))

    def taken(self, number: int, node: NodeId, now: float) -> None:
        """Record that a node has built an engine from a state's files."""
        pinned = self._used(number, node, now)
        pinned.pulled = True
        self._remove_files(pinned)

    def pullers(self) -> set[NodeId]:
        """Return the nodes that are pulling the currently pinned states."""
        return {pinned.node for pinned in self._pinned.values() if pinned.node is not None}

    def expire(self, now: float) -> bool:
        """Release the states that have not been pulled recently, and return whether there were any."""
        old = [number for number, pinned in self._pinned.items() if pinned.forgotten(now)]
        for number in old:
            self._release(number)
        return bool(old)

    def close(self) -> None:
        """Release all states."""
        for number in list(self._pinned):
            self._release(number)

    async def wait_for_removals(self) -> None:
        """Wait until the files of the released states are removed."""
        await self._removals.join()

    def _release(self, number: int) -> None:
        pinned = self._pinned.pop(number)
        pinned.state.close()
        self._remove_files(pinned)

    def _remove_files(self, pinned: _Pinned) -> None:
        export, pinned.export, pinned.exporter = pinned.export, None, None
        if export is not None:
            _ = self._removals.spawn(self._remove(export))

    async def _remove(self, export_task: asyncio.Task[Export | None]) -> None:
        try:
            if (export := await export_task) is not None:
                await self._blocking.run(export.close)
        except OSError as error:
            log.info("could not remove the files of a snapshot; the next start will: %s", error)


async def _try_export(exporter: Exporter, kind: str) -> Export | None:
    try:
        return await exporter(kind)
    # Sending pairs may still work: it needs no disk space, and does not read files that hold only removed data.
    except (StorageError, OSError) as error:
        log.info("sending a snapshot as key-value pairs, because its files are unavailable: %s", error)
        return None


def _read_pairs(state: Snapshot, after: bytes, piece_bytes: int) -> tuple[bytes, bool]:
    return next(packed_pieces(state.scan(after + b"\x00", END), piece_bytes))


def _read_file(export: Export, name: str, offset: int, size: int) -> bytes:
    data = export.read(name, offset, size)
    if len(data) != size:
        raise OSError(f"the file {name} has become shorter")
    return packed_bytes(data)
