"""Defines the interface through which commands such as EXPLAIN, COPY and DECLARE run nested statements."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from shardforge.sql.bind.environment import Variables
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Statement
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.results.parked import Parked

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client


class Runner(Protocol):
    """Prepares and runs a statement inside another one. `Session` implements and documents each method."""

    def prepare(self, text: str) -> Prepared | None: ...
    def prepare_parsed(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        catalog: CatalogSnapshot | None = None,
        variables: Variables | None = None,
    ) -> Prepared: ...
    def prepare_part(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        variables: Variables | None = None,
        *,
        part: str | None,
        lifts: bool = True,
    ) -> Prepared: ...
    def prepare_again(self, prepared: Prepared) -> Prepared: ...
    def for_values(
        self, prepared: Prepared, values: Sequence[Any] | None, catalog: CatalogSnapshot | None = None
    ) -> Prepared: ...
    def try_run(self, prepared: Prepared, params: Sequence[Any], is_last: bool) -> Outcome | Parked | None: ...
    async def run(self, prepared: Prepared, params: Sequence[Any] = (), wanted: int = 0) -> Outcome: ...
    async def fetch_all(self, outcome: Outcome) -> tuple[list[Row], str]: ...
    async def execute(self, text: str) -> tuple[list[Row], str]: ...
    async def commit(self, *, midway: bool = False) -> bool: ...
    def drop_temporary(self) -> None: ...
