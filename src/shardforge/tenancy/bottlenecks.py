"""Finds the shared tables and sequences that every transaction calls one process for. PURE.

Both remedies have a price that only the application's authors can judge, so each needs evidence from the server's
counters. A schema without load gets no such advice.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from shardforge.tenancy.model import REPLICATED, Database, Sequence, Table
from shardforge.tenancy.naming import Kind, kind_of, stem_of
from shardforge.tenancy.ownership import Tenancy

USES_MIN: Final = 200
ROWS_MAX: Final = 10_000
"""A larger table is unlikely to stay in the cache of each process."""
USES_PER_CHANGE: Final = 1_000
"""A write calls every process, of which there may be a hundred, and a use saves only a few calls."""
USES_PER_INSERT: Final = 100
"""Less is demanded for inserts, because the counters include the table's initial load."""
DRAWS_MIN: Final = 1_000
DRAWS_SHARE_MIN: Final = 0.01
CACHE: Final = 100
"""This saves 99 % of the calls. A larger cache would only widen the gaps and the disorder."""
VALUES_MIN: Final = 1 << 30
"""A sequence with fewer values could be exhausted by the gaps."""


class SharedTable(NamedTuple):
    """A table that belongs to no tenant, and is used often."""

    table: Table
    uses: int
    """How often it was read, by queries or by the checks of foreign keys."""
    objection: str
    """The reason not to replicate it, or "" if there is none."""


class Bottlenecks(NamedTuple):
    """What a database's load says about its shared tables and sequences."""

    shared: tuple[SharedTable, ...]
    sequences: tuple[tuple[Table, Sequence], ...]
    """Those that should get a cache, with their owners."""

    @property
    def replicated(self) -> list[SharedTable]:
        """The tables that should be replicated."""
        return [one for one in self.shared if not one.objection]


def bottlenecks_of(database: Database, tenancy: Tenancy | None) -> Bottlenecks:
    """Judge the tables and sequences. Without a tenancy, all tables count as shared."""
    checks: Counter[str] = Counter()
    for table in database.tables.values():
        for target in {key.target for key in table.foreign_keys}:
            checks[target] += table.activity.inserted
    owned = set() if tenancy is None else tenancy.columns.keys() | tenancy.paths.keys()
    parents = {parent for table in database.tables.values() for parent in table.parents}
    shared = []
    for name, table in database.tables.items():
        uses = max(checks[name], table.activity.scans)  # PostgreSQL counts each check as a scan too
        if uses >= USES_MIN and name not in owned and table.sharding != REPLICATED:
            shared.append(SharedTable(table, uses, _objection(table, uses, has_children=name in parents)))
    inserted = sum(table.activity.inserted for table in database.tables.values())
    sequences = tuple(
        (table, sequence)
        for table in database.tables.values()
        if table.activity.inserted >= max(DRAWS_MIN, DRAWS_SHARE_MIN * inserted)
        for sequence in table.sequences
        if sequence.cache == 1 and sequence.values >= VALUES_MIN
    )
    return Bottlenecks(tuple(shared), sequences)


def _objection(table: Table, uses: int, *, has_children: bool) -> str:
    activity, kind = table.activity, kind_of(stem_of(table.bare_name))
    if table.shard_key or table.sharding == "hash":
        return "it was given another layout"
    if table.is_partitioned or table.parents or has_children:
        return "it is part of a partitioned or inherited table"
    if table.size > ROWS_MAX:
        return f"it has about {table.size:,} rows"
    if activity.changed * USES_PER_CHANGE > uses:
        return f"{activity.changed:,} rows were updated or deleted, against {uses:,} reads"
    if kind is Kind.PERSON:
        return "it seems to list people, whose sign-ups and logins write to it"
    if kind is not Kind.LOOKUP and activity.inserted * USES_PER_INSERT > uses:
        return f"{activity.inserted:,} rows were inserted, against {uses:,} reads"
    return ""
