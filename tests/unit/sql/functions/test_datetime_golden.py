"""Dates, times and intervals answer as PostgreSQL 15 did: input, functions and templates, errors included."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.sql.types.datetime import interval_text
from tests.golden.calls import assert_recorded, function, through_text


def interval(case: dict[str, Any]) -> str:
    numbers = case.get("typmod")
    if numbers is None:
        return interval_text.format_interval(interval_text.parse_interval(case["text"]))
    typmod = interval_text.interval_typmod_in(numbers)
    fields = typmod >> 16 & interval_text.FULL_RANGE
    value = interval_text.parse_interval(case["text"], fields)
    return interval_text.format_interval(interval_text.apply_interval_typmod(typmod, value))


@pytest.mark.parametrize(
    ("file", "compute"),
    [
        ("datetime/input.jsonl", through_text),
        ("datetime/interval.jsonl", interval),
        ("datetime/functions.jsonl", function),
        ("datetime/format.jsonl", function),
    ],
    ids=["input", "interval", "functions", "format"],
)
def test_answers_are_postgresqls(file: str, compute: Any) -> None:
    assert_recorded(file, compute)
