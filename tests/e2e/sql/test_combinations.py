"""Random combinations of SQL's features give PostgreSQL's answers. `make soak SOAK=combinations` runs many more."""

from __future__ import annotations

import pytest

from bench.servers import beside_postgres
from tests.combinations import collations, evaluation
from tests.combinations.compare import Answer, agrees, compare, dsn_of


@pytest.mark.slow
@pytest.mark.needs("initdb")
@pytest.mark.parametrize("fast_paths", [True, False])
def test_random_combinations_answer_as_postgresql_does(fast_paths: bool) -> None:
    with beside_postgres() as (postgres, shardforge):
        counts = compare(postgres.dsn, dsn_of(shardforge.dsn, fast_paths=fast_paths), range(200))
    assert counts["differences"] == 0, "the output has a script for each"
    assert counts["without error"] > 100
    assert counts["trigger calls"] > 100


@pytest.mark.slow
@pytest.mark.needs("initdb")
@pytest.mark.parametrize("fast_paths", [True, False])
def test_random_statements_make_the_calls_that_postgresql_makes(fast_paths: bool) -> None:
    with beside_postgres() as (postgres, shardforge):
        counts = evaluation.compare(postgres.dsn, dsn_of(shardforge.dsn, fast_paths=fast_paths), range(200))
    assert counts["differences"] == 0, "the output has each statement"
    assert counts["without error"] > 100
    assert counts["calls"] > 100


@pytest.mark.slow
@pytest.mark.needs("initdb")
def test_collations_travel_with_values_as_in_postgresql() -> None:
    with beside_postgres() as (postgres, shardforge):
        counts = collations.compare(postgres.dsn, shardforge.dsn, range(300))
    assert counts["differences"] == 0, "the output has each query"
    assert counts["without error"] > 250


def test_the_order_of_calls_counts_unless_postgresql_varies_it() -> None:
    def calls(order: str) -> list[Answer]:
        return [Answer("UPDATE 3", calls=tuple(order))]

    assert agrees(calls("abc"), [calls("cba"), calls("abc")])
    assert agrees(calls("abc"), [calls("cba"), calls("bac")])
    assert not agrees(calls("abc"), [calls("cba"), calls("cba")])
    assert not agrees(calls("ab"), [calls("cba"), calls("bac")])
    assert not agrees([Answer("ERROR 23505")], [[Answer("ERROR 23514")], calls("abc")])


def test_what_a_trigger_sees_counts_unless_postgresql_varies_it() -> None:
    def sees(number: int) -> list[Answer]:
        return [Answer("UPDATE 1", calls=(f"t BEFORE ROW sees {number}",))]

    assert agrees(sees(1), [sees(2), sees(3)])
    assert not agrees(sees(1), [sees(2), sees(2)])
