"""Computes the defaults of the columns that a bulk COPY omits, for the worker process that encodes its rows.

The worker has no session in which to evaluate a default for each row, so only two kinds are supported. A value that is
constant throughout the statement is evaluated once. For a plain nextval, sequence values are allocated in advance for
each block of rows. With any other default, the COPY falls back to the row-by-row path.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bind import tree
from shardforge.sql.bulk.messages import Numbers
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.copy.from_stdin import CopyIn
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.session.state import SessionState

_NEXTVAL: Final = 1574
_NARROWING: Final = (480, 714)
"""The oids of the casts from bigint to integer and to smallint. The worker checks that each number is in range."""
_SEQUENCE_ERRORS: Final = ("2200H", "22003")
"""The errors for an exhausted sequence, and for a value that is out of range for the column."""


class _Serial(NamedTuple):
    column: int
    sequence: Sequence
    evaluate: Callable[[], Any]


class _Range(NamedTuple):
    sequence: Sequence
    first: int
    length: int


class Defaults:
    """Supplies the defaults of one COPY, one block of rows at a time."""

    def __init__(self, session: SessionState, constants: dict[int, Any], serials: list[_Serial]) -> None:
        self.constants = constants
        """The values that are the same for all rows, by column id."""
        self._serials = serials
        self._store = session.instance.catalog.sequences
        self._state = session.sequences
        self._blocks: list[list[_Range]] = []

    async def allocate(self, rows: int) -> Numbers:
        """Allocate the sequence values for the next block.

        If a sequence is exhausted, too few values are returned. The block then falls back to the row-by-row path, so
        that the earliest error is raised.
        """
        block: list[_Range] = []
        self._blocks.append(block)
        try:
            for _, sequence, evaluate in self._serials if rows else ():
                block.append(_Range(sequence, evaluate(), 1))  # runs all of nextval's checks, and sets lastval
                await self._state.user.locked(sequence.id, partial(self._allocate, rows - 1, block))
        except QueryError as error:
            if error.sqlstate not in _SEQUENCE_ERRORS:
                raise
        return {
            column: [(first, source.increment, length) for source, first, length in block if source.id == sequence.id]
            for column, sequence, _ in self._serials
        }

    async def _allocate(self, count: int, block: list[_Range], sequence: Sequence) -> None:
        while count > 0:
            first, length = await self._store.allocate(sequence, count)
            block.append(_Range(sequence, first, length))
            self._state.current[sequence.id] = first + (length - 1) * sequence.increment
            count -= length

    def release_last_block(self) -> None:
        """Return the last block's values to their sequences, before its rows are retried on the row-by-row path."""
        for sequence, first, length in reversed(self._blocks.pop()):  # only the latest values can be returned
            self._store.give_back(sequence, first, length)

    def release_all_blocks(self) -> None:
        """Return the values of all blocks to their sequences."""
        while self._blocks:
            self.release_last_block()


async def defaults_of(session: SessionState, rows: CopyIn) -> Defaults | None:
    """Begin the COPY's statement and return its defaults, or None if they must be evaluated per row."""
    await rows.begin()
    constants: dict[int, Any] = {}
    serials: dict[int, _Serial] = {}
    for column, expression, evaluate in rows.copied.defaults():
        if may_wait(expression):
            sequence = _sequence_of(session, expression)
            # Preallocation cannot interleave the values of two columns that share a sequence. With a cycling sequence,
            # a duplicate key could not be reproduced to report its error.
            if sequence is None or sequence.id in serials or sequence.cycle:
                return None
            serials[sequence.id] = _Serial(column, sequence, evaluate)
            continue
        try:
            constants[column] = evaluate()
        except QueryError:  # the row-by-row path raises it, in order with other errors
            return None
    return Defaults(session, constants, list(serials.values()))


def _sequence_of(session: SessionState, default: tree.Expression) -> Sequence | None:
    """Return the sequence if the default is that of a serial or identity column."""
    if isinstance(default, tree.Call) and default.proc in _NARROWING:
        default = default.args[0]
    match default:
        case tree.Call(proc=proc, args=(tree.Const(value=int(oid)), *_)) if proc == _NEXTVAL:
            return session.sequences.user.find(oid)
    return None
