"""Applies row-level security: the conditions that a table's policies impose on rows read and written.

Rows that are read must pass the USING expressions of the command's policies, before any of the statement's own
conditions. New rows are checked before they are stored. A view reads as its owner, so the owner's policies apply.

The check fails closed: binding a table with row-level security fails if the current user is unknown. The exception is
`BindEnvironment.defines`, which means that a definition, such as a view, is being bound only to resolve its names, and
that the result will not run.

Commands are identified by letters: 'r' SELECT, 'a' INSERT, 'w' UPDATE and 'd' DELETE.

Source: PostgreSQL 15, src/backend/rewrite/rowsecurity.c (get_row_security_policies).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import select_of
from shardforge.sql.bind.dispatch import bind_in
from shardforge.sql.bind.expressions.casts import coerce_boolean
from shardforge.sql.bind.known_columns import source_row
from shardforge.sql.bind.scope import NamespaceEntry, Scope
from shardforge.sql.bind.tree import BoolOp, Const, Expression, RowTest
from shardforge.sql.catalog.descriptors import Policy, Table, View
from shardforge.sql.catalog.policies import limited_by, policies_for
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.types import oids


def limits(scope: Scope, table: Table) -> Access | None:
    """The privileges of the role that accesses a table, or None if the table's policies do not apply to it.

    Raises: 42501 if policies apply while `row_security` is off, or if the environment has neither a user nor `defines`
    set.
    """
    env = scope.shared.env
    if not table.row_security or env.defines:
        return None
    if env.settings is SESSIONLESS:
        raise QueryError(f'table "{table.name}" has row-level security, but the current user is unknown', "42501")
    role = env.catalog.role_by_id(env.needs.role) if env.needs.role else env.settings.acting_role(env.catalog)
    found = limited_by(env.catalog, table, role)
    if found is not None and env.settings.get("row_security") == "off":
        raise QueryError(f'query would be affected by row-level security policy for table "{table.name}"', "42501")
    return found


def visible_rows(scope: Scope, table: Table, row: NamespaceEntry, commands: str) -> list[Expression]:
    """The conditions that a row must satisfy to be read for all of these commands."""
    access = limits(scope, table)
    return [] if access is None else [_using(scope, table, row, access, command) for command in commands]


def new_rows(scope: Scope, table: Table, row: NamespaceEntry, command: str, *, returned: bool) -> tuple[RowTest, ...]:
    """The tests for a row stored by INSERT 'a' or UPDATE 'w'. With `returned`, it must be readable too."""
    access = limits(scope, table)
    if access is None:
        return ()
    tests = list(_tests(scope, table, row, access, command, existing=False))
    if returned:
        tests += _tests(scope, table, row, access, "r", existing=False)
    return tuple(tests)


def existing_row(
    scope: Scope, table: Table, row: NamespaceEntry, command: str, who: str = "new"
) -> tuple[RowTest, ...]:
    """The tests for an existing row that ON CONFLICT DO UPDATE or MERGE is about to change."""
    access = limits(scope, table)
    return () if access is None else tuple(_tests(scope, table, row, access, command, existing=True, who=who))


@contextmanager
def as_reader_of(scope: Scope, views: Sequence[View]) -> Iterator[None]:
    """Bind DML on views with the privileges of the innermost view's owner."""
    if not views:
        yield
        return
    with scope.shared.env.needs.in_view(views[0]):
        yield


def names_columns(node: Any) -> bool:
    """Whether the given clauses contain a column reference."""
    if isinstance(node, list):
        return any(map(names_columns, node))
    return isinstance(node, dict) and ("ColumnRef" in node or any(map(names_columns, node.values())))


def _using(scope: Scope, table: Table, row: NamespaceEntry, access: Access, command: str) -> Expression:
    found = policies_for(table, access, command)
    permissive = [_bind_policy(scope, table, row, policy.using) for policy in found.permissive]
    restrictive = [_bind_policy(scope, table, row, policy.using) for policy in found.restrictive]
    return _all([_any(permissive), *restrictive])


def _tests(
    scope: Scope, table: Table, row: NamespaceEntry, access: Access, command: str, *, existing: bool, who: str = "new"
) -> Iterator[RowTest]:
    found = policies_for(table, access, command)
    by_using = existing or command == "r"  # WITH CHECK of a FOR ALL policy does not govern reads
    suffix = f'{" (USING expression)" if existing else ""} for table "{table.name}"'

    def condition(policy: Policy) -> Expression:
        return _bind_policy(scope, table, row, policy.using if by_using or policy.check is None else policy.check)

    allowed = _any([condition(policy) for policy in found.permissive])
    yield RowTest(f"{who} row violates row-level security policy{suffix}", allowed)
    for policy in found.restrictive if found.permissive else ():
        yield RowTest(f'{who} row violates row-level security policy "{policy.name}"{suffix}', condition(policy))


def _any(conditions: list[Expression]) -> Expression:
    if not conditions:
        return Const(False, oids.BOOL)
    return conditions[0] if len(conditions) == 1 else BoolOp("or", tuple(conditions))


def _all(conditions: list[Expression]) -> Expression:
    return conditions[0] if len(conditions) == 1 else BoolOp("and", tuple(conditions))


def _bind_policy(scope: Scope, table: Table, row: NamespaceEntry, query: View | None) -> Expression:
    """Bind a policy's condition over a row of its table. A missing condition is true."""
    if query is None:
        return Const(True, oids.BOOL)
    select = select_of(query)
    with scope.inside(query, source_row(select, table, row)), _recursion_guard(scope, table):
        return coerce_boolean(scope, bind_in(scope, select["whereClause"], "policy"), "POLICY", None)


@contextmanager
def _recursion_guard(scope: Scope, table: Table) -> Iterator[None]:
    """Mark a table's policies as being bound. Raises: 42P17 if a policy reads its own table, and so would recurse."""
    in_progress = scope.shared.env.secured
    if table.id in in_progress:
        raise QueryError(f'infinite recursion detected in policy for relation "{table.name}"', "42P17")
    in_progress.append(table.id)
    try:
        yield
    finally:
        in_progress.pop()
