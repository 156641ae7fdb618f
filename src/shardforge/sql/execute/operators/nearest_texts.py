"""Finds the rows most similar to a text (`ORDER BY t <-> 'text' LIMIT k`), using a trigram index.

The index shows how many of the text's trigrams each row has. A row's distance is at least the fraction of them that it
lacks. Rows are therefore fetched in descending order of shared trigrams, until no remaining row can be as near as the
k-th nearest so far. Rows that share no trigram are not found in the index, so a table scan supplies them if needed. A
sort above orders the result.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from contextlib import closing
from typing import Final

from shardforge.scheduler.yielding import each
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed, Staged, one_batch
from shardforge.sql.execute.operators.nearest import NearestOperator
from shardforge.sql.execute.pairs import present
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.opclasses.queries import Term
from shardforge.sql.plan.nodes import NearestScan

_ROUNDING: Final = 1e-6
"""A tolerance for rounding, because distances have single precision."""
_COUNT_BYTES: Final = 100
"""The memory for one entry of the per-row trigram counts, excluding the bytes of its key."""

_Candidates = list[tuple[float, list[bytes]]]
"""Batches of row keys, each with a lower bound on its rows' distances. The nearest batch is last."""


class NearestTexts(NearestOperator):
    """Finds the nearest rows by `SharedTerms`."""

    def __init__(self, node: NearestScan) -> None:
        super().__init__(node)
        self.index, self._place = node.index.id, node.search.column

    def open(self, run: Run) -> Cursor:
        if (arguments := self.arguments(run)) is None:
            return self.full_scan.open(run)
        limit, text, leading = arguments
        digests = b"".join([self.space.digest(column, value) for column, value in enumerate(leading)])
        terms = sorted(set(self.space.classes[self._place].keys(text)))
        return _Nearest(self, [Term(term, column=self._place, digests=digests) for term in terms], limit, run)

    async def counts(self, terms: list[Term], account: Account, run: Run) -> dict[bytes, int]:
        """Count how many of the terms each row has, by row key. Returns an empty result if memory runs out."""
        run.exec.usage.of(self.index).scans += 1
        counts: dict[bytes, int] = {}
        for term in terms:
            with closing(run.reader.open_scan(self.space.term_spans(term), reverse=False)) as entries:
                while (chunk := await entries.next(BATCH_ROWS)) is not None:
                    account.keep_bytes(sum([len(key) + _COUNT_BYTES for _, key in chunk if key not in counts]))
                    if account.is_full:
                        account.release()
                        return {}
                    for _, key in chunk:
                        counts[key] = counts.get(key, 0) + 1
        return counts


def _candidates(counts: dict[bytes, int], terms: int) -> _Candidates:
    by_count: list[list[bytes]] = [[] for _ in range(terms + 1)]
    for key, count in each(counts.items()):
        by_count[count].append(key)
    return [
        (1 - count / terms, keys[start : start + BATCH_ROWS])
        for count, keys in enumerate(by_count)
        for start in range(0, len(keys), BATCH_ROWS)
    ]


class _Nearest(Staged):
    def __init__(self, operator: NearestTexts, terms: list[Term], wanted: int, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._terms = terms
        self._wanted = wanted
        self._run = run
        self._candidates: _Candidates | None = None
        self._counts: dict[bytes, int] = {}
        self._nearest: list[float] = []
        """A heap of the smallest distances so far, negated."""
        self._others: Cursor | None = None

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        if self._candidates is None:
            self._counts = await self._operator.counts(self._terms, self.hold(Account(self._run)), self._run)
            self._candidates = _candidates(self._counts, len(self._terms))
        lower_bound, keys = self._candidates.pop() if self._candidates else (1.0, [])
        if len(self._nearest) == self._wanted and -self._nearest[0] < lower_bound - _ROUNDING:
            self.ended = True
            return one_batch([])
        return one_batch(await self._fetched(keys) if keys else await self._rows_sharing_no_term(goal))

    async def _fetched(self, keys: list[bytes]) -> list[Row]:
        operator, run = self._operator, self._run
        run.see(len(keys))
        found = await present(keys, run)
        run.exec.usage.of(operator.index).rows_read += len(found)
        rows = operator.full_scan.rows(found, run)
        for row in each(rows):
            push = heapq.heappush if len(self._nearest) < self._wanted else heapq.heappushpop
            push(self._nearest, -operator.distance(row, run))
        return rows

    async def _rows_sharing_no_term(self, goal: int) -> list[Row]:
        full_scan = self._operator.full_scan
        if self._others is None:
            self._others = self.hold(full_scan.open_pairs(self._run, ALL_ROWS) or Listed([]))
        found = await self._others.next(goal)
        self.ended = found is None
        return full_scan.rows([pair for pair in found or () if pair[0] not in self._counts], self._run)
