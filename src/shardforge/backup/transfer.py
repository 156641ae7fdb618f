"""Lets a backup or a restore transfer a page of rows in several parts when it exceeds the message size.

One row can be hundreds of MB. For a backup, the node caches the page while the client fetches its parts. For a restore,
the node collects the parts of an encoded list of rows until the list is complete.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from shardforge import limits
from shardforge.backup.cluster import Page
from shardforge.errors import TransactionError
from shardforge.txn.feeds.history import Wanted

PART_BYTES: Final = limits.declare(__name__, "PART_BYTES", 8 << 20, small=200)
LISTS_MAX: Final = 16
"""The maximum number of partly received lists. Older ones are treated as abandoned."""


def again(why: str) -> TransactionError:
    """Return an error that makes the client retry the whole call."""
    return TransactionError(why, "40001")


class Parts:
    """The large pages and partly received lists that a node buffers between calls."""

    def __init__(self) -> None:
        self._page: tuple[Wanted, bytes, Page] | None = None
        self._lists: OrderedDict[bytes, bytearray] = OrderedDict()

    def keep(self, wanted: Wanted, cursor: bytes, page: Page) -> None:
        """Cache a page whose remaining parts will be requested."""
        self._page = (wanted, cursor, page) if len(page.data) > PART_BYTES else None

    def page(self, wanted: Wanted, cursor: bytes) -> Page | None:
        """Return the page if it is cached."""
        if self._page is None or self._page[:2] != (wanted, cursor):
            return None
        return self._page[2]

    def joined(self, number: bytes, offset: int, part: bytes, left: int) -> bytes | None:
        """Add a part of a list, and return the whole list once it is complete.

        Raises TransactionError 40001 if earlier parts are missing.
        """
        if not offset and not left:
            return part
        buffer = self._lists.setdefault(number, bytearray())
        if len(buffer) != offset:
            del self._lists[number]
            raise again("parts of the rows are missing")
        buffer += part
        if not left:
            return bytes(self._lists.pop(number))
        while len(self._lists) > LISTS_MAX:
            self._lists.popitem(last=False)
        return None
