"""Checks new rows against a deferrable key or an exclusion constraint, allowing for concurrent transactions.

Conflicting rows, such as two overlapping bookings of one room, have different index entries, so locking the entries
would not reveal the conflict. Instead, all rows that can conflict share a key, called a *guard*: here, the room. A
writer takes a lock under the guard, called a *claim*, which shows its row's uncommitted values to other writers. A
check has three steps:

1. Claim the values.
2. Compare them with the latest committed rows and with the transaction's own rows.
3. Compare them with the claims of other transactions.

If a row conflicts with another transaction's claim, or with an entry that another transaction is deleting, it releases
its claim, waits and retries.

Invariant: a row passes only on a snapshot taken after its claim. So a competing row cannot be missed: either it is in
that snapshot, or step 3 sees its claim, or its own check will see this row's claim.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Container, Sequence
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.errors import QueryError, serialization_failure
from shardforge.scheduler.yielding import each, yield_point
from shardforge.shard.locks.claims import ANY_VALUE, claimed_value
from shardforge.sql.catalog.keyspace import IndexSpace, equality_positions, guard_of
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.plan.table_changes import TableChange
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.txn.claims import Claims, entry_persists, release, wait_for
from shardforge.txn.coordinator import Isolation
from shardforge.txn.read_views import PresentView

type Values = Sequence[Any]
PAIRS_MAX: Final = limits.declare(__name__, "PAIRS_MAX", 100_000, small=4)
"""If more comparisons than this are needed, new rows simply wait for the other claims in their group."""
_UNWRITTEN: Final = b""
"""Replaces the index entry of a row that ON CONFLICT has not written yet.

A stored row can have the same entry as the real one, and must not be mistaken for the new row itself.
"""


class NewRow(NamedTuple):
    """A row that is being checked."""

    place: int
    """Its index among the rows being checked, which are in write order."""
    entry: bytes
    values: Values
    row: Row


class Conflict(NamedTuple):
    """A new row, with the entry and values of a row that it conflicts with."""

    new: NewRow
    entry: bytes
    values: Values


class Blocked(NamedTuple):
    """A new row whose outcome depends on the transaction that holds `key`."""

    new: NewRow
    key: bytes


type Groups = dict[bytes, list[NewRow]]
"""New rows, grouped by guard."""


class GuardedIndex(ABC):
    """The index of a deferrable key or an exclusion constraint. Subclasses define which rows conflict."""

    def __init__(self, change: TableChange, writer: RowWriter, entries: IndexWriter) -> None:
        self._change = change
        self._writer = writer
        self._entries = entries
        index, positions = entries.index, range(len(entries.types))
        self._guard = IndexSpace(change.table, guard_of(index))
        self._equal: Sequence[int] = equality_positions(index) if index.exclusion else positions
        self._claimed = [position for position in positions if position not in self._equal]
        """The columns whose values are stored in a claim. The guard encodes the others."""
        self._codec = RowCodec([[(position, entries.types[position]) for position in self._claimed]])

    @abstractmethod
    def exclude(self, one: Values, other: Values, run: Run) -> bool:
        """Whether two rows under one guard conflict."""

    @abstractmethod
    async def first_conflict(self, group: Sequence[NewRow], doubtful: Container[bytes], run: Run) -> Conflict | None:
        """Find the first new row under a guard that conflicts with an earlier new row or any other row of the table.

        `doubtful` contains entries that can themselves conflict with others, and that will not be checked immediately.
        """

    @abstractmethod
    def violation(self, conflict: Conflict, run: Run) -> QueryError:
        """Return the error that reports a conflict."""

    async def hidden_by(self, gone: Sequence[Row], run: Run) -> list[tuple[bytes, Row]]:
        """Return the transaction's own (entry, row) pairs whose checks may have relied on rows removed unchecked."""
        return []

    def entry_to_check(self, old: Row | None, new: Row | None, run: Run) -> bytes | None:
        """Return the new entry of a modified row, or None if it has no entry that could conflict."""
        entries = self._entries
        if new is None or (old is not None and entries.old_entries(old, run) == entries.old_entries(new, run)):
            return None
        after = entries.entries(new, run)
        if not after or (not entries.index.nulls_not_distinct and None in entries.values(new, run)):
            return None
        return after[0].key

    async def check(self, rows: Sequence[tuple[bytes, Row]], run: Run) -> Conflict | None:
        """Return the first conflict among written (entry, row) pairs. This can wait for other transactions."""
        transaction = run.transaction
        while rows:
            groups, claims = self._grouped(rows, run), Claims(transaction)
            obstacle = await self._first_obstacle(groups, claims, run)
            if obstacle is None:
                claims.keep()
                break
            # PostgreSQL checks a non-deferrable constraint row by row, so earlier rows keep their claims.
            passed = obstacle.new.place if claims.are_exact and not self._entries.index.deferrable else 0
            claims_to_keep = {guard: sum(new.place < passed for new in group) for guard, group in each(groups.items())}
            await claims.give_back(claims_to_keep)
            if isinstance(obstacle, Conflict):
                if transaction.isolation is Isolation.SERIALIZABLE:
                    await _require_in_snapshot(obstacle.entry, run)
                return obstacle
            provisional = run.exec.deferral.early_checks().provisional
            release(transaction, provisional)
            provisional.clear()
            await wait_for(transaction, obstacle.key)
            rows = rows[passed:]
        return None

    async def check_early(self, rows: Sequence[tuple[bytes, Row]], doubtful: Container[bytes], run: Run) -> set[bytes]:
        """Return the entries of the written rows that pass without waiting. Those rows need no further check."""
        groups, claims = self._grouped(rows, run), Claims(run.transaction)
        await claims.take_exact(self._values_to_claim(groups))
        passed: Groups = {}
        with PresentView(run.transaction):
            for guard, rivals in each(claims.rivals.items()):
                obstacle = await self._obstacle_in(groups[guard], rivals, doubtful, run)
                passed[guard] = [new for new in groups[guard] if obstacle is None or new.place < obstacle.new.place]
        counts = {guard: len(group) for guard, group in passed.items()}
        run.exec.deferral.early_checks().provisional += claims.beyond(counts)
        return {new.entry for group in passed.values() for new in group}

    async def check_proposed(self, row: Row, claims: Claims, run: Run) -> Conflict | Blocked | None:
        """Claim a row that is not written yet, and return whatever blocks it or conflicts with it."""
        if self.entry_to_check(None, row, run) is None:
            return None
        return await self._first_obstacle(self._grouped([(_UNWRITTEN, row)], run), claims, run)

    def _grouped(self, rows: Sequence[tuple[bytes, Row]], run: Run) -> Groups:
        groups: Groups = {}
        for position, (entry, row) in enumerate(each(rows)):
            values = self._entries.values(row, run)
            guard = self._guard.unique_key([values[at] for at in self._equal], self._entries.shard(row))
            groups.setdefault(guard, []).append(NewRow(position, entry, values, row))
        return groups

    def _values_to_claim(self, groups: Groups) -> dict[bytes, list[bytes]]:
        encode, positions = self._codec.encode, self._claimed
        return {
            guard: [encode([new.values[at] for at in positions]) for new in each(group)]
            for guard, group in each(groups.items())
        }

    async def _first_obstacle(self, groups: Groups, claims: Claims, run: Run) -> Conflict | Blocked | None:
        """Take the claims, and find the first row that cannot pass now."""
        transaction = run.transaction
        await claims.take(self._values_to_claim(groups))
        first: Conflict | Blocked | None = None
        with PresentView(transaction):
            for guard, group in each(groups.items()):
                if first is not None and first.new.place < group[0].place:
                    break
                rivals = claims.rivals.get(guard)
                found = Blocked(group[0], guard) if rivals is None else await self._obstacle_in(group, rivals, (), run)
                if found is not None and (first is None or found.new.place < first.new.place):
                    first = found
        if isinstance(first, Conflict) and not await transaction.changed_among([first.entry]):
            return first if await entry_persists(transaction, first.entry) else Blocked(first.new, first.entry)
        return first

    async def _obstacle_in(
        self, group: Sequence[NewRow], rivals: Sequence[bytes], doubtful: Container[bytes], run: Run
    ) -> Conflict | Blocked | None:
        conflict = await self.first_conflict(group, doubtful, run)
        before = group if conflict is None else [new for new in group if new.place < conflict.new.place]
        return self._first_claimed(before, rivals, run) or conflict

    def _first_claimed(self, group: Sequence[NewRow], rivals: Sequence[bytes], run: Run) -> Blocked | None:
        """Return the first new row that conflicts with another transaction's claim."""
        if not group or not rivals:
            return None
        claimed: list[tuple[bytes, Values]] = []
        for key in each(rivals):
            value, values = claimed_value(key), list(group[0].values)
            if value == ANY_VALUE or len(group) * len(rivals) > PAIRS_MAX:
                return Blocked(group[0], key)
            for position, claimed_part in zip(self._claimed, self._codec.decode(value), strict=True):
                values[position] = claimed_part
            claimed.append((key, values))
        for new in group:
            yield_point()
            for key, other in each(claimed):
                if self.exclude(new.values, other, run):
                    return Blocked(new, key)
        return None


async def propose(indexes: Sequence[GuardedIndex], row: Row, run: Run) -> Conflict | Blocked | None:
    """Check a row for ON CONFLICT DO NOTHING, and return the conflict or the transaction that it must wait for.

    Returns None if the row can be inserted. Only then are its claims kept.
    """
    transaction = run.transaction
    taken: list[Claims] = []
    for index in indexes:
        taken.append(Claims(transaction))
        obstacle = await index.check_proposed(row, taken[-1], run)
        if obstacle is not None:
            for claims in taken:
                await claims.give_back({})
            if isinstance(obstacle, Conflict) and transaction.isolation is not Isolation.READ_COMMITTED:
                await _require_in_snapshot(obstacle.entry, run)
            return obstacle
    for claims in taken:
        claims.keep()
    return None


async def _require_in_snapshot(entry: bytes, run: Run) -> None:
    """Record a read of this entry, since the conflict reveals its row. Raises 40001 if the snapshot lacks the entry."""
    if await run.transaction.get(entry) is None:
        raise serialization_failure()
