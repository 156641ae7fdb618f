"""Defines rewrite rules: statements that run in addition to, or instead of, an INSERT, UPDATE or DELETE.

Source: PostgreSQL 15, src/include/catalog/pg_rewrite.h; chapter 41.4 of the manual.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from shardforge.sql.catalog.bindings import StoredBindings
from shardforge.versions import ClusterVersion, Declared

INSERT, UPDATE, DELETE = "i", "u", "d"
EVENTS: Final = {INSERT: "INSERT", UPDATE: "UPDATE", DELETE: "DELETE"}


class Rule(msgspec.Struct, frozen=True):
    """A rewrite rule. Its condition and actions refer to the statement's rows as `old` and `new`."""

    oid: int
    name: str
    event: str
    instead: bool = False
    condition: str | None = None
    actions: tuple[str, ...] = ()
    """The rule's statements; empty for DO NOTHING."""
    enabled: str = "O"
    """pg_rewrite.ev_enabled: 'O' enabled, 'D' disabled, 'R' replica only, 'A' always."""
    comment: str | None = None
    depends_on: tuple[int, ...] = ()
    """The relations that the condition and actions reference."""
    depends_on_columns: tuple[tuple[int, int], ...] = ()
    depends_on_types: tuple[int, ...] = ()
    bindings: StoredBindings = None
    system_columns: Annotated[tuple[str, ...], Declared(ClusterVersion.V0_7, copied=True)] = ()
    """The system columns of `old` and `new` that the condition and actions read."""

    @property
    def replaces(self) -> bool:
        """Whether the rule always replaces the original statement."""
        return self.instead and self.condition is None


def enabled(rules: Iterable[Rule], event: str, *, replica: bool) -> list[Rule]:
    """The enabled rules for an event, in the order in which they are applied."""
    on = "RA" if replica else "OA"
    return sorted((rule for rule in rules if rule.event == event and rule.enabled in on), key=lambda rule: rule.name)
