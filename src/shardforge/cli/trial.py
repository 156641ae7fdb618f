"""Tests a backup by restoring it into a temporary node and checking its constraints and indexes."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import NamedTuple

import msgspec

from shardforge.backup.archive import Archive
from shardforge.backup.local import LocalCluster
from shardforge.backup.omissions import Omitted
from shardforge.backup.recovery import restore
from shardforge.cli.integrity import finding_text
from shardforge.config import Config
from shardforge.config.private_secrets import new_secret
from shardforge.ids import Timestamp
from shardforge.node import Environment, Node
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.ddl.integrity.findings import Finding, State
from shardforge.sql.session.background.integrity import IntegrityCheck
from shardforge.txn.coordinator import Isolation


class Trial(NamedTuple):
    """The result of a trial restore."""

    lines: list[str]
    """The findings of `cluster verify --constraints`, and then a summary of each database."""
    states: set[State]
    """The distinct states of the findings."""


async def trial_restore(archive: Archive, at: Timestamp | None, progress: Callable[[int, int], None]) -> Trial:
    """Restore the backup as of `at`, and check the result. Raises DatabaseError."""
    defaults = Config()
    with tempfile.TemporaryDirectory(prefix="shardforge-trial-") as folder:
        cluster = replace(defaults.cluster, data_directory=folder, bind_address="127.0.0.1:0")
        quiet = replace(defaults.monitoring, log_level="error")
        # The secret is never shared. Without one, any local user could read the backup's rows as a superuser.
        node = Node(replace(defaults, cluster=cluster, monitoring=quiet), Environment(secret=new_secret()))
        await node.start()
        try:
            assert node.instance is not None, "it serves"
            await restore(LocalCluster(node.instance), archive, at, progress=progress, accept=tuple(Omitted))
            check = IntegrityCheck(node.instance)
            await preemptible(check.run())
            lines = [finding_text(msgspec.to_builtins(finding)) for finding in check.findings]
            lines += [line async for line in _summaries(node.instance.catalog, check.findings)]
            return Trial(lines, {finding.state for finding in check.findings})
        finally:
            await node.stop()


async def _summaries(catalog: CatalogStore, findings: list[Finding]) -> AsyncIterator[str]:
    for database in catalog.databases():
        tables = list(catalog.current(database.name).tables())
        rows = sum([await _count(catalog, table) for table in tables])
        faults = sum(finding.database == database.name and finding.state != "skipped" for finding in findings)
        verdict = f"broken or unchecked: {faults}" if faults else "their indexes agree"
        yield f'database "{database.name}": {len(tables)} tables, {rows} rows, {verdict}'


async def _count(catalog: CatalogStore, table: Table) -> int:
    transaction = catalog.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    count = 0
    try:
        async with aclosing(transaction.scan_index(IndexSpace(table, table.indexes[0]))) as chunks:
            async for chunk in chunks:
                count += len(chunk)
    finally:
        await transaction.rollback()
    return count
