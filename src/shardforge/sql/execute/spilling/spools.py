"""Provides the lists and sets that grow with the rows of a DML statement.

A short one is an ordinary list or dictionary. A long list becomes a `Spool`, which can spill to disk:

    rows = spools.of(items)
    rows = spools.extended(rows, more)

The same code therefore modifies three rows or three million, with the same order of steps.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final
from weakref import WeakSet, finalize

from shardforge.scheduler.budget import Budget
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import ROWS, yield_point
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.sql.execute.spilling.seen_keys import SeenKeys
from shardforge.sql.execute.spilling.spool import FEW_ITEMS, Spool
from shardforge.storage.spill import Spill

LOOKUP_PART: Final = 4
"""Each key set, and each group from `groups`, has its own allowance of the limit divided by this number.

If it shared the lists' allowance, they could leave it no memory, which would make it very slow.
"""


class Spools:
    """Creates the lists of one statement, or of a transaction's deferred work. They share `limit` bytes."""

    __slots__ = ("_accounts", "_allowance", "_budget", "_limit", "_open", "_spill")

    def __init__(self, limit: int, budget: Budget, spill: Spill) -> None:
        self._limit = limit
        self._budget = budget
        self._spill = spill
        self._allowance: Allowance | None = None
        self._accounts: list[Account] = []
        self._open: WeakSet[Any] | None = None

    def of[T](self, items: Iterable[T]) -> Sequence[T]:
        """Like `list(items)`, but the result can spill. Can raise 53100, 53400 or StorageError."""
        return self.extended([], items)

    def extended[T](self, items: Sequence[T], more: Iterable[T]) -> Sequence[T]:
        """Like `items += more`. `items` must be a list or an earlier result. Raises the same errors as `of`."""
        if not isinstance(items, list):
            assert isinstance(items, Spool), "it comes from here"
            items.extend(more)
            return items
        remaining = iter(more)
        while len(items) <= FEW_ITEMS:
            full = len(items) + ROWS
            items.extend(islice(remaining, ROWS))
            if len(items) < full and len(items) <= FEW_ITEMS:
                return items
            yield_point()
        if self._allowance is None:
            self._allowance = Allowance(self._limit, self._budget, self._spill)
        account = Account(self._allowance)
        spool = Spool(account)
        finalize(spool, account.abandon)  # a dropped list releases its memory before the statement ends
        self._note(spool)
        spool.extend(items)
        spool.extend(remaining)
        return spool

    def groups[T](self, items: Sequence[T], most: int) -> Iterable[Sequence[T]]:
        """Split the items into groups that fit in memory, each with up to about `most` items."""
        return [items] if len(items) <= FEW_ITEMS else self._groups(items, most)

    def _groups[T](self, items: Sequence[T], max_items: int) -> Iterator[Sequence[T]]:
        account = Account(self._for_lookups())
        group: list[T] = Pile()
        for start in range(0, len(items), FEW_ITEMS):
            chunk = items[start : start + FEW_ITEMS]
            group.extend(chunk)
            if not account.keep(chunk) or len(group) >= max_items or start + FEW_ITEMS >= len(items):
                yield group
                group = Pile()
                account.release()
            yield_point()

    def seen_keys(self) -> SeenKeys:
        """Return an empty key set that can spill."""
        seen = SeenKeys(self._for_lookups())
        self._note(seen)
        return seen

    def account(self) -> Account:
        """Return an account for rows that cannot be spilled. Only the node's budget limits it."""
        self._accounts.append(Account(Allowance(sys.maxsize, self._budget, self._spill)))
        return self._accounts[-1]

    def _for_lookups(self) -> Allowance:
        return Allowance(self._limit // LOOKUP_PART, self._budget, self._spill)

    def _note(self, resource: object) -> None:
        if self._open is None:
            self._open = WeakSet()
        self._open.add(resource)

    def close(self) -> None:
        """Close everything now. Otherwise an error's traceback would keep the files open until garbage collection."""
        for account in self._accounts:
            account.close()
        if self._open is not None:
            for resource in list(self._open):
                resource.close()


class KeySet:
    """A set of keys that spills to disk if it grows large."""

    __slots__ = ("_earlier", "_newest", "_spools")

    def __init__(self, spools: Spools) -> None:
        self._spools = spools
        self._newest: dict[Any, None] = {}
        self._earlier: SeenKeys | None = None

    def __bool__(self) -> bool:
        return self._earlier is not None or bool(self._newest)

    def __contains__(self, key: object) -> bool:
        return key in self._newest or (self._earlier is not None and bool(self._earlier.among([key])))

    def add(self, key: object) -> None:
        """Add a key. Raises the same errors as `Spools.of`."""
        self._newest[key] = None
        if len(self._newest) > FEW_ITEMS:
            if self._earlier is None:
                self._earlier = self._spools.seen_keys()
            self._earlier.add(list(self._newest))
            self._newest = {}
            yield_point()

    def update(self, keys: Iterable[Any]) -> None:
        """Add keys."""
        for key in keys:
            self.add(key)

    def absent[T](self, keys: Sequence[T]) -> list[T]:
        """Return those of the keys that are not in the set. Its files are read once for the whole batch."""
        found = [key for key in keys if key not in self._newest]
        if self._earlier is None:
            return found
        known = self._earlier.among(found)
        return [key for key in found if key not in known]

    def fresh[T](self, keys: Iterable[T]) -> list[T]:
        """Add a batch of keys, and return the new ones without duplicates."""
        found = self.absent(list(dict.fromkeys(keys)))
        self.update(found)
        return found
