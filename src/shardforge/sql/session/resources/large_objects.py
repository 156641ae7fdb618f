"""Implements the large object functions (lo_*), and manages the descriptors that a session opens.

A descriptor is closed when its transaction ends, and ROLLBACK TO closes those opened since the savepoint. A read-only
descriptor sees the object as it was when the descriptor was opened.

Source: PostgreSQL 15, src/backend/libpq/be-fsstubs.c, src/backend/storage/large_object/inv_api.c.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.large_objects import (
    OIDS_NEEDED,
    PAGE,
    LargeObject,
    LargeObjectTables,
    missing,
    new_tables,
    tables_of,
)
from shardforge.sql.catalog.privileges import Access, access_of
from shardforge.sql.catalog.snapshot import PG_TOAST
from shardforge.sql.catalog.stored_rows import write_changes
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.ddl import remove_large_object_comment
from shardforge.sql.execute.large_objects import LargeObjectStore
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.info.privilege_functions import has_large_object_privilege
from shardforge.sql.session.reading.rights import require_role
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.read_views import ReadView

WRITES: Final = 0x20000
READS: Final = 0x40000
"""INV_WRITE and INV_READ, the modes of lo_open."""
SIZE_MAX: Final = (2**31 - 1) * PAGE
VALUE_MAX: Final = (1 << 30) - 5
"""The maximum length of a bytea value."""


@dataclass(slots=True)
class _Descriptor:
    """An open descriptor of a large object."""

    oid: int
    writes: bool
    view: ReadView
    """The snapshot that it reads. A writable descriptor uses each statement's snapshot."""
    position: int = 0


class LargeObjects:
    """One session's access to large objects."""

    def __init__(self, session: SessionState) -> None:
        self._session = session
        self._cached_store: LargeObjectStore | None = None
        self.opened: dict[int, _Descriptor] = {}

    # ---- storage ---------------------------------------------------------------------------------

    @property
    def _access(self) -> Access | None:
        """The user's privileges, or None if the user is unrestricted."""
        session = self._session
        return None if session.settings.show("lo_compat_privileges") == "on" else session.access

    async def store(self, mode: TableLockMode) -> LargeObjectStore:
        """Lock the database's two large object tables, creating them on first use, and return their store."""
        session = self._session
        if session.stale is not None:
            raise unsupported("large objects in a session with stale reads")
        await session.check_rows()
        while (tables := tables_of(session.catalog)) is None:
            await self._make_tables()
        for table in tables:
            locks = session.instance.catalog.locks
            if not locks.try_acquire(session.lock_owner, table.id, mode):
                timeout_ms = session.settings.lock_timeout_ms
                await locks.acquire(session.lock_owner, table.id, mode, timeout_ms=timeout_ms, name=table.name)
        if self._cached_store is None or self._cached_store.tables != tables:
            self._cached_store = LargeObjectStore(tables)
        return self._cached_store

    async def _make_tables(self) -> None:
        """Create the two tables in a separate transaction, so that they survive a rollback of the session's."""
        session, catalog = self._session, self._session.instance.catalog
        owner = LockOwner()
        await catalog.locks.acquire(owner, PG_TOAST, TableLockMode.ACCESS_EXCLUSIVE)
        try:
            current = catalog.current(session.database)
            if tables_of(current) is not None:
                return  # another session created them first
            tables: LargeObjectTables = new_tables([await catalog.new_oid() for _ in range(OIDS_NEEDED)])
            changes = [Change("relation", current.database.id, table.id, table) for table in tables]
            transaction = session.coordinator.begin(Isolation.READ_COMMITTED)
            transaction.passes_gate = True
            try:
                await write_changes(transaction, changes)
            except BaseException:
                await transaction.rollback()
                raise
            await catalog.publisher.commit(transaction, changes)
        finally:
            catalog.locks.release_all(owner)

    def _transaction(self) -> Transaction:
        return self._session.transaction()

    async def _readable(self, store: LargeObjectStore, oid: int) -> LargeObject:
        """Return an object that the user may read. Raises: 42704, 42501.

        A historical read needs the privilege both at the time being read and now.
        """
        session, transaction = self._session, self._transaction()
        found = await store.find(transaction, oid)
        found.require(self._access, "r")
        if transaction.names_past and session.settings.show("lo_compat_privileges") != "on":
            ((await store.newest(session.coordinator, oid)) or found).require(self._access, "r")
            past = await session.past_catalog()
            if past is not None:  # only the user's own privileges count, not a definer's
                found.require(access_of(past, require_role(session.reader(), past)), "r")
        return found

    async def _writable(self, oid: int) -> tuple[LargeObjectStore, LargeObject]:
        """Lock an object against other writers, and return it with its store. Raises: 42704."""
        store = await self.store(TableLockMode.ROW_EXCLUSIVE)
        found = await store.locked(self._transaction(), oid)
        if found is None:
            raise missing(oid)
        return store, found

    # ---- objects ---------------------------------------------------------------------------------

    async def create(self, oid: int) -> int:
        """Create an empty object and return its oid. If `oid` is 0, a new one is allocated. Raises: 23505."""
        session, transaction = self._session, self._transaction()
        store = await self.store(TableLockMode.ROW_EXCLUSIVE)
        new_oid = oid or await session.instance.catalog.new_oid()
        while await store.locked(transaction, new_oid) is not None:
            if oid:
                raise QueryError(
                    'duplicate key value violates unique constraint "pg_largeobject_metadata_oid_index"',
                    "23505",
                    detail=f"Key (oid)=({oid}) already exists.",
                    schema="pg_catalog",
                    table="pg_largeobject_metadata",
                    constraint="pg_largeobject_metadata_oid_index",
                )
            new_oid = await session.instance.catalog.new_oid()
        owner = session.catalog.role_named(session.settings.user)
        store.put(transaction, LargeObject(new_oid, SUPERUSER if owner is None else owner.id))
        return new_oid

    async def unlink(self, oid: int) -> int:
        """Remove an object. Raises: 42704, 42501."""
        store, found = await self._writable(oid)
        found.require_owner(self._access)
        await store.remove(self._transaction(), oid)
        await remove_large_object_comment(SessionDdl(self._session), oid)
        for number in [number for number, opened in self.opened.items() if opened.oid == oid]:
            await self.close(number)
        return 1

    async def get(self, oid: int, offset: int = 0, length: int | None = None) -> bytes:
        """Read data from an object. Raises: 42704, 42501, 22023, 54000."""
        if length is not None and length < 0:
            raise QueryError("requested length cannot be negative", "22023")
        store, transaction = await self.store(TableLockMode.ACCESS_SHARE), self._transaction()
        await self._readable(store, oid)
        _check_target(offset)
        size = await store.size(transaction, oid)
        remaining = max(size - offset, 0)
        read_length = remaining if length is None else min(length, remaining)
        if read_length > VALUE_MAX:
            raise QueryError("large object read request is too large", "54000")
        return await store.read(transaction, oid, offset, read_length)

    async def put(self, oid: int, offset: int, data: bytes) -> str:
        """Write data into an object. Raises: 42704, 42501, 22023."""
        store, found = await self._writable(oid)
        found.require(self._access, "w")
        _check_target(offset)
        await self._write(store, oid, offset, data)
        return ""

    async def has_privilege(self, role: str | int, oid: int, rights: str) -> bool | None:
        """Whether a role has any of the privileges, or None if there is no such object. Raises: 22023, 42704."""
        session, store = self._session, await self.store(TableLockMode.ACCESS_SHARE)
        has = has_large_object_privilege(session.catalog, role, await store.get(self._transaction(), oid), rights)
        return None if has is None else has or session.settings.show("lo_compat_privileges") == "on"

    async def from_bytes(self, oid: int, data: bytes) -> int:
        """Create an object that contains the data."""
        new_oid = await self.create(oid)
        await self._write(await self.store(TableLockMode.ROW_EXCLUSIVE), new_oid, 0, data)
        return new_oid

    async def _write(self, store: LargeObjectStore, oid: int, offset: int, data: bytes) -> None:
        if offset + len(data) > SIZE_MAX:
            raise QueryError(f"invalid large object write request size: {len(data)}", "22023")
        await store.write(self._transaction(), oid, offset, data)

    # ---- descriptors -----------------------------------------------------------------------------

    async def open(self, oid: int, mode: int) -> int:
        """Open an object, and return the number of the new descriptor. Raises: 22023, 42704, 42501."""
        if not mode & (WRITES | READS):
            raise QueryError(f"invalid flags for opening a large object: {mode}", "22023")
        writes = bool(mode & WRITES)
        store = await self.store(TableLockMode.ROW_EXCLUSIVE if writes else TableLockMode.ACCESS_SHARE)
        transaction = self._transaction()
        found = await self._readable(store, oid)
        if writes:
            found.require(self._access, "w")
        view = ReadView(transaction, None if writes else await transaction.read_timestamp())
        number = next(number for number in range(len(self.opened) + 1) if number not in self.opened)
        self.opened[number] = _Descriptor(oid, writes, view)
        return number

    def _find(self, number: int, *, writes: bool = False) -> _Descriptor:
        found = self.opened.get(number)
        if found is None:
            raise QueryError(f"invalid large-object descriptor: {number}", "42704")
        if writes and not found.writes:
            raise QueryError(f"large object descriptor {number} was not opened for writing", "55000")
        return found

    async def close(self, number: int) -> int:
        """Close a descriptor. Raises: 42704."""
        self._find(number)
        self._forget(number)
        return 0

    def _forget(self, number: int) -> None:
        self.opened.pop(number).view.close()

    async def read(self, number: int, length: int) -> bytes:
        """Read the next bytes at the descriptor's position. Raises: 42704."""
        opened, store = self._find(number), await self.store(TableLockMode.ACCESS_SHARE)
        with opened.view:
            data = await store.read(self._transaction(), opened.oid, opened.position, min(length, VALUE_MAX))
        opened.position += len(data)
        return data

    async def write(self, number: int, data: bytes) -> int:
        """Write at the descriptor's position. Raises: 42704, 55000."""
        opened = self._find(number, writes=True)
        store, _ = await self._writable(opened.oid)
        await self._write(store, opened.oid, opened.position, data)
        opened.position += len(data)
        return len(data)

    async def seek(self, number: int, offset: int, whence: int) -> int:
        """Move by `offset` from the beginning (`whence` 0), the position (1) or the end (2). Raises: 42704, 22023."""
        opened = self._find(number)
        if whence not in (0, 1, 2):
            raise QueryError(f"invalid whence setting: {whence}", "22023")
        if whence == 1:
            offset += opened.position
        elif whence == 2:
            store = await self.store(TableLockMode.ACCESS_SHARE)
            with opened.view:
                offset += await store.size(self._transaction(), opened.oid)
        _check_target(offset)
        opened.position = offset
        return offset

    async def tell(self, number: int) -> int:
        """Return the descriptor's position. Raises: 42704."""
        return self._find(number).position

    async def truncate(self, number: int, length: int) -> int:
        """Truncate or extend the object. Raises: 42704, 55000, 22023."""
        opened = self._find(number, writes=True)
        if not 0 <= length <= SIZE_MAX:
            raise QueryError(f"invalid large object truncation target: {length}", "22023")
        store, _ = await self._writable(opened.oid)
        await store.truncate(self._transaction(), opened.oid, length)
        return 0

    def close_since(self, before: frozenset[int]) -> None:
        """Close all descriptors except those whose numbers are in `before`."""
        for number in [number for number in self.opened if number not in before]:
            self._forget(number)


def _check_target(offset: int) -> None:
    if not 0 <= offset <= SIZE_MAX:
        raise QueryError(f"invalid large object seek target: {offset}", "22023")
