"""Queries that a client's node answers from its own replicas, instead of asking the leader for the rows.

The leader is only asked which state of the replicas has all that clients were told of. So reads grow with the nodes.
A query that turns out to be large goes to the leader all the same, as it has a columnar copy. So does one that uses a
vector index.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Final, Protocol

from shardforge.sql.bind import tree, walk
from shardforge.sql.execute.context import Run
from shardforge.sql.plan import nodes
from shardforge.sql.remote.scope import known_here
from shardforge.sql.remote.transaction import LeaderNeededError
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.txn.coordinator import Transaction
from shardforge.txn.read_index import ReadIndex
from shardforge.txn.writes import WriteBuffer

_NEVER: Final = (tree.VirtualScan, tree.LockRows, tree.RowFact, tree.Insert, tree.Update, tree.Delete)


class Replicas(Protocol):
    """This node's."""

    def newest(self, told: Callable[[ReadIndex], None]) -> None:
        """Call `told`, later, with what a read that begins now has to see; with `NONE` if that cannot be read here."""
        ...

    def begin(self, index: ReadIndex, own: WriteBuffer | None) -> Transaction:
        """For one query over that state, and over what its transaction has written itself."""
        ...


class Outcomes(Protocol):
    """Where another leader than the one that was asked to commit tells what became of it."""

    async def outcome(self, number: int, term: int, begun_ns: int) -> bool | None:
        """Whether a commit has happened that was sent at `begun_ns`, by the monotonic clock; None: nobody can tell."""
        ...


def only_reads(prepared: Prepared) -> bool:
    """Whether a statement is a query over tables that needs nothing but their rows."""
    executable = prepared.executable
    if executable is None or not prepared.locks:
        return False
    if executable.only_reads is None:
        query = executable.plan.query
        indexed = any(isinstance(node, nodes.VectorScan) for node in nodes.all_below(executable.plan.root))
        executable.only_reads = query is not None and not indexed and all(map(_reads, walk.nodes(query)))
    return executable.only_reads


def _reads(part: Any) -> bool:
    if isinstance(part, tree.Call):
        return part.name != "nextval" and known_here(part.proc, part.name)
    return not isinstance(part, _NEVER)


class LargeQueriesAtLeader:
    """Who answers large queries: the leader."""

    rows_held = 0

    def __init__(self, rows_min: int) -> None:
        self.rows_min = rows_min

    def rows_worth(self, scans: Sequence[tree.Scan]) -> int:
        """The leader knows the sizes of tables."""
        return self.rows_min

    def explain(self, query: tree.Query, run: Run, scans: Sequence[tree.Scan], rows_max: int) -> list[str]:
        """The leader explains."""
        return []

    def takes(self, query: tree.Query, run: Run) -> bool:
        """Whatever it is."""
        return True

    def is_ready(self, run: Run) -> bool:
        """The leader knows what its copy has."""
        return True

    def patience(self, run: Run, seconds: float, values: float) -> float:
        """Nothing is waited for here."""
        return 0.0

    async def wait(self, run: Run, seconds: float) -> None:
        """Nothing is waited for here."""

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[list[tuple[Any, ...]] | None, None]:
        """Have the statement run there: no row has gone out yet."""
        raise LeaderNeededError
        yield None
