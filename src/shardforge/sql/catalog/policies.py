"""Selects the row security policies of a table that apply to a role.

Source: PostgreSQL 15, src/backend/rewrite/rowsecurity.c (get_policies_for_relation), utils/misc/rls.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from shardforge.sql.catalog.descriptors import Policy, Role, Table
from shardforge.sql.catalog.privileges import Access, access_of
from shardforge.sql.catalog.snapshot import CatalogSnapshot


class Policies(NamedTuple):
    """The policies that apply to one command."""

    permissive: tuple[Policy, ...]
    """A row must pass at least one of these."""
    restrictive: tuple[Policy, ...]
    """A row must also pass all of these."""


def limited_by(catalog: CatalogSnapshot, table: Table, role: Role | None) -> Access | None:
    """The role's `Access` if the table's policies apply to the role, otherwise None."""
    if not table.row_security:
        return None
    access = access_of(catalog, role)
    if access is None or access.role.bypass_rls or (access.owns(table) and not table.forces_row_security):
        return None
    return access


def policies_for(table: Table, access: Access, command: str) -> Policies:
    """The table's policies that apply to the role for `command`, a `Policy.command` letter.

    Restrictive policies are sorted by name, because the error message names the first policy that fails.
    """
    found = [policy for policy in table.policies if _is_for(policy, access, command)]
    permissive = tuple(policy for policy in found if policy.permissive)
    return Policies(permissive, tuple(sorted((p for p in found if not p.permissive), key=lambda policy: policy.name)))


def _is_for(policy: Policy, access: Access, command: str) -> bool:
    return policy.command in ("*", command) and (not policy.roles or not access.roles.isdisjoint(policy.roles))


def queries_of(table: Table) -> Iterator[tuple[Policy, str]]:
    """Yield (policy, field name) for each field of a table's policies that holds a query."""
    for policy in table.policies:
        if policy.using is not None:
            yield policy, "using"
        if policy.check is not None:
            yield policy, "check"
