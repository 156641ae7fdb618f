"""What depends on the moment: now() and its kin, 'today' and 'now' as input, one-argument age."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.sql.functions.datetime import make
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.datetime.timezone import timezone_setting
from tests.golden.calls import Settings, call, context
from tests.inprocess import run
from tests.refusals import fails_with

NOON = 760_017_600_000_000  # 2024-01-31 12:00 UTC


class WithClock(Settings):
    transaction_us = NOON


def text(oid: int, value: object, settings: Settings) -> str:
    return types.output_function(oid, settings)(value)


def test_now_is_shown_in_the_session_zone() -> None:
    ctx = context(Settings("America/New_York"), NOON)
    settings = Settings("America/New_York")
    assert text(oids.TIMESTAMPTZ, make.now(ctx), settings) == "2024-01-31 07:00:00-05"


@pytest.mark.parametrize(("zone", "hours"), [("Etc/GMT-14", 14), ("Etc/GMT+12", -12)])
async def test_current_values_follow_the_session_zone(session: Session, zone: str, hours: int) -> None:
    """At any time of day, one of the two zones has another date than UTC."""
    query = f"""
        SELECT current_date = wall::date, localtimestamp = wall, localtime = wall::time,
            current_time::time = wall::time, date_part('timezone_hour', current_time) = {hours},
            current_timestamp(0) = now()::timestamptz(0)
        FROM (SELECT now() AT TIME ZONE 'UTC' + interval '{hours} hours') t (wall)"""
    await run(session, f"SET timezone = '{zone}'")
    assert await run(session, query) == [(True,) * 6]


@pytest.mark.parametrize(
    ("oid", "word", "expected"),
    [
        (oids.DATE, "today", "2024-01-31"),
        (oids.DATE, "tomorrow", "2024-02-01"),
        (oids.DATE, "yesterday", "2024-01-30"),
        (oids.TIMESTAMP, "now", "2024-01-31 12:00:00"),
        (oids.TIMESTAMP, "tomorrow 10:30", "2024-02-01 10:30:00"),
        (oids.TIME, "now", "12:00:00"),
    ],
)
def test_words_for_the_moment_need_a_clock(oid: int, word: str, expected: str) -> None:
    settings = WithClock()
    assert text(oid, types.input_function(oid, settings)(word), settings) == expected
    with fails_with("0A000", QueryError):
        types.input_function(oid, Settings())(word)


def test_age_of_one_argument_counts_from_midnight() -> None:
    assert call("age", [("timestamp", "2024-01-30 12:00")], Settings()) == "12:00:00"


def test_time_zone_settings_read_as_set_time_zone_does() -> None:
    assert timezone_setting("europe/paris") == "Europe/Paris"
    assert timezone_setting("+3") == "<+03>-03"
    assert timezone_setting("-3.5") == "<-03:30>+03:30"
    with fails_with("22023", QueryError):
        timezone_setting("nowhere")


def test_series_cross_daylight_saving_by_the_calendar() -> None:
    settings = Settings("America/New_York")
    args = [
        ("timestamptz", "2024-03-09 12:00"),
        ("timestamptz", "2024-03-11 12:00"),
        ("interval", "1 day"),
    ]
    assert call("generate_series", args, settings) == [
        "2024-03-09 12:00:00-05",
        "2024-03-10 12:00:00-04",
        "2024-03-11 12:00:00-04",
    ]


async def test_a_default_keeps_a_precision_of_zero(session: Session) -> None:
    await run(session, "CREATE TABLE t (a timestamptz DEFAULT CURRENT_TIMESTAMP(0), b time DEFAULT LOCALTIME)")
    shown = await run(session, "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef ORDER BY adnum")
    assert shown == [("CURRENT_TIMESTAMP(0)",), ("LOCALTIME",)]
    assert await run(session, "INSERT INTO t DEFAULT VALUES RETURNING a = date_trunc('second', a)") == [(True,)]
