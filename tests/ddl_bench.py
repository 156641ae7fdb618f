"""DDL over a store in memory, without session, planner or protocol: each statement in a transaction of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.catalog.sequences import SequenceState
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.ddl import execute_ddl
from shardforge.sql.execute.constraints.deferral import Deferral
from shardforge.sql.parse import parse
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.virtual import virtual_tables
from shardforge.txn.coordinator import Isolation
from tests.stores import running_store


class Evaluation:
    """What expressions over rows are evaluated with."""

    def __init__(self, bench: Bench) -> None:
        self.deferral = Deferral()
        self.eval = self
        self.settings = bench.settings
        self.session = bench
        self.bench = bench
        self.params: tuple[Any, ...] = ()
        self.outer: dict[Any, Any] = {}
        self.statement_us = self.transaction_us = 0

    @property
    def transaction(self) -> Any:
        return self.bench.transaction

    @property
    def catalog(self) -> CatalogFunctions:
        bench = self.bench
        return CatalogFunctions(
            bench.catalog, bench.search_path, self.settings, (bench.store.sequences, bench.sequences)
        )


class Bench:
    """A session's side of DDL, committing each statement unless `begin` was called."""

    def __init__(self, store: CatalogStore, database: str = "shardforge", session_id: int = 7) -> None:
        self.store = store
        self.database = database
        self.session_id = session_id
        self.user = self.session_user = "shardforge"
        self.access = None
        self.password_encryption = "scram-sha-256"
        self.settings = Settings()
        self.sequences = SequenceState(self.settings, self)
        self.lock_owner = LockOwner(session_id)
        self.workers = self.renewer = self.record = None
        self.bulk = Chooser(None)
        self.statement_us = 0
        self.installing = 0
        self.catalog = store.current(database)
        self.notices: list[str] = []
        self.in_block = self.in_body = self.restricted = False
        self.transaction: Any = None
        self.execution = Evaluation(self)

    @property
    def search_path(self) -> tuple[str, ...]:
        return self.catalog.session_path(("public",), self.session_id)

    def find(self, oid: int) -> Any:
        return self.catalog.sequence_by_id(oid)

    async def locked(self, oid: int, use: Any, *, sets: bool = False) -> Any:
        return await use(self.find(oid))

    def as_owner(self, table: Any) -> AbstractContextManager[None]:
        return nullcontext()  # there is one role

    def report_changes(self, before: object, after: object, changes: object) -> None:
        """The bench has no audit log and no event triggers."""

    async def sessions_left(self, database: str) -> int:
        return 0

    async def end_sessions(self, database: str) -> None:
        """There are no others."""

    def notice(self, severity: str, sqlstate: str, message: str, *, detail: str = "", hint: str = "") -> None:
        self.notices.append(f"{severity}: {message}" + (f"\n{detail}" if detail else ""))

    async def begin(self) -> None:
        self.in_block = True
        self.transaction = self.store.coordinator.begin(Isolation.READ_COMMITTED)

    async def end(self, *, commit: bool = True) -> None:
        transaction, self.transaction, self.in_block = self.transaction, None, False
        if commit:
            logged = await self.store.publisher.log(transaction, self.catalog, self.lock_owner)
            await transaction.commit()
            self.store.publisher.committed(logged, transaction, awaited=False)
        else:
            await transaction.rollback()
        self.catalog = self.store.current(self.database)
        self.store.locks.release_all(self.lock_owner)

    async def run(self, text: str) -> str:
        """Run statements; the last one's tag."""
        tag = ""
        for statement in parse(text):
            alone = not self.in_block
            self.catalog = self.store.refresh(self.catalog)
            if alone:
                self.transaction = self.store.coordinator.begin(Isolation.READ_COMMITTED)
            try:
                tag = await preemptible(execute_ddl(statement.node, self))
            except BaseException:
                if alone:
                    await self.end(commit=False)
                raise
            if alone:
                await self.end()
        return tag

    async def fails(self, text: str) -> tuple[str, str, str]:
        """(sqlstate, message, detail) of a statement that must fail."""
        try:
            await self.run(text)
        except DatabaseError as error:
            return error.sqlstate, error.message, error.detail
        raise AssertionError(f"no error from: {text}")


async def fresh_bench() -> AsyncIterator[Bench]:
    """A fresh catalog in memory."""
    async with running_store() as store:
        bench = Bench(await CatalogStore.open(store, virtual_tables()))
        bench.base = store
        yield bench
