"""The environment in which a statement is bound: the catalog, the session's settings and the parameters' types."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, Protocol

from shardforge.sql.bind.meanings import Meanings
from shardforge.sql.bind.rights import Needs
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.parse.long_values import Cells
from shardforge.sql.types.base import TypeSettings

if TYPE_CHECKING:
    from shardforge.sql.bind.expressions.long_values import CellReader
    from shardforge.sql.bind.tree import Expression, Param


UNNAMED_SUBQUERY: Final = "unnamed_subquery"
"""Messages and printed definitions give this name to a subquery in FROM that has no alias."""
SUBQUERY_ALIAS: Final = "subquery_without_alias_"
"""Stored text gives it this one and a number, so that its columns have qualified names."""
USING_ALIAS: Final = "merged_by_using_"
"""The prefix of the aliases that USING clauses get in stored text. The deparser does not quote them."""


@dataclass(slots=True)
class NameUses:
    """The meanings of the names in a statement's tree, filled while it is bound.

    Each dictionary is keyed by the id() of a node. A tuple begins with that node, which keeps the id valid.
    """

    relations: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """The catalog object of each RangeVar. References to WITH queries are left out."""
    stars: dict[int, tuple[Any, list[list[str]]]] = field(default_factory=dict)
    """The qualified names of the columns that the `*` of a ColumnRef stands for."""
    fields: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """The fields that the `*` of an A_Indirection stands for."""
    functions: dict[int, tuple[Any, int]] = field(default_factory=dict)
    """The function's oid for each FuncCall that is not built in."""
    operators: dict[int, tuple[Any, int]] = field(default_factory=dict)
    """The oid of the operator's function for each A_Expr that an extension implements."""
    steps: dict[int, tuple[Any, int, int]] = field(default_factory=dict)
    """The relation and column that a step of an A_Indirection selects from a row."""
    columns: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """The qualified name of each ColumnRef that has no qualifier."""
    literals: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """The A_Const from which each bound constant came, keyed by that constant."""
    objects: dict[int, tuple[Any, str, int]] = field(default_factory=dict)
    """The name's type and the oid, for each A_Const that names an object of text search."""
    moments: dict[int, tuple[Any, str]] = field(default_factory=dict)
    """A text that means the same under any setting, for each A_Const with dates, times or intervals."""
    collations: dict[int, tuple[Any, str]] = field(default_factory=dict)
    """The collation's reference, for each CollateClause that names a user-defined one."""
    row_functions: dict[int, tuple[Any, list[Any]]] = field(default_factory=dict)
    """The tables whose rows the functions of a RangeFunction return."""
    spellings: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """For a call that may be SQL/JSON or a function of the user's, the node that can only be the one meant."""
    own_aliases: set[str] = field(default_factory=set)
    """Aliases in the tree that its author did not write."""
    natural: dict[int, tuple[Any, list[str]]] = field(default_factory=dict)
    """The columns that a NATURAL JoinExpr joins by."""
    joins: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """The FROM item of each JoinExpr that has an alias."""
    merged: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    """The JoinExpr of each column that USING merges from both sides."""
    subquery_aliases: dict[int, str] = field(default_factory=dict)
    """The alias that a RangeSubselect without one gets in stored text."""
    using_aliases: dict[int, str] = field(default_factory=dict)
    """The alias that a JoinExpr's USING needs, so that a merged column has a qualified name."""


class BindSettings(TypeSettings, Protocol):
    """The settings that the meaning of a statement depends on, beside the formats of values."""

    replica: bool
    """Whether the rules are those of a replica."""

    def get(self, name: str) -> str | None:
        """The value of a parameter; None for an unknown name."""
        ...

    def acting_role(self, catalog: CatalogSnapshot) -> Role:
        """The current user as this catalog knows it."""
        ...


class Variables(Protocol):
    """The parameters and variables of a routine whose body is bound. A plan keeps them, so they keep no catalog."""

    preferred: str
    """The winner when a column and a variable share a name: "column", "variable", or "" for an error."""
    collation: str | None
    """The collation of the routine's arguments: "" for the default one, and None if no argument is a text."""

    def find(self, names: Sequence[str], catalog: CatalogSnapshot) -> Expression | None:
        """The value that a dotted name means."""
        ...

    def collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        """A parameter with the collation of its variable, unless that is the one of the routine's arguments."""
        ...

    def relation(self, name: str) -> tuple[int, int] | None:
        """(index of the parameter that holds the rows, their type) of a transition table."""
        ...

    def field_collations(self, index: int) -> tuple[str, ...]:
        """The collation of each field of a parameter that is a record; none if all have that of their type."""
        ...

    def fields(self, index: int, catalog: CatalogSnapshot) -> tuple[tuple[str, int, int], ...] | None:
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
    settings: BindSettings = SESSIONLESS
    """The session's settings, which also say whose policies apply. Stored text is bound without a session."""
    ignores_policies: bool = False
    """Whether tables are bound without their row security. Only a definition that will not run may be bound so."""
    parameter_types: list[int | None] = field(default_factory=list)
    parameter_domains: dict[int, int] = field(default_factory=dict)
    """The domains (or arrays over them) that clients are told instead of the types below, by the parameter from 0."""
    text: str = ""
    kept_literals: set[int] | None = None
    """Set while the parameters are literals taken out of the text: the binder adds those (from 0) that must go back in,
    because their meaning is not that of their type's input function alone."""
    cell_readers: list[tuple[CellReader, Cells] | None] | None = None
    """Set while the cells of each long VALUES become a parameter. The binder adds each one's reader and value, and
    None for a list that it binds row by row."""
    keep_conversions: bool = False
    """Whether conversions of constants stay as written, for text that people read, instead of being done now."""
    names: NameUses | None = None
    """The binder records the meanings of names here, unless this is None."""
    meanings: Meanings | None = None
    """The binder records the meaning of each node here, unless this is None."""
    grouping_keys: set[int] | None = None
    """The binder adds the constraints of the primary keys that determine columns beside GROUP BY; None: nobody asks."""
    variables: Variables | None = None
    """Set while the body of a routine is bound."""
    needs: Needs = field(default_factory=Needs)
    secured: list[int] = field(default_factory=list)
    """The tables whose policies are being bound."""

    def for_definition(self, names: NameUses) -> BindEnvironment:
        """A copy that binds a view, a rule, a policy or a body only to learn what its names mean.

        The result must not run: it has no policies. Those apply when a statement uses the definition.
        """
        return replace(self, names=names, ignores_policies=True)
