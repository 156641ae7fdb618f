"""Extends DROP to extensions. Dropping one drops its members, and cascading to a member drops its extension."""

from __future__ import annotations

from copy import copy
from dataclasses import fields

from shardforge.errors import QueryError
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.drop.dependencies import Dependents
from shardforge.sql.ddl.drop.plan import DropPlan
from shardforge.sql.ddl.extensions.guards import check_droppable, describe_member
from shardforge.sql.extensions.members import Described, Member, members_of, objects_in, owning_extension


async def with_dependents(ddl: Ddl, named: DropPlan, what: str) -> DropPlan:
    """Expand a plan with all dependents. Raises: 2BP01 if a member is named without its extension.

    The search restarts whenever it reaches another extension, because that extension's members must not be reported.
    """
    check_droppable(ddl, named.descriptors(), named.extensions)
    silent: set[str] = set()
    reached = list(named.extensions.values())
    while True:
        for extension in reached:
            silent.update(describe_member(ddl, part) for part in await _add(ddl, named, extension))
        plan = DropPlan(*(copy(getattr(named, field.name)) for field in fields(named)))
        Dependents(ddl, plan).expand()
        causes = _extensions_reached(ddl, plan, named)
        if not causes:
            plan.reports = [report for report in plan.reports if report[0] not in silent]
            return plan
        because, reached = dict(plan.reports), [extension for extension, _ in causes]
        named.reports += [(f"extension {extension.name}", because.get(cause, what)) for extension, cause in causes]


def _extensions_reached(ddl: Ddl, plan: DropPlan, named: DropPlan) -> list[tuple[Extension, str]]:
    """The additional extensions that a plan reaches, each with a description of the object that leads to it."""
    found = {oid: (one, f"extension {one.name}") for oid, one in plan.extensions.items()}
    for descriptor in plan.descriptors():
        for member in objects_in(descriptor).values():
            holder = owning_extension(ddl.catalog, member)
            if holder is not None and holder.id not in found and holder.id != ddl.ctx.installing:
                found[holder.id] = holder, describe_member(ddl, member)
    return [item for oid, item in found.items() if oid not in named.extensions]


async def _add(ddl: Ddl, plan: DropPlan, extension: Extension) -> list[Member]:
    """Lock an extension and its members and add them to the plan.

    Returns its operators and casts, for which a plan has no fields of their own.
    """
    if extension.id == ddl.ctx.installing:
        raise QueryError(f'cannot drop extension "{extension.name}" because it is being modified', "55000")
    extension = plan.extensions[extension.id] = await ddl.lock_type(extension, TableLockMode.ACCESS_EXCLUSIVE)
    parts: list[Member] = []
    for member in await locked_members(ddl, extension):
        if isinstance(member, Described):
            plan.add(member)
        else:
            plan.parts[member.oid, 0] = describe_member(ddl, member)
            parts.append(member)
    return parts


async def locked_members(ddl: Ddl, extension: Extension) -> list[Member]:
    """Lock the members of an already locked extension exclusively, and return their latest descriptors."""
    for member in members_of(ddl.catalog, extension):
        if isinstance(member, Described):
            await ddl.acquire(ddl.change(member), TableLockMode.ACCESS_EXCLUSIVE, member.name)
    return members_of(ddl.catalog, extension)


async def drop_parts_of(ddl: Ddl, plan: DropPlan) -> None:
    """Drop the operators and casts of the plan's extensions that are stored with surviving functions."""
    member_oids = {oid for extension in plan.extensions.values() for oid in extension.members}
    for routine in ddl.catalog.routines.called() if member_oids else ():
        if not member_oids.isdisjoint(objects_in(routine)):
            operators = tuple(one for one in routine.operators if one.oid not in member_oids)
            casts = tuple(one for one in routine.casts if one.oid not in member_oids)
            await ddl.revise(routine, operators=operators, casts=casts)
