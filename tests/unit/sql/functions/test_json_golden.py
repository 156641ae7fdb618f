"""json, jsonb and jsonpath answer as PostgreSQL 15 did, errors and their details included."""

from __future__ import annotations

from typing import Any

import pytest

from tests.golden.calls import assert_recorded, function, through_text

pytestmark = pytest.mark.both_builds


@pytest.mark.parametrize(
    ("file", "compute"),
    [
        ("json/input.jsonl", through_text),
        ("json/functions.jsonl", function),
        ("json/jsonpath.jsonl", function),
    ],
    ids=["input", "functions", "jsonpath"],
)
def test_answers_are_postgresqls(file: str, compute: Any) -> None:
    assert_recorded(file, compute)
