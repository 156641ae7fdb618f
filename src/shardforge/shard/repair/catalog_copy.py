"""Keeps a backup copy of the meta shard on a single-node cluster, in the file `catalog.copy`.

All other data is found through the catalog, and a single node has no peer to fetch it from. As long as the log reaches
back to the shard's creation, the log alone can rebuild the catalog. So the copy is written when the log is about to be
truncated:

    copy (state as of entry 104,233)  +  log (starting at or before that entry)  =  the current catalog

The file is a sequence of small checksummed pieces. Each piece starts with the copy's applied index, so any piece that
is still readable is usable on its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.errors import StorageError
from shardforge.shard.snapshot.transfer import END, START, packed_pieces, unpack_piece
from shardforge.shard.state.command import applied_of
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.files import Files

NAME: Final = "catalog.copy"
_PIECE_BYTES: Final = 16 << 10
"""One corrupt byte loses at most this many bytes."""
_MAGIC: Final = b"SFC\x01"
_FRAME: Final = len(_MAGIC) + 4
_INDEX_KEY: Final = b""
"""The key under which a piece stores the applied index. No engine key is empty, so it cannot collide."""


class CatalogCopy(NamedTuple):
    """The readable part of a copy."""

    entry: int
    """The index of the last entry that the copy includes."""
    pieces: list[list[Pair]]
    gaps: list[tuple[bytes, bytes]]
    """The key spans that are unreadable."""


def write_copy(files: Files, folder: Path, engine: Engine) -> None:
    """Durably replace the copy with the engine's current state. Blocks. Raises OSError."""
    draft = folder / f"{NAME}.draft"
    if files.exists(draft):
        files.remove(draft)
    with closing(engine.snapshot()) as state:
        head, at = (_INDEX_KEY, applied_of(state).index.to_bytes(8)), 0
        descriptor = files.open(draft, create=True)
        try:
            for piece, _ in packed_pieces(state.scan(START, END), _PIECE_BYTES, [head]):
                files.write(descriptor, _MAGIC + len(piece).to_bytes(4) + piece, at)
                at += _FRAME + len(piece)
            files.sync(descriptor)
        finally:
            files.close(descriptor)
    files.rename(draft, folder / NAME)
    files.sync_folder(folder)


def read_copy(files: Files, folder: Path) -> CatalogCopy | None:
    """Read the intact parts of the copy. Return None if there is no copy or none of it is readable."""
    try:
        data = files.read(folder / NAME)
    except OSError:
        return None
    index = 0
    pieces: list[list[Pair]] = []
    gaps: list[tuple[bytes, bytes]] = []
    read_to, at, ended = START, 0, False
    for offset, pairs, last in _readable(data):
        index = int.from_bytes(pairs.pop(0)[1])
        if offset != at:
            gaps.append((read_to, pairs[0][0] if pairs else END))
        if pairs:
            pieces.append(pairs)
            read_to = pairs[-1][0] + b"\x00"
        at, ended = _end_of(data, offset), last
    if not ended:
        gaps.append((read_to, END))
    return CatalogCopy(index, pieces, gaps) if pieces else None


def index_of(files: Files, folder: Path) -> int:
    """Return the copy's applied index, or 0 if there is no copy.

    Raises: DamageError if any part of it is unreadable.
    """
    path = folder / NAME
    if not files.exists(path):
        return 0
    found = read_copy(files, folder)
    if found is None or found.gaps:
        raise DamageError(f'"{path}" is damaged: wrong checksum')
    return found.entry


def _readable(data: bytes) -> Iterator[tuple[int, list[Pair], bool]]:
    """Yield the offset and the pairs of each intact piece, and whether it is the file's last piece."""
    at = data.find(_MAGIC)
    while at >= 0:
        end = _end_of(data, at)
        try:
            pairs, last = unpack_piece(data[at + _FRAME : end])
        except StorageError:
            end = at + 1
        else:
            yield at, list(pairs), last
        at = data.find(_MAGIC, end)


def _end_of(data: bytes, at: int) -> int:
    return at + _FRAME + int.from_bytes(data[at + len(_MAGIC) : at + _FRAME])
