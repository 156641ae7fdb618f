"""Runs a short query on *copies*, which are replicas on this machine that can be read instead of their leaders.

The query is *parked*: each step runs from the callback of a reply, without an asyncio task.

1. Get a snapshot timestamp.
2. Wait until the copy of the shard has applied everything up to its leader's read index.
3. Run the query. If it needs another shard whose copy is not ready, go back to step 2 for that shard.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.shard.calls.copies import SnapshotTime
from shardforge.shard.calls.messages import Done
from shardforge.shard.client.client import Shard
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.fastpath.short_query import ShortQuery
from shardforge.sql.session.fastpath.parked_call import ParkedCall
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome, selected
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import is_still_admitted
from shardforge.telemetry import execution_paths

SHARDS_MAX: Final = 3
"""The query restarts for each shard that it must wait for. With more shards than this, it takes the general path."""


class ParkedQuery(ParkedCall):
    """A short query that waits until the copies that it reads are up to date.

    Outside a transaction the query holds no table locks. It does not pin its snapshot, so a copy declines if the row
    versions at that snapshot have been garbage collected.
    """

    def __init__(
        self,
        session: SessionState,
        prepared: Prepared,
        query: ShortQuery,
        context: ExecContext,
        params: Sequence[Any],
        first: Shard,
    ) -> None:
        """`first` is the first of the query's shards whose leader is in another process."""
        super().__init__(session, prepared, execution_paths.PARKED_QUERY)
        self._query = query
        self._context = context
        self._params = params
        self._snapshot = Timestamp(0)
        self._awaited_shards = [first]
        self._rows: list[Row] | None = None

    def send(self) -> None:
        """Get the snapshot."""
        copies = self._session.coordinator.copies
        self._snapshot = copies.try_snapshot()
        if self._snapshot:
            self._prepare_copy()
        else:
            self._awaited = copies.ask_for_snapshot().then(self._on_snapshot)

    def _on_snapshot(self, response: SnapshotTime | DatabaseError) -> None:
        if isinstance(response, DatabaseError):
            self.wake(response)
        else:
            self._snapshot = response.timestamp
            self._prepare_copy()

    def _prepare_copy(self) -> None:
        prepared = self._session.coordinator.copies.prepare(self._awaited_shards[-1], self._snapshot)
        if prepared is None:
            self._run(None)
        else:
            self._awaited = prepared.then(self._run)

    def _run(self, _prepared: Done | DatabaseError | None) -> None:
        """Run the query, unless DDL may have intervened, in which case a stale plan could raise spurious errors."""
        session, found = self._session, None
        try:
            if is_still_admitted(session):
                found = self._query.try_rows_at(self._snapshot, session.open_transaction, self._context, self._params)
        except Exception as error:  # noqa: BLE001 - report it to the statement, not to the reply handler
            self.wake(error)
            return
        if isinstance(found, Shard):
            if found not in self._awaited_shards and len(self._awaited_shards) < SHARDS_MAX:
                self._awaited_shards.append(found)
                self._prepare_copy()
                return
        else:
            self._rows = found
        self.wake()

    def try_outcome(self) -> Outcome | None:
        """Build the outcome from the rows."""
        return selected(self._prepared.columns, self._rows)
