"""Handles a full disk for one replica (docs/internals/storage-and-repair.md).

A leader preallocates space in its log before it creates an entry. Commands that do not fit are rejected up front, so
that they do not block later entries:

    new values              are rejected once the disk is full, or if less than SPARE_BYTES would remain in the log
    deletes                 may use most of that spare space, and the node's reserve file
    all other commands      are never rejected, because transactions and timestamps depend on them

An entry that is already in the log must be written and applied, so these operations are retried until there is space
(`Room.found_for`). They must be safe to retry: they must raise NoSpaceError, or an out-of-space OSError, before making
any change that is not idempotent.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from shardforge.ports import Blocking, Clock
from shardforge.shard.disk.space import NodeSpace
from shardforge.shard.log.log import ShardLog
from shardforge.shard.state.command import WITH_WRITES, Absorb, Command, Fragment, Piece
from shardforge.shard.state.descriptor import META_START
from shardforge.storage.damage import DamageError
from shardforge.storage.files import NoSpaceError, is_full, no_space
from shardforge.storage.space import reserve_size

AGAIN_SECONDS = 0.2
"""The interval between retries while the disk is full."""
SPARE_BYTES: Final = 256 << 10
"""The log space that must remain after a command that stores values."""
DELETE_SPARE_BYTES: Final = 64 << 10
"""The log space that must remain after a delete."""
RELEASED_BYTES: Final = 256 << 10
"""How much of the node's reserve file is released for each retry."""


type Refuses = Callable[[Command], bool]


def stores_values(command: Command) -> bool:
    """Whether a command adds user data, and its proposer can handle a rejection."""
    if isinstance(command, WITH_WRITES):
        return any(value is not None and key < META_START for key, value in command.writes)
    return isinstance(command, Piece | Fragment) or (isinstance(command, Absorb) and bool(command.pairs))


def writes_rows(command: Command) -> bool:
    """Whether a command stores or deletes user data, and its proposer can handle a rejection."""
    if isinstance(command, WITH_WRITES):
        return any(key < META_START for key, _ in command.writes)
    return isinstance(command, Piece | Fragment)


def is_out_of_space(error: Exception) -> bool:
    """Whether an operation failed only because the disk is full."""
    return isinstance(error, NoSpaceError) or (isinstance(error, OSError) and is_full(error))


def is_damage(error: Exception) -> bool:
    """Return True for corruption and False for a full disk. Any other error is unrecoverable, and is re-raised."""
    if not isinstance(error, DamageError) and not is_out_of_space(error):
        raise error
    return isinstance(error, DamageError)


class Room:
    """Reserves disk space for one replica, and retries its writes while the disk is full."""

    def __init__(self, clock: Clock, blocking: Blocking, disk: NodeSpace) -> None:
        self.missing: NoSpaceError | None = None
        """The error of the write that is waiting for space, or None. The replica makes no other progress meanwhile."""
        self._clock = clock
        self._blocking = blocking
        self._disk = disk
        self._closed = False
        self._overdrawn = 0
        """The number of bytes admitted since the disk became full."""

    def close(self) -> None:
        """Fail all waits for space, because the replica is closing."""
        self._closed = True

    def has_ample_space(self, log: ShardLog, size: int) -> bool:
        """Whether there is enough space to skip `admit` for an entry of this size."""
        return not self._disk.full and log.room >= size + SPARE_BYTES

    async def admit(self, log: ShardLog, size: int, *, alone: bool, grows: bool) -> Refuses | None:
        """Reserve space for a leader's next entry. Return None if it fits, or a predicate for the commands to reject.

        `alone` is true if no other node could lead the shard, and `grows` is true if the entry stores values.
        """
        disk = self._disk
        fits = await self.take(log, size + SPARE_BYTES)
        self._overdrawn = self._overdrawn + size if disk.full else 0
        if not fits and not (grows and alone):
            # Retry, because measuring the disk may have released half of the reserve.
            fits = await self.take(log, size + SPARE_BYTES)
        if grows:
            # In a cluster, keep accepting small writes for the short time until another node takes over as leader.
            overdraft_max = 0 if alone else reserve_size(disk.space.total) // 8
            return None if fits and self._overdrawn <= overdraft_max else stores_values
        if not fits and log.room < size + DELETE_SPARE_BYTES:
            await disk.release(size + SPARE_BYTES)
            if not await self.take(log, size + DELETE_SPARE_BYTES):
                return writes_rows
        return None

    async def take(self, log: ShardLog, size: int) -> bool:
        """Preallocate `size` bytes after the end of the log. Return False if the disk has no space for them."""
        before = log.room
        if before >= size:
            return True
        try:
            await self._blocking.run(partial(log.take_room, size))
        except NoSpaceError:
            await self._disk.refused()
            return False
        await self._disk.taken(log.room - before)
        return True

    async def found_for[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, retrying for as long as the disk is full. Raises NoSpaceError if the replica closes."""
        while True:
            waited = self.missing is not None
            try:
                result = await work()
            except (NoSpaceError, OSError) as error:
                if not is_out_of_space(error):
                    raise
                self.missing = no_space()
            else:
                self.missing = None
                return result
            await self.wait(AGAIN_SECONDS if waited else 0)
            await self._disk.refused()
            await self._disk.release(RELEASED_BYTES)

    async def wait(self, seconds: float) -> None:
        """Sleep for `seconds`. Raises NoSpaceError if the replica is closed."""
        if self._closed:
            raise self.missing or no_space()
        await self._clock.sleep(seconds)
