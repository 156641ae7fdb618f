"""Pages and lists of rows that are longer than a message may be travel in parts: one row may have hundreds of MB."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from shardforge import limits
from shardforge.backup.cluster import Page
from shardforge.errors import TransactionError
from shardforge.txn.feeds.history import Wanted

PART_BYTES: Final = limits.declare(__name__, "PART_BYTES", 8 << 20, small=200)
LISTS_MAX: Final = 16
"""This many lists may be under way; an older one was given up."""


def again(why: str) -> TransactionError:
    """The error after which the whole call is made again."""
    return TransactionError(why, "40001")


class Parts:
    """The parts of long pages and lists that a node keeps between two calls."""

    def __init__(self) -> None:
        self._page: tuple[Wanted, bytes, Page] | None = None
        self._lists: OrderedDict[bytes, bytearray] = OrderedDict()

    def keep(self, wanted: Wanted, cursor: bytes, page: Page) -> None:
        """Remember a page whose other parts will be asked for."""
        self._page = (wanted, cursor, page) if len(page.data) > PART_BYTES else None

    def page(self, wanted: Wanted, cursor: bytes) -> Page | None:
        """The page, if it is remembered."""
        if self._page is None or self._page[:2] != (wanted, cursor):
            return None
        return self._page[2]

    def joined(self, number: bytes, offset: int, part: bytes, left: int) -> bytes | None:
        """The list, once its last part is there. Raises TransactionError 40001 when parts before this one are not."""
        if not offset and not left:
            return part
        known = self._lists.setdefault(number, bytearray())
        if len(known) != offset:
            del self._lists[number]
            raise again("parts of the rows are missing")
        known += part
        if not left:
            return bytes(self._lists.pop(number))
        while len(self._lists) > LISTS_MAX:
            self._lists.popitem(last=False)
        return None
