"""Evaluates SQL expressions in a bulk worker, for constraint validation and for expression or partial indexes.

A *formula* is a set of serialized expressions (`formulas`). It is either a *rule* that each row must satisfy (a CHECK
constraint or partition bounds), or the predicate and expressions of an index (`Indexed`). The worker compiles it with
the executor's own functions, and evaluates it once per distinct combination of inputs in a block of rows.

A worker never raises a SQL error. If an expression fails or needs a session, the block's rows are sent to the node,
which evaluates them and raises any error.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Any, Final, NoReturn

import numpy as np

from shardforge.sql.bind import tree
from shardforge.sql.bulk.distinct import Coded, Places, distinct
from shardforge.sql.bulk.entries import python_values
from shardforge.sql.bulk.formulas import Belongs, Holds, Indexed, Row, result_codec
from shardforge.sql.bulk.messages import Formula, NoSessionError, Progress, Settings
from shardforge.sql.bulk.stored import portions
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.functions.context import EvalContext
from shardforge.storage.rows.rowblocks import Column

Block = Mapping[int, Column]


class _Absent:
    def __getattr__(self, name: str) -> NoReturn:
        raise NoSessionError


_ABSENT: Final[Any] = _Absent()


class _Context:
    """The context for compiled expressions. It provides only the settings that text and time functions depend on."""

    def __init__(self, settings: Settings) -> None:
        known: Any = settings
        self.eval = EvalContext(settings=known, session=_ABSENT, clock=_ABSENT, random=_ABSENT, catalog=_ABSENT)
        self.eval.transaction_us, self.eval.statement_us = settings.transaction_us or 0, settings.statement_us
        self.computed: dict[Any, Any] = {}


class Evaluator:
    """Evaluates one formula."""

    def __init__(self, formula: Formula, settings: Settings) -> None:
        self.columns = formula.columns
        self._packed = formula.packed
        self._context = _Context(settings)
        self._evaluate: Callable[[list[Row]], list[Any]] | None = None

    def distinct(self, block: Block) -> tuple[dict[int, Column], Places]:
        """Return the distinct rows of the columns that the formula reads, and each row's index among them."""
        firsts, codes = distinct([block[attnum] for attnum, _ in self.columns])
        return {attnum: block[attnum].taken(firsts) for attnum, _ in self.columns}, codes

    def results(self, block: Block) -> list[Any] | None:
        """Return one result per row: whether it satisfies the rule or, for an index, the tuple that `Indexed` computes.

        Return None if the node must evaluate the rows.
        """
        if not self._packed:
            return None
        rows = list(zip(*(python_values(block[attnum], oid) for attnum, oid in self.columns), strict=True))
        try:
            if self._evaluate is None:
                self._evaluate = self._compiled(pickle.loads(self._packed))
            return self._evaluate(rows)
        except Exception:  # noqa: BLE001 - the node evaluates the same rows, and raises the error if there is one
            return None

    def _compiled(self, computed: Indexed | Holds | Belongs) -> Callable[[list[Row]], list[Any]]:
        layout = {tree.ColumnId(attnum): position for position, (attnum, _) in enumerate(self.columns)}
        context = self._context
        if isinstance(computed, Indexed):
            return computed.compiled(layout, context)
        tests: list[Function] = []
        if isinstance(computed, Holds):
            tests += [compile_expression(condition, layout) for condition in computed.expressions]
        else:
            for partitioning, bounds, partition_oid, key in computed.levels:
                values = [compile_expression(part, layout) for part in key]
                tests.append(_partition_test(PartitionMap(partitioning, bounds), partition_oid, values))
        if len(tests) == 1:
            [only] = tests
            return lambda rows: [only(row, context) is not False for row in rows]
        return lambda rows: [all(test(row, context) is not False for test in tests) for row in rows]

    def broken(self, block: Block) -> Iterator[list[bytes]]:
        """Yield the distinct rows that may violate the rule."""
        rows, _ = self.distinct(block)
        satisfied = self.results(rows)
        if satisfied is not None:
            positions = np.flatnonzero(~np.array(satisfied, np.bool_))
            rows = {attnum: column.taken(positions) for attnum, column in rows.items()}
        return portions(rows, self.columns)

    def indexed(
        self, index: Index, block: Block, gathered: int
    ) -> Generator[Progress, list[bytes], tuple[Places, dict[int, Coded]]]:
        """Return the rows that have index entries, and their values of the index's expressions by column position.

        This generator yields the rows that the node has to evaluate, and is sent the results.
        """
        rows, codes = self.distinct(block)
        results = self.results(rows)
        if results is None:
            results, decode = [], result_codec(index).decode
            for batch in portions(rows, self.columns):
                results += map(decode, (yield Progress(gathered, full=False, asked=(index.number, batch))))
        has_entries, *values = zip(*results, strict=True)
        chosen = np.flatnonzero(np.array(has_entries, np.bool_)[codes])
        positions = [position for position, part in enumerate(index.columns) if part.expression is not None]
        return chosen, {position: Coded(some, codes[chosen]) for position, some in zip(positions, values, strict=True)}


def _partition_test(partitions: PartitionMap, partition_oid: int, key: list[Function]) -> Function:
    return lambda row, context: partitions.find([value(row, context) for value in key]) == partition_oid
