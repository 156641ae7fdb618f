"""Handles the roles of restored objects that the cluster lacks, or that have other privileges there. PURE.

Views and SECURITY DEFINER routines run with their owner's privileges, and restrictive policies depend on role
memberships. So a missing role is neither replaced by another nor omitted. It is created, without any privileges of its
own.

The restore planner (`plan`) calls these functions. `theirs` are the backup's roles, and `namesakes` are the cluster's
existing roles with the same names. Both are keyed by the oids in the backup.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from shardforge.backup.names import described
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, SUPERUSER, Policy, Role, Routine, Table, View
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.large_objects import METADATA
from shardforge.sql.catalog.named_objects import EventTrigger
from shardforge.sql.catalog.roles import PREDEFINED, inherits
from shardforge.sql.catalog.snapshot import PG_TOAST
from shardforge.sql.stored.references import ROLES, Kind, pruned, references
from shardforge.sql.types import oids


def roles_to_create(
    objects: Sequence[Descriptor], backup_roles: Mapping[int, Role], known: Collection[int], *, in_rows: bool
) -> list[Role]:
    """Return a NOLOGIN role for each role that the objects refer to and that is not `known`.

    All oids are those of the backup. `in_rows` means that the objects' rows may refer to any role, which is always true
    for large objects. An owner may be missing from the backup itself, because old releases allowed dropping a role that
    owned objects.
    """
    names: dict[int, str] = {}
    for found in objects:
        for kind, oid in references(found):
            if oid in backup_roles:
                names[oid] = backup_roles[oid].name
            elif kind is Kind.OWNER and oid >= FIRST_USER_OID:
                names[oid] = f"dropped_role_{oid}"
        in_rows |= isinstance(found, Table) and (found.schema_id, found.name) == (PG_TOAST, METADATA)
    if in_rows:
        names |= {role.id: role.name for role in backup_roles.values()}
    return [Role(oid, name, login=False, checked=True) for oid, name in sorted(names.items()) if oid not in known]


def without_unknown_roles(found: Descriptor, known: Collection[int]) -> Descriptor:
    """Return the object without the grants, policies and settings of roles that were dropped before the backup."""
    return pruned(found, lambda one: one.kind not in ROLES or one.oid < FIRST_USER_OID or one.oid in known)[0]


def check_owner(found: Descriptor, backup_roles: Mapping[int, Role], namesakes: Mapping[int, Role]) -> None:
    """Raise 42501 if an object would run code or queries with a privilege that its owner did not have."""
    if not isinstance(found, Table | View | Routine) or found.owner not in namesakes or not _acts_as_owner(found):
        return
    old, new = backup_roles[found.owner], namesakes[found.owner]
    if not old.superuser and (new.superuser or (new.bypass_rls and not old.bypass_rls)):
        attribute = "SUPERUSER" if new.superuser else "BYPASSRLS"
        raise QueryError(
            f'{described(found)} would gain rights: its owner "{new.name}" has {attribute} here, but not in the backup',
            "42501",
            hint="Take that attribute from the role, or rename the role, until the restore has ended.",
        )


def check_trigger_owner(found: Descriptor, backup_roles: Mapping[int, Role], namesakes: Mapping[int, Role]) -> None:
    """Raise 42501 if an ordinary role would gain control of an event trigger, which runs in superusers' sessions."""
    if not isinstance(found, EventTrigger | Routine) or found.owner not in namesakes:
        return
    if isinstance(found, Routine) and found.result_type != oids.EVENT_TRIGGER:
        return
    old, new = backup_roles[found.owner], namesakes[found.owner]
    if old.superuser and not new.superuser and old.id not in without_memberships(backup_roles, namesakes):
        reason = f'its owner "{new.name}" has SUPERUSER in the backup, but not here'
        hint = "Make that role a superuser, or rename it."
        raise QueryError(f"{described(found)} would go to an ordinary role: {reason}", "42501", hint=hint)


def _acts_as_owner(found: Table | View | Routine) -> bool:
    if isinstance(found, Routine):
        return found.security_definer
    return isinstance(found, View) or found.query is not None or bool(found.rules)


def without_memberships(backup_roles: Mapping[int, Role], namesakes: Mapping[int, Role]) -> set[int]:
    """Return the backup's roles that the cluster lacks, or has only as placeholders like those a restore creates."""
    groups = {group for role in namesakes.values() for group in role.member_of}
    used = {oid for oid, role in namesakes.items() if role.login or role.member_of or role.id in groups}
    return backup_roles.keys() - used - {SUPERUSER}


class LostMemberships:
    """The memberships in a backup that are lost because they pass through a role in `without_memberships`."""

    def __init__(self, backup_roles: Mapping[int, Role], missing: Collection[int]) -> None:
        self._roles = {**PREDEFINED, **backup_roles}
        self._groups: dict[int, tuple[set[int], set[int]]] = {}
        """For each role that loses a membership: the roles whose privileges it had, and those that it keeps."""
        for oid in each(backup_roles if missing else ()):
            before, after = self._inherited_roles(oid, ()), self._inherited_roles(oid, missing)
            if before != after:
                self._groups[oid] = before, after

    def _inherited_roles(self, start: int, missing: Collection[int]) -> set[int]:
        found, pending = {start}, [] if start in missing else [start]
        while pending:
            if (role := self._roles.get(pending.pop())) is not None:
                groups = {one for one in role.member_of if one not in missing and inherits(role, one)} - found
                found |= groups
                pending += groups
        return found

    def with_restrictions_kept(self, found: Descriptor, known: Collection[int]) -> Descriptor:
        """Return the object with each restrictive policy extended to the `known` roles that would escape it.

        A role escapes a policy if the policy applied to it only through a membership that is lost.
        """
        if not self._groups or not isinstance(found, Table):
            return found
        return replace(
            found, policies=tuple(one if one.permissive else self._kept(one, known) for one in found.policies)
        )

    def _kept(self, policy: Policy, known: Collection[int]) -> Policy:
        escaping = (
            oid
            for oid, (before, after) in each(self._groups.items())
            if oid in known and not before.isdisjoint(policy.roles) and after.isdisjoint(policy.roles)
        )
        return replace(policy, roles=(*policy.roles, *escaping))
