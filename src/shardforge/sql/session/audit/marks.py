"""Implements object auditing, in which the audit role's privileges select what is logged. PURE.

A privilege that is granted to the audit role on a relation or column is called a mark. Any use of that privilege is
logged.
"""

from __future__ import annotations

from collections.abc import Iterable

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.privileges import Need, grants_of
from shardforge.sql.catalog.roles import memberships
from shardforge.sql.catalog.snapshot import CatalogSnapshot


def audit_roles(catalog: CatalogSnapshot, name: str) -> frozenset[int]:
    """Return the audit role and the roles whose privileges it inherits, excluding PUBLIC."""
    role = catalog.role_named(name)
    return frozenset() if role is None else memberships(catalog, role, inherited=True)


def _marks(relation: object, roles: frozenset[int]) -> set[tuple[int, str]]:
    """Return a (column, privilege) pair for each mark. Column 0 represents the whole relation."""
    if not roles or not isinstance(relation, Table | View | Sequence):
        return set()
    lists = {0: grants_of(relation), **({} if isinstance(relation, Sequence) else relation.column_acls)}
    granted = [(column, grant) for column, grants in lists.items() for grant in grants if grant.grantee in roles]
    return {(column, right) for column, grant in granted for right in grant.rights if right in "rawd"}


def is_marked(relation: object, needs: Iterable[Need], roles: frozenset[int]) -> bool:
    """Whether any of these uses of a relation is audited. A use without columns (count(*)) matches any column."""
    marks = _marks(relation, roles)
    return any(
        right == need.right and (not column or not need.columns or column in need.columns)
        for need in needs
        for column, right in marks
    )


def check_marks_stay(name: str, before: CatalogSnapshot, after: CatalogSnapshot, changes: Iterable[Change]) -> None:
    """Raise 42501 if the changes would stop the auditing of a relation or column that still exists."""
    roles = audit_roles(before, name)
    if not roles <= audit_roles(after, name):
        raise QueryError(f'must be superuser to change the audit role "{name}"', "42501")
    for new in (change.descriptor for change in changes):
        if isinstance(new, Table | View | Sequence):
            columns = () if isinstance(new, Sequence) else new.columns
            existing = {0, *(column.id for column in columns if not column.dropped)}
            lost = _marks(before.relation_by_id(new.id), roles) - _marks(new, roles)
            if any(column in existing for column, _ in lost):
                raise QueryError(f'must be superuser to revoke privileges of the audit role "{name}"', "42501")
