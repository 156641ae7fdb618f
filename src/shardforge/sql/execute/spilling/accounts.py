"""Accounts for the memory of statements against `sql.work_memory` and against the budget of their process.

There are three levels: each operator has an `Account`, the accounts of a statement share an `Allowance`, and all
allowances draw on the process's `Budget` in steps of STEP_BYTES. An operator charges rows that it can spill with
`keep`, and spills when its account is full, which happens earlier if the budget is low. It charges rows that cannot be
spilled with `hold`, which waits for other statements to free memory, and fails if they do not.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final, Protocol

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.budget import STEP_BYTES, WAIT_SECONDS, Budget
from shardforge.scheduler.yielding import may_wait, takes_long, wait_here
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.storage.spill import Spill, SpillFile

KEPT_BYTES_MAX: Final = limits.declare(__name__, "KEPT_BYTES_MAX", 1 << 50, small=300)
"""An operator always spills above this size. The default is effectively unlimited.

Tests lower it to force spilling. A tiny `sql.work_memory` would do that too, but would also fail statements whose rows
cannot be spilled.
"""


class Allowance:
    """The memory allowance of one statement or one cursor."""

    def __init__(self, limit: int, budget: Budget, spill: Spill) -> None:
        self.limit = limit
        self.budget = budget
        self.spill = spill
        self.used = 0
        self._drawn = 0

    def __del__(self) -> None:
        if self._drawn:  # the garbage collector can run on another thread, so do not wake waiters
            self.budget.statements -= self._drawn
            self._drawn = 0  # a spool's finalizer can still call `abandon`, and must not release it twice

    def add(self, size: int) -> None:
        """Add `size` bytes to the usage. `size` can be negative."""
        self.used += size
        self._draw(self.used - self.used % STEP_BYTES)

    def abandon(self, size: int) -> None:
        """Release `size` bytes from a finalizer, without waking waiters."""
        self.used -= size
        drawn = self.used - self.used % STEP_BYTES
        if drawn < self._drawn:
            self.budget.statements -= self._drawn - drawn
            self._drawn = drawn

    def end(self) -> None:
        """Return the statement's memory to the budget now, without waiting for garbage collection."""
        self._draw(0)

    def _draw(self, size: int) -> None:
        delta, self._drawn = size - self._drawn, size
        if delta:
            self.budget.statements += delta
        if delta < 0:
            self.budget.given_back.send()

    def insist(self) -> None:
        """Wait until there is memory for everything that is accounted for, or raise QueryError 53200."""
        if self.used > self.limit:
            detail = f"The statement needs more than the {self.limit} bytes of sql.work_memory."
            raise QueryError("out of memory", "53200", detail=detail)
        if not self._drawn or self.budget.room >= 0:
            return
        takes_long()
        if may_wait():
            wait_here(self._wait_for_others())
        if self.budget.room < 0:
            raise self.budget.refusal()

    async def _wait_for_others(self) -> None:
        budget, loop = self.budget, asyncio.get_running_loop()
        deadline = loop.time() + WAIT_SECONDS
        with budget.awaited():
            while budget.room < 0 and (budget.statements > self._drawn or budget.arriving):
                if not await budget.given_back.wait(deadline - loop.time()):
                    return


class Spender(Protocol):
    """A statement execution that has a memory allowance."""

    def allowance(self) -> Allowance: ...


class Account:
    """The memory and disk space that one operator holds in one execution. It is released however the execution ends."""

    def __init__(self, spender: Spender | Allowance) -> None:
        self._allowance = spender if isinstance(spender, Allowance) else spender.allowance()
        self._size = 0
        self._file: SpillFile | None = None

    def __enter__(self) -> Account:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the memory and close the spill file."""
        self.release()
        if self._file is not None:
            self._file.close()

    def abandon(self) -> None:
        """Like `release`, for a finalizer, which can run on another thread and so must not wake waiters."""
        self._allowance.abandon(self._size)
        self._size = 0

    def hold(self, rows: Sequence[Any]) -> None:
        """Account for rows that cannot be spilled. This can wait for memory, and can raise 53200."""
        if len(rows) == 1 and not self._size:  # a single value of any size is allowed: it is already in memory
            self.keep_bytes(size_of_rows(rows))
        elif rows:
            self.hold_bytes(size_of_rows(rows))

    def hold_bytes(self, size: int) -> None:
        """Like `hold`, for a number of bytes."""
        self.keep_bytes(size)
        self._allowance.insist()

    def keep(self, rows: Sequence[Any]) -> bool:
        """Account for rows that can be spilled. Returns False if the account is full, and the caller must spill."""
        if rows:
            self.keep_bytes(size_of_rows(rows))
        return not self.is_full

    def keep_bytes(self, size: int) -> None:
        """Account for bytes without enforcing any limit."""
        self._size += size
        self._allowance.add(size)

    @property
    def is_full(self) -> bool:
        """Whether the operator must spill.

        It must if the statement has used three quarters of its limit, or if the operator holds more than the budget has
        left, which reserves memory for later operators. A small account is exempt from both rules.
        """
        if self._size > KEPT_BYTES_MAX:
            return True
        allowance = self._allowance
        if allowance.used > allowance.limit * 3 // 4 and self._size > allowance.limit // 32:
            return True
        return self._size > STEP_BYTES and self._size > allowance.budget.room_before_spilling

    def release(self) -> None:
        """Release the account's memory, once its rows are on disk or no longer needed."""
        self.keep_bytes(-self._size)

    def file(self) -> SpillFile:
        """Return this operator's spill file, creating it if necessary. Can raise StorageError."""
        if self._file is None:
            self._file = self._allowance.spill.file()
        return self._file
