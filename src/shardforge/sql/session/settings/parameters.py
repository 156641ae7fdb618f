"""Declares the run-time parameters of a session (PostgreSQL chapter 20) in one table.

A parameter accepts only values that mean the same here as in PostgreSQL. PostgreSQL's parameters that cannot change a
result (planner and maintenance hints) are accepted and stored. Anything else raises 42704 or 22023.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from functools import lru_cache, partial

from shardforge.config.live import SYSTEM_KEYS
from shardforge.config.sections import Config, entries, value_of
from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.sql import pgdata
from shardforge.sql.catalog.operator_classes import refuse_index_method
from shardforge.sql.catalog.passwords import ITERATIONS
from shardforge.sql.catalog.replication.slots import SLOTS_MAX
from shardforge.sql.catalog.statistics import BLOCK_BYTES
from shardforge.sql.functions.datetime.arithmetic import timestamp_pl_interval
from shardforge.sql.pgdata.releases import DEFAULT_VERSION, VERSION_SETTING, VERSIONS, only_for_databases
from shardforge.sql.plan import SWITCHES
from shardforge.sql.routines.extra_checks import checks_in
from shardforge.sql.session.settings import audit_policy, ignored_parameters, server_parameters
from shardforge.sql.session.settings.parameter_types import NoSwitchError, switch, typed_value
from shardforge.sql.session.settings.search_path import names_in
from shardforge.sql.types.datetime.interval_text import parse_interval
from shardforge.sql.types.datetime.timezone import interval_zone_name, timezone_setting
from shardforge.sql.types.encodings import convertible, encoding_named
from shardforge.sql.types.textsearch_names import CONFIGURATIONS
from shardforge.sql.types.tokens import TokenPattern

_TIME_UNITS_MS = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


@dataclass(frozen=True, slots=True)
class Parameter:
    """One parameter. `normalize` returns the text to store for a value, or raises ValueError."""

    name: str
    default: str
    normalize: Callable[[str], str]
    reported: bool = False
    """Whether it is sent to the client as ParameterStatus whenever it changes."""
    read_only: bool = False


def _text_search(value: str) -> str:
    """Qualify the name of a built-in configuration. Others are unchanged, since no catalog is available here."""
    bare = value.strip(BLANKS).lower().removeprefix("pg_catalog.")
    return f"pg_catalog.{bare}" if bare in CONFIGURATIONS else value


def _any(value: str) -> str:
    return value


def _extra_checks(value: str) -> str:
    checks_in(value)
    return value


def _search_path(value: str) -> str:
    deque(names_in(value), maxlen=0)
    return value


def _typed(name: str) -> Callable[[str], str]:
    """Return a validator that uses the parameter's type, unit and bounds in PostgreSQL."""
    return lambda value: typed_value(pgdata.settings()[name], value)


def _like_postgresql(name: str, default: str) -> Parameter:
    return Parameter(name, default, _typed(name))


@lru_cache(maxsize=64)  # every SET rereads all timeouts
def milliseconds(value: str) -> int:
    """Convert a normalized time value such as "30s" to milliseconds."""
    match = re.fullmatch(r"(\d+)(ms|s|min|h|d)?", value, re.ASCII)
    assert match is not None, "normalized when it was set"
    return int(match[1]) * _TIME_UNITS_MS[match[2] or "ms"]


def _one_of(*options: str) -> Callable[[str], str]:
    def normalize(value: str) -> str:
        for option in options:
            if option.lower() == value.lower():
                return option
        raise ValueError

    return normalize


def _table_method(value: str) -> str:
    refuse_index_method(value)
    return _one_of("heap")(value)


def _membership_options(value: str) -> str:
    if value and not {word.strip(BLANKS) for word in value.lower().split(",", 2)} <= {"inherit", "set"}:
        raise ValueError
    return value


def _only_off(value: str) -> str:
    """Validate a boolean parameter that cannot be turned on here."""
    if switch(value) != "off":
        raise ValueError
    return "off"


def _with_oids(value: str) -> str:
    """Validate default_with_oids, which dumps from PostgreSQL 11 and older turn off."""
    if switch(value) != "off":
        raise QueryError("tables declared WITH OIDS are not supported", "0A000")
    return "off"


def _integer(low: int, high: int) -> Callable[[str], str]:
    def normalize(value: str) -> str:
        number = int(value)
        if not low <= number <= high:
            raise ValueError
        return str(number)

    return normalize


_INTERVAL = re.compile(r"interval\s*'([^']*)'", re.IGNORECASE | re.ASCII)


def _real(low: float, high: float) -> Callable[[str], str]:
    def normalize(value: str) -> str:
        if not low <= float(value) <= high:
            raise ValueError
        return f"{float(value):g}"

    return normalize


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


def _date_style_error(value: str, detail: str) -> QueryError:
    return QueryError(f'invalid value for parameter "DateStyle": "{abridged(value)}"', "22023", detail=detail)


def date_style(value: str, current: str) -> str:
    """Return the result of SET DateStyle = `value`, which names a style, a day and month order, or both."""
    styles: set[str] = set()
    orders: set[str] = set()
    for word in (abridged(part.strip(BLANKS)).lower() for part in sliced.split(value, ",")):
        if word == "default":
            word_style, word_order = "ISO", "MDY"
        else:
            exact = word if word in ("iso", "sql", "german", "ymd", "dmy", "mdy", "us") else ""
            known = exact or next((stem for stem in ("postgres", "euro", "noneuro") if word.startswith(stem)), "")
            word_style, word_order = dict(_STYLES).get(known, ""), dict(_ORDERS).get(known, "")
            if not known:
                raise _date_style_error(value, f'Unrecognized key word: "{word}".')
        styles.update(filter(None, [word_style]))
        orders.update(filter(None, [word_order]))
    if len(styles) > 1 or len(orders) > 1:
        raise _date_style_error(value, 'Conflicting "datestyle" specifications.')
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


def _as_of_time(value: str) -> str:
    text = value.strip(BLANKS)
    if text.startswith("-"):
        try:
            span = parse_interval(text)
        except QueryError as error:
            raise ValueError(text) from error
        if timestamp_pl_interval(0, span) >= 0:
            raise ValueError(text)
    elif text and not re.match(r"\d{4,}-\d", text, re.ASCII):
        raise ValueError(text)  # 'now' and similar words have a different meaning each time
    return text


COMMIT_KEY_LENGTH_MAX = 255


def _commit_key(value: str) -> str:
    if len(value) > COMMIT_KEY_LENGTH_MAX or not value.isprintable():
        raise ValueError
    return value


def _relation_kinds(value: str) -> str:
    if value.strip(BLANKS) and not {word.strip(BLANKS + '"') for word in value.lower().split(",", 16)} <= {
        "view",
        "foreign-table",
    }:
        raise ValueError
    return value


def _planner_off(value: str) -> str:
    names = sorted({name.strip(BLANKS).lower() for name in value.split(",")} - {""})
    if names != ["all"] and not SWITCHES.issuperset(names):
        raise ValueError
    return ",".join(names)


def version_parameters(version: int) -> dict[str, str]:
    """Return the parameter values that report a given major version of PostgreSQL."""
    return {
        VERSION_SETTING: str(version),
        "server_version": f"{version}.0 (ShardForge)",
        "server_version_num": f"{version}0000",
    }


def _version(value: str) -> str:
    if value not in map(str, VERSIONS):
        hint = f"Available values: {', '.join(map(str, VERSIONS))}."
        raise QueryError(f'invalid value for parameter "{VERSION_SETTING}": "{value}"', "22023", hint=hint)
    return value


_DEFAULT_VERSION_VALUES = version_parameters(DEFAULT_VERSION)
_ISOLATION = _one_of("read committed", "repeatable read", "serializable", "read uncommitted")

_TABLE = [
    Parameter("allow_system_table_mods", "off", _only_off),
    Parameter("application_name", "", _any, reported=True),
    Parameter("array_nulls", "on", _one_of("on")),
    Parameter("backslash_quote", "safe_encoding", _one_of("safe_encoding")),
    Parameter("block_size", str(BLOCK_BYTES), _any, read_only=True),
    Parameter("bytea_output", "hex", _one_of("hex", "escape")),
    Parameter("check_function_bodies", "on", switch),
    Parameter("client_encoding", "UTF8", _encoding, reported=True),
    Parameter(
        "client_min_messages",
        "notice",
        _one_of("debug5", "debug4", "debug3", "debug2", "debug1", "debug", "log", "info", "notice", "warning", "error"),
    ),
    Parameter("createrole_self_grant", "", _membership_options),
    Parameter("DateStyle", "ISO, MDY", lambda value: date_style(value, "ISO, MDY"), reported=True),
    _like_postgresql("deadlock_timeout", "1s"),
    Parameter("default_table_access_method", "heap", _table_method),
    Parameter("default_tablespace", "", _any),
    Parameter("default_text_search_config", "pg_catalog.english", _text_search),
    Parameter("default_toast_compression", "pglz", _one_of("pglz", "lz4")),
    Parameter("default_transaction_deferrable", "off", switch),
    Parameter("default_transaction_isolation", "read committed", _ISOLATION),
    Parameter("default_transaction_read_only", "off", switch, reported=True),
    Parameter("default_with_oids", "off", _with_oids),
    Parameter("escape_string_warning", "on", switch),
    _like_postgresql("event_triggers", "on"),
    Parameter("exit_on_error", "off", _only_off),
    _like_postgresql("extra_float_digits", "1"),
    Parameter("hot_standby", "on", switch, read_only=True),
    _like_postgresql("idle_in_transaction_session_timeout", "0"),
    _like_postgresql("idle_session_timeout", "0"),
    Parameter("ignore_checksum_failure", "off", _only_off),
    Parameter("in_hot_standby", "off", switch, reported=True, read_only=True),
    Parameter("integer_datetimes", "on", switch, reported=True, read_only=True),
    Parameter(
        "IntervalStyle",
        "postgres",
        _one_of("postgres", "postgres_verbose", "sql_standard", "iso_8601"),
        reported=True,
    ),
    Parameter("is_superuser", "on", switch, reported=True, read_only=True),
    Parameter("lc_collate", "C", _any, read_only=True),
    Parameter("lc_ctype", "C", _any, read_only=True),
    Parameter("lc_messages", "C", _one_of("C")),
    Parameter("lc_monetary", "C", _one_of("C")),
    Parameter("lc_numeric", "C", _one_of("C")),
    Parameter("lc_time", "C", _one_of("C")),
    _like_postgresql("lock_timeout", "0"),
    Parameter("log_connections", "off", switch, read_only=True),
    Parameter("log_disconnections", "off", switch, read_only=True),
    Parameter("log_level", "info", _one_of("debug", "info", "warning", "error")),
    Parameter("log_lock_waits", "off", switch),
    _like_postgresql("log_min_duration_statement", "-1"),
    _like_postgresql("log_statement", "none"),
    _like_postgresql("maintenance_work_mem", "64MB"),
    Parameter("max_connections", "100", _any, read_only=True),
    Parameter("max_identifier_length", "63", _any, read_only=True),
    Parameter("max_index_keys", "32", _any, read_only=True),
    Parameter("max_prepared_transactions", "0", _any, read_only=True),
    Parameter("password_encryption", "scram-sha-256", _one_of("scram-sha-256", "md5")),
    Parameter("quote_all_identifiers", "off", _only_off),
    Parameter("reserved_connections", "0", _any, read_only=True),
    Parameter("restrict_nonsystem_relation_kind", "", _relation_kinds),
    Parameter("role", "none", _any),
    Parameter("row_security", "on", switch),
    Parameter("scram_iterations", str(ITERATIONS), _one_of(str(ITERATIONS))),
    Parameter("search_path", '"$user", public', _search_path),
    Parameter("server_encoding", "UTF8", _any, reported=True, read_only=True),
    Parameter("server_version", _DEFAULT_VERSION_VALUES["server_version"], _any, reported=True, read_only=True),
    Parameter("server_version_num", _DEFAULT_VERSION_VALUES["server_version_num"], _any, read_only=True),
    Parameter("session_authorization", "shardforge", _any, reported=True, read_only=True),
    Parameter("session_replication_role", "origin", _one_of("origin", "replica", "local")),
    Parameter("shardforge.as_of_system_time", "", _as_of_time),
    Parameter("hnsw.ef_search", "40", _integer(1, 1000)),
    Parameter("hnsw.iterative_scan", "off", _one_of("off", "relaxed_order", "strict_order")),
    Parameter("hnsw.max_scan_tuples", "20000", _integer(1, 2**31 - 1)),
    Parameter("hnsw.scan_mem_multiplier", "1", _real(1, 1000)),
    Parameter("ivfflat.iterative_scan", "off", _one_of("off", "relaxed_order")),
    Parameter("ivfflat.max_probes", "32768", _integer(1, 32_768)),
    Parameter("ivfflat.probes", "1", _integer(1, 32_768)),
    Parameter("plpgsql.check_asserts", "on", switch),
    Parameter("plpgsql.extra_errors", "none", _extra_checks),
    Parameter("plpgsql.extra_warnings", "none", _extra_checks),
    Parameter("plpgsql.print_strict_params", "off", switch),
    Parameter("plpgsql.variable_conflict", "error", _one_of("error", "use_variable", "use_column")),
    Parameter("shardforge.bulk_work", "", _one_of("auto", "rows", "workers", "")),
    Parameter("shardforge.columnar", "on", switch),
    Parameter("shardforge.commit_key", "", _commit_key),
    Parameter("shardforge.fast_paths_off", "off", lambda value: "on" if value.lower() == "all" else switch(value)),
    Parameter("shardforge.planner_off", "", _planner_off),
    Parameter(VERSION_SETTING, _DEFAULT_VERSION_VALUES[VERSION_SETTING], _version, read_only=True),
    Parameter("shardforge.skip_damaged", "off", switch),
    Parameter("shardforge.consistency_level", "strong", _one_of("strong", "bounded", "eventual")),
    Parameter("shared_buffers", "128MB", _any, read_only=True),
    Parameter("ssl", "off", switch, read_only=True),
    Parameter("standard_conforming_strings", "on", switch, reported=True),
    _like_postgresql("statement_timeout", "0"),
    Parameter("superuser_reserved_connections", "3", _any, read_only=True),
    Parameter("synchronize_seqscans", "on", switch),
    _like_postgresql("synchronous_commit", "on"),
    Parameter("tcp_keepalives_count", "0", _integer(0, 127)),
    Parameter("tcp_keepalives_idle", "0", _integer(0, 32767)),
    Parameter("tcp_keepalives_interval", "0", _integer(0, 32767)),
    Parameter("tcp_user_timeout", "0", _integer(0, 2**31 - 1)),
    Parameter("TimeZone", "UTC", _time_zone, reported=True),
    Parameter("timezone_abbreviations", "Default", _one_of("Default")),
    Parameter("transaction_deferrable", "off", switch),
    Parameter("transaction_isolation", "read committed", _ISOLATION),
    Parameter("transaction_read_only", "off", switch),
    _like_postgresql("transaction_timeout", "0"),
    Parameter("transform_null_equals", "off", _only_off),
    Parameter("wal_level", "logical", _any, read_only=True),
    Parameter("data_directory_mode", "0700", _any, read_only=True),  # pg_recvlogical asks for it
    Parameter("max_replication_slots", str(SLOTS_MAX), _any, read_only=True),
    Parameter("max_wal_senders", str(SLOTS_MAX), _any, read_only=True),
    _like_postgresql("wal_sender_timeout", "1min"),
    _like_postgresql("work_mem", "4MB"),
    Parameter("xmlbinary", "base64", _one_of("base64", "hex")),
    Parameter("xmloption", "content", _one_of("content", "document")),
    Parameter("zero_damaged_pages", "off", _only_off),
]


def shown_value(value: object) -> str:
    """Format a configuration value as SHOW displays it."""
    return ("on" if value else "off") if isinstance(value, bool) else str(value)


SHOWN_KEYS = sorted(SYSTEM_KEYS)
"""The configuration keys that SHOW can display."""
_NODE_PARAMETERS = {
    **dict.fromkeys(("cluster_name", "data_directory", "ssl_ca_file", "ssl_cert_file", "ssl_key_file"), ""),
    "allow_alter_system": "on",
    "fsync": "on",
    "listen_addresses": "localhost",
    "port": "5432",
}
"""PostgreSQL parameters whose values come from the node's configuration."""
_TABLE += [Parameter(name, default, _any, read_only=True) for name, default in _NODE_PARAMETERS.items()]
_TABLE += [Parameter(name, shown_value(value_of(Config(), name)), _any, read_only=True) for name in SHOWN_KEYS]
_TABLE += [
    Parameter(name, value, partial(audit_policy.normalized, name)) for name, value in audit_policy.DEFAULTS.items()
]

PARAMETERS: dict[str, Parameter] = {p.name.lower(): p for p in _TABLE}
PARAMETERS.update({name: _like_postgresql(name, default) for name, default in ignored_parameters.DEFAULTS.items()})

CONSTANTS: dict[str, Parameter] = {
    name: Parameter(name, value, _any, read_only=True)
    for name, value in (server_parameters.FACTS | server_parameters.WITHOUT_COUNTERPART).items()
}
"""Parameters that have the same value everywhere. Sessions do not store a copy of them."""

GUARDED = frozenset(
    {
        *("config_file", "data_directory", "external_pid_file", "hba_file", "ident_file", "krb_server_keyfile"),
        *("log_directory", "log_filename", "primary_conninfo", "security.rules", "shared_preload_libraries"),
        *("ssl_ciphers", "ssl_dh_params_file", "ssl_ecdh_curve", "ssl_max_protocol_version"),
        *("ssl_min_protocol_version", "ssl_passphrase_command", "unix_socket_directories"),
    }
)
"""Parameters that are visible only to superusers and members of pg_read_all_settings."""

REPORTED = tuple(sorted((p for p in PARAMETERS.values() if p.reported), key=lambda p: p.name))


def parameter(name: str) -> Parameter:
    """Look up a parameter by name, ignoring case. Raises: 42704 if there is none."""
    name = abridged(name)
    found = PARAMETERS.get(name.lower()) or CONSTANTS.get(name.lower())
    if found is None:
        raise QueryError(f'unrecognized configuration parameter "{name}"', "42704")
    return found


_RUNS = [TokenPattern(run) for run in (r"(\s)\s+", r"(?<!0)(0{400})0+", r"(?<!\d)(\d{800})\d+")]
"""Long runs of whitespace and digits, of which only the beginning affects a value's meaning."""


def _shortened(value: str) -> str:
    """Shorten a long value to an equivalent one, because values are parsed without yielding."""
    for run in _RUNS:
        value = run.sub(lambda found: found[1], value)
    return abridged(value)


def normalized(name: str, value: str, current: str | None = None) -> str:
    """Return `value` in the form stored for parameter `name`. Raises: 22023 if invalid, 55P02 if read-only.

    `current` is the previous value, part of which a new DateStyle may keep.
    """
    found = parameter(name)
    if found.name == VERSION_SETTING:
        raise only_for_databases()
    check_changeable(found)
    if found.name == "DateStyle" and current is not None:
        return date_style(value, current)
    return _checked(found, value)


_READ_ONLY_MESSAGES = {
    "postmaster": "cannot be changed without restarting the server",
    "sighup": "cannot be changed now",
    "backend": "cannot be set after connection start",
    "superuser-backend": "cannot be set after connection start",
}
"""PostgreSQL's error texts, by parameter context."""


def check_changeable(found: Parameter) -> None:
    """Raise 55P02 if no session may change the parameter."""
    if found.read_only:
        row = pgdata.settings().get(found.name)
        words = _READ_ONLY_MESSAGES.get("" if row is None else row.context, "cannot be changed")
        raise QueryError(f'parameter "{found.name}" {words}', "55P02")


def _checked(found: Parameter, value: str) -> str:
    is_text = found.normalize in (_any, _search_path) or found.name == "DateStyle"
    if len(value) > sliced.SMALL and not is_text:
        value = _shortened(value)
    try:
        return found.normalize(value)
    except NoSwitchError:
        raise QueryError(f'parameter "{found.name}" requires a Boolean value', "22023") from None
    except ValueError, OverflowError:
        raise QueryError(f'invalid value for parameter "{found.name}": "{value}"', "22023") from None


_WORD = r"[A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*"
_CUSTOM_NAME = TokenPattern(rf"{_WORD}(?:\.{_WORD})+\Z")
RESERVED_PREFIX = "shardforge."
_KEYS = frozenset(f"{section}.{key}" for section, key, _, _ in entries(Config()))
_OWN_PREFIXES = frozenset(name.partition(".")[0] for name in (*_KEYS, *audit_policy.DEFAULTS))


@lru_cache(maxsize=256)
def _is_mistyped(prefix: str, key: str) -> bool:
    """Whether a name resembles a key of its section. The whole pgaudit prefix is reserved, as in PostgreSQL."""
    keys = [name.partition(".")[2] for name in _KEYS if name.startswith(f"{prefix}.")]
    return not keys or bool(get_close_matches(key, keys, n=1, cutoff=0.75))


def check_custom_name(name: str, *, cluster_wide: bool = False) -> None:
    """Check that an application may define a custom parameter with this dotted name.

    ALTER SYSTEM accepts no custom parameter under the prefix of a configuration section or of the audit log. Elsewhere
    only a name that resembles one of ours is rejected as a typo, because applications do set others, such as
    `storage.operation`. Raises: 42602, 42704, or 55P02 for a key that only the configuration can set.
    """
    prefix, _, key = name.partition(".")
    if name in _KEYS:
        raise QueryError(
            f'parameter "{name}" cannot be changed', "55P02", hint="Set it in the configuration of each node."
        )
    if prefix in _OWN_PREFIXES and (cluster_wide or _is_mistyped(prefix, key[:100])):
        message = f'unrecognized configuration parameter "{abridged(name)}"'
        raise QueryError(message, "42704", detail=f'"{prefix}" is a reserved prefix.')
    if name.startswith(RESERVED_PREFIX):
        detail = f'"{RESERVED_PREFIX[:-1]}" is a reserved prefix.'
    elif _CUSTOM_NAME.match(name) is None:
        detail = "Custom parameter names must be two or more simple identifiers separated by dots."
    else:
        return
    raise QueryError(f'invalid configuration parameter name "{abridged(name)}"', "42602", detail=detail)


def check_stored(name: str, value: str) -> None:
    """Validate a value to be stored with a role, database or function. Raises: 42704, 42602, 22023.

    Values that only PostgreSQL can apply are accepted, so that its dumps can be restored.
    """
    row = pgdata.settings().get(name)
    if row is not None and name not in ("timezone", "datestyle"):
        _checked(Parameter(row.name, "", _any if row.vartype == "string" else _typed(name)), value)
    elif name in PARAMETERS or "." not in name:
        _checked(parameter(name), value)
    else:
        check_custom_name(name)


def usable(stored: Mapping[str, str]) -> dict[str, str]:
    """Normalize the stored settings of a role or database. Invalid ones are skipped, so they cannot block a login."""
    valid = {}
    for name, value in stored.items():
        with suppress(QueryError):
            is_known = name.lower() in PARAMETERS or name.lower() in CONSTANTS
            valid[name] = normalized(name, value) if is_known else value
    return valid
