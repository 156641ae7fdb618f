"""The second copy of the catalog's shard on a node that is alone: one file, `catalog.copy`, beside engine and log.

Everything else is found through the catalog, and a lone node can fetch it from nobody. While the log goes back to the
shard's beginning it can give everything back. So the copy is written when the log is about to be cut:

    copy (state as of entry 104,233)  +  log (from an entry up to that one on)  =  the catalog as it is

The file is a sequence of small pieces with checksums. Each begins with the entry that the copy is as of, so whatever
part of it can still be read is of use.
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
"""One damaged byte costs at most this many bytes."""
_MAGIC: Final = b"SFC\x01"
_FRAME: Final = len(_MAGIC) + 4
_INDEX_KEY: Final = b""
"""No key of an engine is empty."""


class CatalogCopy(NamedTuple):
    """The readable part of a copy."""

    entry: int
    """The last one that it has."""
    pieces: list[list[Pair]]
    gaps: list[tuple[bytes, bytes]]
    """The spans of keys that cannot be read."""


def write_copy(files: Files, folder: Path, engine: Engine) -> None:
    """Put a copy of the engine's present state in the old one's place, durably. Blocks. Raises OSError."""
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
    """Read what is left of the copy; None when there is none, or nothing of it can be read."""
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
    """Up to which entry the copy has everything; 0: there is none.

    Raises: DamageError when a part of it cannot be read.
    """
    path = folder / NAME
    if not files.exists(path):
        return 0
    found = read_copy(files, folder)
    if found is None or found.gaps:
        raise DamageError(f'"{path}" is damaged: wrong checksum')
    return found.entry


def _readable(data: bytes) -> Iterator[tuple[int, list[Pair], bool]]:
    """Offset and pairs of each piece that is whole, and whether it is the last of the file."""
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
