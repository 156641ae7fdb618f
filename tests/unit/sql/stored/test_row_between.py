"""Releases up to 0.6.0 bound a row's BETWEEN as a comparison of whole records."""

from unittest.mock import patch

import pytest

from shardforge.sql.bind.dispatch import bind
from shardforge.sql.bind.expressions import operators
from shardforge.sql.session.session import Session
from shardforge.sql.stored.result_changes import RESULT_CHANGES
from tests.inprocess import answer, run


def as_records(scope, names, left, right, location):
    return operators.make_operator(scope, names, bind(scope, left), bind(scope, right), location)


async def test_a_stored_view_still_compares_records_if_a_bound_has_no_fields(session: Session) -> None:
    query = "SELECT (1, 2) BETWEEN (SELECT ROW(1, 1)) AND (1, 9) AS a, (1, NULL::int) BETWEEN (1, 1) AND (2, 9) AS b"
    with patch.object(operators, "_compare", as_records):
        await run(session, f"CREATE VIEW v AS {query}")
    assert await answer(session, "TABLE v") == [(True, None)]
    assert "ROW(1, 2) >= ( SELECT ROW(1, 1)" in (await run(session, "SELECT pg_get_viewdef('v')"))[0][0]
    assert await answer(session, query) == "42601"


@pytest.mark.parametrize(
    ("body", "is_changed"),
    [
        ("select (a, b) between (1, 1) and (2, 9)", True),
        ("RETURN ROW(a, b) NOT BETWEEN SYMMETRIC ROW(1, 1) AND high", True),
        ("select (a, b) between low and (2, 9)", True),
        ("select length(a) between 1 and 9", False),
    ],
)
def test_an_index_over_a_function_that_has_one_is_rebuilt(body: str, *, is_changed: bool) -> None:
    assert any(one.revision == 7 and one.affects_text(body) for one in RESULT_CHANGES) == is_changed
