"""Settings: SET, SET LOCAL, RESET and what a rollback undoes."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.server.pgwire.connection import STARTUP_SECONDS_MAX
from shardforge.sql import pgdata
from shardforge.sql.session.cluster.activity import QUERY_CHARACTERS_MAX
from shardforge.sql.session.settings.parameter_types import typed_value
from shardforge.sql.session.settings.parameters import CONSTANTS, PARAMETERS, usable
from shardforge.sql.session.settings.search_path import names_in
from shardforge.sql.session.settings.values import Settings
from shardforge.storage.wal.log import SEGMENT_SIZE
from tests.inprocess import failure, run, session_of
from tests.refusals import fails_with


def test_local_ends_with_the_transaction_and_session_values_stay() -> None:
    settings = Settings()
    settings.set("timezone", "Europe/Paris")
    settings.set("statement_timeout", "1500", local=True)
    assert (settings.timezone, settings.statement_timeout_ms) == ("Europe/Paris", 1500)
    settings.end_transaction(committed=True)
    assert (settings.timezone, settings.statement_timeout_ms) == ("Europe/Paris", 0)


def test_rollback_undoes_every_set() -> None:
    settings = Settings()
    settings.set("timezone", "Asia/Tokyo")
    mark = settings.mark()
    settings.set("timezone", "Europe/Paris")
    settings.rollback_to(mark)
    assert settings.timezone == "Asia/Tokyo"
    settings.end_transaction(committed=False)
    assert settings.timezone == "UTC"


def test_values_are_shown_as_postgresql_shows_them() -> None:
    settings = Settings()
    settings.set("statement_timeout", "90000")
    assert settings.show("statement_timeout") == "90s"
    settings.set("statement_timeout", "1 min")
    assert settings.show("statement_timeout") == "1min"
    settings.set("datestyle", "german"[:0] or "dmy")
    assert settings.show("DateStyle") == "ISO, DMY"


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("europe/paris", "Europe/Paris"),
        ("US/pacific", "US/Pacific"),
        ("Utc", "UTC"),
        ("est5edt", "EST5EDT"),
        ("-5", "<-05>+05"),
        ("5.5", "<+05:30>-05:30"),
        ("1e1", "<+10>-10"),
        ("+02:30", "+02:30"),
        ("foo-3", "FOO-3"),
        ("interval '-3:30'", "<-03:30>+03:30"),
        ("INTERVAL '3:20:10'", "<+03:20:10>-03:20:10"),
    ],
)
def test_time_zones_in_any_case_are_shown_as_the_database_spells_them(value: str, shown: str) -> None:
    settings = Settings()
    settings.set("TimeZone", value)
    assert settings.show("timezone") == shown


@pytest.mark.parametrize(
    ("value", "detail"),
    [
        ("pst", ""),
        ("", ""),
        ("../etc/passwd", ""),
        ("interval '1:30", ""),
        ("168", "UTC timezone offset is out of range."),
        ("interval '1 day'", "Cannot specify days in time zone interval."),
        ("interval '1 mon'", "Cannot specify months in time zone interval."),
    ],
)
def test_what_is_no_time_zone(value: str, detail: str) -> None:
    with pytest.raises(QueryError) as caught:
        Settings().set("TimeZone", value)
    assert (caught.value.sqlstate, caught.value.detail) == ("22023", detail)
    assert caught.value.message == f'invalid value for parameter "TimeZone": "{value}"'


@pytest.mark.parametrize(
    ("name", "value", "sqlstate"),
    [
        ("no_such_parameter", "1", "42704"),
        ("timezone", "Mars/Olympus", "22023"),
        ("datestyle", "Swiss", "22023"),
        ("server_version", "16", "55P02"),
        ("client_encoding", "mule_internal", "22023"),
        ("standard_conforming_strings", "sometimes", "22023"),
        ("statement_timeout", "soon", "22023"),
        ("transform_null_equals", "on", "22023"),
        ("log_duration", "often", "22023"),
    ],
)
def test_bad_values_are_refused(name: str, value: str, sqlstate: str) -> None:
    with fails_with(sqlstate, QueryError):
        Settings().set(name, value)


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("parallel_setup_cost", "0", "0"),
        ("jit_expressions", "false", "off"),
        ("synchronous_commit", "false", "off"),
        ("synchronous_commit", "Local", "local"),
        ("log_min_duration_statement", "250ms", "250ms"),
        ("default_statistics_target", "1000", "1000"),
        ("session_replication_role", "Local", "local"),
        ("session_replication_role", "replica", "replica"),
    ],
)
def test_settings_that_say_how_postgresql_works_are_kept(name: str, value: str, shown: str) -> None:
    settings = Settings()
    settings.set(name, value)
    assert settings.show(name) == shown


def test_dotted_names_belong_to_the_application() -> None:
    settings = Settings()
    settings.set("myapp.tenant", "blue")
    assert settings.show("myapp.tenant") == "blue"
    settings.end_transaction(committed=False)
    assert (settings.get("myapp.tenant"), settings.get("myapp.other")) == ("", None)


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ('"$user", public', ("$user", "public")),
        ("", ()),
        ("A , b", ("a", "b")),
        ('"x,""y"', ('x,"y',)),
    ],
)
def test_search_path(text: str, names: tuple[str, ...]) -> None:
    assert tuple(names_in(text)) == names
    assert tuple(names_in(text + " " * 100_000)) == names


def test_unclosed_quotes_in_search_path_are_refused() -> None:
    with pytest.raises(QueryError, match="search_path"):
        Settings().set("search_path", '"abc')


@pytest.mark.parametrize(
    ("name", "value", "kept"),
    [
        ("statement_timeout", "0" * 300_000 + "5" + " " * 300_000 + "s", "5s"),
        ("statement_timeout", "2." + "51" * 200_000 + "s", "2515ms"),
        ("extra_float_digits", " " * 300_000 + "2", "2"),
        ("datestyle", "sql, dmy, " * 40_000 + "euro", "SQL, DMY"),
    ],
    ids=["zeros", "fraction", "blanks", "list"],
)
def test_a_long_value_means_what_it_says(name: str, value: str, kept: str) -> None:
    settings = Settings()
    settings.set(name, value)
    assert settings.show(name) == kept


@pytest.mark.parametrize("digits", [400, 300_000])
def test_a_time_of_many_digits_is_refused(digits: int) -> None:
    with fails_with("22023", QueryError):
        Settings().set("statement_timeout", "9" * digits)


async def test_a_table_is_found_at_the_end_of_a_long_search_path(session) -> None:
    await run(session, "CREATE SCHEMA last")
    await run(session, "CREATE TABLE last.t AS SELECT 7")
    path = ", ".join(f"tenant_{number}" for number in range(30_000))
    await run(session, f"SELECT set_config('search_path', '{path}, last', false)")
    assert await run(session, "SELECT *, current_schema() FROM t") == [(7, "last")]


def test_a_session_begins_with_the_stored_values_that_it_can_use() -> None:
    stored = {"statement_timeout": "5 min", "DateStyle": "dmy", "extra_float_digits": "many", "app.tenant": "7"}
    settings = Settings(usable(stored))
    assert (settings.statement_timeout_ms, settings.datestyle, settings.extra_float_digits) == (300_000, "ISO, DMY", 1)
    assert settings.show("app.tenant") == "7"


def test_each_parameter_of_postgresql_is_shown_with_a_value_of_its_type() -> None:
    settings = Settings()
    assert not CONSTANTS.keys() & PARAMETERS.keys()
    assert CONSTANTS.keys() <= pgdata.settings().keys()
    for name, row in pgdata.settings().items():
        value = settings.show(name)
        if name in CONSTANTS and not name.endswith(("_mode", "_permissions")):  # those are shown in octal
            assert value in ("", *row.enumvals) or typed_value(row, value) == value, name


def test_the_constants_that_state_facts_agree_with_the_code() -> None:
    stated = {setting.name: setting.value for setting in Settings().all()}
    assert int(stated["wal_segment_size"]) == SEGMENT_SIZE
    assert int(stated["authentication_timeout"]) == STARTUP_SECONDS_MAX
    assert int(stated["track_activity_query_size"]) == QUERY_CHARACTERS_MAX


async def test_the_settings_of_superusers_follow_the_role_in_open_sessions(node):
    admin, ann = session_of(node), session_of(node)
    await run(admin, "CREATE ROLE ann SUPERUSER")
    await run(ann, "SET SESSION AUTHORIZATION ann")
    changes = ("SET session_replication_role = replica", "SELECT set_config('log_statement', 'none', false)")
    await run(admin, "ALTER ROLE ann NOSUPERUSER")
    for sql in changes:
        assert (await failure(ann, sql)).sqlstate == "42501"
    await run(admin, "ALTER ROLE ann SUPERUSER")
    for sql in changes:
        await run(ann, sql)
