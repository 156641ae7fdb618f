"""The defaults of columns that a COPY does not name, where they are known without looking at the rows."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import SequenceState
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan import nodes
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import output_function

NEXTVAL: Final = 1574
"""The oid of nextval in pg_proc."""
_INTEGERS: Final = (oids.INT2, oids.INT4, oids.INT8)


class Defaults(NamedTuple):
    """The defaults of a COPY, by column id."""

    constants: dict[int, str]
    """The defaults that are the same for all rows, as texts."""
    sequences: dict[int, Sequence]
    """The sequences of which each row gets the next value."""


def defaults_of(catalog: CatalogSnapshot, context: ExecContext, executable: Executable) -> Defaults | None:
    """Return the defaults of an INSERT, or None if one differs from row to row and is not a plain nextval."""
    root = executable.plan.root
    assert isinstance(root, nodes.Insert), "a COPY inserts"
    types = {column.id: column.type_oid for column in root.statement.table.columns}
    found = Defaults({}, {})
    for column, expression in root.statement.defaults:
        if not may_wait(expression):
            value = compile_expression(expression, {})((), context)
            if value is not None:
                found.constants[column] = output_function(types[column], STORED_TEXT)(value)
            continue
        sequence = catalog.relation_by_id(_sequence_of(expression))
        if not isinstance(sequence, Sequence) or types[column] not in _INTEGERS:
            return None
        found.sequences[column] = sequence
    return found


def _sequence_of(expression: tree.Expression) -> int:
    """Return the oid of the sequence if the expression is its nextval, as an integer of any size, or else 0."""
    while isinstance(expression, tree.Call) and expression.type in _INTEGERS:
        (first, *others) = expression.args or (None,)
        if expression.proc == NEXTVAL:
            return int(first.value) if isinstance(first, tree.Const) else 0
        if others or first is None:
            return 0
        expression = first
    return 0


class Numbers:
    """The values of sequences that a COPY uses. They are allocated before the rows are read, one for each line."""

    def __init__(self, sequences: dict[int, Sequence], store: SequenceStore, state: SequenceState) -> None:
        self._store = store
        self._state = state
        self._sequences = sequences
        self._allocated: dict[int, list[tuple[Sequence, int, int]]] = {column: [] for column in sequences}

    async def allocate(self, count: int) -> dict[int, list[tuple[int, int, int]]]:
        """Take `count` more values of each sequence, as ranges (first, step, how many) by column. Raises: 2200H."""
        found: dict[int, list[tuple[int, int, int]]] = {}
        for column, sequence in self._sequences.items():
            found[column] = []
            await self._state.user.locked(sequence.id, partial(self._allocate, column, count, found[column]))
        return found

    async def _allocate(self, column: int, count: int, found: list[tuple[int, int, int]], sequence: Sequence) -> None:
        while count > 0:
            first, some = await self._store.allocate(sequence, count)
            found.append((first, sequence.increment, some))
            self._allocated[column].append((sequence, first, some))
            count -= some

    def used(self, rows: int) -> None:
        """Note that `rows` rows got their values, for currval and lastval. The other values are given back."""
        state, store = self._state, self._store
        for allocated in self._allocated.values():
            left = rows - sum(some for _, _, some in allocated)
            for sequence, first, some in reversed(allocated):  # a sequence takes back only its latest values
                left += some
                if 0 < left <= some:
                    state.current[sequence.id] = first + (left - 1) * sequence.increment
                    state.last = sequence.id
                if left < some:
                    store.give_back(sequence, first + max(left, 0) * sequence.increment, some - max(left, 0))
            allocated.clear()
