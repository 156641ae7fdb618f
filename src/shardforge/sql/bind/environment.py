"""The environment in which a statement is bound: the catalog, the session's settings and the parameters' types.

The caller fills in a `BindEnvironment`, and the binder also reports through it, for example the inferred parameter
types and the required privileges. Stored text is SQL from the catalog, such as a view's query or a CHECK expression.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Protocol

from shardforge.sql.bind.meanings import Resolutions
from shardforge.sql.bind.rights import RequiredPrivileges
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


class BindSettings(TypeSettings, Protocol):
    """The settings that affect a statement's meaning, in addition to those for value formats."""

    replica: bool
    """Whether rewrite rules fire as they do on a replica."""

    def get(self, name: str) -> str | None:
        """The value of a parameter; None for an unknown name."""
        ...

    def acting_role(self, catalog: CatalogSnapshot) -> Role:
        """The current user's role in this catalog snapshot."""
        ...


class Variables(Protocol):
    """The parameters and variables of the routine whose body is being bound.

    Plans hold a reference to this object, so it must not hold a catalog snapshot.
    """

    preferred: str
    """The winner when a column and a variable share a name: "column", "variable", or "" for an error."""
    collation: str | None
    """The collation of the routine's arguments: "" for the default, and None if no argument is a string."""

    def find(self, names: Sequence[str], catalog: CatalogSnapshot) -> Expression | None:
        """Resolve a dotted name to a variable or one of its fields."""
        ...

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """Whether `f.a` means the parameter `a`, even if there is a parameter `f` with a field `a`."""
        ...

    def collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        """Apply the variable's collation to a parameter, if it differs from that of the routine's arguments."""
        ...

    def domain(self, index: int) -> int:
        """The oid of the domain of the variable that parameter `index` holds, or 0 if its type is not a domain."""
        ...

    def field_domain(self, index: int, offset: int, catalog: CatalogSnapshot, *, checked: bool) -> int:
        """The current domain of a record's field, or 0.

        With `checked`, a domain is returned only if the value has passed its constraints.
        """
        ...

    def relation(self, name: str) -> tuple[int, int] | None:
        """Look up a trigger's transition table. Returns (index of the parameter that holds its rows, row type)."""
        ...

    def field_collations(self, index: int) -> tuple[str, ...]:
        """The collation of each field of a record parameter. Empty if all fields have their type's collation."""
        ...

    def fields(self, index: int, catalog: CatalogSnapshot) -> tuple[tuple[str, int, int], ...] | None:
        """(name, type, typmod) of the fields of a parameter `Param(index)` that is a record."""
        ...


@dataclass(slots=True)
class BindEnvironment:
    """Everything that binding can depend on.

    `parameter_types` holds an oid for each `$n`, or None or 0 if the type is still to be inferred. The binder fills in
    and extends the list. `text` is the statement's source, used for error positions. It is "" for stored text, whose
    errors have no positions.
    """

    catalog: CatalogSnapshot
    search_path: Sequence[str] = ("public",)
    settings: BindSettings = SESSIONLESS
    """The session's settings, which also determine whose policies apply. Stored text is bound without a session."""
    defines: bool = False
    """Whether the statement is bound only to be stored, as for CREATE VIEW. No policies or rules apply to it."""
    validates: bool = False
    """Whether the statement is bound only to validate a quoted function body."""
    parameter_types: list[int | None] = field(default_factory=list)
    parameter_domains: dict[int, int] = field(default_factory=dict)
    """The domains (or arrays of domains) reported to clients instead of the base types, by zero-based
    parameter index.
    """
    text: str = ""
    kept_literals: set[int] | None = None
    """Not None if the parameters are literals that were extracted from the text so that statements can share a plan.

    The binder adds the zero-based index of each literal that must stay in the text, because its type's input function
    alone does not determine its meaning.
    """
    cell_readers: list[tuple[CellReader, Cells] | None] | None = None
    """Set when each long VALUES list is passed as one parameter.

    The binder appends each list's reader and cells, or None for a list that it binds row by row.
    """
    keep_conversions: bool = False
    """Whether casts of constants are preserved instead of folded, for text that is displayed to users."""
    postgresql_version: int = 0
    """The reported PostgreSQL version to assume when stored text is bound without a catalog and then evaluated."""
    meanings: Resolutions | None = None
    """The binder records the meaning of each node here, unless this is None."""
    grouping_keys: set[int] | None = None
    """If not None, the binder adds the primary key constraints on which ungrouped columns functionally depend."""
    variables: Variables | None = None
    """Set while the body of a routine is bound."""
    needs: RequiredPrivileges = field(default_factory=RequiredPrivileges)
    secured: list[int] = field(default_factory=list)
    """The oids of the tables whose row security policies are being bound, used to detect recursion."""
    last_column: int = 0
    last_cte: int = 0
    """The highest column id and CTE number already in use, if the result will be embedded in another statement."""

    @property
    def runs(self) -> bool:
        """Whether the statement is bound to run, so that the checks of PostgreSQL's planner and executor apply."""
        return not (self.defines or self.validates)

    def for_definition(self, meanings: Resolutions | None = None) -> BindEnvironment:
        """A copy for binding a view, rule, policy or routine body only to resolve its names.

        The bound result must not be executed, because it has no row security policies. Those are applied when a
        statement uses the definition.
        """
        return replace(self, meanings=meanings, defines=True)
