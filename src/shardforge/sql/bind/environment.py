"""What a statement is bound in: the catalog, the session's settings, and the parameters' types."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol

from shardforge.sql.bind.meanings import Meanings
from shardforge.sql.bind.rights import Needs
from shardforge.sql.catalog.snapshot import CatalogSnapshot

if TYPE_CHECKING:
    from shardforge.sql.bind.tree import Expression


USING_ALIAS: Final = "merged_by_using_"
"""How the aliases begin that USING clauses are given in stored text. The deparser does not put them in quotes."""


@dataclass(slots=True)
class NameUses:
    """What the names in a statement's tree mean, filled while it is bound. The nodes are found by identity."""

    relations: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """By id() of a RangeVar: itself, and the catalog's object. Those of WITH queries are left out."""
    stars: dict[int, tuple[Any, list[list[str]]]] = field(default_factory=dict)
    """By id() of a ColumnRef: itself, and the columns that its `*` stands for, as qualified names."""
    fields: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """By id() of an A_Indirection: itself, and the fields that its `*` stands for."""
    functions: dict[int, tuple[Any, int]] = field(default_factory=dict)
    """By id() of a FuncCall: itself, and the oid of the function, where that is none of PostgreSQL's own."""
    operators: dict[int, tuple[Any, int]] = field(default_factory=dict)
    """By id() of an A_Expr: itself, and the oid of the operator's function, where that is an extension's."""
    steps: dict[int, tuple[Any, int, int]] = field(default_factory=dict)
    """By id() of a step of an A_Indirection: itself, and the (relation, column) whose field it selects from a row."""
    columns: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """By id() of a ColumnRef without a qualifier: itself, and its qualified name."""
    literals: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """By id() of the constant that an A_Const becomes: itself, and the A_Const."""
    objects: dict[int, tuple[Any, str, int]] = field(default_factory=dict)
    """By id() of an A_Const that names an object of text search: itself, the type of such names, and the oid."""
    moments: dict[int, tuple[Any, str]] = field(default_factory=dict)
    """By id() of an A_Const that has dates, times or intervals: itself, and a text that means so under any setting."""
    collations: dict[int, tuple[Any, str]] = field(default_factory=dict)
    """By id() of a CollateClause: itself, and the reference to a collation that somebody has made."""
    row_functions: dict[int, tuple[Any, list[Any]]] = field(default_factory=dict)
    """By id() of a RangeFunction: itself, and the tables whose rows its functions return."""
    own_aliases: set[str] = field(default_factory=set)
    """Aliases in the tree that its author did not write."""
    natural: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """By id() of a NATURAL JoinExpr: itself, and the columns that it joins by."""
    joins: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """By id() of a JoinExpr with an alias: itself, and its item."""
    merged: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """By id() of a column that USING makes of both sides: itself, and its JoinExpr."""
    using_aliases: dict[int, str] = field(default_factory=dict)
    """By id() of a JoinExpr: the alias that its USING needs, so that such a column has a qualified name."""


class Variables(Protocol):
    """The parameters and variables of a routine whose body is bound."""

    preferred: str
    """What is meant where a column and a variable have the same name: "column" or "variable"; "": that is an error."""
    collation: str
    """Of the texts among them; "" for the default one."""

    def find(self, names: Sequence[str]) -> Expression | None:
        """The value that a dotted name means."""
        ...

    def relation(self, name: str) -> tuple[int, tuple[tuple[str, int, int], ...]] | None:
        """(index of the parameter that holds the rows, their fields) of a transition table."""
        ...

    def fields(self, index: int) -> tuple[tuple[str, int, int], ...] | None:
        """(name, type, typmod) of the fields of a parameter `Param(index)` that is a record."""
        ...


@dataclass(slots=True)
class BindEnvironment:
    """Everything that binding may depend on.

    `parameter_types` holds an oid for each `$n`, None or 0 where it is still to be inferred; the binder fills it and
    lets it grow. `text` is the statement's own text, for the positions of errors ("" for stored text: no positions).
    """

    catalog: CatalogSnapshot
    search_path: Sequence[str] = ("public",)
    settings: Any = None
    parameter_types: list[int | None] = field(default_factory=list)
    parameter_domains: dict[int, int] = field(default_factory=dict)
    """The domains (or arrays over them) that clients are told instead of the types below, by the parameter from 0."""
    text: str = ""
    kept_literals: set[int] | None = None
    """Set while the parameters are literals taken out of the text: the binder adds those (from 0) that must go back in,
    because their meaning is not that of their type's input function alone."""
    keep_conversions: bool = False
    """Whether conversions of constants stay as written, for text that people read, instead of being done now."""
    names: NameUses | None = None
    """Where the binder notes what names mean; None: nobody asks."""
    meanings: Meanings | None = None
    """Where the binder notes what it makes of each node; None: nobody asks."""
    grouping_keys: set[int] | None = None
    """The binder adds the constraints of the primary keys that determine columns beside GROUP BY; None: nobody asks."""
    variables: Variables | None = None
    """Set while the body of a routine is bound."""
    needs: Needs = field(default_factory=Needs)
    secured: list[int] = field(default_factory=list)
    """The tables whose policies are being bound."""
