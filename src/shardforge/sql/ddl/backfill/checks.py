"""Uses worker processes to validate a constraint against a table's rows (see `sql.bulk.checking`).

The constraint is given as a `Rule`: a condition, a partition bound or a foreign key. Workers scan the table and send
back the suspects, which are the rows that they cannot prove valid. This process then tests only those rows, and raises
the error for a violation.

Workers read at the snapshot of the transaction that would otherwise scan the rows. A table and the table that it
references are therefore seen at the same timestamp, even while other transactions write to both.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Final

from shardforge import limits
from shardforge.encoding.storedtypes import kind_of
from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bind import tree
from shardforge.sql.bulk.amounts import by_shard
from shardforge.sql.bulk.formulas import Belongs, Holds, Row, formula_of, typed_columns, widener
from shardforge.sql.bulk.messages import READS_A_SEEK, CheckRequest, Formula, Refers, Suspects, settings_of
from shardforge.sql.bulk.sources import engine_copies
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace, column_of
from shardforge.sql.ddl.backfill.by_workers import has_own_writes, parts_of, rows_in, source_of, together
from shardforge.sql.ddl.backfill.worker_evaluation import ROWS_A_TURN
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.plan.table_changes import Referenced
from shardforge.sql.stored.expressions import is_volatile
from shardforge.txn.coordinator import Transaction

Rule = Holds | Belongs | Referenced
type Test = Callable[[Sequence[Row]], Awaitable[None]]
"""A callback that raises the error for the first violating row. It reads only the columns that the rule uses."""

TARGET_ROWS_MIN: Final = limits.declare(__name__, "TARGET_ROWS_MIN", 500, small=1)
"""If a referenced table has fewer rows, looking up its keys in this process is faster than copying it to a worker."""
_INTEGERS: Final = frozenset(("int2", "int4", "int8"))


async def verify_by_files(ddl: Ddl, table: Table, typed: Table, reading: Transaction, rule: Rule, test: Test) -> bool:
    """Have workers scan the rows, and run `test` on those that they cannot prove valid.

    `typed` is the table with the column types that the rule expects, which a rewrite may have changed. Returns False if
    the caller must fall back to the row-by-row path.
    """
    # A volatile expression must be evaluated once per row, which rules out workers.
    exact = isinstance(rule, Referenced) or not any(map(is_volatile, rule.expressions))
    source = await source_of(ddl, "check", table, reading, exact=exact)
    if source is None:
        return False
    workers, _, timestamp, rows = source
    formula, not_null = _formula(typed, rule)
    context = ddl.ctx.execution.eval
    settings = settings_of(context.settings, context.transaction_us, context.statement_us)
    widened = widener(typed, formula.columns)
    async with AsyncExitStack() as stack:
        jobs: list[Work] = []
        refers = None
        for part in parts_of(ddl, source):
            work = await stack.enter_async_context(await workers.take())
            copies = await engine_copies(ddl.store.coordinator, table, part, timestamp, work)
            if isinstance(rule, Referenced):
                refers = await _refers(ddl, typed, rule, rows, timestamp, work)
            await work.begin(CheckRequest(copies, table, tuple(part), timestamp, formula, settings, not_null, refers))
            jobs.append(work)
        while jobs:
            found: list[Suspects] = await together([work.call("suspects", kind=Suspects) for work in jobs])
            for suspects in found:
                for start in range(0, len(suspects.rows), ROWS_A_TURN):
                    await test([widened(row) for row in suspects.rows[start : start + ROWS_A_TURN]])
                    await yield_now()
            jobs = [work for work, suspects in zip(jobs, found, strict=True) if not suspects.done]
    return True


def _formula(table: Table, rule: Rule) -> tuple[Formula, bool]:
    """The formula for workers to evaluate, and whether the rule is a plain NOT NULL on a stored column."""
    if isinstance(rule, Referenced):
        return Formula(typed_columns(table, rule.key.columns), b""), False
    match rule:
        case Holds([tree.NullTest(arg=tree.ColumnRef(column=attnum), negated=True, row=False)]):
            return Formula(typed_columns(table, [attnum]), b""), True
    return formula_of(table, rule), False


async def _refers(ddl: Ddl, table: Table, rule: Referenced, rows: int, timestamp: Timestamp, work: Work) -> Refers:
    """Describe a foreign key for a worker, with a copy of the referenced keys if the worker should look them up.

    `rows` is the size of the referencing table.
    """
    key, target, index, coordinator = rule.key, rule.target, rule.index, ddl.store.coordinator
    spans = IndexSpace(target, index).whole()
    if not _has_same_keys(table, rule) or has_own_writes(ddl, spans):
        return Refers(key, target, index)
    target_rows = await rows_in(ddl, target, least=TARGET_ROWS_MIN, enough=rows * READS_A_SEEK)
    is_local = all(coordinator.client.host.find(shard.id) is not None for shard in by_shard(coordinator, spans))
    is_much_larger = target_rows >= rows * READS_A_SEEK  # the estimate stopped early, and few of the keys are needed
    if target_rows < TARGET_ROWS_MIN or (is_much_larger and not is_local):
        return Refers(key, target, index)
    copies = await engine_copies(coordinator, target, spans, timestamp, work, index=index)
    return Refers(key, target, index, copies, INFINITY if is_much_larger else target_rows)


def _has_same_keys(table: Table, rule: Referenced) -> bool:
    """Whether the referencing columns' stored values form keys of a single referenced index without conversion."""
    key, target = rule.key, rule.target
    if rule.parts is not None or not set(IndexSpace(target, rule.index).shard_key) <= set(key.target_columns):
        return False
    for attnum, other in zip(key.columns, key.target_columns, strict=True):
        source_type, target_type = column_of(table, attnum).type_oid, column_of(target, other).type_oid
        kinds = {kind_of(source_type), kind_of(target_type)}
        if not (source_type == target_type or kinds == {"text"} or kinds <= _INTEGERS):
            return False
    return True
