"""Which differences between two answers count."""

from __future__ import annotations

import pytest

from shardforge.migration.rehearsal.answers import Answer, difference
from shardforge.sql.types import oids


@pytest.mark.parametrize(
    ("oid", "there", "here", "ordered", "differs"),
    [
        (oids.TEXT, ["a", "B"], ["B", "a"], True, True),
        (oids.TEXT, ["a", "B"], ["B", "a"], False, False),
        (oids.TEXT, ["a", "a", "b"], ["a", "b", "b"], False, True),
        (oids.TEXT, [None], [""], False, True),
        (oids.NUMERIC, ["1.0"], ["1.00"], False, True),
        (oids.FLOAT8, ["0.3", "NaN", "10"], ["9.999999999999998", "0.30000000000000004", "NaN"], False, False),
        (oids.FLOAT8, ["1700000000"], ["1700000001"], False, True),
        (oids.JSONB, ["[0.3]"], ["[0.30000000000000004]"], False, False),
        (oids.JSONB, ["[12345678901234567]"], ["[12345678901234568]"], False, True),
        (oids.OID, ["16385"], ["16400"], False, False),
    ],
)
def test_what_counts(oid, there, here, ordered, differs):
    old, new = (Answer([("a", oid)], [(value,) for value in values]) for values in (there, here))
    assert bool(difference(old, new, ordered=ordered)) == differs


def test_a_long_value_is_shown_where_it_differs():
    old, new = (Answer([("a", oids.TEXT)], [("x" * 500 + end,)]) for end in "12")
    shown = "..." + "x" * 20
    assert (
        difference(old, new, ordered=True) == f"Row 1 is ('{shown}1') on the source, and ('{shown}2') on the cluster."
    )
