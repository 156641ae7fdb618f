"""An engine's state as a set of files, on its way from one node to another.

The sender makes an `Export`, and the receiver fills an `Import` of the same kind with its bytes.
`storage/rocksdb/shipping.py` has RocksDB's kind. The kind of memory engines is here, and the simulator uses it.
All methods block.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from google_crc32c import value as crc32c

from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.sst.writer import plain_pairs, read_pairs

MEMORY: Final = "memory"
_CHECKSUM_BYTES: Final = 4


class ListedFile(NamedTuple):
    """One file of a set."""

    name: str
    size: int


class Export(Protocol):
    """The files of a state. They stay as they are, whatever the engine does."""

    @property
    def files(self) -> Sequence[ListedFile]: ...

    @property
    def place(self) -> str:
        """Where another process of this machine can link the files, or nothing."""
        ...

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Up to `size` bytes of a listed file. Raises OSError."""
        ...

    def close(self) -> None:
        """Give back the space of the files."""
        ...


class Import(Protocol):
    """The files of a state while they arrive. It ends by `finish` or by `drop`."""

    def begin(self, files: Sequence[ListedFile], place: str = "") -> Sequence[ListedFile]:
        """Prepare for these files, link those that it can from an export's `place`, and return the others.

        Raises NoSpaceError if they do not fit, and DamageError if no engine has such.
        """
        ...

    def write(self, file: ListedFile, offset: int, data: bytes) -> None:
        """Add the next bytes of a file. After its last ones, make it durable and check it.

        Raises DamageError, OSError.
        """
        ...

    def finish(self) -> Engine:
        """Open the complete files as a staged engine. Raises DamageError."""
        ...

    def drop(self) -> None:
        """Remove everything, also an engine that `finish` has opened. It waits for a call on another thread."""
        ...


class MemoryExport:
    """One file with all pairs of a memory engine, and their checksum."""

    def __init__(self, engine: Engine) -> None:
        pairs = list(engine.scan(b"", b"\xff"))
        data = plain_pairs([key for key, _ in pairs], [value for _, value in pairs])
        self._data: bytes = data + crc32c(data).to_bytes(_CHECKSUM_BYTES)
        self.files = [ListedFile("pairs", len(self._data))]
        self.place = ""

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Up to `size` bytes of the file."""
        return self._data[offset : offset + size]

    def close(self) -> None:
        """Forget the file."""
        self._data = b""


class MemoryImport:
    """Takes the file of a `MemoryExport`."""

    def __init__(self, make_engine: Callable[[dict[bytes, bytes]], Engine] = MemoryEngine) -> None:
        self._make_engine = make_engine
        self._pieces: list[bytes] = []

    def begin(self, files: Sequence[ListedFile], place: str = "") -> Sequence[ListedFile]:
        """Return all files: memory has no links."""
        return files

    def write(self, file: ListedFile, offset: int, data: bytes) -> None:
        """Keep the next bytes."""
        self._pieces.append(data)

    def finish(self) -> Engine:
        """An engine with the file's pairs. Raises DamageError."""
        whole = b"".join(self._pieces)
        data = whole[:-_CHECKSUM_BYTES]
        if whole[-_CHECKSUM_BYTES:] != crc32c(data).to_bytes(_CHECKSUM_BYTES):
            raise DamageError("the pairs of another node have a wrong checksum")
        return self._make_engine(dict(read_pairs(data)))

    def drop(self) -> None:
        """Forget the bytes."""
        self._pieces = []
