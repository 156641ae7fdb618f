"""The pages of a cached index, compared with the sorted rows that they were filled from."""

from __future__ import annotations

from random import Random

import pytest

from shardforge.txn.replicated.pages import VALUE_BYTES_MAX, Page, Pages

START, END = b"\x00", b"\xff"


@pytest.mark.parametrize("seed", range(20))
def test_pages_show_exactly_the_rows_of_their_spans(seed: int) -> None:
    rng, pages = Random(seed), Pages(START, END)
    rows = [(bytes([key]), bytes([key]) * 2) for key in sorted(rng.sample(range(1, 60), 25))]
    hits = 0
    for _ in range(300):
        low, high = (bytes([bound]) for bound in sorted(rng.sample(range(64), 2)))
        reverse, count = rng.random() < 0.5, rng.randint(1, 5)
        page = pages.at(high if reverse else low, reverse)
        if page is None:
            start, end = pages.gap(high if reverse else low, reverse)
            inside = [row for row in rows if start <= row[0] < end]
            if len(inside) > 3:
                inside = inside[-3:] if reverse else inside[:3]
                start, end = (inside[0][0], end) if reverse else (start, inside[-1][0] + b"\x00")
            pages.add(Page(start, end, inside))
            continue
        hits += 1
        found, reached = page.rows(low, high, count, reverse)
        start, end = (reached, high) if reverse else (low, reached)
        assert low <= start < end <= high
        assert len(found) <= count
        assert found == sorted((row for row in rows if start <= row[0] < end), reverse=reverse)
        if not reverse:
            assert page.entry(low) == (0, dict(rows).get(low))
        if rng.random() < 0.2:
            pages.remove(page)
    assert hits > 100


def test_a_large_value_is_neither_kept_nor_skipped() -> None:
    page = Page(START, END, [(b"a", b"1"), (b"b", bytes(VALUE_BYTES_MAX + 1)), (b"c", b"3")])
    assert page.size == Page(START, END, [(b"a", b"1"), (b"b", b""), (b"c", b"3")]).size
    assert page.entry(b"b") is None
    assert page.rows(START, END, 9, False) == ([(b"a", b"1")], b"a\x00")
    assert page.rows(b"a\x00", END, 9, False) is None
    assert page.rows(START, END, 9, True) == ([(b"c", b"3")], b"c")
