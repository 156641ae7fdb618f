"""Collects the privileges that a statement requires while it is being bound.

The relations that a view reads are checked against the view's owner. A statement that uses the view needs privileges
only on the view. A table's stored expressions (defaults, checks, index keys) require no privileges.

Source: PostgreSQL 15, src/backend/parser/parse_relation.c (markRTEForSelectPriv), executor/execMain.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from shardforge.sql.catalog.descriptors import View
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.relations import VirtualTable

FOR_SUPERUSERS: Final = {
    "pg_authid",
    "pg_file_settings",
    "pg_hba_file_rules",
    "pg_ident_file_mappings",
    "pg_largeobject",
    "pg_replication_origin",
    "pg_replication_origin_status",
    "pg_shadow",
    "pg_statistic",
    "pg_statistic_ext_data",
    "pg_user_mapping",
    *("_pg_foreign_data_wrappers", "_pg_foreign_servers", "_pg_foreign_table_columns", "_pg_foreign_tables"),
    *("_pg_user_mappings", "sql_parts", "transforms"),
}
"""Catalog tables that only superusers can read."""


@dataclass(slots=True, eq=False)
class RequiredPrivileges:
    """The required privileges collected so far."""

    role: int = 0
    """The owner of the view whose query is being bound, or 0 for the current user."""
    _off: int = 0
    _relations: dict[tuple[int, int, str], set[int]] = field(default_factory=dict)
    """The columns needed for each (role, relation, privilege)."""
    _others: dict[Need, None] = field(default_factory=dict)

    def relation(self, oid: int, right: str) -> None:
        """Require a privilege on a relation.

        If `column` is also called for this relation and privilege, having the privilege on those columns is enough.
        """
        if not self._off:
            self._relations.setdefault((self.role, oid, right), set())

    def column(self, oid: int, attnum: int, right: str = "r") -> None:
        """Require a privilege on a column. Hidden columns need none."""
        if oid > 0 < attnum and not self._off:
            self._relations.setdefault((self.role, oid, right), set()).add(attnum)

    def system_column(self, oid: int, attnum: int) -> None:
        """Require SELECT on the whole table, since `xmin` and `ctid` derive from columns that might be restricted."""
        if oid > 0 and not self._off:
            self._relations.setdefault((self.role, oid, "r"), set()).add(attnum)

    def catalog_table(self, found: VirtualTable) -> None:
        """Require SELECT on a catalog table."""
        if not self._off:
            self._others[Need("s" if found.name in FOR_SUPERUSERS else "c", found.id, "r", role=self.role)] = None

    def routine(self, oid: int) -> None:
        """Require EXECUTE on a function or procedure. The current user needs it even inside a view."""
        if not self._off:
            self._others[Need("f", oid, "X")] = None

    def schema(self, oid: int) -> None:
        """Require USAGE on a schema that qualifies a name."""
        if not self._off:
            self._others[Need("n", oid, "U", role=self.role)] = None

    def include(self, other: RequiredPrivileges) -> None:
        """Add the requirements of another statement that has been embedded in this one."""
        for key, columns in other._relations.items():
            self._relations.setdefault(key, set()).update(columns)
        self._others.update(other._others)

    @contextmanager
    def none(self) -> Iterator[None]:
        """Record no requirements inside the `with` block."""
        self._off += 1
        try:
            yield
        finally:
            self._off -= 1

    @contextmanager
    def in_view(self, view: View) -> Iterator[None]:
        """Inside the `with` block, check against the view's owner, or the current user with security_invoker."""
        before = self.role
        self.role = 0 if view.has_option("security_invoker") else view.owner
        try:
            yield
        finally:
            self.role = before

    def reads(self, oid: int) -> bool:
        """Whether SELECT on a relation has been recorded for the role in effect."""
        return (self.role, oid, "r") in self._relations

    def listed(self) -> tuple[Need, ...]:
        """The recorded requirements, with those of the current user first."""
        relations = (
            Need("r", oid, right, frozenset(columns), role) for (role, oid, right), columns in self._relations.items()
        )
        return tuple(sorted((*self._others, *relations), key=lambda need: need.role != 0))
