"""Computes JSON_VALUE, JSON_QUERY, JSON_EXISTS and JSON_TABLE columns from the items that their path selects.

ON ERROR handles errors caused by the document: a failing path, too many items, or an item that is invalid for the
result type. It does not handle errors in the arguments or in ON EMPTY.

Source: PostgreSQL 18, section 9.16.3.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError, too_deep
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree.sqljson import JsonResult
from shardforge.sql.execute.expressions.core import Layout, compile_expression
from shardforge.sql.functions.json.jsonpath_datetime import DateTimeItem, without_datetime
from shardforge.sql.functions.json.jsonpath_evaluate import SUPPRESSIBLE, Evaluator
from shardforge.sql.functions.json.record import structured_value
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import list_of
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree

_CONVERSION_ERRORS: Final = ("22", "23", "3F", "426", "427", "428", "42P")
"""The SQLSTATE prefixes of errors from input functions and domains. Name errors come from types such as regclass."""
_EMPTY: Final = object()
_NULL: Final = object()
"""Represents SQL NULL among items, where None is JSON null."""


def items_of(evaluator: Evaluator) -> list[JsonTree]:
    """Return all items that a path selects. Dates and times keep their types."""
    try:
        return evaluator.items(evaluator.path.root)
    except RecursionError:
        raise too_deep() from None


class Result:
    """A compiled `JsonResult`. `column` is its name in JSON_TABLE."""

    def __init__(self, node: JsonResult, layout: Layout, column: str = "") -> None:
        self._node = node
        self._column = column
        self._place = f'for column "{column}"' if column else f"in {node.function}"
        self._checks = compile_expression(node.checks, {})
        self._behaviors = {
            clause: (behavior, compile_expression(behavior.value, layout))
            for clause, behavior in (("ON EMPTY", node.on_empty), ("ON ERROR", node.on_error))
        }
        self._raises = node.on_error.words == "ERROR"
        self._is_structured = types.is_array(node.type) or types.is_row_type(node.type)
        self._omits_quotes = node.omits_quotes or node.function == "JSON_VALUE"
        self._has_rules = isinstance(node.checks, tree.DomainCast) and bool(node.checks.not_null or node.checks.checks)

    def of_path(self, evaluator: Evaluator, row: Any, ctx: Any) -> Any:
        """Return the result for a document and a path."""
        try:
            item = self._select(evaluator)
        except QueryError as error:
            if self._raises or not error.sqlstate.startswith(SUPPRESSIBLE):
                raise
            return self._apply_behavior("ON ERROR", row, ctx)
        if item is not _EMPTY:
            return self._of_item(item, row, ctx)
        if self._node.on_empty.words == "ERROR":
            column = f' of column "{self._column}"' if self._column else ""
            raise QueryError(f"no SQL/JSON item found for specified path{column}", "22035")
        return self._apply_behavior("ON EMPTY", row, ctx)

    def of_null(self, row: Any, ctx: Any) -> Any:
        """Return the result for a NULL document or path. A domain can reject it."""
        return self._of_item(_NULL, row, ctx)

    # ---- the item --------------------------------------------------------------------------------

    def _select(self, evaluator: Evaluator) -> Any:
        if self._node.function == "JSON_EXISTS":
            return _exists(evaluator)
        return self._scalar(evaluator) if self._node.function == "JSON_VALUE" else self._part(evaluator)

    def _scalar(self, evaluator: Evaluator) -> Any:
        """Return the item for JSON_VALUE, as the input text for its result type."""
        items = items_of(evaluator)
        if not items:
            return _EMPTY
        item = items[0]
        if len(items) > 1 or isinstance(item, dict | list):
            message = f"JSON path expression {self._place} must return single scalar item"
            raise QueryError(message, "22034" if len(items) > 1 else "2203F")
        if item is None:
            return _NULL
        if (self._node.domain or self._node.type) in (oids.JSON, oids.JSONB):
            return format_tree(without_datetime(item))
        if self._has_rules:  # PostgreSQL uses JSON syntax for such a domain, and SQL syntax for other types
            return without_datetime(item)
        if isinstance(item, DateTimeItem):
            assert evaluator.context is not None, "SQL/JSON may use the time zone"
            return item.sql_text(evaluator.context.settings)
        return "ft"[item] if isinstance(item, bool) else item

    def _part(self, evaluator: Evaluator) -> Any:
        """Return the item for JSON_QUERY."""
        items = items_of(evaluator)
        if not items:
            return _EMPTY
        if len(items) == 1 and self._node.wrapper != "UNCONDITIONAL":
            return without_datetime(items[0])
        if not self._node.wrapper:
            raise QueryError(
                f"JSON path expression {self._place} must return single item when no wrapper is requested",
                "22034",
                hint="Use the WITH WRAPPER clause to wrap SQL/JSON items into an array.",
            )
        return list_of(map(without_datetime, items))

    # ---- its value -------------------------------------------------------------------------------

    def _of_item(self, item: Any, row: Any, ctx: Any) -> Any:
        try:
            return self._checks((self._converted(item, ctx.eval.settings),), ctx)
        except QueryError as error:
            if self._raises or not error.sqlstate.startswith(_CONVERSION_ERRORS):
                raise
        return self._apply_behavior("ON ERROR", row, ctx)

    def _apply_behavior(self, clause: str, row: Any, ctx: Any) -> Any:
        behavior, compute = self._behaviors[clause]
        value = compute(row, ctx)
        if not behavior.as_item:
            return value
        item = _NULL if value is None else value.value if isinstance(value, Jsonb) else value
        try:
            return self._checks((self._converted(item, ctx.eval.settings),), ctx)
        except QueryError as error:
            if self._raises or not error.sqlstate.startswith(_CONVERSION_ERRORS):
                raise
            message = f"could not coerce {clause} expression ({behavior.words}) to the RETURNING type"
            raise QueryError(message, "42804", detail=error.message) from None

    def _converted(self, item: Any, settings: TypeSettings) -> Any:
        oid, typmod = self._node.type, self._node.typmod
        if item is _NULL:
            return None
        if self._omits_quotes and isinstance(item, str):
            text = item
        elif oid == oids.JSONB:
            return Jsonb(item)
        elif self._node.function == "JSON_EXISTS" and oid in (oids.BOOL, oids.INT4):
            return item if oid == oids.BOOL else int(item)
        elif self._is_structured and not self._omits_quotes:
            return structured_value(item, oid, typmod, settings)
        else:
            text = format_tree(item)
        return types.apply_typmod(oid, typmod, types.input_function(oid, settings, typmod)(text), False)


def _exists(evaluator: Evaluator) -> Any:
    try:
        return evaluator.any_item(evaluator.path.root)
    except RecursionError:
        raise too_deep() from None
