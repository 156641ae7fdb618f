"""Sessions that read older data: on a node while nobody leads, and on a follower of the leading node.

Both are read only. A standby stands at one timestamp, and what a read accepts is asked of its consistency level. A
follower's statement takes the newest closed timestamp, together with the catalog of that timestamp and without waiting
in between; what has drawn one earlier (a REPEATABLE READ transaction, a block with a cursor open) keeps both.
Invariant: a statement over tables reads at a timestamp with the schema of that timestamp, and none reads strongly.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from weakref import WeakSet

from shardforge.errors import ConsensusError, TransactionError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.outcome import Row
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.settings.values import LEVEL, Settings
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.following import FollowerStore


class Stream:
    """The batches of a query, known to be open until they are all taken or given up."""

    def __init__(self, batches: AsyncGenerator[list[Row], None]) -> None:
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
        """Give up the rest."""
        self.open = False
        await self._batches.aclose()


class Past:
    """How one session reads the past."""

    def __init__(self, instance: Instance, settings: Settings, catalog: Callable[[], CatalogSnapshot]) -> None:
        self.schema: CatalogSnapshot | None = None
        """The catalog of a timestamp that the transaction keeps; None: statements are bound to the current one."""
        self._drawn: CatalogSnapshot | None = None
        self._streams: WeakSet[Stream] = WeakSet()
        self._instance = instance
        self._settings = settings
        self._catalog = catalog

    @property
    def _follower(self) -> FollowerStore | None:
        return self._instance.follower

    @property
    def hint(self) -> str:
        """The hint for a client that tries to write."""
        if self._follower is None:
            return ""
        return f"This session reads on a follower. Connect without {LEVEL} to write."

    def _age_us_max(self) -> int | None:
        if self._settings.show(LEVEL) == "eventual":
            return None
        return self._instance.config.replication.max_staleness_ms * 1000

    # ---- statements ------------------------------------------------------------------------------

    def look(self, transaction: Transaction | None) -> None:
        """A statement comes: the catalog that it is bound to is the newest that can be read."""
        follower = self._follower
        if follower is not None:
            follower.wanted()
            follower.advance()
            if transaction is None or not self._keeps(transaction):
                self.schema = None

    def _keeps(self, transaction: Transaction) -> bool:
        """Whether the transaction's next statement reads at the same timestamp as its last one."""
        if not transaction.snapshot:
            return False
        repeats = transaction.isolation is not Isolation.READ_COMMITTED
        return repeats or any(one.open for one in self._streams)

    def check(self, prepared: Prepared) -> None:
        """Nothing is written; on a standby, tables are read only by those who accept the past."""
        if prepared.kind != "select":
            detail = "This node cannot reach a majority of the cluster."
            raise TransactionError(
                f"cannot execute {prepared.kind.upper()} in a read-only transaction",
                "25006",
                detail=detail if self._follower is None else "",
                hint=self.hint,
            )
        if prepared.locks and self._follower is None:
            self._check_standby()

    def check_names(self) -> None:
        """A name was not found. Raises 57P03 where the session accepts no catalog as old as a standby's."""
        if self._follower is None:
            self._check_standby()

    def _check_standby(self) -> None:
        instance = self._instance
        level, age_us_max = self._settings.show(LEVEL), self._age_us_max()
        age_us = instance.clock.monotonic_ns() // 1000 - instance.standby_us
        if level == "strong" or (age_us_max is not None and age_us > age_us_max):
            raise ConsensusError(
                f"this node cannot reach a majority of the cluster, which a {level} read needs",
                detail="" if level == "strong" else "What it holds is older than replication.max_staleness_ms.",
                hint=f"SET {LEVEL} = 'eventual' reads what this node holds, as it was {age_us / 1e6:.1f} seconds ago.",
            )

    def ready_now(self, prepared: Prepared) -> bool:
        """Whether a statement of one key may be answered outside a transaction, at the timestamp of this moment."""
        follower = self._follower
        if follower is None or not follower.ready(self._age_us_max()):
            return False
        return prepared.catalog_version == self._catalog().version

    async def begin_statement(
        self, transaction: Transaction, prepared: Prepared, refreshed: Callable[[Prepared], Prepared]
    ) -> Prepared:
        """Draw what the statement reads at, which is bound again if the catalog of that time is another.

        Raises ConsensusError 57P03 when there is nothing that it accepts.
        """
        if self._follower is None:
            transaction.begin_statement()
            return prepared
        if not prepared.locks:
            return prepared
        if self._keeps(transaction):
            self.schema = self._drawn
            return refreshed(prepared)
        transaction.begin_statement()
        self.schema = None
        await self._wait(self._follower)
        # Nothing is awaited from here on that has to wait: timestamp and catalog are of one moment.
        prepared = refreshed(prepared)
        await transaction.read_timestamp()
        self._drawn = self._catalog()
        if transaction.isolation is not Isolation.READ_COMMITTED:
            self.schema = self._drawn
        return prepared

    async def _wait(self, follower: FollowerStore) -> None:
        if await follower.wait_ready(self._age_us_max()):
            return
        if not follower.whole:
            raise ConsensusError(
                "this node does not hold all shards any more",
                hint="Connect again: another node answers.",
            )
        raise ConsensusError(
            "what this node can read is older than replication.max_staleness_ms",
            detail=f"It is {follower.age_us / 1e6:.1f} seconds old.",
            hint=f"SET {LEVEL} = 'eventual' reads it all the same. Connect again to be served by another node.",
        )

    def stream(self, batches: AsyncGenerator[list[Row], None]) -> Stream:
        """The batches of the statement that has just begun."""
        stream = Stream(batches)
        self._streams.add(stream)
        return stream

    def ended(self) -> None:
        """The transaction has ended."""
        self.schema = self._drawn = None
        self._streams.clear()
