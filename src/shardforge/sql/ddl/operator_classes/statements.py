"""Implements CREATE OPERATOR CLASS, CREATE OPERATOR FAMILY and ALTER OPERATOR FAMILY ... ADD or DROP.

Invariant: a transaction that changes a family's members or adds a class to it holds the family's lock.

Source: PostgreSQL 15, the reference pages of these commands.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.kinds import KIND_OF
from shardforge.sql.catalog.named_objects import FamilyMember, OfMethod, OperatorClass, OperatorFamily
from shardforge.sql.catalog.object_names import for_method, require_method
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import altered_object, creation_place
from shardforge.sql.ddl.names import strings
from shardforge.sql.ddl.operator_classes.hash_keys import hash_slot
from shardforge.sql.ddl.operator_classes.members import (
    KINDS,
    METHODS,
    member_type,
    number_of,
    read_members,
    written_types,
)
from shardforge.sql.objects.addresses import address_of
from shardforge.sql.objects.graph import tables_referring
from shardforge.sql.objects.identities import describe
from shardforge.sql.types.registry import format_type


async def create_family(ddl: Ddl, node: Node) -> str:
    """CREATE OPERATOR FAMILY."""
    schema, name = creation_place(ddl, strings(node["opfamilyname"]))
    method = _method(ddl, node, "create an operator family")
    family = OperatorFamily(await ddl.new_oid(), name, schema.id, method, owner=ddl.owner)
    _ensure_new(ddl, family)
    await ddl.put(family)
    return "CREATE OPERATOR FAMILY"


async def create_class(ddl: Ddl, node: Node) -> str:
    """Execute CREATE OPERATOR CLASS. Without FAMILY, it joins the family of the same name, creating it if needed."""
    schema, name = creation_place(ddl, strings(node["opclassname"]))
    method, type_oid = _method(ddl, node, "create an operator class"), member_type(ddl, node["datatype"])
    if method not in ("btree", "hash"):
        raise unsupported(f"an operator class{for_method(method)}")
    if "opfamilyname" in node:
        family = await altered_object(ddl, [method, *strings(node["opfamilyname"])], OperatorFamily)
    elif (namesake := ddl.catalog.objects.named(OperatorFamily, schema.id, name, method)) is not None:
        family = await ddl.lock_type(namesake, TableLockMode.ACCESS_EXCLUSIVE)
    else:
        family = OperatorFamily(await ddl.new_oid(), name, schema.id, method, owner=ddl.owner)
    items = [item["CreateOpClassItem"] for item in node["items"]]
    members = await read_members(ddl, method, [item for item in items if "storedtype" not in item], type_oid)
    stored = [member_type(ddl, item["storedtype"]) for item in items if "storedtype" in item]
    if len(stored) > 1:
        raise QueryError("storage type specified more than once", "42P17")
    if stored not in ([], [type_oid]):
        raise QueryError(f"storage type cannot be different from data type{for_method(method)}", "42P17")
    operator_class = OperatorClass(await ddl.new_oid(), name, schema.id, method, family.id, type_oid, ddl.owner)
    _ensure_new(ddl, operator_class)
    await ddl.put(_with_members(family, members, [operator_class, *_classes(ddl, family)]), operator_class)
    return "CREATE OPERATOR CLASS"


async def alter_family(ddl: Ddl, node: Node) -> str:
    """ALTER OPERATOR FAMILY ... ADD or DROP."""
    method = _method(ddl, node, "alter an operator family")
    family = await altered_object(ddl, [method, *strings(node["opfamilyname"])], OperatorFamily)
    items = [item["CreateOpClassItem"] for item in node["items"]]
    if node.get("isDrop"):
        for item in items:
            family = _without_member(ddl, family, item)
        await ddl.revise(family)
    else:
        members = await read_members(ddl, method, items)
        await ddl.put(_with_members(family, members, _classes(ddl, family)))
    return "ALTER OPERATOR FAMILY"


def _method(ddl: Ddl, node: Node, action: str) -> str:
    """Require a superuser and return the statement's access method. Raises: 42704, 42501, 0A000."""
    method: str = node["amname"]
    require_method(ddl.catalog, method)
    if ddl.ctx.access is not None:
        raise QueryError(f"must be superuser to {action}", "42501")
    if method not in METHODS:
        raise unsupported(f"an operator class or family{for_method(method)}")
    return method


def _ensure_new(ddl: Ddl, made: OfMethod) -> None:
    if ddl.catalog.objects.named(type(made), made.schema_id, made.name, made.method) is not None:
        raise QueryError(f'{KIND_OF[type(made)]} "{made.name}"{for_method(made.method)} already exists', "42710")


def _classes(ddl: Ddl, family: OperatorFamily) -> list[OperatorClass]:
    return [one for one in ddl.catalog.objects.of_kind(OperatorClass) if one.family == family.id]


def _shown(kind: str, number: int, left: int, right: int) -> str:
    return f"{kind} {number}({format_type(left)},{format_type(right)})"


def _with_members(family: OperatorFamily, new: list[FamilyMember], classes: list[OperatorClass]) -> OperatorFamily:
    """Return the family with the new members added.

    An operator or support function 1 whose operands both have a class's type is recorded as required by that class.
    """
    members = list(family.members)
    for member in new:
        if any(other.slot == member.slot for other in family.members):
            raise QueryError(f'{_shown(*member.slot)} already exists in operator family "{family.name}"', "42710")
        is_needed = member.kind == "operator" or member.number == 1
        requiring_classes = (one.id for one in classes if is_needed and member.left == member.right == one.type_oid)
        members.append(replace(member, of_class=next(requiring_classes, 0)))
    return replace(family, members=tuple(members), version=family.version + 1)


def _without_member(ddl: Ddl, family: OperatorFamily, item: Node) -> OperatorFamily:
    """Remove a member from a family. Raises: 42704; 2BP01 if a class or a table depends on it."""
    number, (left, right) = number_of(family.method, item), written_types(ddl, item)
    slot = KINDS[item["itemtype"]], number, left, right
    member = next((one for one in family.members if one.slot == slot), None)
    if member is None:
        raise QueryError(f'{_shown(*slot)} does not exist in operator family "{family.name}"', "42704")
    hashing = [one.id for one in _classes(ddl, family) if hash_slot(one) == slot]
    user = ddl.catalog.objects.get(member.of_class) or next(iter(tables_referring(ddl.catalog, hashing)), None)
    if user is not None:
        whole, needing = (describe(ddl.catalog, ddl.search_path, address_of(one)) for one in (family, user))
        raise QueryError(f"cannot drop {_shown(*slot)} of {whole} because {needing} requires it", "2BP01")
    return replace(family, members=tuple(one for one in family.members if one is not member))
