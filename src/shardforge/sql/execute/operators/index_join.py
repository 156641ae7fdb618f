"""Implements the index lookup join, which looks up the matches (*partners*) of a whole batch of left rows at once.

Batching saves a round trip per row when the index is remote. A lookup by unique key is one multi-key read for the
batch. Otherwise the index key ranges (*spans*) of all left rows are read in one scan. A semi or anti join needs only
one match per row, so it reads a few entries of each span, and continues in rounds with the rows that are still
unmatched. If batching is impossible, as with an inverted index, each left row gets its own cursor.
"""

from __future__ import annotations

from typing import Final

from shardforge.encoding.keys import shard_key_prefix
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.bind import walk
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.access import Guesses
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import BatchLimiter, Cursor, Listed, Pace
from shardforge.sql.execute.expressions import compile_condition, layout_of
from shardforge.sql.execute.operators.basic import Expectant, Operator, goal_of_left
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.pairs import by_primary_key, pairs, present
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan.joins.tenants import OuterTenant
from shardforge.txn.scan import Scan

SPANS_MAX: Final = 2 * BATCH_ROWS
"""A batch of left rows is cut off once it needs this many index spans."""
type Partners = dict[bytes | None, Row | None]


class IndexJoin(Operator):
    """An inner, left, semi or anti join by index lookups. It preserves the order of the left side."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: TableScanOperator,
        condition: Expression | None,
        tenant: OuterTenant | None,
    ) -> None:
        super().__init__(columns)
        self.left = left
        self.right = right
        self.test = None if condition is None else compile_condition(condition, layout_of(left.columns + right.columns))
        self.right_nulls: Row = (None,) * len(right.columns)
        self.keeps_alone = kind in ("left", "anti")
        """Whether a left row without a match is returned."""
        self.only_asks = kind in ("semi", "anti")
        """Whether only the existence of a match matters."""
        self.has_effects = right.has_effects or has_effects(condition)
        self.keys = _UniqueKeys(left, right, tenant)
        self.ahead = _Ahead(self.keys, None if self.only_asks else self.right_nulls, keeps_alone=self.keeps_alone)
        if right.access.single and right.has_fixed_condition() and _key_depends_only_on_left(left, right):
            left.announce_to(self.ahead.expect)

    def open(self, run: Run) -> Cursor:
        return Listed([]) if self.lacks_parameters(run) else self.open_over(self.left.open(run), run)

    def open_over(self, lefts: Cursor, run: Run) -> Cursor:
        """Open the join over these left rows. It takes ownership of their cursor."""
        return _LookUps(self, lefts, run)

    def first_scan(self) -> Operator | None:
        return self.left.first_scan()

    def announce_to(self, expectant: Expectant) -> None:
        self.ahead.expectant = expectant


class _UniqueKeys:
    """Looks up the only match of each left row."""

    def __init__(self, left: Operator, right: TableScanOperator, tenant: OuterTenant | None) -> None:
        self._right = right
        self._guesses = right.access.guesses and right.fetches
        self._tenant_offsets: list[int] = [] if tenant is None else [left.layout[one] for one in tenant.columns]
        self._tenant_types: list[int] = [] if tenant is None else tenant.types

    def of(self, lefts: list[Row], guesses: Guesses, run: Run) -> list[bytes | None]:
        """Return the key of each row's match. For keys of a global index, add their guesses to `guesses`."""
        access = self._right.access
        if not self._guesses:
            return [access.key(row, run) for row in lefts]
        return [access.add_guesses(guesses, row, run, run.exec.hints, self._tenant(row)) for row in each(lefts)]

    def _tenant(self, row: Row) -> bytes:
        offsets = self._tenant_offsets
        return shard_key_prefix([row[offset] for offset in offsets], self._tenant_types) if offsets else b""

    async def partners(self, keys: list[bytes | None], guesses: Guesses, run: Run) -> Partners:
        """Return the row for each key, or None. Each key is read and decoded once."""
        yield_point()
        right = self._right
        found: Partners = dict.fromkeys(keys)
        lookup_keys = [key for key in found if key is not None]
        run.exec.usage.of(right.access.used).scans += len(lookup_keys)
        if self._guesses:
            stored = await by_primary_key(right.access, guesses, run)
            existing, rows = list(stored), right.aligned_rows(list(stored.values()), run)
        else:
            entries = await present(lookup_keys, run)
            existing, rows = [entry[0] for entry in entries], await right.rows_of_entries(entries, run)
        for key, row in zip(existing, rows, strict=True):
            found[key] = row
        return found


class _Ahead:
    """Prefetches the matches for a join inside a correlated subquery, which runs once per outer row.

    When the left side prefetches its rows for many outer rows, their matches are read in one request too, instead of
    one round trip per execution. The left operator references this object instead of the join, to avoid a reference
    cycle.
    """

    def __init__(self, keys: _UniqueKeys, right_nulls: Row | None, *, keeps_alone: bool) -> None:
        """`right_nulls` is None for a join that returns no right columns."""
        self._keys = keys
        self._right_nulls = right_nulls
        self._keeps_alone = keeps_alone
        self.expectant: Expectant | None = None

    async def expect(self, lefts: list[Row], run: Run) -> None:
        """Prefetch the matches of left rows that were themselves prefetched."""
        if run.resumes:
            return  # an SQL cursor can move to a newer snapshot before it uses the matches
        guesses: Guesses = {}
        keys = self._keys.of(lefts, guesses, run)
        found = await self._keys.partners(keys, guesses, run)
        run.subqueries[self] = found
        if self.expectant is not None and self._right_nulls is not None:
            joined = [
                left + (found[key] or self._right_nulls)
                for left, key in zip(lefts, keys, strict=True)
                if self._keeps_alone or found[key] is not None
            ]
            await self.expectant(joined, run)


def _key_depends_only_on_left(left: Operator, right: TableScanOperator) -> bool:
    """Whether the lookup key depends only on the left row, so that it can be computed at any time."""
    access = right.node.access
    values = (*[match.expression for match in access.equal], *(access.shard or ()))
    return not may_wait(values) and walk.references(values).issubset(left.columns)


class _LookUps(Cursor):
    """One execution. It holds one batch of left rows and one batch of matches, however many matches a row has."""

    def __init__(self, join: IndexJoin, lefts: Cursor, run: Run) -> None:
        self._join = join
        self._source = BatchLimiter(lefts, run.singly and join.has_effects)
        self._run = run
        self._left_pace = Pace()
        self._right_pace = Pace()
        self._lefts: list[Row] = []
        """The left rows whose matches are being read, by `_scan` or by `_partners`."""
        self._done = 0
        """The number of leading rows in `_lefts` that have matched or are known to have no match."""
        self._scan: Scan | None = None
        self._owners: list[int] = []
        """The index of the left row that each span of the scan belongs to."""
        self._partners: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        while True:
            if self._lefts:
                out = await self._go_on(goal)
            else:
                size = goal_of_left(goal, self._run) if self._run.stops else self._left_pace.size(goal)
                lefts = await self._source.next(size)
                if lefts is None:
                    return None
                out = await self._begin(lefts)
            if out:
                return out

    async def _begin(self, lefts: list[Row]) -> list[Row]:
        """Start on a batch of left rows, and return any immediate output. `_go_on` produces the rest."""
        join, run = self._join, self._run
        reader = join.right.access
        if reader.single:
            return self._joined_to_points(lefts, await self._points(lefts))
        spans: list[Bounds] = []
        owners: list[int] = []
        may_skip_effects = join.has_effects and (run.stops or join.only_asks)
        can_batch = reader.inverted is None and reader.owns is None and not reader.access.point and not may_skip_effects
        for index, row in enumerate(lefts if can_batch else []):
            if index % ROWS == ROWS - 1:
                yield_point()
            row_spans = reader.spans(row, run)
            if len(row_spans) > 1 and reader.access.merged:
                can_batch = False
                break
            spans += row_spans
            owners += [index] * len(row_spans)
            if len(spans) >= SPANS_MAX:
                self._source.put_back(len(lefts) - index - 1)
                lefts = lefts[: index + 1]
                break
        if not can_batch:
            self._source.put_back(len(lefts) - 1)
            self._lefts, self._done = lefts[:1], 0
            right = join.right
            partners = pairs(reader, run, lefts[0], right.remote_filter(run), fetches=right.fetches)
            self._partners = BatchLimiter(partners, run.singly) if join.has_effects else partners
            return []
        run.exec.usage.of(reader.used).scans += len(lefts)
        if join.only_asks:
            has_match = await self._have_partners(lefts, spans, owners)
            return [row for row, has in zip(lefts, has_match, strict=True) if has is not join.keeps_alone]
        self._lefts, self._done, self._owners = lefts, 0, owners
        self._scan = run.reader.open_scan(
            spans, reverse=reader.access.reverse, remote_filter=join.right.remote_filter(run)
        )
        return []

    async def _points(self, lefts: list[Row]) -> list[Row | None]:
        """Look up each row's only match by a unique key."""
        join, run = self._join, self._run
        guesses: Guesses = {}
        keys = join.keys.of(lefts, guesses, run)
        found: Partners | None = run.subqueries.get(join.ahead)
        if found is None or not all(key in found for key in keys):
            found = await join.keys.partners(keys, guesses, run)
        return [found[key] for key in keys]

    def _joined_to_points(self, lefts: list[Row], rights: list[Row | None]) -> list[Row]:
        join, run = self._join, self._run
        test = join.test
        out: list[Row] = []
        for index, left in enumerate(lefts):
            if index % ROWS == ROWS - 1:
                yield_point()
            right = rights[index]
            if right is None or (test is not None and not test(left + right, run)):
                if join.keeps_alone:
                    out.append(left if join.only_asks else left + join.right_nulls)
            elif not join.only_asks:
                out.append(left + right)
            elif not join.keeps_alone:
                out.append(left)
        return out

    async def _have_partners(self, lefts: list[Row], spans: list[Bounds], owners: list[int]) -> list[bool]:
        """Return whether each row has a match. Rounds read growing batches, up to a cap, for rows without one."""
        join, run = self._join, self._run
        right, test, remote_filter = join.right, join.test, join.right.remote_filter(run)
        has_match, limit = [False] * len(lefts), 1
        while spans:
            heads = await run.reader.spans_many(
                spans, limit, reverse=right.access.access.reverse, remote_filter=remote_filter
            )
            rows = await right.rows_of_entries([entry for head in heads for entry in head.pairs], run)
            at = 0
            for owner, head in zip(owners, heads, strict=True):
                for row in rows[at : at + len(head.pairs)]:
                    if row is not None and not has_match[owner] and (test is None or test(lefts[owner] + row, run)):
                        has_match[owner] = True
                at += len(head.pairs)
                if test is not None:
                    yield_point()
            unmatched = [(owner, head.rest) for owner, head in zip(owners, heads, strict=True) if not has_match[owner]]
            owners = [owner for owner, remaining_span in unmatched if remaining_span is not None]
            spans = [remaining_span for _, remaining_span in unmatched if remaining_span is not None]
            limit = max(min(4 * limit, BATCH_ROWS // (len(spans) or 1)), 1)
        return has_match

    async def _go_on(self, goal: int) -> list[Row]:
        """Read the next matches for the current batch, and return the joined rows."""
        join, run, scan, partners = self._join, self._run, self._scan, self._partners
        if scan is not None:
            entries = await scan.next(self._right_pace.size(goal))
            if entries is not None:
                owners = self._owners
                left_indexes = [owners[number] for number in scan.numbers]
                return self._joined(left_indexes, await join.right.rows_of_entries(entries, run))
        elif partners is not None:
            found = await partners.next(1 if join.only_asks else goal)
            if found is not None:
                out = self._joined([0] * len(found), join.right.aligned_rows(found, run))
                if not out or not join.only_asks:
                    return out
        lefts, done = self._lefts, self._done
        self._end_batch()
        if join.only_asks:
            return lefts[done:] if join.keeps_alone else lefts[:done]
        return [left + join.right_nulls for left in lefts[done:]] if join.keeps_alone else []

    def _joined(self, places: list[int], rights: list[Row | None]) -> list[Row]:
        join, run, lefts, done = self._join, self._run, self._lefts, self._done
        test, pads_unmatched = join.test, join.keeps_alone and not join.only_asks
        out: list[Row] = []
        for at, right in enumerate(rights):
            if at % ROWS == ROWS - 1:
                yield_point()
            if right is None:
                continue
            index = places[at]
            joined = lefts[index] + right
            if test is None or test(joined, run):
                if pads_unmatched and done < index:
                    out += [left + join.right_nulls for left in lefts[done:index]]
                out.append(joined)
                done = index + 1
        self._done = done
        return out

    def _end_batch(self) -> None:
        if self._scan is not None:
            self._scan.close()
        if self._partners is not None:
            self._partners.close()
        self._lefts, self._scan, self._partners = [], None, None

    def close(self) -> None:
        self._end_batch()
        self._source.close()
