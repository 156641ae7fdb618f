"""The run-time parameters a session knows (PostgreSQL chapter 20), as one table.

A parameter is accepted only with values that mean here what they mean in PostgreSQL; parameters that PostgreSQL
has and that cannot change an answer (planner and maintenance hints) are accepted and kept. Anything else is 42704
or 22023.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from shardforge import copies
from shardforge.errors import QueryError, abridged, unsupported
from shardforge.sql.functions.datetime_arithmetic import timestamp_pl_interval
from shardforge.sql.session import tuning
from shardforge.sql.session.search_path import names_in
from shardforge.sql.types.encodings import convertible, encoding_named
from shardforge.sql.types.interval_text import parse_interval
from shardforge.sql.types.textsearch_names import CONFIGURATIONS
from shardforge.sql.types.timezone import interval_zone_name, timezone_setting
from shardforge.sql.types.tokens import TokenPattern

_TIME_UNITS_MS = {"us": 0.001, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


@dataclass(frozen=True, slots=True)
class Parameter:
    """One parameter: `normalize` returns the text to keep, or raises ValueError."""

    name: str
    default: str
    normalize: Callable[[str], str]
    reported: bool = False
    """Sent to the client as ParameterStatus whenever it changes."""
    read_only: bool = False
    description: str = ""


def _text_search(value: str) -> str:
    """The name of a configuration, with its schema if PostgreSQL has it: no catalog is at hand to look for others."""
    bare = value.strip().lower().removeprefix("pg_catalog.")
    return f"pg_catalog.{bare}" if bare in CONFIGURATIONS else value


def _any(value: str) -> str:
    return value


def _search_path(value: str) -> str:
    deque(names_in(value), maxlen=0)
    return value


def _boolean(value: str) -> str:
    low = value.lower()
    if low in ("on", "true", "yes", "1", "t", "y"):
        return "on"
    if low in ("off", "false", "no", "0", "f", "n"):
        return "off"
    raise ValueError


def _milliseconds(value: str) -> str:
    match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(us|ms|s|min|h|d)?", value.strip())
    if match is None:
        raise ValueError
    total = round(float(match[1]) * _TIME_UNITS_MS[match[2] or "ms"])
    if total > 2**31 - 1:
        raise ValueError
    for unit in ("d", "h", "min", "s"):
        size = int(_TIME_UNITS_MS[unit])
        if total and total % size == 0:
            return f"{total // size}{unit}"
    return f"{total}ms" if total else "0"


def milliseconds(value: str) -> int:
    """Milliseconds of a kept time value such as "30s"."""
    match = re.fullmatch(r"(\d+)(ms|s|min|h|d)?", value)
    assert match is not None, "normalized when it was set"
    return int(int(match[1]) * _TIME_UNITS_MS[match[2] or "ms"])


def _one_of(*options: str) -> Callable[[str], str]:
    def normalize(value: str) -> str:
        if value.lower() not in options:
            raise ValueError
        return value.lower()

    return normalize


def _only_off(value: str) -> str:
    """A switch that cannot be turned on here."""
    if _boolean(value) != "off":
        raise ValueError
    return "off"


def _with_oids(value: str) -> str:
    """Dumps of PostgreSQL 11 and older turn it off."""
    if _boolean(value) != "off":
        raise unsupported("a table declared WITH OIDS")
    return "off"


def _no_timeout(value: str) -> str:
    """Dumps of PostgreSQL 17 and newer turn it off."""
    if _milliseconds(value) != "0":
        raise unsupported("a transaction_timeout other than 0")
    return "0"


def _integer(low: int, high: int) -> Callable[[str], str]:
    def normalize(value: str) -> str:
        number = int(value)
        if not low <= number <= high:
            raise ValueError
        return str(number)

    return normalize


def _float(value: str) -> str:
    float(value)
    return value


def _commit_mode(value: str) -> str:
    """How long a COMMIT must wait at least: here it always waits for the disks of a majority."""
    low = value.lower()
    return low if low in ("local", "remote_write", "remote_apply") else _boolean(low)


_INTERVAL = re.compile(r"interval\s*'([^']*)'", re.IGNORECASE)


def _time_zone(value: str) -> str:
    if not value.lower().startswith("interval"):
        return timezone_setting(value)
    match = _INTERVAL.fullmatch(value)
    if match is None:
        raise ValueError
    offset = parse_interval(match[1])
    return interval_zone_name(value, offset.months, offset.days, offset.micros)


_STYLES = (("iso", "ISO"), ("sql", "SQL"), ("postgres", "Postgres"), ("german", "German"))
_ORDERS = (("ymd", "YMD"), ("dmy", "DMY"), ("euro", "DMY"), ("mdy", "MDY"), ("us", "MDY"), ("noneuro", "MDY"))


def _no_date_style(value: str, detail: str) -> QueryError:
    return QueryError(f'invalid value for parameter "DateStyle": "{abridged(value)}"', "22023", detail=detail)


def date_style(value: str, current: str) -> str:
    """What SET DateStyle = `value` makes of the current one: a style, an order of day and month, or both."""
    styles: set[str] = set()
    orders: set[str] = set()
    for word in (abridged(copies.trimmed(part)).lower() for part in copies.split(value, ",")):
        if word == "default":
            word_style, word_order = "ISO", "MDY"
        else:
            exact = word if word in ("iso", "sql", "german", "ymd", "dmy", "mdy", "us") else ""
            known = exact or next((stem for stem in ("postgres", "euro", "noneuro") if word.startswith(stem)), "")
            word_style, word_order = dict(_STYLES).get(known, ""), dict(_ORDERS).get(known, "")
            if not known:
                raise _no_date_style(value, f'Unrecognized key word: "{word}".')
        styles.update(filter(None, [word_style]))
        orders.update(filter(None, [word_order]))
    if len(styles) > 1 or len(orders) > 1:
        raise _no_date_style(value, 'Conflicting "datestyle" specifications.')
    style, order = current.split(", ")
    return f"{min(styles, default=style)}, {min(orders, default='DMY' if 'German' in styles else order)}"


def _encoding(value: str) -> str:
    found = encoding_named(value)
    if found is None:
        raise ValueError
    if not convertible(found):
        raise QueryError(
            f'invalid value for parameter "client_encoding": "{value}"',
            "22023",
            detail=f"Conversion between {found} and UTF8 is not supported.",
        )
    return found


def _past(value: str) -> str:
    text = value.strip()
    if text.startswith("-"):
        try:
            span = parse_interval(text)
        except QueryError as error:
            raise ValueError(text) from error
        if timestamp_pl_interval(0, span) >= 0:
            raise ValueError(text)
    elif text and not re.match(r"\d{4,}-\d", text):
        raise ValueError(text)  # 'now' and its kin mean something else each time
    return text


COMMIT_KEY_LENGTH_MAX = 255


def _commit_key(value: str) -> str:
    if len(value) > COMMIT_KEY_LENGTH_MAX or not value.isprintable():
        raise ValueError
    return value


_ISOLATION = _one_of("read committed", "repeatable read", "serializable", "read uncommitted")

_TABLE = [
    Parameter("allow_system_table_mods", "off", _only_off),
    Parameter("application_name", "", _any, reported=True),
    Parameter("array_nulls", "on", _one_of("on")),
    Parameter("backslash_quote", "safe_encoding", _one_of("safe_encoding")),
    Parameter("bytea_output", "hex", _one_of("hex", "escape")),
    Parameter("check_function_bodies", "on", _boolean),
    Parameter("client_encoding", "UTF8", _encoding, reported=True),
    Parameter(
        "client_min_messages",
        "notice",
        _one_of("debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "info", "notice", "warning", "error"),
    ),
    Parameter("DateStyle", "ISO, MDY", lambda value: date_style(value, "ISO, MDY"), reported=True),
    Parameter("deadlock_timeout", "1s", _milliseconds),
    Parameter("default_table_access_method", "heap", _one_of("heap")),
    Parameter("default_tablespace", "", _any),
    Parameter("default_text_search_config", "pg_catalog.english", _text_search),
    Parameter("default_toast_compression", "pglz", _one_of("pglz", "lz4")),
    Parameter("default_transaction_deferrable", "off", _boolean),
    Parameter("default_transaction_isolation", "read committed", _ISOLATION),
    Parameter("default_transaction_read_only", "off", _boolean, reported=True),
    Parameter("default_with_oids", "off", _with_oids),
    Parameter("escape_string_warning", "on", _boolean),
    Parameter("exit_on_error", "off", _only_off),
    Parameter("extra_float_digits", "1", _integer(-15, 3)),
    Parameter("hot_standby", "on", _boolean, read_only=True),
    Parameter("idle_in_transaction_session_timeout", "0", _milliseconds),
    Parameter("idle_session_timeout", "0", _milliseconds),
    Parameter("ignore_checksum_failure", "off", _only_off),
    Parameter("in_hot_standby", "off", _boolean, reported=True, read_only=True),
    Parameter("integer_datetimes", "on", _boolean, reported=True, read_only=True),
    Parameter(
        "IntervalStyle",
        "postgres",
        _one_of("postgres", "postgres_verbose", "sql_standard", "iso_8601"),
        reported=True,
    ),
    Parameter("is_superuser", "on", _boolean, reported=True, read_only=True),
    Parameter("lc_collate", "C", _any, read_only=True),
    Parameter("lc_ctype", "C", _any, read_only=True),
    Parameter("lc_messages", "C", _one_of("c")),
    Parameter("lc_monetary", "C", _one_of("c")),
    Parameter("lc_numeric", "C", _one_of("c")),
    Parameter("lc_time", "C", _one_of("c")),
    Parameter("lock_timeout", "0", _milliseconds),
    Parameter("log_level", "info", _one_of("debug", "info", "warning", "error")),
    Parameter("maintenance_work_mem", "64MB", _any),
    Parameter("max_connections", "100", _any, read_only=True),
    Parameter("max_identifier_length", "63", _any, read_only=True),
    Parameter("max_index_keys", "32", _any, read_only=True),
    Parameter("max_prepared_transactions", "0", _any, read_only=True),
    Parameter("password_encryption", "scram-sha-256", _one_of("scram-sha-256", "md5")),
    Parameter("quote_all_identifiers", "off", _only_off),
    Parameter("role", "none", _any),
    Parameter("row_security", "on", _boolean),
    Parameter("search_path", '"$user", public', _search_path),
    Parameter("server_encoding", "UTF8", _any, reported=True, read_only=True),
    Parameter("server_version", "15.0 (ShardForge)", _any, reported=True, read_only=True),
    Parameter("server_version_num", "150000", _any, read_only=True),
    Parameter("session_authorization", "shardforge", _any, reported=True, read_only=True),
    Parameter("session_replication_role", "origin", _one_of("origin", "replica", "local")),
    Parameter("shardforge.as_of_system_time", "", _past),
    Parameter("shardforge.columnar", "on", _boolean),
    Parameter("shardforge.commit_key", "", _commit_key),
    Parameter("shardforge.skip_damaged", "off", _boolean),
    Parameter("shardforge.consistency_level", "strong", _one_of("strong", "bounded", "eventual")),
    Parameter("shared_buffers", "128MB", _any, read_only=True),
    Parameter("ssl", "off", _boolean, read_only=True),
    Parameter("standard_conforming_strings", "on", _boolean, reported=True),
    Parameter("statement_timeout", "0", _milliseconds),
    Parameter("synchronize_seqscans", "on", _boolean),
    Parameter("synchronous_commit", "on", _commit_mode),
    Parameter("tcp_keepalives_count", "0", _integer(0, 127)),
    Parameter("tcp_keepalives_idle", "0", _integer(0, 32767)),
    Parameter("tcp_keepalives_interval", "0", _integer(0, 32767)),
    Parameter("tcp_user_timeout", "0", _integer(0, 2**31 - 1)),
    Parameter("TimeZone", "UTC", _time_zone, reported=True),
    Parameter("timezone_abbreviations", "Default", _one_of("default")),
    Parameter("transaction_deferrable", "off", _boolean),
    Parameter("transaction_isolation", "read committed", _ISOLATION),
    Parameter("transaction_read_only", "off", _boolean),
    Parameter("transaction_timeout", "0", _no_timeout),
    Parameter("transform_null_equals", "off", _only_off),
    Parameter("wal_level", "replica", _any, read_only=True),
    Parameter("work_mem", "4MB", _any),
    Parameter("xmlbinary", "base64", _one_of("base64")),
    Parameter("xmloption", "content", _one_of("content", "document")),
    Parameter("zero_damaged_pages", "off", _only_off),
]

PARAMETERS: dict[str, Parameter] = {p.name.lower(): p for p in _TABLE}
PARAMETERS.update({name: Parameter(name, default, _boolean) for name, default in tuning.SWITCHES.items()})
PARAMETERS.update({name: Parameter(name, default, _any) for name, default in tuning.VALUES.items()})

REPORTED = tuple(sorted((p for p in PARAMETERS.values() if p.reported), key=lambda p: p.name))


def parameter(name: str) -> Parameter:
    """The parameter called `name` in any case; 42704 when there is none."""
    name = abridged(name)
    found = PARAMETERS.get(name.lower())
    if found is None:
        raise QueryError(f'unrecognized configuration parameter "{name}"', "42704")
    return found


_RUNS = [TokenPattern(run) for run in (r"(\s)\s+", r"(?<!0)(0{400})0+", r"(?<!\d)(\d{800})\d+")]
"""Blanks and digits of which the first ones decide what a value means."""


def _shortened(value: str) -> str:
    """A long value as a short one that means the same, as it is read in one turn."""
    for run in _RUNS:
        value = run.sub(lambda found: found[1], value)
    return abridged(value)


def normalized(name: str, value: str, current: str | None = None) -> str:
    """`value` as it is kept for parameter `name`; 22023 when it cannot be, 55P02 when it is read only.

    `current` is what it was until now: a new DateStyle may leave a part of it.
    """
    found = parameter(name)
    if found.read_only:
        raise QueryError(f'parameter "{found.name}" cannot be changed', "55P02")
    if len(value) > copies.SMALL and found.normalize not in (_any, _search_path) and found.name != "DateStyle":
        value = _shortened(value)
    try:
        if found.name == "DateStyle" and current is not None:
            return date_style(value, current)
        return found.normalize(value)
    except (ValueError, OverflowError):
        raise QueryError(f'invalid value for parameter "{found.name}": "{value}"', "22023") from None
