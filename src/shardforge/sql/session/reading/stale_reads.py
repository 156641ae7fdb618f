"""Implements stale reads: follower reads, and reads on a node that has no quorum.

Both kinds of session are read-only. They read local replicas at a *closed timestamp*, at or below which nothing more
can commit. In this module, *standby* means a node without a quorum, not a standby cluster. On a standby, reads are
rejected if the session's consistency level does not allow data of that age.

A statement takes the latest closed timestamp and the catalog at that timestamp, without waiting in between. A
REPEATABLE READ transaction, or a transaction block with an open cursor, keeps both for its later statements.

Invariant: a statement reads tables at a closed timestamp, with the definitions that they had at that timestamp. Its
user needs the privileges both at that timestamp and in the latest catalog that this process has.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from weakref import WeakSet

from shardforge.errors import ConsensusError, QueryError, TransactionError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.reading import rights
from shardforge.sql.session.results.outcome import Row
from shardforge.sql.session.settings.values import LEVEL, Settings
from shardforge.txn.coordinator import Isolation, Transaction


class Stream:
    """The batches of a query. `open` is true until they have all been consumed or discarded."""

    def __init__(self, batches: AsyncGenerator[list[Row]]) -> None:
        self._batches = batches
        self.open = True

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> list[Row]:
        try:
            return await anext(self._batches)
        except BaseException:
            self.open = False
            raise

    async def aclose(self) -> None:
        """Discard the remaining batches."""
        self.open = False
        await self._batches.aclose()


class StaleReading:
    """The stale-read state of one session."""

    def __init__(
        self,
        instance: Instance,
        settings: Settings,
        catalog: Callable[[], CatalogSnapshot],
        reader: Callable[[], rights.Reader],
    ) -> None:
        self.schema: CatalogSnapshot | None = None
        """The catalog at the timestamp that the transaction has pinned, or None to use the current catalog."""
        self._catalog_at_timestamp: CatalogSnapshot | None = None
        """The catalog at the time that the transaction took its timestamp."""
        self._position_at_timestamp = 0
        self._newest_seen = 0
        self._streams: WeakSet[Stream] = WeakSet()
        assert instance.stale_store is not None, "its instance is for stale reads"
        self._store = instance.stale_store
        self._instance = instance
        self._settings = settings
        self._catalog = catalog
        self._reader = reader

    @property
    def hint(self) -> str:
        """The hint for a client that tries to write."""
        if self._instance.standby:
            return ""
        return f"This session reads on a follower. Connect without {LEVEL} to write."

    def _age_us_max(self) -> int | None:
        if self._settings.show(LEVEL) == "eventual":
            return None
        return self._instance.config.replication.max_staleness_ms * 1000

    # ---- statements ------------------------------------------------------------------------------

    def look(self, transaction: Transaction | None) -> None:
        """Advance to the latest closed timestamp before a statement is bound, unless the transaction has pinned one."""
        self._store.wanted()
        self._store.advance()
        if transaction is None or not self._keeps_timestamp(transaction):
            self.schema = None

    def _keeps_timestamp(self, transaction: Transaction) -> bool:
        """Whether the transaction's next statement reads at the same timestamp as its last one."""
        if not transaction.snapshot:
            return False
        is_repeatable = transaction.isolation is not Isolation.READ_COMMITTED
        return is_repeatable or any(one.open for one in self._streams)

    def check(self, prepared: Prepared) -> None:
        """Raise 25006 for a statement that writes, and 57P03 if a standby's data is too old for the session."""
        if prepared.kind != "select":
            detail = "This node cannot reach a majority of the cluster."
            raise TransactionError(
                f"cannot execute {prepared.kind.upper()} in a read-only transaction",
                "25006",
                detail=detail if self._instance.standby else "",
                hint=self.hint,
            )
        if prepared.locks:
            self.check_standby()

    def check_standby(self) -> None:
        """Raise 57P03 if a standby is too stale for the session to rely on its data, catalog or failed lookups."""
        if not self._instance.standby:
            return
        level, age_us_max = self._settings.show(LEVEL), self._age_us_max()
        age_us = self._store.age_us
        if level == "strong" or (age_us_max is not None and age_us > age_us_max):
            raise ConsensusError(
                f"this node cannot reach a majority of the cluster, which a {level} read needs",
                detail="" if level == "strong" else "Its data is older than replication.max_staleness_ms.",
                hint=f"SET {LEVEL} = 'eventual' reads this node's data as it was {age_us / 1e6:.1f} seconds ago.",
            )

    def is_recent(self) -> bool:
        """Whether a follower's catalog is within the session's staleness bound, or is pinned by its transaction."""
        return not self._instance.standby and (self.schema is not None or self._store.ready(self._age_us_max()))

    async def wait_recent(self) -> None:
        """Wait until the catalog is recent enough for the session. Raises: 57P03."""
        if self._instance.standby:
            self.check_standby()
        else:
            await self._wait()

    def try_ready(self) -> bool:
        """Whether a single-key read may run outside a transaction, at the current closed timestamp."""
        return not self._instance.standby and self._store.ready(self._age_us_max())

    def _newest(self) -> CatalogStore:
        """Return this process's latest catalog. While the node is serving, it includes all acknowledged DDL."""
        newest = self._instance.catalog
        for instance in self._instance.neighbours():
            if instance.catalog.position > newest.position:
                newest = instance.catalog
        return newest

    def has_news(self) -> bool:
        """Whether this process has received new DDL since the last call."""
        seen, self._newest_seen = self._newest_seen, self._newest().defined
        return seen != self._newest_seen

    def present(self) -> CatalogSnapshot | None:
        """Return the latest catalog, or None if the session is already bound against it.

        If the session's database was dropped, another database's catalog is returned, for its roles.
        """
        newest = self._newest()
        if newest.defined <= (self._instance.catalog.position if self.schema is None else self._position_at_timestamp):
            return None
        return newest.snapshot_of(self._catalog().database.id) or newest.role_snapshot()

    def refusal(self, prepared: Prepared) -> QueryError | None:
        """Return the error for a statement that is allowed at its timestamp but not by the current privileges."""
        present = self.present()
        if present is None:
            return None
        bound, reader = self._catalog(), self._reader()
        if reader.is_superuser(present):
            return None
        if present.database.id != bound.database.id:
            return QueryError(f'database "{bound.database.name}" does not exist', "3D000")
        try:
            rights.require(reader, prepared.needs, [use.table for use in prepared.locks], bound, present, is_past=False)
            rights.require_others(reader, prepared.needs, bound, present)
        except QueryError as error:
            return error
        return None

    async def begin_statement(
        self, transaction: Transaction, prepared: Prepared, refreshed: Callable[[Prepared], Prepared]
    ) -> Prepared:
        """Take the statement's timestamp, and return the statement bound against the catalog at that timestamp.

        Raises: 57P03 if no closed timestamp is recent enough for the session, and 42501.
        """
        may_skip = transaction.isolation is Isolation.READ_COMMITTED or self._instance.standby
        if not prepared.locks and may_skip and (not prepared.needs or self.refusal(prepared) is None):
            return prepared
        if self._keeps_timestamp(transaction):
            self.schema = self._catalog_at_timestamp
            return self._require_allowed(refreshed(prepared))
        transaction.begin_statement()
        self.schema = None
        if not self._instance.standby:  # a standby receives nothing newer, and `check` has checked the age
            await self._wait()
            # The statement may be allowed once it is bound against the newer definitions, so wait for those.
            if self.refusal(refreshed(prepared)) is not None:
                await self._store.wait_ready(self._age_us_max(), self._newest().changed)
        # Nothing below actually suspends, so the timestamp and the catalog are consistent with each other.
        prepared = self._require_allowed(refreshed(prepared))
        await transaction.read_timestamp()
        self._catalog_at_timestamp, self._position_at_timestamp = self._catalog(), self._instance.catalog.position
        if transaction.isolation is not Isolation.READ_COMMITTED:
            self.schema = self._catalog_at_timestamp
        return prepared

    def _require_allowed(self, prepared: Prepared) -> Prepared:
        error = self.refusal(prepared)
        if error is not None:
            raise error
        return prepared

    async def _wait(self) -> None:
        """Wait for a closed timestamp that is recent enough. Raises: 57P03 on timeout."""
        if await self._store.wait_ready(self._age_us_max()):
            return
        if not self._store.whole:
            raise ConsensusError(
                "this node no longer holds all shards",
                hint="Reconnect to be served by another node.",
            )
        raise ConsensusError(
            "this node's data is older than replication.max_staleness_ms",
            detail=f"It is {self._store.age_us / 1e6:.1f} seconds old.",
            hint=f"SET {LEVEL} = 'eventual' reads it anyway. Reconnect to be served by another node.",
        )

    def stream(self, batches: AsyncGenerator[list[Row]]) -> Stream:
        """Wrap the batches of the statement that has just begun.

        The transaction keeps its timestamp while they are open.
        """
        stream = Stream(batches)
        self._streams.add(stream)
        return stream

    def ended(self) -> None:
        """Release the catalog and the streams of a transaction that has ended."""
        self.schema = self._catalog_at_timestamp = None
        self._streams.clear()
