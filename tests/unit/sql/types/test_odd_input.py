"""Input at the edges of what a type or a statement takes."""

from __future__ import annotations

import struct

import pytest

from shardforge.errors import QueryError
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.types.registry import receive_function
from shardforge.sql.types.xml import problem_of
from tests.inprocess import answer, failure, run, run_each


async def test_a_float_that_is_no_number_may_have_a_sign(session: Session) -> None:
    assert await run(session, "SELECT '-nan'::float8::text, ' +NaN'::float4::text") == [("NaN", "NaN")]


async def test_a_vector_takes_no_number_that_only_python_reads(session: Session) -> None:
    await run(session, "CREATE EXTENSION vector")
    for text in ("[1_0]", "[١]", "[\u00a01]"):
        assert (await failure(session, f"SELECT '{text}'::vector")).sqlstate == "22P02"


def test_the_depth_of_xml_is_limited_wherever_its_pieces_end() -> None:
    assert not problem_of("<a>" * 100_000 + "</a>" * 100_000, document=True)
    assert problem_of("<a>" * 100_001 + "</a>" * 100_001, document=True)


async def test_the_query_of_a_copy_has_no_parameters(session: Session) -> None:
    assert (await failure(session, "COPY (SELECT $1) TO STDOUT")).sqlstate == "42P02"


async def test_a_copy_past_policies_that_are_turned_off_lacks_a_right(session: Session) -> None:
    await run_each(session, "CREATE TABLE t (i int)", "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "CREATE ROLE r")
    await run_each(session, "GRANT ALL ON t TO r", "SET ROLE r", "SET row_security = off")
    assert (await failure(session, "COPY t FROM STDIN")).sqlstate == "42501"


@pytest.mark.parametrize(
    ("expression", "outcome"),
    [
        ("'1e140000'::jsonpath", "22003"),
        ("'1e99999999999999999999'::jsonpath", "22003"),
        ("'1e-20000'::jsonpath", "22003"),
        ("length('1e1000'::jsonpath::text)", [(1001,)]),
        ("'a' ~ ('a{' || repeat('9', 5000) || '}')", "2201B"),
        ("'a' ~ ('a{1,' || repeat('9', 5000) || '}')", "2201B"),
        ("'a' ~ ('a{' || repeat('0', 5000) || '1}')", [(True,)]),
        ("'a' ~ ('\\' || repeat('1', 5000))", [(False,)]),
        ("('1.' || repeat('1', 5000))::jsonb::int", [(1,)]),
    ],
)
async def test_very_long_numbers_get_postgresql_s_answers(session: Session, expression: str, outcome) -> None:
    assert await answer(session, f"SELECT {expression}") == outcome


@pytest.mark.parametrize("shape", [(-1, 1, -1, 1), (0, 1, -1, 1), (1, 2**31 - 1)])
def test_a_binary_array_has_valid_bounds(shape) -> None:
    data = struct.pack(f">iiI{len(shape)}iii", len(shape) // 2, 0, 23, *shape, 4, 7)
    with pytest.raises(QueryError) as refusal:
        receive_function(1007, Settings())(data)
    assert refusal.value.sqlstate == "54000"
