"""Prints the condition that all rows of a partition satisfy, for pg_get_partition_constraintdef.

Source: PostgreSQL 15, src/backend/partitioning/partbounds.c (get_qual_for_list, get_qual_for_range).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.partitioning import HASH, LIST, PartitionBound
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse
from shardforge.sql.stored.constants import constant_text
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function

type Edge = list[str]
"""The values of one range bound as SQL text, including the words MINVALUE and MAXVALUE."""
_ENDS = ("MINVALUE", "MAXVALUE")


def partition_constraint(snapshot: CatalogSnapshot, definitions: Definitions, table: Table) -> str | None:
    """A partition's condition, preceded by those of its ancestors. None if there is no condition."""
    found: list[str] = []
    while table.bound is not None:
        parent = snapshot.table_by_id(table.bound.parent)
        assert parent is not None, "a partition's table exists while it does"
        found = [*_conditions(snapshot, definitions, parent, table), *found]
        table = parent
    return _all(found) if found else None


def _all(conditions: Sequence[str]) -> str:
    return conditions[0] if len(conditions) == 1 else f"({' AND '.join(conditions)})"


def _any(conditions: Sequence[str]) -> str:
    return conditions[0] if len(conditions) == 1 else f"({' OR '.join(conditions)})"


def _conditions(snapshot: CatalogSnapshot, definitions: Definitions, parent: Table, table: Table) -> list[str]:
    partitioning, bound = parent.partitioning, table.bound
    assert partitioning is not None, "it has partitions"
    assert bound is not None, "it is one"
    names = {column.id: quote_identifier(column.name) for column in parent.columns}
    keys = [
        names[part.column_id] if part.expression is None else definitions.expression(parent, part.expression)
        for part in partitioning.columns
    ]
    types = [part.type_oid for part in partitioning.columns]
    if partitioning.strategy == HASH:
        numbers = f"'{parent.id}'::oid, {bound.modulus}, {bound.remainder}"
        return [f"satisfies_hash_partition({', '.join([numbers, *keys])})"]
    parts = [snapshot.table_by_id(oid) for oid in parent.partitions]
    others = [part.bound for part in parts if part is not None and part.bound is not None and not part.bound.default]
    bounds = others if bound.default else [bound]
    if not bounds:
        return []
    if partitioning.strategy == LIST:
        found = _list_conditions(keys[0], types[0], bounds)
    else:
        not_null_tests = [f"({key} IS NOT NULL)" for key in keys]
        ranges = [_range_conditions(keys, *_edges(one, types)) for one in bounds]
        found = [*not_null_tests, *([_any([_all(one) for one in ranges if one])] if bound.default else ranges[0])]
    return [f"(NOT {_all(found)})"] if bound.default else found


def _datums(bound: PartitionBound) -> dict[str, Any]:
    (statement,) = parse(f"ALTER TABLE t ATTACH PARTITION p {bound.text}")
    command = statement.node["AlterTableStmt"]["cmds"][0]["AlterTableCmd"]
    found: dict[str, Any] = command["def"]["PartitionCmd"]["bound"]
    return found


def _constant(datum: dict[str, Any], type_oid: int) -> str:
    """A bound's value as it is printed in an expression, or '' for NULL."""
    constant = datum["A_Const"]
    if constant.get("isnull"):
        return ""
    if "boolval" in constant:
        return "true" if constant["boolval"].get("boolval") else "false"
    if "ival" in constant:
        text = str(constant["ival"].get("ival", 0))
    else:
        text = constant["fval"]["fval"] if "fval" in constant else constant["sval"].get("sval", "")
    return constant_text(input_function(type_oid, STORED_TEXT)(text), type_oid, -1)


def _list_conditions(key: str, type_oid: int, bounds: Sequence[PartitionBound]) -> list[str]:
    values = [_constant(datum, type_oid) for bound in bounds for datum in _datums(bound)["listdatums"]]
    present = [value for value in values if value]
    found = [f"({key} = {present[0]})"] if len(present) == 1 else []
    if len(present) > 1:
        found = [f"({key} = ANY (ARRAY[{', '.join(present)}]))"]
    if len(present) == len(values):
        return [f"({key} IS NOT NULL)", *found]
    return [_any([f"({key} IS NULL)", *found])]


def _edges(bound: PartitionBound, types: Sequence[int]) -> tuple[Edge, Edge]:
    datums = _datums(bound)

    def edge(name: str) -> Edge:
        return [
            datum["ColumnRef"]["fields"][0]["String"]["sval"].upper()
            if "ColumnRef" in datum
            else _constant(datum, type_oid)
            for datum, type_oid in zip(datums[name], types, strict=True)
        ]

    return edge("lowerdatums"), edge("upperdatums")


def _range_conditions(keys: Sequence[str], lower: Edge, upper: Edge) -> list[str]:
    """Equality conditions for the columns that are equal in both bounds, then one condition for each bound."""
    fixed = 0
    while fixed < len(keys) and lower[fixed] == upper[fixed] and lower[fixed] not in _ENDS:
        fixed += 1
    found = [f"({key} = {value})" for key, value in zip(keys[:fixed], lower, strict=False)]
    for edge, strict_sign, sign, open_end in ((lower, ">", ">=", "MINVALUE"), (upper, "<", "<", "MAXVALUE")):
        arms = _arms(keys[fixed:], edge[fixed:], strict_sign, sign, open_end)
        if arms:
            found.append(_any(arms))
    return found


def _arms(keys: Sequence[str], edge: Edge, strict_sign: str, sign: str, open_end: str) -> list[str]:
    """The arms of `a > 1 OR (a = 1 AND b >= 2)`. Only the last column with a value can be compared inclusively."""
    arms: list[str] = []
    equal: list[str] = []
    for position, (key, value) in enumerate(zip(keys, edge, strict=True)):
        if value in _ENDS:
            break
        following = edge[position + 1] if position + 1 < len(edge) else ""
        if following == open_end:
            comparison = f"({key} {strict_sign}= {value})"
        else:
            comparison = f"({key} {strict_sign if following else sign} {value})"
        arms.append(_all([*equal, comparison]))
        equal.append(f"({key} = {value})")
    return arms
