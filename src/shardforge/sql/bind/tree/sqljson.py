"""Defines the bound tree's SQL/JSON nodes.

Clauses are stored as their SQL keywords, because printed definitions and messages display them.

Source: PostgreSQL 18, section 9.16.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.sql.bind.tree.node import tree_node
from shardforge.sql.types import oids

if TYPE_CHECKING:
    from shardforge.sql.bind.tree.expressions import Expression


@tree_node
class JsonInput:
    """A value converted to a document by `conversion`, an expression over `Placeholder`. `format` is its FORMAT."""

    arg: Expression
    conversion: Expression
    format: str
    type: int
    typmod: int = -1


@tree_node
class JsonOutput:
    """The RETURNING clause of a constructor or aggregate. `conversion` converts the document, a `Placeholder`."""

    arg: Expression
    conversion: Expression
    format: str
    type: int
    typmod: int
    domain: int


@tree_node
class JsonConstructor:
    """JSON_ARRAY, or JSON_OBJECT with alternating keys and values. It is json or jsonb, inside a `JsonOutput`."""

    args: tuple[Expression, ...]
    is_object: bool
    skips_nulls: bool
    unique: bool
    type: int
    typmod: int = -1


@tree_node
class JsonTest:
    """IS JSON. `kind` is OBJECT, ARRAY, SCALAR or ANY."""

    arg: Expression
    kind: str
    unique: bool
    type: int = oids.BOOL
    typmod: int = -1


@tree_node
class JsonVariable:
    """An entry of PASSING."""

    name: str
    arg: Expression
    type: int = oids.JSONB


@tree_node
class JsonBehavior:
    """ON EMPTY or ON ERROR. `words` are ERROR, DEFAULT, or those of a constant such as EMPTY ARRAY.

    With `as_item` the value is NULL, a boolean or jsonb, and is converted as an item of the document would be.
    """

    words: str
    value: Expression
    as_item: bool
    type: int


@tree_node
class JsonResult:
    """The rules that convert a path's items to one value. `function` is JSON_VALUE, JSON_QUERY or JSON_EXISTS.

    `wrapper` is CONDITIONAL, UNCONDITIONAL or empty. `checks` applies domain constraints to a `Placeholder`.
    """

    function: str
    wrapper: str
    omits_quotes: bool
    on_empty: JsonBehavior
    on_error: JsonBehavior
    checks: Expression
    format: str
    type: int
    typmod: int
    domain: int


@tree_node
class JsonQuery:
    """JSON_VALUE, JSON_QUERY or JSON_EXISTS."""

    document: Expression
    path: Expression
    variables: tuple[JsonVariable, ...]
    result: JsonResult
    type: int
    typmod: int


@tree_node
class JsonColumn:
    """A column of JSON_TABLE. A FOR ORDINALITY column has neither `path` nor `result`."""

    name: str
    path: Expression | None
    result: JsonResult | None
    type: int
    typmod: int = -1


@tree_node
class JsonRows:
    """A path of JSON_TABLE whose items are rows."""

    name: str
    path: Expression
    columns: tuple[JsonColumn, ...]
    nested: tuple[JsonRows, ...]
    type: int = oids.RECORD

    def all_columns(self) -> list[JsonColumn]:
        """The columns in the order of a row: its own, and then those of the nested paths."""
        return [*self.columns, *(column for rows in self.nested for column in rows.all_columns())]


@tree_node
class JsonTable:
    """JSON_TABLE, as the function of a FunctionScan. A failing row path yields no rows, unless `raises` is set."""

    document: Expression
    variables: tuple[JsonVariable, ...]
    rows: JsonRows
    raises: bool
    type: int = oids.RECORD
    typmod: int = -1


JsonExpression = JsonInput | JsonOutput | JsonConstructor | JsonTest | JsonQuery | JsonTable
JSON_PARTS: Final = (JsonVariable, JsonBehavior, JsonResult, JsonColumn, JsonRows)
"""The nodes that contain expressions but are not expressions themselves."""
