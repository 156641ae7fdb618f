"""Records what the binder resolved each node of a parse tree to.

Code that prints a definition, such as a view's query, walks the parse tree and looks up each node here: the columns
that a `*` expands to, the function that a call chose, or the cast that was added to an expression. Nodes and
expressions are keyed by identity, so the caller must keep the parse tree alive and must not share it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from shardforge.sql.bind.expressions.resolution import FunctionCandidate
    from shardforge.sql.bind.query.from_items import RangeItem
    from shardforge.sql.bind.scope import Fields, NamespaceEntry, Node, RangeColumn
    from shardforge.sql.bind.tree import ColumnId, Expression


class Referent(NamedTuple):
    """A FROM item that a name refers to, and its column. A whole row and a system column have no `column`."""

    visible: NamespaceEntry
    column: RangeColumn | None


@dataclass(slots=True)
class Resolutions:
    """The binder's results. Keys are the id() of an unwrapped node: of `node["A_Expr"]`, not of `node`."""

    values: dict[int, Expression] = field(default_factory=dict)
    """The bound form of each expression node, before its context coerced it to another type."""
    conversions: dict[int, tuple[Expression, Expression]] = field(default_factory=dict)
    """Each expression with the result of its first conversion, by the expression's id()."""
    referents: dict[int, Referent] = field(default_factory=dict)
    """The referent of each ColumnRef that is not a variable."""
    stars: dict[int, list[Referent]] = field(default_factory=dict)
    """The columns that the `*` of a ColumnRef expands to."""
    qualified: dict[int, list[list[str]]] = field(default_factory=dict)
    """For each column that a ColumnRef or `*` refers to, an unambiguous name. Set only when a definition is created."""
    fields: dict[int, list[str]] = field(default_factory=dict)
    """The fields that the `*` of an A_Indirection expands to."""
    relations: dict[int, Any] = field(default_factory=dict)
    """The catalog object of each RangeVar that does not name a WITH query."""
    using: dict[int, list[str]] = field(default_factory=dict)
    """The columns that each JoinExpr merges."""
    functions: dict[int, FunctionCandidate] = field(default_factory=dict)
    """The function of each FuncCall, unless it is a cast or selects a field."""
    listed: dict[int, list[bool]] = field(default_factory=dict)
    """For each member of an IN list, whether the binder put it into the array of the equivalent `= ANY (array)`."""
    replacements: dict[int, Node] = field(default_factory=dict)
    """The equivalent parse node that was bound instead of a node (`dispatch.bind_instead`)."""
    items: dict[int, RangeItem] = field(default_factory=dict)
    """The item of each node in FROM."""
    shapes: dict[ColumnId, Fields] = field(default_factory=dict)
    """The fields of the columns whose values are anonymous rows."""
