"""The environment in which a statement is bound: the catalog, the session's settings and the parameters' types."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, Protocol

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

    def is_labelled_input(self, names: Sequence[str]) -> bool:
        """Whether `f.a` means the parameter `a`, even if a parameter `f` has such a field."""
        ...

    def collated(self, parameter: Param, catalog: CatalogSnapshot) -> Expression:
        """A parameter with the collation of its variable, unless that is the one of the routine's arguments."""
        ...

    def domain(self, index: int) -> int:
        """The domain of a parameter's variable; 0 for none."""
        ...

    def field_domain(self, index: int, offset: int, catalog: CatalogSnapshot, *, checked: bool) -> int:
        """The domain that a field of a record has now; 0 for none. `checked`: only one whose rules it has passed."""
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
    defines: bool = False
    """Whether the statement is a definition that will not run. No policies or rules apply to it."""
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
    postgresql_version: int = 0
    """The version that the database reports, for stored text that is bound without a catalog and then evaluated."""
    meanings: Meanings | None = None
    """The binder records the meaning of each node here, unless this is None."""
    grouping_keys: set[int] | None = None
    """The binder adds the constraints of the primary keys that determine columns beside GROUP BY; None: nobody asks."""
    variables: Variables | None = None
    """Set while the body of a routine is bound."""
    needs: Needs = field(default_factory=Needs)
    secured: list[int] = field(default_factory=list)
    """The tables whose policies are being bound."""
    last_column: int = 0
    last_cte: int = 0
    """The numbers that are taken already, where the result will become a part of another statement."""

    def for_definition(self, meanings: Meanings | None = None) -> BindEnvironment:
        """A copy that binds a view, a rule, a policy or a body only to learn what its names mean.

        The result must not run: it has no policies. Those apply when a statement uses the definition.
        """
        return replace(self, meanings=meanings, defines=True)
