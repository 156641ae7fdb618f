"""Tests whether a source has a row with a given key, for a correlated EXISTS that no index supports.

For `EXISTS (SELECT FROM t WHERE t.k = outer.k)`, rescanning t for each outer row is quadratic, and hashing all of t is
wasteful if there are few outer rows. So t is read only until the wanted key appears, and the keys read so far are
cached in a set for the whole statement. No cursor stays open between outer rows. If a key is not in the set, the source
is restarted, and each pass reads several times as far as the previous one, which bounds the repeated work.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged, one_batch
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import join_keys_function
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes

_GROWTH: Final = 8
"""Each pass reads at least this multiple of the previous pass's rows."""


class _Known:
    """The keys of the source's first `count` rows."""

    def __init__(self, run: Run) -> None:
        self.moment = run.moment()
        self.keys = KeySet(run.spools)
        self.count = 0
        self.is_complete = False


class KeptKeys(Operator):
    """Returns one empty row if the source contains the outer row's key, and otherwise no rows."""

    def __init__(self, node: nodes.KeptKeys, source: Operator) -> None:
        super().__init__(node.columns)
        self._source = source
        self._first = ALL_ROWS if node.at_once else 1
        self._keys = join_keys_function(node.keys, source.layout)
        self._sought = join_keys_function(node.sought, {})

    def open(self, run: Run) -> Cursor:
        return _Found(self, run)

    async def has_key(self, run: Run) -> bool:
        """Whether the current outer row has a match."""
        cache: _Known | None = run.memo.get(self)
        if cache is None or cache.moment != run.moment():
            cache = _Known(run)
            await self._read(cache, None, run)
            run.memo[self] = cache  # only after the read, or a failed one would look like an empty source
        if not cache.count:  # the outer row's key is not evaluated if there is no row to compare it with
            return False
        key = self._sought([()], run)[0]
        if key is None:
            return False
        return key in cache.keys or (not cache.is_complete and await self._read(cache, key, run))

    async def _read(self, known: _Known, key: Any, run: Run) -> bool:
        """Reread the source, further than before and at least until `key` appears. Return whether it did.

        If `key` is None, any row counts as a match.
        """
        min_rows, count, is_found = max(known.count * _GROWTH, self._first), 0, False
        cursor = self._source.open(run)
        try:
            while not (is_found and count >= min_rows):
                batch = await cursor.next(min_rows)
                if batch is None:
                    known.is_complete = True
                    break
                keys = self._keys(batch, run)
                is_found = is_found or key is None or key in keys
                known.keys.fresh([one for one in keys if one is not None])
                count += len(batch)
        finally:
            cursor.close()
        known.count = count
        return is_found


class _Found(Staged):
    def __init__(self, operator: KeptKeys, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return one_batch([()] if await self._operator.has_key(self._run) else [])
