"""Finds rows through an inverted (GIN) index, for table scans.

The index has one entry for each *term* of a row, such as an array element or a lexeme. A search condition becomes a
`KeyQuery`: a term, or a Boolean combination of terms. For `a AND b`, the entries of both terms are scanned in
lockstep. The rarer term is exhausted first, and gives the candidate rows. The other is read to its end and intersected
only if many candidates remain. The table scan rechecks the condition on each candidate.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.ids import Bounds
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.context import BATCH_ROWS, Run
from shardforge.sql.execute.expressions import Layout
from shardforge.sql.execute.searches import Searches, term_query
from shardforge.sql.opclasses.queries import KeyQuery, Some
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.table_forms import space_of
from shardforge.txn.scan import Scan

FEW: Final = limits.declare(__name__, "FEW", 200, small=2)
"""With at most this many candidates, the rows are fetched instead of being intersected with another term."""
KEPT_MAX: Final = 4 * BATCH_ROWS
"""The maximum number of counted entries that are kept for the subsequent scan."""

Keys = dict[bytes, None]
"""Row keys, in the order in which they were found."""


class InvertedReader:
    """Runs the inverted index searches of an access path."""

    def __init__(self, table: Table, access: Access, layout: Layout) -> None:
        self.rows = space_of(table, table.indexes[0])
        self._space = space_of(table, access.index)
        self._searches = Searches(self._space, access.searches, layout)
        only = access.searches[0] if len(access.searches) == 1 and not access.searches[0].many else None
        strategy = None if only is None else self._space.classes[only.column].strategy(only.operator)
        self._is_exact = None if strategy is None else strategy.is_exact
        self.may_settle = None if only is None or self._is_exact is None else only.condition
        """The search condition that the table scan can skip rechecking when `is_exact` is true, or None."""

    def is_exact(self, run: Run) -> bool:
        """Whether all rows found in this execution satisfy `may_settle`. The search must not need an outer row."""
        operands = self._searches.lookups((), run)[0].operands
        return bool(operands) and self._is_exact is not None and self._is_exact(operands[0])

    def question(self, row: Any, run: Run) -> KeyQuery:
        """Return the combination of terms that matching rows must have."""
        return term_query(self._space, self._searches.lookups(row, run), run)

    async def row_keys(self, question: KeyQuery, run: Run) -> Keys:
        """Return the keys of the candidate rows."""
        if isinstance(question, Some):
            if question.least == len(question.parts):
                return await self._all(question.parts, run)
            return await self._at_least(question.least, question.parts, run)
        found: Keys = {}
        scan = self._entries(question, run)
        try:
            while (chunk := await scan.next(BATCH_ROWS)) is not None:
                run.exec.keys_read += len(chunk)
                found.update({entry[1]: None for entry in chunk})
        finally:
            scan.close()
        return found

    async def entries_up_to(self, question: KeyQuery, run: Run, most: int) -> int:
        """Return an upper bound on the candidates: the entry count of the rarest required term. Stops past `most`."""
        if question is None:
            return most + 1
        if not isinstance(question, Some):
            return await count_up_to(self._space.term_spans(question), run, most)
        needs_all = question.least == len(question.parts)
        count = most + 1 if needs_all else 0
        for part in question.parts:
            part_count = await self.entries_up_to(part, run, most if needs_all else most - count)
            count = min(count, part_count) if needs_all else count + part_count
            if (count <= most) is needs_all:
                break
        return count

    async def _all(self, parts: Sequence[KeyQuery], run: Run) -> Keys:
        """Intersect the parts: first the single terms, then the compound parts while many candidates remain."""
        terms = [part for part in parts if not isinstance(part, Some)]
        rows = await self._intersect_terms(terms, run) if terms else None
        for part in parts:
            if isinstance(part, Some) and (rows is None or len(rows) > FEW):
                found = await self.row_keys(part, run)
                rows = found if rows is None else {key: None for key in rows if key in found}
        return rows or {}

    async def _intersect_terms(self, terms: Sequence[KeyQuery], run: Run) -> Keys:
        found: list[Keys] = [{} for _ in terms]
        sources = [self._entries(term, run) for term in terms]
        rows: Keys | None = None
        try:
            unfinished = list(range(len(terms)))
            while unfinished:
                for number in list(unfinished):
                    chunk = await sources[number].next(BATCH_ROWS)
                    if chunk is not None:
                        run.exec.keys_read += len(chunk)
                        found[number].update({entry[1]: None for entry in chunk})
                        continue
                    unfinished.remove(number)
                    entries = found[number]
                    rows = entries if rows is None else {key: None for key in rows if key in entries}
                    if len(rows) <= FEW:
                        return rows
        finally:
            for source in sources:
                source.close()
        return rows or {}

    async def _at_least(self, count: int, parts: Sequence[KeyQuery], run: Run) -> Keys:
        counts: dict[bytes, int] = {}
        for part in parts:
            for key in await self.row_keys(part, run):
                counts[key] = counts.get(key, 0) + 1
        return {key: None for key, number in counts.items() if number >= count}

    def _entries(self, term: Any, run: Run) -> Scan:
        """Open a scan of one term's entries, whose values are row keys."""
        return run.reader.open_scan(self._space.term_spans(term), reverse=False)


async def count_up_to(spans: list[Bounds], run: Run, limit: int, kept: list[tuple[bytes, bytes]] | None = None) -> int:
    """Count the entries in the spans, stopping once there are more than `limit`.

    The first entries are appended to `kept`, up to KEPT_MAX.
    """
    count = 0
    scan = run.reader.open_scan(spans, reverse=False)
    try:
        while count <= limit and (chunk := await scan.next(min(limit + 1 - count, BATCH_ROWS))) is not None:
            count += len(chunk)
            if kept is not None and count <= KEPT_MAX:
                kept += chunk
    finally:
        scan.close()
    return count
