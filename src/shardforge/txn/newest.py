"""Reads of the newest committed rows, for a statement amid which nobody else runs. No snapshot is drawn for it.

Its snapshot is the moment in which it runs. Whatever is not known in that moment raises DeclinedError.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import INFINITY, Bounds, Timestamp
from shardforge.scheduler.yielding import ROWS, DeclinedError, yield_point
from shardforge.shard.client import Shard
from shardforge.shard.leader.messages import ReadKeys
from shardforge.storage.newest_cache import Entry
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.reader import Reader
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.scan import UNLIMITED, Scan
from shardforge.txn.transaction import Definitions, Transaction


class Newest(Reader):
    """The view of such statements of one session. It holds nothing, so nobody need end it."""

    def __init__(self, coordinator: Coordinator) -> None:
        super().__init__(coordinator)
        self._within: Transaction | None = None
        self._no_writes = self.writes
        self.missing: bytes | None = None
        """The only key of the last statement, if that was declined because another process leads the key's shard."""
        self.fetched: tuple[bytes, Entry] | None = None
        """That key and its version, while the statement is tried again."""

    def enter(self, transaction: Transaction | None) -> None:
        """Read within a transaction from now on, and see its writes; None: outside any."""
        self._within = transaction
        self.writes = self._no_writes if transaction is None else transaction.writes

    @property
    def may_lack(self) -> bool:
        """Whether `lacks` is worth asking."""
        return self.fetched is None and not self._coordinator.is_alone

    def lacks(self, key: bytes | None) -> bool:
        """Whether a statement's only key has to be asked of another process. It is `missing` then."""
        if key is None or key in self.writes.values or not (self._within is None or self._within.sees_newest):
            return False
        self.missing = key if self._coordinator.router.shard_of(key).local is None else None
        return self.missing is not None

    def fetch(self) -> Fetch | None:
        """Ask for the key that is `missing`, if its leader is known."""
        key, self.missing = self.missing, None
        if key is None:
            return None
        shard = self._coordinator.router.shard_of(key)
        return Fetch(self, shard, key) if shard.tenure and shard.local is None else None

    def _value(self, key: bytes) -> bytes | None:
        within, fetched = self._within, self.fetched
        if fetched is not None and fetched[0] == key and self._coordinator.serves():
            return fetched[1][1]
        entry = self._coordinator.try_newest(key) if within is None else within.try_newest(key)
        if entry is None:
            raise DeclinedError
        return entry[1]

    async def read_timestamp(self) -> Timestamp:
        """Decline: whoever asks for it may wait afterwards."""
        raise DeclinedError

    async def get(self, key: bytes) -> bytes | None:
        """The value of `key`."""
        return self._value(key)

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order."""
        found: list[bytes | None] = []
        for key in keys:
            if len(found) % ROWS == ROWS - 1:
                yield_point()
            found.append(self._value(key))
        return found

    def open_scan(
        self, spans: list[Bounds], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        """A scan at the last timestamp that was given. No version is newer, and a commit under way declines it."""
        self.snapshot = self._coordinator.newest_timestamp()
        if not self.snapshot or not (self._within is None or self._within.sees_newest):
            raise DeclinedError
        return super().open_scan(spans, most, reverse=reverse)


class Fetch:
    """One message for the row of one statement, for which no coroutine waits: that would double the statement's cost.

    The statement needs no table lock meanwhile. It is only tried again if its plan is still in force.
    """

    def __init__(self, view: Newest, shard: Shard, key: bytes) -> None:
        self.sent = shard.send_once(ReadKeys((key,), INFINITY))
        self._view = view
        self._shard = shard
        self._key = key

    def show(self) -> bool:
        """Let the view have the row until `hide`, once `sent` is done. False: it has not come."""
        found = self._shard.answer_in(self.sent)
        if found is not None:
            self._view.fetched = self._key, found.versions[0]
        return found is not None

    def hide(self) -> None:
        """A later statement may have to see a later commit."""
        self._view.fetched = None


class Latest(Reader):
    """The view of a statement that reads one key. It needs no snapshot, even if it waits."""

    def __init__(self, coordinator: Coordinator, within: Transaction | None, definitions: Definitions) -> None:
        """`within`: its transaction, which `sees_newest`."""
        super().__init__(coordinator)
        self.definitions = definitions
        if within is not None:
            self.writes = within.writes

    async def read_timestamp(self) -> Timestamp:
        """Decline: one key needs none."""
        raise DeclinedError

    async def get(self, key: bytes) -> bytes | None:
        """The transaction's own write, or else the newest committed value."""
        seen, own = self.writes.seen(key)
        if seen:
            return own
        newest = await self._coordinator.newest(key)
        if self.definitions.is_marked():
            await self.definitions.catch_up()
        return newest[1]

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The value of the one key, if it has one."""
        assert len(keys) <= 1, "two keys would need a snapshot"
        return [await self.get(keys[0])] if keys else []
