"""Binds JSON_TABLE, a FROM item that is implicitly LATERAL."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

from shardforge.encoding.json_texts import json_string
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.sqljson.clauses import DOCUMENTS, bind_document, bind_variables, format_of, returned_type
from shardforge.sql.bind.sqljson.queries import behavior_keyword, bind_path, bind_result
from shardforge.sql.bind.tree import Const, Expression
from shardforge.sql.bind.tree.sqljson import JsonColumn, JsonRows, JsonTable
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonpath import parse_path
from shardforge.sql.types.registry import is_row_type


def bind_json_table(scope: Scope, node: Node) -> JsonTable:
    """A JsonTable node."""
    raises = behavior_keyword(scope, node, "on_error", ("EMPTY ARRAY", "ERROR")) == "ERROR"
    taken: set[str] = set()
    for name, location in _names(node):
        if name in taken:
            raise scope.shared.error(f"duplicate JSON_TABLE column or path name: {name}", "42712", location)
        taken.add(name)
    free_names = (name for number in count() if (name := f"json_table_path_{number}") not in taken)
    document, variables = bind_document(scope, node["context_item"]), bind_variables(scope, node)
    return JsonTable(document, variables, _rows(scope, node, free_names), raises)


def entries_of(node: Node) -> tuple[list[Node], list[Node]]:
    """The columns and the nested paths in the COLUMNS of a path."""
    entries = [item["JsonTableColumn"] for item in each(node["columns"])]
    return [one for one in entries if "columns" not in one], [one for one in entries if "columns" in one]


def _names(node: Node) -> Iterator[tuple[str, int]]:
    """The names of a path and of its columns and nested paths, with their locations."""
    if "name" in node["pathspec"]:
        yield node["pathspec"]["name"], node["pathspec"]["name_location"]
    columns, nested = entries_of(node)
    yield from ((column["name"], column["location"]) for column in each(columns))
    for inner in nested:
        yield from _names(inner)


def _rows(scope: Scope, node: Node, free_names: Iterator[str]) -> JsonRows:
    columns, nested = entries_of(node)
    counters = [column for column in columns if column["coltype"] == "JTC_FOR_ORDINALITY"]
    if len(counters) > 1:
        raise scope.shared.error("only one FOR ORDINALITY column is allowed", "42601", counters[1]["location"])
    return JsonRows(
        node["pathspec"].get("name") or next(free_names),
        bind_path(scope, node["pathspec"]["string"]),
        tuple(_column(scope, column) for column in each(columns)),
        tuple(_rows(scope, inner, free_names) for inner in nested),
    )


def _column(scope: Scope, node: Node) -> JsonColumn:
    name = node["name"]
    if node["coltype"] == "JTC_FOR_ORDINALITY":
        return JsonColumn(name, None, None, oids.INT4)
    path: Expression
    if "pathspec" in node:
        path = bind_path(scope, node["pathspec"]["string"])
    else:
        path = Const(parse_path(f"$.{json_string(name)}"), oids.JSONPATH)
    target = returned_type(scope, node["typeName"])
    format_text = format_of(scope, node["format"], target.oid, is_input=False)
    result = bind_result(scope, node, _function_of(node, target.oid), target, format_text)
    return JsonColumn(name, path, result, target.oid, target.typmod)


def _function_of(column: Node, oid: int) -> str:
    """The SQL/JSON function (JSON_EXISTS, JSON_VALUE or JSON_QUERY) whose rules a JSON_TABLE column follows."""
    if column["coltype"] == "JTC_EXISTS":
        return "JSON_EXISTS"
    clauses = (column["coltype"], column["wrapper"], column["quotes"])
    is_scalar = not (oid in DOCUMENTS or element_of(oid) or is_row_type(oid))
    return "JSON_VALUE" if is_scalar and clauses == ("JTC_REGULAR", "JSW_UNSPEC", "JS_QUOTES_UNSPEC") else "JSON_QUERY"
