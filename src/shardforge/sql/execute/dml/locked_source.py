"""Finds and locks the rows that an UPDATE or DELETE modifies.

At READ COMMITTED, the rows are found at the snapshot and then locked. If any has changed since, the statement is
retried with a new snapshot, and keeps its locks. If a row's key is known in advance, the row is locked first and read
under the lock, which needs neither a snapshot nor a retry. A guessed key (`row_finder`) is tried in the same way,
before the search.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

from shardforge.scheduler.yielding import each, parts
from shardforge.sql.bind import walk
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.constraints.row_security import RowTests
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run, portions
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed
from shardforge.sql.execute.dml.delete_locks import DeleteLocks
from shardforge.sql.execute.dml.key_locks import note_first_locks
from shardforge.sql.execute.dml.modifiers import check_untouched
from shardforge.sql.execute.dml.returning import Returning
from shardforge.sql.execute.operators.basic import spooled
from shardforge.sql.execute.operators.locking import Restart
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.seen_keys import SeenKeys
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker
from shardforge.txn.coordinator import LockStrength, WaitPolicy
from shardforge.txn.many_rows import locked_values

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler

RUN_ROWS: Final = 2 * BATCH_ROWS
"""The maximum number of rows locked in one call, which takes about a millisecond. Longer batches are split."""

type ChangePortion = Callable[[Sequence[tuple[bytes, Row]], Run], Awaitable[None]]


async def _full_batch(source: Cursor) -> list[Row]:
    """Read at least `BATCH_ROWS` rows, unless the source ends first. Locking them together saves round trips."""
    rows: list[Row] = []
    while len(rows) < BATCH_ROWS and (batch := await source.next(ALL_ROWS)) is not None:
        rows += batch
    return rows


class _Narrowing:
    """Shrinks source rows to a few of their values, and expands them again with NULL for the omitted values."""

    def __init__(self, width: int, key: int, offsets: Collection[int]) -> None:
        kept = [key, *sorted(offsets)]
        self.item = picker(kept)
        """Maps a source row to its key followed by the values at `offsets`."""
        self._row = picker([kept.index(offset) if offset in kept else len(kept) for offset in range(width)])

    def rows(self, items: Sequence[Row]) -> list[tuple[bytes, Row]]:
        """Expand items into (key, row) pairs."""
        row_of = self._row
        return [(item[0], tuple(row_of((*item, None)))) for item in items]


def is_lazy(source: nodes.Node) -> bool:
    """Whether a row-by-row statement must read its source lazily, because it has side effects or reads a CTE
    that may.
    """
    return has_effects(source) or walk.has(source, nodes.CteScan)


class LockedSource:
    """Provides the locked source rows of an UPDATE or DELETE, with one row per key."""

    def __init__(self, source: nodes.Node, key: ColumnId | None, strength: LockStrength, compiler: Compiler) -> None:
        self._source = compiler.compile(source)
        self.columns = source.columns
        self._key = 0 if key is None else self._source.layout.get(key, 0)
        self._strength = strength
        self.scan: TableScanOperator | None = None
        """The scan, if it looks rows up by their full primary key."""
        self._guessing: TableScanOperator | None = None
        """The scan, if it looks one primary key up in a global index, and can be repeated without side effects."""
        self.met: RowTests | None = None
        """The row security tests for the existing rows."""
        self.locks: DeleteLocks | None = None
        """Requests the locks on the rows' unique entries together with the row locks."""
        self._narrowing: _Narrowing | None = None
        self._is_lazy = compiler.singly and is_lazy(source)
        self._bare_scan: TableScanOperator | None = None
        """The scan, if the source is just that scan, so that a stored pair determines the whole source row."""
        if isinstance(source, nodes.Race):  # its rivals return the same rows
            source = source.scan
        if isinstance(source, nodes.TableScan):
            self._bare_scan = TableScanOperator(source)
            if source.access.point and source.access.index.primary:
                self.scan = self._bare_scan
            elif self._bare_scan.access.guesses and source.access.single and not may_wait(source):
                self._guessing = self._bare_scan

    def keep_only(self, offsets: Collection[int]) -> None:
        """Declare that only the columns at `offsets` are needed, so that `each` can return NULL for the others.

        `each` then caches those values between locking and modifying the rows, instead of rereading the rows.
        """
        if self._bare_scan is not None:
            self._narrowing = _Narrowing(len(self.columns), self._key, offsets)

    def by_key(self, returning: Returning | None) -> TableScanOperator | None:
        """Return the scan if it finds at most one row, and neither it nor RETURNING can wait."""
        scan = self.scan or self._guessing
        if scan is None or not scan.access.single or scan.may_wait:
            return None
        return scan if returning is None or returning.single is not None else None

    async def rows(self, run: Run, *, in_turn: bool = False) -> Sequence[tuple[bytes, Row]]:
        """Return the locked (row key, source row) pairs. Raises Restart if a row has changed since the snapshot.

        It also raises 27000 if a trigger or function of this statement has modified a row. `in_turn` leaves that check
        to the caller, which makes it when it reaches the row.
        """
        if self._guessing is not None:
            found = await self._lock_guessed_or_search(self._guessing, run)
        else:
            found = await (self._search_and_lock(run) if self.scan is None else self._lock_known_keys(self.scan, run))
        if not in_turn:
            self._check_untouched((key for key, _ in each(found)), run)
        if self.scan is None and self.met is not None:
            await self.met.check(run.spools.of(row for _, row in found), run)
        return found

    async def _lock_guessed_or_search(self, scan: TableScanOperator, run: Run) -> Sequence[tuple[bytes, Row]]:
        """Lock the row under its guessed key. If it is not there, or leaves during the wait, search for it."""
        locks, hints = run.transaction.row_locks, run.exec.hints
        guess = scan.row_key(run, hints)
        if guess is not None:
            found = [] if guess == locks.last_missing else await self._lock_and_read([guess], scan, run)
            if not scan.access.discard_guess(guess, hints, is_found=bool(found)):
                return found
        searched = await self._search_and_lock(run)
        locks.last_by_key = None  # as in `_lock_and_read`
        return searched

    async def _search_and_lock(self, run: Run) -> Sequence[tuple[bytes, Row]]:
        """Read the whole source and lock its rows. Restart is raised only after all rows are locked."""
        existing: Sequence[tuple[bytes, Row]] = []
        seen, changed = KeySet(run.spools), False
        source_rows = await spooled(self._source.open(run), run)
        for rows in portions(source_rows, BATCH_ROWS):
            found = self._first_row_per_key(rows, run)
            await run.changed()
            if len(rows) == len(source_rows):
                await self._request_locks_ahead(rows, run)
            note_first_locks(found, run)
            held = await run.transaction.lock(seen.fresh(found), self._strength, WaitPolicy.FOUND)
            changed = changed or any(lock.changed for lock in held)
            if not changed:
                hidden = run.transaction.writes.hidden or ()
                some = [(lock.key, found[lock.key]) for lock in held if lock.value is not None or lock.key in hidden]
                existing = run.spools.extended(existing, some)
        if changed:
            raise Restart
        return existing

    async def candidates(self, run: Run) -> Cursor:
        """Open a cursor over the candidates for `lock_row`.

        If reading ahead in the source has no observable effect, all rows are locked first to save round trips.
        """
        if not self._is_lazy:
            return Listed(await self.rows(run, in_turn=True))
        if self.scan is not None:
            return Listed([(key,) for key in each(self.scan.access.keys((), run))])
        return self._source.open(run)

    async def lock_row(self, candidate: Row, seen: KeySet, run: Run) -> tuple[bytes, Row] | None:
        """Lock a candidate and return its key and source row, or None if it must be skipped. Can raise Restart."""
        is_row = self._is_lazy and self.scan is None
        key: bytes = candidate[self._key if is_row else 0]
        if run.written and key in run.written:
            return None
        if not self._is_lazy:
            return key, candidate[1]
        if self.scan is not None:
            return next(iter(await self._lock_and_read([key], self.scan, run)), None)
        if not seen.fresh([key]):
            return None
        note_first_locks([key], run)
        [held] = await run.transaction.lock([key], self._strength, WaitPolicy.FOUND)
        if held.changed:
            raise Restart
        if held.value is None and key not in (run.transaction.writes.hidden or ()):
            return None
        if self.met is not None:
            await self.met.check([candidate], run)
        return key, candidate

    async def each(self, run: Run, change: ChangePortion) -> int:
        """Call `change` on each portion of the rows independently, and return the row count.

        All rows are locked before the first is modified, so Restart is raised only before that. The rows spill to a
        file in the meantime if memory is short.
        """
        if self.scan is not None or self._guessing is not None or self.met is not None:
            found = await self.rows(run)
        else:
            with closing(self._source.open(run)) as source:
                first = await _full_batch(source)
                if len(first) >= BATCH_ROWS:
                    return await self._each_spooled(first, source, run, change)
            await self._request_locks_ahead(first, run)
            found = list((await self._locked(first, run)).items()) if first else []
        for portion in portions(found):
            await change(portion, run)
        return len(found)

    async def _request_locks_ahead(self, rows: Sequence[Row], run: Run) -> None:
        """Request the locks of all source rows in one round trip, if their shard leaders can be in other processes."""
        if self.locks is not None and not run.exec.coordinator.is_alone:
            await self.locks.ask(self._first_row_per_key(rows, run), run)

    async def _each_spooled(self, first: list[Row], source: Cursor, run: Run, change: ChangePortion) -> int:
        count = 0
        with Account(run) as account:
            spool = Spool(account)
            narrowing = None if run.exec.coordinator.memory.spill.lacks_space() else self._narrowing
            await self._lock_all(first, source, run, spool, narrowing)
            source.close()
            for batch in spool.batches():
                for portion in portions(batch):
                    found = await self._again(portion, run, narrowing)
                    await change(found, run)
                    count += len(found)
        return count

    async def _lock_all(
        self, batch: list[Row], source: Cursor, run: Run, spool: Spool, narrowing: _Narrowing | None
    ) -> None:
        """Lock the batch and the remaining source rows. Can raise Restart.

        Each row is added to `spool` once, as (key, row). If the row can be reread from the table, only (key,) or a
        narrowed item is added.
        """
        with closing(SeenKeys(run.allowance())) as seen:
            while batch:
                for rows in portions(batch, RUN_ROWS):
                    existing = await self._lock_rows_in_bulk(rows, run, len(spool))
                    if self._bare_scan is None:  # only a bare table scan is certain not to repeat a row
                        spool.add(seen.fresh([(key,) for key in existing], list(existing.items())))
                    elif narrowing is None:
                        spool.add([(key,) for key in existing])
                    else:
                        spool.add(list(map(narrowing.item, existing.values())))
                    await run.changed()
                batch = await _full_batch(source) if len(batch) >= BATCH_ROWS else []

    async def _lock_rows_in_bulk(self, rows: Sequence[Row], run: Run, before: int) -> dict[bytes, Row]:
        """Like `_locked`, but first try to lock all rows in one call. `before` is the number of rows already locked."""
        found = self._first_row_per_key(rows, run)
        if await run.transaction.lock_unchanged(list(found), self._strength, before):
            self._check_untouched(found, run)
            return found
        found = {}
        for batch_rows in portions(rows):
            for key, row in (await self._locked(batch_rows, run)).items():
                found.setdefault(key, row)
            await run.changed()
        return found

    async def _again(self, items: Sequence[Row], run: Run, narrowing: _Narrowing | None) -> Sequence[tuple[bytes, Row]]:
        """Rebuild (key, row) pairs from the items that `_lock_all` saved.

        The rest of the source has run since then, so the rows are checked again for modifications by this statement.
        """
        if written := run.written:
            items = [item for item in items if item[0] not in written]
        keys = [item[0] for item in items]
        self._check_untouched(keys, run)
        if self._bare_scan is None:
            return items
        if narrowing is not None:
            return narrowing.rows(items)
        values = await locked_values(run.transaction, keys)
        if values is not None:
            return _decode_locked(self._bare_scan, list(zip(keys, values, strict=True)), run)
        held = await run.transaction.lock(keys, self._strength, WaitPolicy.BLOCK)
        return _decode_locked(self._bare_scan, [(lock.key, lock.value) for lock in held if lock.value is not None], run)

    async def _locked(self, rows: Sequence[Row], run: Run) -> dict[bytes, Row]:
        """Lock the rows and return those that exist, keeping the first row for each key. Can raise Restart."""
        found = self._first_row_per_key(rows, run)
        held = await run.transaction.lock(list(found), self._strength, WaitPolicy.FOUND)
        if any(lock.changed for lock in held):
            raise Restart
        self._check_untouched(found, run)
        return {lock.key: found[lock.key] for lock in held if lock.value is not None}

    def _first_row_per_key(self, rows: Sequence[Row], run: Run) -> dict[bytes, Row]:
        """Return the first row for each key, skipping rows that another part of the statement has already modified."""
        found: dict[bytes, Row] = {}
        for row in rows:
            found.setdefault(row[self._key], row)
        return {key: found[key] for key in run.written.absent(list(found))} if run.written else found

    def _check_untouched(self, keys: Iterable[bytes], run: Run) -> None:
        """Raise 27000 if a function in the condition has modified one of the rows."""
        if run.transaction.writes.hidden:
            for key in keys:
                check_untouched(key, run, "deleted" if self._strength is LockStrength.UPDATE else "updated")

    async def _lock_known_keys(self, scan: TableScanOperator, run: Run) -> Sequence[tuple[bytes, Row]]:
        """Lock the rows with known keys, and return their latest values.

        A row that fails the condition is not locked.
        """
        keys = scan.access.keys((), run)
        if len(keys) <= BATCH_ROWS:
            return await self._lock_and_read(keys, scan, run)
        found: Sequence[tuple[bytes, Row]] = []
        for batch_rows in portions(keys, BATCH_ROWS):
            found = run.spools.extended(found, await self._lock_and_read(batch_rows, scan, run))
        return found

    async def _lock_and_read(self, keys: Sequence[bytes], scan: TableScanOperator, run: Run) -> list[tuple[bytes, Row]]:
        if run.written:
            keys = run.written.absent(keys)
        transaction, strength = run.transaction, self._strength
        passed: dict[bytes, bytes] = {}
        if scan.filter is not None:
            stored_pairs = zip(each(keys), await transaction.get_many(keys), strict=True)
            existing = [(key, value) for key, value in stored_pairs if value is not None]
            rows = zip(each(existing), scan.reader.read(existing, run), strict=True)
            passed = dict(pair for pair, row in rows if scan.passing([row], run))
            keys = list(passed)
        note_first_locks(keys, run)
        single_lock = transaction.try_lock(keys[0], strength, WaitPolicy.EXISTING) if len(keys) == 1 else None
        held = [single_lock] if single_lock else await transaction.lock(keys, strength, WaitPolicy.EXISTING)
        transaction.row_locks.last_by_key = None  # the lock belongs to this statement, even if it writes nothing
        found: list[tuple[bytes, bytes]] = []
        hidden = transaction.writes.hidden
        for part in parts(held):
            for lock in part:
                stored = lock.value
                if hidden and lock.key in hidden:  # the statement sees the row as it was before its triggers fired
                    [stored] = await transaction.get_many([lock.key])
                if stored is not None:
                    found.append((lock.key, stored))
        locked = _decode_locked(scan, found, run)
        if scan.filter is None:
            return locked
        # A newer version can have the same bytes but a different xmin.
        unchanged = set() if scan.reader.reads_versions else {key for key, value in found if passed[key] == value}
        return [(key, row) for key, row in each(locked) if key in unchanged or scan.passing([row], run)]


def _decode_locked(scan: TableScanOperator, pairs: list[tuple[bytes, bytes]], run: Run) -> list[tuple[bytes, Row]]:
    return [(pair[0], row) for pair, row in zip(pairs, scan.reader.read(pairs, run, are_locked=True), strict=True)]
