"""What the executor asks of vector indexes. It stands apart from its operators, which load numpy."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.txn.coordinator import Transaction


class Proposal(NamedTuple):
    """An index's answer. `keys` may repeat, and may name rows that the transaction does not see."""

    keys: list[bytes]
    reach: float
    """The index knows of no other row below this distance."""
    size: int
    """How many vectors it has."""


class VectorSearch(Protocol):
    """The vector indexes of this node (`sql.vectors`)."""

    async def propose(
        self, table: Table, index: Index, transaction: Transaction, around: bytes | str, count: int, breadth: int
    ) -> Proposal | None:
        """The `count` nearest rows, and all that the transaction may see otherwise than the index has them.

        The search keeps `breadth` candidates. None: the index cannot answer now. It never waits for a build.
        """
        ...
