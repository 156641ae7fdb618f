"""A replica's handling of a full disk (docs/internals/storage-and-repair.md).

A leader takes room in its log before it makes an entry. What finds none is refused, so it keeps nothing else waiting:

    new values              are refused as soon as the disk is full, or the log could not keep its spare room
    deletes                 may use most of that spare room, and the reserve
    all other commands      are never refused, as transactions and timestamps rest on them

Whatever is in the log has to be written and applied, so that waits for room. Only calls that may be made again wait
here: those that raise NoSpaceError, or an OSError for want of space, before they have changed anything that cannot be
done twice.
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
"""How often a full disk is tried again."""
SPARE_BYTES: Final = 256 << 10
"""Commands that store values must leave this much room in the log."""
LAST_BYTES: Final = 64 << 10
"""Deletes must leave this much room in the log."""
RELEASED_BYTES: Final = 256 << 10
"""This much of the reserve is given back for each attempt."""


type Refuses = Callable[[Command], bool]


def stores_values(command: Command) -> bool:
    """Whether a command makes the users' data grow, and its proposer can bear a refusal."""
    if isinstance(command, WITH_WRITES):
        return any(value is not None and key < META_START for key, value in command.writes)
    return isinstance(command, Piece | Fragment) or (isinstance(command, Absorb) and bool(command.pairs))


def writes_rows(command: Command) -> bool:
    """Whether a command stores or deletes users' data, and its proposer can bear a refusal."""
    if isinstance(command, WITH_WRITES):
        return any(key < META_START for key, _ in command.writes)
    return isinstance(command, Piece | Fragment)


def lacks_room(error: Exception) -> bool:
    """Whether a call failed only for want of space."""
    return isinstance(error, NoSpaceError) or (isinstance(error, OSError) and is_full(error))


def is_damage(error: Exception) -> bool:
    """Whether a write has met damage, and not a full disk. Any other error is raised, as it cannot be mended."""
    if not isinstance(error, DamageError) and not lacks_room(error):
        raise error
    return isinstance(error, DamageError)


class Room:
    """One replica's share of its disk."""

    def __init__(self, clock: Clock, blocking: Blocking, disk: NodeSpace) -> None:
        self.missing: NoSpaceError | None = None
        """The error of the write for which the replica is waiting for room, or None. Nothing else goes on meanwhile."""
        self._clock = clock
        self._blocking = blocking
        self._disk = disk
        self._closed = False
        self._overdrawn = 0
        """Bytes that were admitted since the disk became full."""

    def close(self) -> None:
        """Make every wait for room fail, because the replica is being closed."""
        self._closed = True

    def is_ample(self, log: ShardLog, size: int) -> bool:
        """Whether an entry of that size needs no `admit`."""
        return not self._disk.full and log.room >= size + SPARE_BYTES

    async def admit(self, log: ShardLog, size: int, *, alone: bool, grows: bool) -> Refuses | None:
        """Reserve room for a leader's next entry. Return None if it fits, or else a test for the commands to refuse.

        `alone` says that no other node could lead the shard, and `grows` that the entry stores values.
        """
        disk = self._disk
        fits = await self.take(log, size + SPARE_BYTES)
        self._overdrawn = self._overdrawn + size if disk.full else 0
        if not fits and not (grows and alone):
            fits = await self.take(log, size + SPARE_BYTES)  # the look may have given back half of the reserve
        if grows:
            # In a cluster, small writes go on for the moment that it takes until another node leads.
            borne = 0 if alone else reserve_size(disk.space.total) // 8
            return None if fits and self._overdrawn <= borne else stores_values
        if not fits and log.room < size + LAST_BYTES:
            await disk.release(size + SPARE_BYTES)
            if not await self.take(log, size + LAST_BYTES):
                return writes_rows
        return None

    async def take(self, log: ShardLog, size: int) -> bool:
        """Have the log allocate `size` bytes behind its end. Return False if the disk has no room for them."""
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
        """Do some work, and repeat it for as long as the disk is full. Raises NoSpaceError if the replica closes."""
        while True:
            waited = self.missing is not None
            try:
                done = await work()
            except (NoSpaceError, OSError) as error:
                if not lacks_room(error):
                    raise
                self.missing = no_space()
            else:
                self.missing = None
                return done
            await self.wait(AGAIN_SECONDS if waited else 0)
            await self._disk.refused()
            await self._disk.release(RELEASED_BYTES)

    async def wait(self, seconds: float) -> None:
        """Let some time pass. Raises NoSpaceError when the replica is closed."""
        if self._closed:
            raise self.missing or no_space()
        await self._clock.sleep(seconds)
