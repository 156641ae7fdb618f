"""Backups keep versions from the garbage collector by holds.

Each hold is a row of the meta shard, so it outlives the leading node.

    s hold <name>    since when something is kept, until when, and what

A hold of *versions* keeps all that readers from its timestamp on need, and the rows of tables that are dropped
meanwhile. A hold of *deletions* costs almost nothing: old versions go, and only the keys of deleted rows are remembered
(`t` in `storage.mvcc`). So a backup can bring what has changed since the last one, however long ago that was.

A hold that nobody renews ends at its time. It ends by a commit that removes its row, never by a clock alone: a node
with another clock that serves next must not take it for valid again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, Timestamp
from shardforge.keys import meta_key, prefix_end
from shardforge.ports import Clock
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader
from shardforge.txn.locks import LockStrength
from shardforge.txn.rows import Isolation, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

HOLDS_START: Final = meta_key("hold")
LOOK_SECONDS: Final = 5.0
"""How often expired holds are looked for."""

log = logging.getLogger("shardforge.garbage")


class Hold(msgspec.Struct, frozen=True, array_like=True):
    """A hold says which versions are kept, and until when."""

    timestamp: Timestamp
    expires_us: int
    """The hold's end, by the wall clock of the leading node."""
    versions: bool
    """All versions; else only which rows were deleted."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Hold).decode


class Holds:
    """The holds that are in force."""

    def __init__(self, meta: Reader, clock: Clock) -> None:
        """`meta`: the meta shard's engine."""
        self._clock = clock
        self.rows: dict[str, Hold] = {}
        self.ended: list[Callable[[], None]] = []
        """Called when one has ended or moved on: something may be removed that was kept."""
        for key, _, value in mvcc.scan(meta, HOLDS_START, prefix_end(HOLDS_START), INFINITY):
            self.rows[_name_of(key)] = _decode(value)

    def oldest(self, otherwise: Timestamp) -> Timestamp:
        """Versions that readers from here on need are kept."""
        return min((hold.timestamp for hold in self.rows.values() if hold.versions), default=otherwise)

    @property
    def deletions_since(self) -> Timestamp:
        """Keys of rows deleted after it are remembered; 0: of none."""
        return min((hold.timestamp for hold in self.rows.values() if not hold.versions), default=Timestamp(0))

    def keeps_versions(self, timestamp: Timestamp) -> bool:
        """Whether all that readers from a timestamp on need is there."""
        return any(hold.versions and hold.timestamp <= timestamp for hold in self.rows.values())

    def keeps_deletions(self, timestamp: Timestamp) -> bool:
        """Whether it is known which rows were deleted after a timestamp."""
        return any(hold.timestamp <= timestamp for hold in self.rows.values())

    async def put(
        self, coordinator: Coordinator, name: str, timestamp: Timestamp, seconds: float, *, versions: bool
    ) -> None:
        """Have a hold of that name, or change it. The caller knows that what it asks for is still there."""
        before = self.rows.get(name)
        hold = Hold(timestamp, self._clock.wall_us() + int(seconds * 1e6), versions)
        guard = f"{name}\0"  # in force before the row is, and as long as the row may still be the old one
        self.rows[guard] = hold
        try:
            await _write(coordinator, name, hold)
            self.rows[name] = hold
        finally:
            self.rows.pop(guard, None)
        if before is not None and (before.timestamp, before.versions) != (timestamp, versions):
            self._tell()

    async def remove(self, coordinator: Coordinator, name: str) -> None:
        """End a hold, if it is there."""
        if name in self.rows:
            await _write(coordinator, name, None)
            self.rows.pop(name, None)
            self._tell()

    def _tell(self) -> None:
        for listener in self.ended:
            listener()

    async def run(self, coordinator: Coordinator) -> None:
        """End what nobody renews, until cancelled."""
        while True:
            await self._clock.sleep(LOOK_SECONDS)
            now = self._clock.wall_us()
            for name, hold in list(self.rows.items()):
                if hold.expires_us < now and "\0" not in name:
                    log.warning("the hold of old versions for backup %s has expired", name)
                    try:
                        await self.remove(coordinator, name)
                    except DatabaseError as error:
                        log.debug("it stays for now: %s", error)


def _name_of(key: bytes) -> str:
    return key[len(HOLDS_START) + 1 : -2].decode()


async def _write(coordinator: Coordinator, name: str, hold: Hold | None) -> None:
    key = meta_key("hold", name)
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        if hold is None:
            transaction.delete(key)
        else:
            transaction.put(key, _encode(hold))
    except BaseException:
        await transaction.rollback()
        raise
    await transaction.commit()
