"""Parses the values of SET, both as a statement and as a clause of a role, database or function.

Source: PostgreSQL 15, src/backend/utils/misc/guc.c (flatten_set_variable_args).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Protocol, cast

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.stored.routines import NAME_LISTS
from shardforge.sql.types.datetime.interval_text import (
    FULL_RANGE,
    apply_interval_typmod,
    format_interval,
    interval_typmod_in,
    parse_interval,
)

_LIST_SETTINGS: Final = NAME_LISTS | {
    "createrole_self_grant",
    "datestyle",
    "pgaudit.log",
    "restrict_nonsystem_relation_kind",
    "wal_consistency_checking",
}


class _SearchObjects(Protocol):
    def configuration_setting(self, name: str) -> str: ...


class _SessionSettings(Protocol):
    @property
    def catalog(self) -> _SearchObjects: ...
    def show(self, name: str) -> str: ...
    def check_stored(self, name: str, value: str) -> None: ...


def value_of(node: Node) -> str:
    """Flatten the arguments of a VariableSetStmt to a string. Raises: 22023."""
    name, values = node["name"], [constant(arg) for arg in node["args"]]
    if len(values) > 1 and name.lower() not in _LIST_SETTINGS:
        raise QueryError(f"SET {name} takes only one argument", "22023")
    return ", ".join(map(quote_identifier, values) if name.lower() in NAME_LISTS else values)


def is_locked(ddl: Ddl, name: str) -> bool:
    """Whether this is an audit log parameter that the current user may neither store nor remove."""
    return name.startswith("pgaudit.") and ddl.ctx.access is not None


def stored_setting(ddl: Ddl, node: Node) -> tuple[str, str | None]:
    """The (name, value) to store for a SET clause. RESET has no value, and RESET ALL has no name either.

    Raises: 42704, 42602, 22023, 42501.
    """
    name, settings = ascii_lower(node.get("name", "")), cast("_SessionSettings", ddl.ctx.settings)
    if is_locked(ddl, name):
        raise QueryError(f'permission denied to set parameter "{name}"', "42501")
    value = None
    if node["kind"] == "VAR_SET_VALUE":
        value = value_of(node)
        settings.check_stored(name, value)
    elif node["kind"] == "VAR_SET_MULTI":
        raise unsupported(f"SET {node['name']} in this context")
    elif node["kind"] == "VAR_SET_CURRENT":
        value = settings.show(name)
    known = pgdata.settings().get(name)
    return name if known is None else known.name, value


def check_named_objects(ddl: Ddl, settings: Iterable[tuple[str, str]]) -> None:
    """Raises: 22023 if a function's SET names a text search configuration that does not exist."""
    for name, value in settings:
        if name == "default_text_search_config":
            cast("_SessionSettings", ddl.ctx.settings).catalog.configuration_setting(value)


def constant(node: Node) -> str:
    """Convert one argument of SET to text. Raises: 42601 for a parameter, which only our parser's grammar allows."""
    match node:
        case {"A_Const": {"sval": value}}:
            return str(value.get("sval", ""))
        case {"A_Const": {"ival": value}}:
            return str(value.get("ival", 0))
        case {"A_Const": {"fval": value}}:
            return str(value["fval"])
        case {"A_Const": {"boolval": value}}:
            return "on" if value.get("boolval") else "off"
        case {
            "TypeCast": {
                "arg": arg,
                "typeName": {"names": [*_, {"String": {"sval": "interval"}}]} as type_name,
            }
        }:
            return f"INTERVAL '{_interval(constant(arg), type_name.get('typmods', []))}'"
        case {"TypeCast": {"arg": arg}}:
            return constant(arg)
        case {"String": {"sval": value}}:
            return str(value)
        case {"Integer": value}:
            return str(value.get("ival", 0))
    raise QueryError(f'syntax error at or near "${node["ParamRef"].get("number", 0)}"', "42601")


def _interval(text: str, modifiers: list[Node]) -> str:
    """Format the interval of SET TIME ZONE INTERVAL, truncated to the specified fields."""
    numbers = [int(constant(modifier)) for modifier in modifiers]
    typmod = interval_typmod_in(numbers) if numbers else -1
    value = parse_interval(text, numbers[0] & FULL_RANGE) if numbers else parse_interval(text)
    return format_interval(apply_interval_typmod(typmod, value))
