"""Defines the executor's interface to vector indexes. It is separate from their operators, which load numpy."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.txn.coordinator import Transaction


class Proposal(NamedTuple):
    """The candidates from an index search. `keys` can contain duplicates, and rows that the transaction cannot see."""

    keys: list[bytes]
    reach: float
    """The index found no other row closer than this distance."""
    size: int
    """The number of vectors in the index."""


class VectorSearch(Protocol):
    """The vector indexes of this node (`sql.vectors`)."""

    async def propose(
        self, table: Table, index: Index, transaction: Transaction, around: bytes | str, count: int, breadth: int
    ) -> Proposal | None:
        """Return the `count` nearest rows, plus all rows whose version in the transaction can differ from the index.

        The search keeps `breadth` candidates. Returns None if the index is not available, and never waits for a build.
        """
        ...
