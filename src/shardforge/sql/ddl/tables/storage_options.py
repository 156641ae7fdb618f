"""Parses the WITH (...) options of tables and indexes.

PostgreSQL's storage parameters are validated and stored, but do not affect storage. The options shard_key and sharding
determine how rows are distributed over shards.

Source: PostgreSQL 15, src/backend/access/common/reloptions.c (names and messages).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.ddl.context import Node
from shardforge.sql.parse.options import constant_text
from shardforge.sql.stored.layouts import REPLICATED, shard_key_names

_INT_MAX: Final = 2**31 - 1
_BOOLEANS: Final = ("true", "false", "on", "off", "yes", "no", "t", "f", "y", "n", "1", "0")


class _Integer(NamedTuple):
    lowest: int
    highest: int = _INT_MAX


class _Real(NamedTuple):
    lowest: float
    highest: float


type _Kind = _Integer | _Real | tuple[str, ...] | None
"""The values that a parameter accepts: a numeric range, a set of keywords, or any text (None)."""

_TOAST: Final[dict[str, _Kind]] = {
    "autovacuum_enabled": _BOOLEANS,
    "autovacuum_vacuum_threshold": _Integer(0),
    "autovacuum_vacuum_scale_factor": _Real(0, 100),
    "autovacuum_vacuum_insert_threshold": _Integer(-1),
    "autovacuum_vacuum_insert_scale_factor": _Real(0, 100),
    "autovacuum_vacuum_cost_delay": _Real(0, 100),
    "autovacuum_vacuum_cost_limit": _Integer(1, 10_000),
    "autovacuum_freeze_min_age": _Integer(0, 1_000_000_000),
    "autovacuum_freeze_max_age": _Integer(100_000, 2_000_000_000),
    "autovacuum_freeze_table_age": _Integer(0, 2_000_000_000),
    "autovacuum_multixact_freeze_min_age": _Integer(0, 1_000_000_000),
    "autovacuum_multixact_freeze_max_age": _Integer(10_000, 2_000_000_000),
    "autovacuum_multixact_freeze_table_age": _Integer(0, 2_000_000_000),
    "log_autovacuum_min_duration": _Integer(-1),
    "vacuum_index_cleanup": ("auto", *_BOOLEANS),
    "vacuum_truncate": _BOOLEANS,
}
_TABLE: Final[dict[str, _Kind]] = {
    **_TOAST,
    "autovacuum_analyze_threshold": _Integer(0),
    "autovacuum_analyze_scale_factor": _Real(0, 100),
    "fillfactor": _Integer(10, 100),
    "toast_tuple_target": _Integer(128, 8160),
    "parallel_workers": _Integer(0, 1024),
    "user_catalog_table": _BOOLEANS,
    "shard_key": None,
    "sharding": None,
}
_OPCLASS_OPTIONS: Final[dict[str, _Kind]] = {
    "siglen": _Integer(1, 2024),
    "numranges": _Integer(1, 252),
    "values_per_range": _Integer(8, 256),
    "n_distinct_per_range": _Real(-1, _INT_MAX),
    "false_positive_rate": _Real(0.0001, 0.25),
}
_INDEX: Final[dict[str, _Kind]] = {
    "fillfactor": _Integer(10, 100),
    "deduplicate_items": _BOOLEANS,
    "fastupdate": _BOOLEANS,
    "gin_pending_list_limit": _Integer(64),
    "buffering": ("on", "off", "auto"),
    "pages_per_range": _Integer(1, 131_072),
    "autosummarize": _BOOLEANS,
    "lists": _Integer(1, 32_768),  # lists, m and ef_construction belong to the vector extension, the rest to bloom
    "m": _Integer(2, 100),
    "ef_construction": _Integer(4, 1000),
    "length": _Integer(1, 4096),
    **{f"col{number}": _Integer(1, 4095) for number in range(1, 33)},
}


def option_text(arg: Any) -> str:
    """Convert an option's value to its stored text."""
    if arg is None:
        return "true"
    match arg:
        case {"Integer": _} | {"Float": _} | {"String": _} | {"Boolean": _}:
            return constant_text(arg)
        case {"TypeName": value}:
            return str(value["names"][-1]["String"]["sval"])
        case {"List": {"items": items}}:
            return ",".join(option_text(item) for item in items)
    raise QueryError("unrecognized value of a storage parameter", "22023")


def read_options(options: list[Node], *, index: bool = False) -> dict[str, str]:
    """Parse a WITH list into a dict by name. Raises: 22023 for an unknown, invalid or repeated option."""
    known = _INDEX if index else _TABLE
    found: dict[str, str] = {}
    for option in options:
        element = option["DefElem"]
        name, namespace = element["defname"], element.get("defnamespace")
        if namespace == "toast":
            if name not in _TOAST:
                raise QueryError(f'unrecognized parameter "{name}"', "22023")
            _check_value(name, option_text(element.get("arg")), _TOAST[name])
            continue
        if namespace is not None:
            raise QueryError(f'unrecognized parameter namespace "{namespace}"', "22023")
        if name == "oids" and not index:
            if option_text(element.get("arg")) not in ("false", "off", "0"):
                raise QueryError("tables declared WITH OIDS are not supported", "0A000")
            continue
        _add_option(found, element, known)
    return found


def read_class_options(options: list[Node]) -> dict[str, str]:
    """Parse the parameters of an index column's operator class, which have no effect. Raises: 22023."""
    found: dict[str, str] = {}
    for option in options:
        _add_option(found, option["DefElem"], _OPCLASS_OPTIONS)
    return found


def _add_option(found: dict[str, str], element: Node, known: dict[str, _Kind]) -> None:
    name = element["defname"]
    if name not in known:
        raise QueryError(f'unrecognized parameter "{name}"', "22023")
    if name in found:
        raise QueryError(f'parameter "{name}" specified more than once', "22023")
    found[name] = option_text(element.get("arg"))
    _check_value(name, found[name], known[name])


def _check_value(name: str, value: str, kind: _Kind) -> None:
    if isinstance(kind, _Integer | _Real):
        try:
            number = float(value)
        except ValueError:
            word = "integer" if isinstance(kind, _Integer) else "floating point"
            raise QueryError(f'invalid value for {word} option "{name}": {value}', "22023") from None
        if not kind.lowest <= number <= kind.highest:
            detail = f'Valid values are between "{kind.lowest}" and "{kind.highest}".'
            raise QueryError(f'value {value} out of bounds for option "{name}"', "22023", detail=detail)
    elif kind is not None and value.lower() not in kind:
        word = "boolean" if kind is _BOOLEANS else "enum"
        raise QueryError(f'invalid value for {word} option "{name}": {value}', "22023")


def changed_options(options: tuple[str, ...], command: Node, *, index: bool = False) -> dict[str, str]:
    """Apply SET (...) or RESET (...) to the stored options. Newly set ones come last. Raises: 22023, 42601."""
    items = command["def"]["List"]["items"]
    resets = command["subtype"] == "AT_ResetRelOptions"
    if resets and any("arg" in item["DefElem"] for item in items):
        raise QueryError("RESET must not include values for parameters", "42601")
    names = named_options(command)
    remaining = {name: value for name, _, value in (option.partition("=") for option in options) if name not in names}
    return remaining if resets else remaining | read_options(items, index=index)


def named_options(command: Node) -> set[str]:
    """The options that SET (...) or RESET (...) names, excluding TOAST options."""
    elements = [item["DefElem"] for item in command["def"]["List"]["items"]]
    return {element["defname"] for element in elements if "defnamespace" not in element}


def kept(options: dict[str, str]) -> tuple[str, ...]:
    """Convert options to their stored form, which is that of pg_class.reloptions."""
    return tuple(f"{name}={value}" for name, value in options.items())


def sharding_of(options: dict[str, str], columns: dict[str, int], default: str) -> Sharding:
    """Derive the sharding from the options and the cluster's default strategy. `columns` maps names to ids."""
    shard_key = options.get("shard_key")
    strategy = options.get("sharding")
    if strategy is not None and strategy not in ("hash", "range", REPLICATED):
        raise QueryError(
            f'invalid value for enum option "sharding": {strategy}',
            "22023",
            detail='Valid values are "hash", "range", and "replicated".',
        )
    if shard_key is None:
        return Sharding("range" if strategy == REPLICATED else strategy or default)
    if strategy is not None:
        raise QueryError('"shard_key" and "sharding" cannot be given together', "22023")
    ids = []
    for name in shard_key_names(shard_key):
        if name not in columns:
            raise QueryError(f'column "{name}" named in shard_key does not exist', "42703")
        ids.append(columns[name])
    if len(set(ids)) != len(ids):
        raise QueryError("a column appears twice in shard_key", "42701")
    return Sharding("colocated", tuple(ids))
