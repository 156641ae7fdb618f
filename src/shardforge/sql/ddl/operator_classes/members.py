"""Parses and validates the OPERATOR and FUNCTION items of an operator class or family.

Source: PostgreSQL 15, section 38.16 and ALTER OPERATOR FAMILY.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.named_objects import FamilyMember, OperatorFamily
from shardforge.sql.catalog.routines import operator_row
from shardforge.sql.catalog.snapshot import PG_CATALOG
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import find_named
from shardforge.sql.ddl.names import lookup_name, strings
from shardforge.sql.ddl.types import type_name
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

KINDS: Final = {1: "operator", 2: "function", 3: "storage"}
"""Item kinds, by the parser's `itemtype`."""
_ANY_NUMBER: Final = 32767


class Method(NamedTuple):
    """An access method's highest operator and function numbers, and the number of its options function."""

    operators: int
    functions: int
    options: int
    has_distances: bool = False


METHODS: Final = {
    "btree": Method(5, 5, 5),
    "hash": Method(1, 3, 3),
    "gist": Method(_ANY_NUMBER, 11, 10, has_distances=True),
    "spgist": Method(_ANY_NUMBER, 7, 7, has_distances=True),
    "gin": Method(_ANY_NUMBER, 7, 7),
    "brin": Method(_ANY_NUMBER, 15, 5),
}


class _Signature(NamedTuple):
    """The required signature of a support function. `operands` lists the arguments that have the indexed types."""

    name: str
    arguments: int
    result: int
    operands: tuple[int, ...] = ()


_SIGNATURES: Final = {
    ("btree", 1): _Signature("btree comparison functions", 2, oids.INT4, (0, 1)),
    ("btree", 2): _Signature("btree sort support functions", 1, oids.VOID),
    ("btree", 3): _Signature("btree in_range functions", 5, oids.BOOL, (0, 2)),
    ("btree", 4): _Signature("btree equal image functions", 1, oids.BOOL),
    ("hash", 1): _Signature("hash function 1", 1, oids.INT4, (0, 0)),
    ("hash", 2): _Signature("hash function 2", 2, oids.INT8, (0, 0)),
}
_COUNTS: Final = {1: "one argument", 2: "two arguments", 5: "five arguments"}


def member_type(ddl: Ddl, node: Node) -> int:
    """Resolve the data type of a class or member. Raises: 0A000 for a domain."""
    written = type_name(ddl, node)
    if written.domain:
        raise unsupported("an operator class or family for a domain")
    return written.oid


def written_types(ddl: Ddl, item: Node) -> tuple[int, ...]:
    """The (left, right) types written after an item's number, or () if there are none. Raises: 42601."""
    types = [member_type(ddl, one["TypeName"]) for one in item.get("class_args", [])]
    if len(types) > 2:
        raise QueryError("one or two argument types must be specified", "42601")
    return (types[0], types[-1]) if types else ()


def number_of(method: str, item: Node) -> int:
    """Return an item's number. Raises: 42P17 if it is out of range for the access method."""
    kind, number = KINDS[item["itemtype"]], int(item.get("number", 0))
    highest = METHODS[method].operators if kind == "operator" else METHODS[method].functions
    if not 1 <= number <= highest:
        raise QueryError(f"invalid {kind} number {number}, must be between 1 and {highest}", "42P17")
    return number


async def read_members(ddl: Ddl, method: str, items: Sequence[Node], class_type: int = 0) -> list[FamilyMember]:
    """Build family members from the items, and lock their operators and functions against DROP.

    `class_type` is used where an item omits its types.
    """
    members: list[FamilyMember] = []
    for item in items:
        kind = KINDS[item["itemtype"]]
        if kind == "storage":
            raise QueryError("STORAGE cannot be specified in ALTER OPERATOR FAMILY", "42601")
        new = await (_operator if kind == "operator" else _function)(ddl, method, item, class_type)
        if any(member.slot == new.slot for member in members):
            types = f"({format_type(new.left)},{format_type(new.right)})"
            raise QueryError(f"{kind} number {new.number} for {types} appears more than once", "42P17")
        members.append(new)
    return members


async def _operator(ddl: Ddl, method: str, item: Node, class_type: int) -> FamilyMember:
    number, given = number_of(method, item), item["name"].get("objargs", [])
    if not given and not class_type:
        raise QueryError("operator argument types must be specified in ALTER OPERATOR FAMILY", "42601")
    if not all(given):
        raise QueryError("index operators must be binary", "42P17")
    left, right = [member_type(ddl, one["TypeName"]) for one in given] or (class_type, class_type)
    row, sort_family = _operator_named(ddl, strings(item["name"]["objname"]), left, right), 0
    if "order_family" in item:
        order = find_named(ddl, OperatorFamily, ["btree", *strings(item["order_family"])])
        if not METHODS[method].has_distances:
            raise QueryError(f'access method "{method}" does not support ordering operators', "42P17")
        sort_family = order.id
    elif row.oprresult != oids.BOOL:
        raise QueryError("index search operators must return boolean", "42P17")
    return FamilyMember(await ddl.new_oid(), "operator", number, left, right, row.oid, sort_family)


async def _function(ddl: Ddl, method: str, item: Node, class_type: int) -> FamilyMember:
    number, row, types = number_of(method, item), _function_named(ddl, item["name"]), written_types(ddl, item)
    if number == METHODS[method].options:
        _check_options_function(row, {*types, class_type} - {0})
    elif (expected := _SIGNATURES.get((method, number))) is not None:
        _check_signature(expected, row, types)
        types = types or tuple(row.proargtypes[position] for position in expected.operands)
    if not types and not class_type:
        raise QueryError("associated data types must be specified for index support function", "42P17")
    left, right = types or (class_type, class_type)
    return FamilyMember(await ddl.new_oid(), "function", number, left, right, row.oid)


def _check_options_function(row: pgdata.ProcRow, types: set[int]) -> None:
    if len(types) > 1:
        message = "left and right associated data types for operator class options parsing functions must match"
        raise QueryError(message, "42P17")
    if (row.proargtypes, row.prorettype) != ((oids.INTERNAL,), oids.VOID):
        raise QueryError("invalid operator class options parsing function", "42P17")


def _check_signature(expected: _Signature, row: pgdata.ProcRow, types: tuple[int, ...]) -> None:
    if expected is _SIGNATURES["btree", 2] and row.proargtypes != (oids.INTERNAL,):
        raise QueryError(f'{expected.name} must accept type "internal"', "42P17")
    if len(row.proargtypes) != expected.arguments:
        raise QueryError(f"{expected.name} must have {_COUNTS[expected.arguments]}", "42P17")
    if row.prorettype != expected.result:
        raise QueryError(f"{expected.name} must return {format_type(expected.result)}", "42P17")
    if expected is _SIGNATURES["btree", 4] and len(set(types)) > 1:
        raise QueryError(f"{expected.name} must not be cross-type", "42P17")


def _places(ddl: Ddl, names: list[str]) -> Iterator[tuple[int, frozenset[str]]]:
    """Yield the schemas to search for a name, each with the sources of its built-in functions and operators."""
    catalog, path, (written, _) = ddl.catalog, ddl.search_path, lookup_name(ddl, names)
    on_path = map(catalog.schema_by_name, path if "pg_catalog" in path else ("pg_catalog", *path))
    for schema in filter(None, on_path) if written is None else [catalog.schema_for_lookup(written, path)]:
        if not schema.temporary_session:
            yield schema.id, pgdata.CORE if schema.id == PG_CATALOG else catalog.sources((schema.name,)) - pgdata.CORE


def _operator_named(ddl: Ddl, names: list[str], left: int, right: int) -> pgdata.OperatorRow:
    for schema, sources in _places(ddl, names):
        own = (operator_row(*one) for one in ddl.catalog.routines.operators(names[-1]) if one[1].schema_id == schema)
        for row in (*pgdata.operators_named(names[-1], sources), *own):
            if (row.oprleft, row.oprright) == (left, right):
                return row
    raise QueryError(f"operator does not exist: {format_type(left)} {'.'.join(names)} {format_type(right)}", "42883")


def _function_named(ddl: Ddl, target: Node) -> pgdata.ProcRow:
    names = strings(target["objname"])
    visible: dict[tuple[int, ...], pgdata.ProcRow] = {}
    for schema, sources in _places(ddl, names):
        user_defined = (one.row for one in ddl.catalog.routines.named(names[-1]) if one.routine.schema_id == schema)
        for row in (*pgdata.procs_named(names[-1], sources), *user_defined):
            if row.prokind == "f":
                visible.setdefault(row.proargtypes, row)
    types = tuple(type_name(ddl, one["TypeName"]).oid for one in target.get("objargs", []))
    found = [row for row in visible.values() if target.get("args_unspecified") or row.proargtypes == types]
    if len(found) > 1:
        raise QueryError(f'function name "{".".join(names)}" is not unique', "42725")
    if not found:
        raise QueryError(f"function {'.'.join(names)}({', '.join(map(format_type, types))}) does not exist", "42883")
    return found[0]
