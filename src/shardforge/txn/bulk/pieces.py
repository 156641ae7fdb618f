"""A sorted file on its way through a shard's log, piece by piece, as an entry takes only so much."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

from shardforge.ports import Blocking
from shardforge.shard.command import Outcome, Piece
from shardforge.storage.files import failure
from shardforge.storage.rocksdb.waits import rate_at
from shardforge.txn.participant import Participant

T = TypeVar("T")

PIECE_BYTES: Final = 4 << 20
PIECES_UNDER_WAY: Final = 2
"""More of them do not stand before others' commands in a shard's log."""


class SortedFile(Protocol):
    """A file of versions in one shard."""

    @property
    def path(self) -> str: ...
    @property
    def first(self) -> bytes: ...
    @property
    def last(self) -> bytes: ...


class RefusedError(Exception):
    """A shard is led by another node, or has another span."""


async def count_of(blocking: Blocking, path: str) -> int:
    """How many pieces a file has. Raises: StorageError."""
    return await _done(blocking, lambda: -(-Path(path).stat().st_size // PIECE_BYTES))


async def remove(blocking: Blocking, path: str) -> None:
    """Remove a file that has been sent. Raises: StorageError."""
    await _done(blocking, partial(Path(path).unlink, missing_ok=True))


async def send(participant: Participant, blocking: Blocking, path: str, name: bytes) -> int:
    """Have all pieces of a file applied under a name; how many they are. Raises: RefusedError, StorageError."""
    term, number = participant.term, 0
    under_way: set[asyncio.Future[Outcome]] = set()

    async def at_most(count: int) -> None:
        while len(under_way) > count:
            done, _ = await asyncio.wait(under_way, return_when=asyncio.FIRST_COMPLETED)
            under_way.difference_update(done)
            if any(outcome.result() is not Outcome.APPLIED for outcome in done):
                raise RefusedError

    while data := await _done(blocking, partial(_read, path, number * PIECE_BYTES)):
        under_way.add(participant.ordered(Piece(term, name, number, data)))
        number += 1
        await at_most(PIECES_UNDER_WAY - 1)
        if participant.local and participant.term:  # only the load waits for compactions, not the shard's other writers
            rate = rate_at(participant.replica.engine.statistics().get("level0_files", 0))
            await asyncio.sleep(len(data) / rate)
    await at_most(0)
    return number


async def _done(blocking: Blocking, call: Callable[[], T]) -> T:
    try:
        return await blocking.run(call)
    except OSError as error:
        raise failure(error, "send a file") from error


def _read(path: str, offset: int) -> bytes:
    with Path(path).open("rb") as file:
        file.seek(offset)
        return file.read(PIECE_BYTES)
