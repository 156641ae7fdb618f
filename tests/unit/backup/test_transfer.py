"""Long pages and lists travel in parts."""

from __future__ import annotations

import pytest

from shardforge.backup.cluster import Page
from shardforge.backup.transfer import LISTS_MAX, PART_BYTES, Parts
from shardforge.errors import TransactionError
from shardforge.ids import Timestamp
from shardforge.txn.feeds.history import Wanted

WANTED = Wanted(Timestamp(0), Timestamp(5), Timestamp(5))


def test_parts_of_several_lists_are_joined() -> None:
    parts = Parts()
    assert parts.joined(b"a", 0, b"short", 0) == b"short"
    assert parts.joined(b"b", 0, b"on", 3) is None
    assert parts.joined(b"c", 0, b"tw", 1) is None
    assert parts.joined(b"b", 2, b"e", 2) is None
    assert parts.joined(b"c", 2, b"o", 0) == b"two"
    assert parts.joined(b"b", 3, b"ly", 0) == b"onely"


def test_a_list_whose_parts_are_lost_begins_again() -> None:
    parts = Parts()
    with pytest.raises(TransactionError, match="missing"):
        parts.joined(b"a", 2, b"x", 0)
    assert parts.joined(b"a", 0, b"xx", 1) is None
    with pytest.raises(TransactionError, match="missing"):
        parts.joined(b"a", 0, b"xx", 1)
    for number in range(LISTS_MAX + 2):
        parts.joined(b"%d" % number, 0, b"x", 1)
    with pytest.raises(TransactionError, match="missing"):
        parts.joined(b"0", 1, b"x", 0)


def test_only_a_long_page_is_remembered() -> None:
    parts = Parts()
    long, short = (Page(b"x" * size, 1, b"", b"", b"", 1.0) for size in (PART_BYTES + 1, 10))
    parts.keep(WANTED, b"k", long)
    assert parts.page(WANTED, b"k") is long
    assert parts.page(WANTED, b"kk") is None
    parts.keep(WANTED, b"k", short)
    assert parts.page(WANTED, b"k") is None
