"""Defines the interfaces for transferring an engine's state from one node to another as a set of files.

The sender creates an `Export`, and the receiver writes its bytes into an `Import` of the same kind.
`storage/rocksdb/shipping.py` implements them for RocksDB. This module implements them for in-memory engines, which the
simulator uses. All methods block.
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
    """The files of an exported state. They are unaffected by later changes to the engine."""

    @property
    def files(self) -> Sequence[ListedFile]: ...

    @property
    def place(self) -> str:
        """The location from which another process on this machine can hard-link the files, or ""."""
        ...

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes of a listed file. Raises OSError."""
        ...

    def close(self) -> None:
        """Release the files' disk space."""
        ...


class Import(Protocol):
    """Receives the files of an exported state. It must be ended with `finish` or `drop`."""

    def begin(self, files: Sequence[ListedFile], place: str = "") -> Sequence[ListedFile]:
        """Prepare to receive the files. Hard-link as many as possible from an export's `place`, and return the rest.

        Raises NoSpaceError if they do not fit, and DamageError if they are not valid engine files.
        """
        ...

    def write(self, file: ListedFile, offset: int, data: bytes) -> None:
        """Append the next bytes of a file. Once the file is complete, make it durable and verify it.

        Raises DamageError and OSError.
        """
        ...

    def finish(self) -> Engine:
        """Open the complete files as a staged engine. Raises DamageError."""
        ...

    def drop(self) -> None:
        """Remove everything, including an engine that `finish` has opened. Waits for any call on another thread."""
        ...


class MemoryExport:
    """Exports an in-memory engine as one file that contains all its pairs and a checksum."""

    def __init__(self, engine: Engine) -> None:
        pairs = list(engine.scan(b"", b"\xff"))
        data = plain_pairs([key for key, _ in pairs], [value for _, value in pairs])
        self._data: bytes = data + crc32c(data).to_bytes(_CHECKSUM_BYTES)
        self.files = [ListedFile("pairs", len(self._data))]
        self.place = ""

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes of the file."""
        return self._data[offset : offset + size]

    def close(self) -> None:
        """Discard the file."""
        self._data = b""


class MemoryImport:
    """Receives the file of a `MemoryExport`."""

    def __init__(self, make_engine: Callable[[dict[bytes, bytes]], Engine] = MemoryEngine) -> None:
        self._make_engine = make_engine
        self._pieces: list[bytes] = []

    def begin(self, files: Sequence[ListedFile], place: str = "") -> Sequence[ListedFile]:
        """Return all the files, since nothing can be hard-linked in memory."""
        return files

    def write(self, file: ListedFile, offset: int, data: bytes) -> None:
        """Append the next bytes."""
        self._pieces.append(data)

    def finish(self) -> Engine:
        """Return an engine with the file's pairs. Raises DamageError."""
        whole = b"".join(self._pieces)
        data = whole[:-_CHECKSUM_BYTES]
        if whole[-_CHECKSUM_BYTES:] != crc32c(data).to_bytes(_CHECKSUM_BYTES):
            raise DamageError("checksum mismatch in the data received from another node")
        return self._make_engine(dict(read_pairs(data)))

    def drop(self) -> None:
        """Discard the received bytes."""
        self._pieces = []
