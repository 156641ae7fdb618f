"""The hour 24 is the end of a day that exists."""

import pytest

from tests.inprocess import failure, run


@pytest.mark.parametrize("day", ["2020-01-00", "0000-12-31"])
async def test_a_wrong_date_is_refused_although_the_next_day_exists(session, day):
    assert (await failure(session, f"select '{day} 24:00:00'::timestamp")).sqlstate == "22008"
    assert await run(session, "select '2020-01-31 24:00:00'::timestamp::text") == [("2020-02-01 00:00:00",)]
