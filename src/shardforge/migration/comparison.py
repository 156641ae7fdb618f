"""Verifies that the source and the cluster have the same rows while the source is still accepting writes.

The comparison runs in rounds. A round takes a snapshot on the source, waits until the cluster has applied everything in
that snapshot, and takes a snapshot on the cluster. It then compares each table's *digest*, the sum of its row hashes.

The cluster's snapshot may also include the first few *later* transactions, which committed on the source after the
source's snapshot. For a table with a key, the rows changed by later transactions are excluded and left to the next
round. For a table without a key, the two digests must differ by exactly what some prefix of the later transactions
adds.

Each equal table gets a *proof*, which is stored on the cluster. The next round then compares only that table's changes,
which it reads from a dedicated replication slot on the source. In identifiers, `there` is the source and `here` is the
cluster.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from hashlib import blake2b
from itertools import accumulate
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration import workspace
from shardforge.migration.findings import listed
from shardforge.migration.progress import Progress
from shardforge.migration.rows import Differences, digests, hashes_by_key
from shardforge.migration.servers import Connection, is_passing, reason_of
from shardforge.migration.sides import Sides
from shardforge.migration.source_changes import PLUGIN, Snapshot, SourceChanges, TableChanges
from shardforge.migration.tables import Table, relations_of
from shardforge.migration.workspace import Proof
from shardforge.sql.catalog.replication.moves import comparison_slot

ATTEMPTS_MAX: Final = 5
_LABELS: Final = """
    SELECT enumtypid::regtype::text, array_agg(enumlabel::text ORDER BY enumsortorder)
    FROM pg_enum GROUP BY enumtypid"""
_HAS_OPEN_WRITES: Final = """relkind = 'r' AND c.oid IN (
    SELECT relation FROM pg_locks JOIN pg_database d ON d.oid = database
    WHERE datname = current_database() AND mode = 'RowExclusiveLock'
        AND virtualtransaction IN (SELECT virtualtransaction FROM pg_locks WHERE locktype = 'transactionid'))"""


class Comparison:
    """Runs the comparison rounds of one command.

    Without the comparison's replication slot, every round reads all rows and the source must not be written to.
    """

    def __init__(self, sides: Sides, progress: Progress) -> None:
        self.proofs: dict[str, Proof] = {}
        """The proof for each table that was equal in the last round, by table name."""
        self._sides, self._progress, self._slot = sides, progress, comparison_slot(sides.slot)
        self.has_slot = sides.source.has_slot(self._slot)
        self._snapshot = ""

    def create_slot(self) -> None:
        """Create the slot that retains the source's changes from now on.

        Raises: 58P01 if the output plugin is missing, 53400 if no slot is free.
        """
        source = self._sides.source
        workspace.store_proofs(self._sides.target.connection, "", {})
        source.drop_slot(self._slot)
        source.rows("SELECT pg_create_logical_replication_slot(%s, %s)", [self._slot, PLUGIN])
        self.has_slot = True

    def run(self, tables: Mapping[str, Table], *, at_rest: bool = False) -> Differences:
        """Run one round, retrying on transient errors, and return the tables that differ.

        `at_rest` means that writes to the source must have stopped. Raises: 55000 if they have not.
        """
        for attempt in range(1, ATTEMPTS_MAX):
            try:
                return self._round(tables, at_rest=at_rest)
            except psycopg.Error as error:
                if not is_passing(error.sqlstate):
                    raise
                self._sides.say(f"Retrying the comparison: {reason_of(error)}.")
                time.sleep(attempt)
        return self._round(tables, at_rest=at_rest)

    def check_rest(self, tables: Mapping[str, Table]) -> None:
        """Raise 55000 if the source has changed a table since the last round, or has uncommitted writes to one."""
        _refuse_writes([name for name in relations_of(self._sides.source, _HAS_OPEN_WRITES) if name in tables])
        self._progress.flush()
        _refuse_writes(list(self._changes(tables, self._snapshot).later))

    def _changes(self, tables: Mapping[str, Table], last: str) -> SourceChanges:
        changes, now = SourceChanges(), Snapshot.of(self._snapshot)
        if self.has_slot:
            changes.read(self._sides.source.connection, self._slot, tables, Snapshot.of(last) if last else now, now)
        return changes

    def _round(self, tables: Mapping[str, Table], *, at_rest: bool) -> Differences:
        source, target, copies = self._sides.source, self._sides.target, self._sides.here
        if self.has_slot:
            workspace.watch(target, tables)
        # Renaming an enum label changes the text of rows without logging a row change.
        labels = dict(target.rows(_LABELS))
        trusts = self.has_slot and all(labels.get(name, own) == own for name, own in source.rows(_LABELS))
        with source.connect() as there, target.connect() as here:
            there.execute("SET jit = off; BEGIN ISOLATION LEVEL REPEATABLE READ")
            [(self._snapshot,)] = there.execute("SELECT pg_current_snapshot()::text")
            self._progress.catch_up()
            here.execute("SET shardforge.columnar = off; BEGIN ISOLATION LEVEL REPEATABLE READ")
            last, earlier = workspace.proofs(here)
            changes = self._changes(tables, last)
            _refuse_writes(list(changes.later) if at_rest else [])
            disturbed, growth = workspace.disturbed(here), workspace.growth(here, tables, copies)
            self.proofs, differences = {}, {}
            for name, table in tables.items():
                if changes.later[name].unknown:
                    continue
                pair = _Pair(there, here, table, changes.later[name])
                definitions, proof, oid = _definitions(table, copies[name]), earlier.get(name), copies[name].oid
                ahead = None
                if trusts and table.logged and proof and proof.definitions == definitions and oid not in disturbed:
                    ahead = pair.by_changes(changes.seen[name], proof.ahead + growth[oid])
                if ahead is None:
                    if at_rest and self.has_slot:
                        self._sides.say(f"Reading all rows of {name}.")
                    old, new = digests(there, here, table, self._sides.say)
                    if (ahead := pair.by_digests(new.hashes - old.hashes)) is None:
                        differences[name] = old, new
                        continue
                self.proofs[name] = Proof(definitions, ahead)
            workspace.store_proofs(here, self._snapshot, self.proofs)
        if changes.position:
            source.rows("SELECT pg_replication_slot_advance(%s, %s::pg_lsn)", [self._slot, changes.position])
        return differences


class _Pair:
    """Compares one table across the two snapshots.

    Each method returns the value for `Proof.ahead`, or None if it cannot prove that the two sides are equal.
    """

    def __init__(self, there: Connection, here: Connection, table: Table, later: TableChanges) -> None:
        self._connections, self._table, self._later = (there, here), table, later

    def by_changes(self, seen: TableChanges, growth: int) -> int | None:
        """Compare only the changes made since the table was last proved equal.

        `growth` is the cluster's digest now, minus the digest that the source had when the table was last proved equal.
        """
        if seen.unknown:
            return None
        if self._table.key is None:
            return self.by_digests(growth - sum(seen.growth.values()))
        return None if self._surplus(seen.keys - self._later.keys) else 0

    def by_digests(self, surplus: int) -> int | None:
        """Check that the later transactions account for `surplus`, the cluster's digest minus the source's."""
        if self._table.key is None:
            return surplus if surplus in accumulate(self._later.growth.values(), initial=0) else None
        return 0 if surplus == self._surplus(self._later.keys) else None

    def _surplus(self, keys: set[tuple[str, ...]]) -> int:
        there, here = (sum(hashes_by_key(connection, self._table, keys)) for connection in self._connections)
        return here - there


def _definitions(there: Table, here: Table) -> str:
    facts = [there.key, *[(table.oid, table.storage, table.columns) for table in (there, here)]]
    return blake2b(repr(facts).encode(), digest_size=16).hexdigest()


def _refuse_writes(tables: list[str]) -> None:
    if tables:
        hint = "Stop all writes to the source, end its open transactions, and run --finish again."
        raise QueryError(f"the source is still writing to {listed(tables)}", "55000", hint=hint)
