"""Requires a read at a past timestamp to pass the privileges and policies of both that time and now. PURE.

Otherwise a user who was granted access today could read rows that were hidden from that user yesterday, and a user
whose access was revoked could still read the past.

A statement is bound against one catalog, and checked against it as usual. `require` checks the statement against a
second catalog. For `shardforge.as_of_system_time`, imported snapshots and change feeds, the second catalog is the past
one. For follower reads, which are bound against the past, it is the current one. `require` rejects any read that the
second catalog might have forbidden:

- The user must exist in that catalog, with SELECT on the columns and USAGE on the schema. Its SET ROLE must be allowed.
- The policies that the statement applies must be at least as strict as those in the second catalog.
- A view or a SECURITY DEFINER function confers its owner's privileges only if it is identical in both catalogs.
  Otherwise the user needs its own privileges on the underlying tables.

Definitions are compared, not evaluated. Callers exempt a user who is currently a superuser, and so can become any role.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Policy, Role, Routine, Table, View
from shardforge.sql.catalog.policies import limited_by, policies_for
from shardforge.sql.catalog.privileges import Need, access_of, denied, rights_of
from shardforge.sql.catalog.roles import may_become, memberships
from shardforge.sql.catalog.snapshot import CatalogSnapshot

_ROLE_LOOKUP: Final = re.compile(r"pg_has_role|has_\w+_privilege|pg_auth_members|pg_roles|_roles\b", re.IGNORECASE)
"""Matches the functions and catalog tables that reflect the current roles, regardless of the time being read."""


class Reader(NamedTuple):
    """The oids of the roles that a session reads as. A dropped role has oid 0."""

    session_user: int
    user: int
    """The current user outside of SECURITY DEFINER functions."""
    acting: int
    definers: tuple[Routine, ...]
    """The SECURITY DEFINER functions that are running, the outermost first."""

    def is_superuser(self, catalog: CatalogSnapshot) -> bool:
        """Whether the user is a superuser in a catalog."""
        role = catalog.role_by_id(self.user)
        return role is not None and role.superuser


def require(
    reader: Reader,
    needs: Sequence[Need],
    tables: Iterable[int],
    bound: CatalogSnapshot,
    other: CatalogSnapshot,
    *,
    is_past: bool,
) -> None:
    """Raise 42501 unless the `other` catalog also allows the statement's reads.

    `is_past` means that `other` is the older catalog. `tables` are the oids of all tables that the statement accesses,
    including partitions and children.
    """
    reads = [need for need in needs if _reads_rows(need, bound)]
    if not reads:
        return
    try:
        comparison = _Comparison(reader, bound, other, is_past=is_past)
        comparison.require_same_parents({need.oid for need in reads}, tables)
        try:
            comparison.require_as_bound(reads)
        except QueryError:
            if not comparison.has_own_rights(reads):
                raise
    except QueryError as error:
        error.hint = "Reading the past needs the privileges and the policies of both that time and the present."
        raise


def require_others(reader: Reader, needs: Sequence[Need], bound: CatalogSnapshot, present: CatalogSnapshot) -> None:
    """Raise 42501 unless the `present` catalog allows the statement's other uses: functions, sequences, catalogs."""
    others = tuple(need for need in needs if need.kind != "c" and not _reads_rows(need, bound))
    if others:
        require_role(reader, present)
        access = access_of(present, present.role_by_id(reader.acting))
        if access is not None:
            access.check(others)


def _reads_rows(need: Need, catalog: CatalogSnapshot) -> bool:
    return need.right == "r" and isinstance(catalog.relation_by_id(need.oid), Table | View)


def require_role(reader: Reader, catalog: CatalogSnapshot) -> Role:
    """Return the user in a catalog. Raises 42501 unless it exists there, and the session user may become it."""
    user = _role(catalog, reader.user)
    if not may_become(catalog, _role(catalog, reader.session_user), user):
        raise QueryError(f'permission denied to set role "{user.name}"', "42501")
    return user


def _role(catalog: CatalogSnapshot, oid: int) -> Role:
    found = catalog.role_by_id(oid)
    if found is None:
        raise QueryError("permission denied: the role has been dropped, or did not exist yet", "42501")
    return found


class _Comparison:
    """Compares what one reader may see under two catalogs. Its methods raise 42501."""

    def __init__(self, reader: Reader, bound: CatalogSnapshot, other: CatalogSnapshot, *, is_past: bool) -> None:
        self._reader = reader
        self._bound = bound
        self._other = other
        self._is_past = is_past
        session_user = bound.role_by_id(reader.session_user)
        if is_past and session_user is not None and session_user.superuser:
            reader = reader._replace(session_user=reader.user)
        self._user = require_role(reader, other)

    def require_same_parents(self, named: set[int], tables: Iterable[int]) -> None:
        """Require that a privilege on a parent covers only tables that are its descendants in both catalogs."""
        for oid in tables:
            table, other = self._bound.table_by_id(oid), self._other.table_by_id(oid)
            if table is None or other is None:
                continue
            if (_ancestors(self._bound, table) - _ancestors(self._other, other)) & named:
                raise _differs(table, "It is a partition or child of another table at only one of the two times.")

    def require_as_bound(self, reads: Sequence[Need]) -> None:
        """Require that each privilege that the statement uses is held by the same role in the other catalog too."""
        self._require_definers()
        for need in reads:
            found = self._bound.relation_by_id(need.oid)
            role = need.role or self._reader.acting
            if isinstance(found, View):
                self._require_view(found, need, role)
            elif isinstance(found, Table) and (other := self._other_table(found)) is not None:
                self._require_right(need, role)
                self._require_policies(found, other, role)

    def has_own_rights(self, reads: Sequence[Need]) -> bool:
        """Whether the user may read all rows of the tables directly, which makes views and functions irrelevant."""
        try:
            for need in reads:
                table = self._bound.table_by_id(need.oid)
                if table is not None and (other := self._other_table(table)) is not None:
                    self._require_right(need._replace(role=0), self._user.id)
                    if limited_by(self._other, other, self._user) is not None:
                        return False
        except QueryError:
            return False
        return True

    def _other_table(self, table: Table) -> Table | None:
        """Return the table in the other catalog, or None if it was created later and so had no rows in the past."""
        found = self._other.table_by_id(table.id)
        if found is None and not self._is_past:
            raise _differs(table, "It has been dropped.")
        return found

    def _require_right(self, need: Need, role: int) -> None:
        access = access_of(self._other, _role(self._other, role))
        if access is None:
            return
        access.check((need._replace(role=0),))
        here, other_relation = self._bound.relation_by_id(need.oid), self._other.relation_by_id(need.oid)
        if not need.role and isinstance(here, Table | View) and isinstance(other_relation, Table | View):
            # A stored query needs no USAGE, so require it only of a role that has it in the bound catalog.
            schema, own = self._bound.schema_by_id(here.schema_id), access_of(self._bound, self._bound.role_by_id(role))
            if schema is not None and (own is None or "U" in rights_of(schema, own.roles)):
                access.check((Need("n", other_relation.schema_id, "U"),))

    def _require_view(self, view: View, need: Need, role: int) -> None:
        other = self._other.relation_by_id(view.id)
        if other is None and self._is_past and (view.owner == role or view.has_option("security_invoker")):
            return  # it confers no privileges, and no older policy can depend on it
        if not isinstance(other, View) or _view_definition(other) != _view_definition(view):
            raise _differs(view, "Its definition or its owner has changed.")
        self._require_right(need, role)
        self._require_same_context(view, view)

    def _require_definers(self) -> None:
        caller = self._reader.user
        for routine in self._reader.definers:
            known = self._other.routines.get(routine.id)
            if known is None or _behavior(known.routine) != _behavior(routine):
                raise _differs(routine, "Its definition or its owner has changed.")
            bound_access = access_of(self._bound, self._bound.role_by_id(caller))
            if bound_access is None or bound_access.has(routine, "X"):  # a trigger calls it without that privilege
                self._require_right(Need("f", routine.id, "X"), caller)
            self._require_same_routines(routine)
            self._require_same_roles(routine, routine.source)
            caller = routine.owner
        if caller != self._reader.acting:  # for example, REFRESH MATERIALIZED VIEW acts as the owner
            raise QueryError("permission denied to read another time with the rights of an object's owner", "42501")

    def _require_policies(self, table: Table, other: Table, role: int) -> None:
        limited = limited_by(self._other, other, _role(self._other, role))
        if limited is None:
            return
        applying = limited_by(self._bound, table, self._bound.role_by_id(role))
        if applying is None:
            raise _differs(table, "Row-level security applies at only one of the two times.")
        allowed, applied = policies_for(other, limited, "r"), policies_for(table, applying, "r")
        if not (
            _are_among(applied.permissive, allowed.permissive) and _are_among(allowed.restrictive, applied.restrictive)
        ):
            raise _differs(table, "Its policies have changed.")
        for policy in (*applied.permissive, *allowed.restrictive):
            if policy.using is not None:
                self._require_same_context(table, policy.using)

    def _require_same_context(self, guarded: Table | View, query: View) -> None:
        """Require that the functions and the user's identity, on which a row-filtering query depends, are unchanged."""
        texts = [query.query]
        if query.depends_on_routines:
            self._require_same_routines(guarded)
            texts += [
                known.routine.source for known in map(self._bound.routines.get, query.depends_on_routines) if known
            ]
        self._require_same_roles(guarded, " ".join(texts))

    def _require_same_routines(self, guarded: Table | View | Routine) -> None:
        """Require that no routine at all was replaced, because a PL/pgSQL body does not record which ones it calls."""
        old, new = (self._other, self._bound) if self._is_past else (self._bound, self._other)
        for oid in new.routines.by_id.changed_keys(old.routines.by_id):
            before, after = old.routines.get(oid), new.routines.get(oid)
            schema = None if before is None else old.schema_by_id(before.routine.schema_id)
            if before is None or (schema is not None and schema.temporary_session):
                continue
            if after is None or _behavior(after.routine) != _behavior(before.routine):
                raise _differs(guarded, f"It may depend on function {before.routine.name}, which has changed.")

    def _require_same_roles(self, guarded: Table | View | Routine, text: str) -> None:
        bound_user, other_user = self._bound.role_by_id(self._user.id), self._user
        if bound_user is None or bound_user.name != other_user.name:
            raise _differs(guarded, "It may depend on the name of the user, which has changed.")
        if _ROLE_LOOKUP.search(text) and _groups(self._bound, bound_user) != _groups(self._other, other_user):
            raise _differs(guarded, "It depends on the memberships of the user, which have changed.")


def _differs(found: Table | View | Routine, detail: str) -> QueryError:
    error = denied(found)
    error.detail = detail
    return error


def _ancestors(catalog: CatalogSnapshot, table: Table) -> set[int]:
    found: set[int] = set()
    pending = [table]
    while pending:
        one = pending.pop()
        parents = {*([one.bound.parent] if one.bound else ()), *(one.inheritance.parents if one.inheritance else ())}
        pending += filter(None, map(catalog.table_by_id, parents - found))
        found |= parents
    return found


def _groups(catalog: CatalogSnapshot, role: Role) -> tuple[frozenset[int], ...]:
    return memberships(catalog, role, inherited=True), memberships(catalog, role, inherited=False)


def _view_definition(view: View) -> tuple[object, ...]:
    return view.query, view.bindings, view.owner, view.options


def _behavior(routine: Routine) -> tuple[object, ...]:
    code = routine.language, routine.source, routine.bindings, routine.parameters, routine.strict, routine.settings
    return routine.name, routine.schema_id, code, routine.security_definer and routine.owner


def _are_among(policies: Sequence[Policy], others: Sequence[Policy]) -> bool:
    """Whether every policy in `policies` has the same USING condition as one of `others`."""
    known = [_condition(policy) for policy in others]
    return all(_condition(policy) in known for policy in policies)


def _condition(policy: Policy) -> tuple[object, ...]:
    return () if policy.using is None else (policy.using.query, policy.using.bindings)
