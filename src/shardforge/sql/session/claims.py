"""The advisory locks and temporary tables that sessions of an earlier leader term may claim in this one.

A leader term begins with a *roll call*. Each node answers when its sessions have made their claims. No advisory lock
is granted before all have answered or a second has passed, and none can be claimed once one has been granted.

Invariant: a session that gets its advisory locks back has held them without a break. A leader stores a record in the
meta shard before it grants a lock that a living session may think its own, and a claim counts only if no record
speaks against it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable
from typing import Final

import msgspec

from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Schema
from shardforge.sql.catalog.store import CatalogStore, put_locked
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.internal import transact

ROLL_CALL_SECONDS: Final = 1.0
"""How long advisory locks wait for a node that does not answer."""
FORFEITS_MAX: Final = 1000
"""After so many in one leader term, none of its sessions can claim locks."""

log = logging.getLogger("shardforge.catalog")


class Record(msgspec.Struct, frozen=True):
    """The last leader term that has granted advisory locks, and its sessions that have lost theirs."""

    term: int = 0
    forfeits: tuple[int, ...] = ()


class Claims:
    """The claims of one leader term. Made by `open`; any other expects none, and stores nothing."""

    def __init__(self, coordinator: Coordinator | None = None, term: int = 0) -> None:
        self._coordinator = coordinator
        self._term = term
        self._earlier: Record | None = None
        """The record that earlier leader terms have left; None: locks can be claimed no more."""
        self._record = Record(term)
        self._stored: Record | None = None
        self._called = asyncio.Event()
        self._called.set()
        self._storing = asyncio.Lock()
        self.grants = True
        """Whether advisory locks may be granted."""
        self.ended = False
        """Whether the leader term is ending: what its sessions have, they take along."""
        self.orphans: dict[int, tuple[str, Schema]] = {}
        """The temporary schemas of earlier leader terms that no session has claimed, by oid, with their databases."""
        self.numbers: set[int] = set()
        """The numbers of the sessions that made those schemas. No new session gets one."""

    @classmethod
    async def open(cls, catalog: CatalogStore, *, expected: bool) -> Claims:
        """The claims of a leader term that has no sessions yet. `expected`: sessions of an earlier one may be alive."""
        claims = cls(catalog.coordinator, catalog.term)
        for database in catalog.databases():
            for schema in catalog.current(database.name).schemas():
                if schema.temporary_session:
                    claims.orphans[schema.id] = database.name, schema
                    claims.numbers.add(schema.temporary_session)
        if expected and META_SHARD not in catalog.coordinator.frozen:
            stored = await catalog.coordinator.read_latest(codec.ADVISORY_RECORD)
            claims._earlier = Record() if stored is None else msgspec.msgpack.decode(stored, type=Record)
            claims._called.clear()
            claims.grants = False
        return claims

    async def call_roll(self, answers: Awaitable[object]) -> None:
        """Return when all nodes have answered, or cannot."""
        timer = asyncio.get_running_loop().call_later(ROLL_CALL_SECONDS, self._called.set)
        try:
            await answers
        finally:
            timer.cancel()
        self._called.set()

    # ---- temporary tables ------------------------------------------------------------------------

    def adopt(self, schema: int, database: str) -> int:
        """Give an orphan to a session that begins. Returns the number that the session has to have; 0: it is gone."""
        if schema not in self.orphans or self.orphans[schema][0] != database:
            return 0
        return self.orphans.pop(schema)[1].temporary_session

    # ---- advisory locks --------------------------------------------------------------------------

    def admits(self, term: int, process_id: int) -> bool:
        """Whether nobody can have been granted the locks that a session had in a leader term."""
        earlier = self._earlier
        if earlier is None or term < earlier.term:
            return False
        return term > earlier.term or process_id not in earlier.forfeits

    async def settle(self) -> None:
        """Return when advisory locks may be granted. Raises DatabaseError."""
        await self._called.wait()
        await self._store()

    async def forfeit(self, process_id: int) -> bool:
        """Store that a session cannot claim its locks: its client may not know of its end. Whether that is stored."""
        term, forfeits = self._record.term, tuple(sorted({*self._record.forfeits, process_id}))
        self._record = Record(term, forfeits) if len(forfeits) <= FORFEITS_MAX else Record(self._term + 1)
        try:
            await self._called.wait()
            await self._store()
        except DatabaseError as error:
            log.warning("the advisory locks of session %d stay for now: %s", process_id, error)
            return False
        return True

    async def _store(self) -> None:
        self._earlier = None
        coordinator = self._coordinator
        async with self._storing:
            record = self._record
            # No other node has a shard that is frozen, so none will lead.
            if coordinator is not None and record != self._stored and META_SHARD not in coordinator.frozen:
                row = {codec.ADVISORY_RECORD: msgspec.msgpack.encode(record)}
                await transact(coordinator, lambda transaction: put_locked(transaction, row))
                self._stored = record
        self.grants = True
