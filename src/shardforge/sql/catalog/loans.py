"""Tables that sessions of other nodes may use without asking for a lock, until somebody wants a strong one.

An INSERT into a table without a primary key locks no row, so its node would call the leading node for the table's lock
alone. It asks once, and the table is *lent* to the session. A transaction that keeps writers out, or changes the
definition, first recalls the loans. Each node then locks what its transactions need, and asks from then on.

No safety rests on this: a transaction's writes bring its table locks, and are refused if a definition has changed.
Source: PostgreSQL 15, src/backend/storage/lmgr/README ("Fast Path Locking").
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from shardforge.ids import NodeId


async def _nobody(node: NodeId, table: int) -> None:
    """There are no other nodes."""


class Loans:
    """The table locks that gateways cache during one leader term."""

    def __init__(self) -> None:
        self.recall_from: Callable[[NodeId, int], Awaitable[None]] = _nobody
        """Returns when a node's sessions hold the locks that they need of a table, or have ended."""
        self._lent: dict[int, dict[object, NodeId]] = {}
        self._wanted: list[int] = []
        """The table of each recall that is under way."""

    def __contains__(self, table: int) -> bool:
        return table in self._lent

    def lend(self, tables: Iterable[int], session: object, node: NodeId) -> bool:
        """Lend all the tables to a session of a node; False: one of them is being recalled."""
        tables = list(tables)
        if any(table in self._wanted for table in tables):
            return False
        for table in tables:
            self._lent.setdefault(table, {})[session] = node
        return True

    def forget(self, session: object) -> None:
        """A session has ended."""
        for table, sessions in list(self._lent.items()):
            sessions.pop(session, None)
            if not sessions:
                del self._lent[table]

    async def recall(self, table: int) -> None:
        """Return when the table is lent to nobody. It can be lent again as soon as the caller waits for something."""
        self._wanted.append(table)
        try:
            nodes = dict.fromkeys(self._lent[table].values())
            await asyncio.gather(*[self.recall_from(node, table) for node in nodes])
            self._lent.pop(table, None)
        finally:
            self._wanted.remove(table)
