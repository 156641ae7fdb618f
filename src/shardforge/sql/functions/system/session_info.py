"""Functions that report on the session and the server: settings, names, encodings and fixed values.

Source: PostgreSQL 15, chapters 9.26 and 9.27 of the manual.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.errors import QueryError, abridged, unsupported
from shardforge.scheduler.yielding import wait_here
from shardforge.sql import pgdata
from shardforge.sql.catalog.privileges import check_call
from shardforge.sql.catalog.roles import DROPPED_ROLE
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import encodings
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.types.network import client_address
from shardforge.sql.types.values import Array


def _register_getter(source: str, getter: Callable[[EvalContext], object]) -> None:
    """Register a function without arguments that reads its result from the context."""
    implements(source, context=True)(getter)


@implements("currtid_byrelname", context=True)
def current_key(context: EvalContext, cursor: object, table: int, place: int | None = None, name: str = "") -> object:
    """Return one key column of a cursor's current row (see `bind.dml.current_of`). Raises: 34000, 24000."""
    if place is None:
        raise unsupported("currtid2")
    return context.session.key_at_cursor(str(cursor), table, place, name)  # the name may be a variable of any type


@implements("PG_char_to_encoding")
def encoding_number(name: str) -> int:
    """An encoding's number, -1 for an unknown one."""
    found = encodings.encoding_named(name)
    return -1 if found is None else encodings.NAMES.index(found)


@implements("PG_encoding_to_char")
def encoding_name(number: int) -> str:
    """An encoding's name, empty for an unknown one."""
    return encodings.NAMES[number] if 0 <= number < len(encodings.NAMES) else ""


implements("getdatabaseencoding")(lambda: "UTF8")
_register_getter("pg_client_encoding", lambda context: context.settings.show("client_encoding"))


# ---------------------------------------------------------------- settings


@implements("show_config_by_name", "show_config_by_name_missing_ok", context=True)
def current_setting(context: EvalContext, name: str, missing_ok: bool = False) -> str | None:
    """SHOW as a function. With `missing_ok`, an unknown name returns NULL."""
    return context.settings.get(name) if missing_ok else context.settings.show(name)


@implements("set_config_by_name", context=True)
def set_config(context: EvalContext, name: str | None, value: str | None, local: bool | None) -> str:
    """SET as a function. Returns the new value."""
    if name is None:
        raise QueryError("SET requires parameter name", "22004")
    if value is None:
        context.settings.reset(name, local=bool(local))
    else:
        context.settings.set(name, value, local=bool(local))
    return context.settings.show(name)


@implements("pg_settings_get_flags", context=True)
def settings_flags(context: EvalContext, name: str) -> Array | None:
    """PostgreSQL's flags of a parameter; NULL for an unknown name."""
    name = abridged(name).lower()
    if not context.settings.knows(name):
        return None
    return Array(pgdata.setting_flags().get(name, ()))


@implements("pg_reload_conf", context=True)
def pg_reload_conf(context: EvalContext) -> bool:
    """Make every node reload its configuration and certificates. Returns whether all of them succeeded."""
    check_call("pg_reload_conf", context.session.access)
    return wait_here(context.session.backends.reload())


@implements("pgsql_version", context=True)
def version(context: EvalContext) -> str:
    """The version string for clients, which starts with the PostgreSQL version number."""
    return f"PostgreSQL {context.settings.show('server_version')}"


# ---------------------------------------------------------------- user, connection and schemas


def _living(role: str) -> str:
    if role.startswith(DROPPED_ROLE):
        raise QueryError(f"invalid role OID: {role.removeprefix(DROPPED_ROLE)}", "42704")
    return role


_register_getter("current_user", lambda context: _living(context.settings.user))
_register_getter("session_user", lambda context: _living(context.settings.session_user))
_register_getter("current_database", lambda context: context.session.database)
_register_getter("pg_backend_pid", lambda context: context.session.process_id)
_register_getter("system_user", lambda context: context.session.origin.system_user)
_register_getter("inet_client_addr", lambda context: client_address(context.session.origin.host))
_register_getter("inet_client_port", lambda context: context.session.origin.port or None)
_register_getter("inet_server_addr", lambda context: client_address(_server(context)[0]))
_register_getter("inet_server_port", lambda context: _server(context)[1])
_register_getter("current_query", lambda context: context.session.query)


def _server(context: EvalContext) -> tuple[str | None, int | None]:
    return context.session.origin.server or (None, None)


@implements("current_schema", context=True)
def current_schema(context: EvalContext) -> str | None:
    """The first schema of the search path that exists."""
    schemas = context.catalog.current_schemas(False, context.session.process_id)
    return schemas[0] if schemas else None


@implements("current_schemas", context=True)
def current_schemas(context: EvalContext, implicit: bool) -> Array:
    """The schemas searched, with pg_catalog when `implicit`."""
    return Array(context.catalog.current_schemas(implicit, context.session.process_id))


@implements("pg_my_temp_schema", context=True)
def pg_my_temp_schema(context: EvalContext) -> int:
    """The session's temporary schema; 0 while it has none."""
    own = context.catalog.snapshot.schema_by_name(f"{TEMPORARY_PREFIX}{context.session.process_id}")
    return 0 if own is None else own.id


@implements("pg_is_other_temp_schema", context=True)
def pg_is_other_temp_schema(context: EvalContext, oid: int) -> bool:
    """Whether a schema is the temporary schema of another session."""
    schema = context.catalog.snapshot.schema_by_id(oid)
    return schema is not None and schema.temporary_session not in (0, context.session.process_id)


@implements("pg_postmaster_start_time", "pg_conf_load_time", context=True)
def pg_postmaster_start_time(context: EvalContext) -> int:
    """The time at which this node started."""
    return context.session.instance.started_us - UNIX_EPOCH_TO_2000_US


# ---------------------------------------------------------------- LISTEN and NOTIFY


@implements("pg_notify", context=True)
def pg_notify(context: EvalContext, channel: str | None, payload: str | None) -> str:
    """NOTIFY as a function. Raises: 22023, 54000."""
    context.session.channels.notify(channel or "", payload or "")
    return ""


@implements("pg_listening_channels", context=True)
def pg_listening_channels(context: EvalContext) -> tuple[str, ...]:
    """The channels that the session listens to."""
    return tuple(context.session.channels.listening)


@implements("pg_notification_queue_usage", context=True)
def pg_notification_queue_usage(context: EvalContext) -> float:
    """The usage of the fullest notification inbox, from 0 to 1."""
    return wait_here(context.session.backends.inbox_usage())


@implements("pg_last_xact_replay_timestamp", context=True)
def last_replayed(context: EvalContext) -> int | None:
    """Return the timestamp up to which a standby cluster has replayed changes, or at which a follower reads.

    The result is NULL in all other cases.
    """
    instance = context.session.instance
    follower, replayed = instance.stale_store, instance.replayed_us
    if follower is not None:
        time_us = follower.time_us if follower.timestamp else 0
    else:
        time_us = wait_here(replayed()) if replayed is not None and context.session.in_recovery else 0
    return time_us - UNIX_EPOCH_TO_2000_US if time_us else None


# ---------------------------------------------------------------- constants and simple session facts

implements("pg_jit_available")(lambda: False)
_register_getter("pg_is_in_recovery", lambda context: context.session.in_recovery)
_register_getter("pg_trigger_depth", lambda context: context.session.routines.trigger_depth)
implements("pg_tablespace_location")(lambda oid: "")
