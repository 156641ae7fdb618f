"""Guesses the row key of a primary key, to spare a table with an extended row key the read of its global index.

Such a row key has two parts: a *tenant* prefix, and a *name*, which consists of the table and the primary key. A guess
is the name under the tenant in which this process last saw it (a *hint*), or else under the tenant of a related row.

Invariants:
- A row under a guessed key is the wanted row, because the key ends with its name and the primary key is unique.
- A guessed key without a row proves nothing. The caller must then read the global index.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.encoding.keys import shard_key_prefix
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import column_of, shard_key_skipper, shard_key_types
from shardforge.sql.plan.joins.tenants import avoidable_index
from shardforge.sql.plan.table_forms import space_of

INTERRUPTIBLE = False  # its hints are shared by all sessions

HINTS_MAX: Final = limits.declare(__name__, "HINTS_MAX", 16_384, small=2)
"""The number of hints in each of a process's two generations."""
HINT_BYTES_MAX: Final = 128
"""Longer row keys get no hint."""
NOTED_MAX: Final = limits.declare(__name__, "NOTED_MAX", 256, small=3)
"""Statements that read or write more rows than this leave no further hints, which would evict the useful ones."""
_HASH_END: Final = 3
"""The offset of the shard key in a colocated key."""


class RowHints:
    """The tenants of recently seen rows, by name. A full generation replaces the previous one."""

    def __init__(self) -> None:
        self._recent: dict[bytes, bytes] = {}
        self._older: dict[bytes, bytes] = {}

    def get(self, name: bytes) -> bytes:
        """Return the tenant in which a row was last seen, or b"" if there is no hint."""
        return self._recent.get(name) or self._older.get(name, b"")

    def put(self, name: bytes, tenant: bytes) -> None:
        """Record the tenant of a row."""
        if len(self._recent) >= HINTS_MAX:
            self._recent, self._older = {}, self._recent
        self._recent[name] = tenant

    def forget(self, name: bytes) -> None:
        """Discard the hint for a row."""
        self._recent.pop(name, None)
        self._older.pop(name, None)

    def take_all(self) -> list[tuple[bytes, bytes]]:
        """Remove and return all hints, oldest first."""
        hints = [*self._older.items(), *self._recent.items()]
        self._recent, self._older = {}, {}
        return hints


class Tenants:
    """Computes the tenant prefixes of a table with a shard key."""

    def __init__(self, table: Table) -> None:
        self._types = shard_key_types(table, table.sharding.shard_key)
        self._skippers = [shard_key_skipper(column_of(table, one).type_oid) for one in table.sharding.shard_key]

    def of_values(self, shard_key: Sequence[Any]) -> bytes:
        """Return the prefix for these values of the shard key."""
        return shard_key_prefix(shard_key, self._types)

    def of_key(self, row_key: bytes) -> bytes:
        """Return the prefix of one of the table's row keys."""
        at = _HASH_END
        for skip in self._skippers:
            at = skip(row_key, at)
        return row_key[:at]


class RowFinder:
    """Guesses the row keys of one table, and maintains its hints. `finder_of` builds it."""

    def __init__(self, table: Table) -> None:
        self._tenants = Tenants(table)
        self._encode = space_of(table, table.indexes[0]).unique_key
        self._no_tenant = (None,) * len(table.sharding.shard_key)
        self._name_start = len(self._tenants.of_values(self._no_tenant))

    def guess(self, primary_key: Sequence[Any], hints: RowHints, related: bytes = b"") -> bytes | None:
        """Return the probable key of a row, or None if there is neither a hint nor the tenant of a `related` row."""
        name = self._encode((*self._no_tenant, *primary_key), self._no_tenant)[self._name_start :]
        tenant = hints.get(name) or related
        return tenant + name if tenant else None

    def note(self, row_keys: Iterable[bytes], hints: RowHints) -> None:
        """Record where these rows of the table are."""
        for key in row_keys:
            if len(key) <= HINT_BYTES_MAX:
                tenant = self._tenants.of_key(key)
                hints.put(key[len(tenant) :], tenant)

    def forget(self, guess: bytes, hints: RowHints) -> None:
        """Discard the hint behind a guess that has found no row."""
        hints.forget(guess[len(self._tenants.of_key(guess)) :])


def finder_of(table: Table) -> RowFinder | None:
    """Return the table's finder, or None if its row keys need no guess or allow none."""
    return None if avoidable_index(table) is None else RowFinder(table)
