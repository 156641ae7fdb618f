"""Implements LOCK TABLE, which also locks a table's descendants and the relations that a view reads.

Source: PostgreSQL 15, src/backend/commands/lockcmds.c.
"""

from __future__ import annotations

from shardforge.errors import QueryError, TransactionError
from shardforge.sql.bind.definitions import relation_of, select_of
from shardforge.sql.bind.inheritance import children_of
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.privileges import Access, access_of
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, missing
from shardforge.sql.parse import range_vars


async def lock_table(ddl: Ddl, node: Node) -> str:
    """LOCK TABLE. Raises: 25P01, 42P01, 42809, 42501, 55P03."""
    if not ddl.ctx.shares_transaction and not ddl.ctx.in_body:
        raise TransactionError("LOCK TABLE can only be used in transaction blocks", "25P01")
    locking = _Locking(ddl, TableLockMode(int(node["mode"])), nowait=bool(node.get("nowait")))
    for item in node["relations"]:
        await locking.lock_named(item["RangeVar"])
    return "LOCK TABLE"


class _Locking:
    """Locks relations in one mode."""

    def __init__(self, ddl: Ddl, mode: TableLockMode, *, nowait: bool) -> None:
        self._ddl = ddl
        self._mode = mode
        self._nowait = nowait
        self._views: set[int] = set()
        """The views whose source relations have already been visited."""

    async def lock_named(self, name: Node) -> None:
        """Lock a relation by name, resolving the name again after the wait: a migration may have swapped tables."""
        ddl, owner = self._ddl, self._ddl.ctx.lock_owner
        while (found := find(ddl, name)) is not None:
            if not isinstance(found, Table | View):
                raise QueryError(f'cannot lock relation "{found.name}"', "42809")
            before = owner.held.get(found.id, 0)
            await self._acquire(found, ddl.ctx.access)
            if isinstance(now := find(ddl, name), Table | View) and now.id == found.id:
                self._require(now, ddl.ctx.access)  # the privilege may have been revoked during the wait
                await self._lock_parts(found, below=bool(name.get("inh")))
                return
            ddl.store.locks.release_since(owner, owner.held | {found.id: before})
        raise missing(ddl, name)

    async def _lock(self, found: Table | View, access: Access | None, *, below: bool) -> None:
        await self._acquire(found, access)
        await self._lock_parts(found, below=below)

    async def _acquire(self, found: Table | View, access: Access | None) -> None:
        self._require(found, access)
        await self._ddl.acquire(self._ddl.change(found), self._mode, found.name, nowait=self._nowait)

    def _require(self, found: Table | View, access: Access | None) -> None:
        if access is not None and not access.maintains(found):
            access.require(found, _rights(self._mode))

    async def _lock_parts(self, found: Table | View, *, below: bool) -> None:
        """Lock the relations that a view reads or, with `below`, a table's descendants.

        Privileges are not checked on descendants.
        """
        ddl = self._ddl
        now = ddl.catalog.relation_by_id(found.id)
        if isinstance(now, View) and now.id not in self._views:
            self._views.add(now.id)
            await self._lock_sources(now)
        elif isinstance(now, Table) and below:
            for part in (*partitions_of(ddl.catalog, now), *children_of(ddl.catalog, now)):
                await self._lock(part, None, below=True)

    async def _lock_sources(self, view: View) -> None:
        ddl = self._ddl
        access = (
            ddl.ctx.access
            if view.has_option("security_invoker")
            else access_of(ddl.catalog, ddl.catalog.role_by_id(view.owner))
        )
        for node in range_vars(select_of(view)):
            found = relation_of(ddl.catalog, node, ddl.catalog.session_path((), ddl.ctx.session_id))
            if isinstance(found, View) or (isinstance(found, Table) and found.query is None):
                await self._lock(found, access, below=bool(node.get("inh")))


def _rights(mode: TableLockMode) -> str:
    """The privileges that allow locking a relation in this mode. Any one of them suffices."""
    if mode is TableLockMode.ACCESS_SHARE:
        return "r"
    return "awdD" if mode is TableLockMode.ROW_EXCLUSIVE else "wdD"
