"""Replicates a sorted file through a shard's Raft log in pieces, because the size of a log entry is limited."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final, Protocol

from shardforge import limits
from shardforge.errors import TransactionError
from shardforge.ids import TxnId
from shardforge.ports import Blocking
from shardforge.shard.calls.commits import Order
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.state.command import Command, Piece
from shardforge.storage.files import off_loop

ATTEMPTS_MAX: Final = 10
"""Maximum number of times that the files are written, when leader changes force retries."""
PIECE_BYTES: Final = limits.declare(__name__, "PIECE_BYTES", 4 << 20, small=700)
PIECES_IN_FLIGHT: Final = 2
"""Maximum pieces in flight, which limits how long other commands queue behind them in a shard's log."""


class SortedFile(Protocol):
    """A file of versions in one shard."""

    @property
    def path(self) -> str: ...
    @property
    def first(self) -> bytes: ...
    @property
    def last(self) -> bytes: ...


class RefusedError(Exception):
    """The shard's leader or key range has changed, so the caller must retry."""


async def count_of(blocking: Blocking, path: str) -> int:
    """Return the number of pieces in a file. Raises StorageError."""
    return await off_loop(blocking, lambda: -(-Path(path).stat().st_size // PIECE_BYTES), "send a file")


async def remove(blocking: Blocking, path: str) -> None:
    """Remove a file that has been sent. Raises: StorageError."""
    await off_loop(blocking, partial(Path(path).unlink, missing_ok=True), "send a file")


async def order(shard: Shard, txn: TxnId, *commands: Command, step: int = 0) -> None:
    """Apply commands in a shard under a transaction's pending commit. Raises RefusedError, StorageError and 57P03."""
    try:
        refused = None in await ask_all([(shard, Order(command, txn, step)) for command in commands])
    except TransactionError as error:  # the pending commit is gone, or another commit is sending a file of that name
        raise RefusedError from error
    if refused:
        raise RefusedError


async def send(shard: Shard, txn: TxnId, blocking: Blocking, path: str, name: bytes, step: int = 0) -> int:
    """Replicate all pieces of a file under `name`, and return their number. Raises the same errors as `order`."""
    count = await count_of(blocking, path)
    for first in range(0, count, PIECES_IN_FLIGHT):
        numbers = range(first, min(first + PIECES_IN_FLIGHT, count))
        pieces = [
            Piece(0, name, n, await off_loop(blocking, partial(_read, path, n * PIECE_BYTES), "send a file"))
            for n in numbers
        ]
        await order(shard, txn, *pieces, step=step)
    return count


def _read(path: str, offset: int) -> bytes:
    with Path(path).open("rb") as file:
        file.seek(offset)
        return file.read(PIECE_BYTES)
