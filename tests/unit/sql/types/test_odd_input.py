"""Input at the edges of what a type or a statement takes."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from shardforge.sql.types.xml import problem_of
from tests.inprocess import failure, run, run_each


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
