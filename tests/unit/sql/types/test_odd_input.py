"""Input at the edges of what a type or a statement takes."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from shardforge.sql.types.xml import problem_of
from tests.inprocess import failure, run


async def test_a_float_that_is_no_number_may_have_a_sign(session: Session) -> None:
    assert await run(session, "SELECT '-nan'::float8::text, ' +NaN'::float4::text") == [("NaN", "NaN")]


def test_the_depth_of_xml_is_limited_wherever_its_pieces_end() -> None:
    assert not problem_of("<a>" * 100_000 + "</a>" * 100_000, document=True)
    assert problem_of("<a>" * 100_001 + "</a>" * 100_001, document=True)


async def test_the_query_of_a_copy_has_no_parameters(session: Session) -> None:
    assert (await failure(session, "COPY (SELECT $1) TO STDOUT")).sqlstate == "42P02"
