"""Resolves the name of an object of any kind to its address, checks who owns the object, and locks it.

Source: PostgreSQL 15, src/backend/catalog/objectaddress.c (get_object_address, check_object_ownership).
"""

from __future__ import annotations

from typing import Any

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    CompositeType,
    Domain,
    Routine,
    RowType,
    Sequence,
    Table,
    UserType,
    View,
    fields_of,
)
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import (
    BY_STRUCT,
    BY_SYNTAX,
    Descriptor,
    IndexRelation,
    ObjectKind,
    Relation,
    StoredRelation,
    declared_kind,
)
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.routine_parts import Cast, Operator
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.extensions.installing import find_extension
from shardforge.sql.ddl.named_objects import find_named
from shardforge.sql.ddl.names import (
    database_named,
    find_dotted,
    find_unless_skipped,
    is_of_kind,
    lookup_name,
    sql_words,
    strings,
    system_catalog_error,
    wrong_kind_error,
)
from shardforge.sql.ddl.privileges import ownership
from shardforge.sql.ddl.routines.functions import altered_routine
from shardforge.sql.ddl.routines.operators import find_operator
from shardforge.sql.ddl.usertypes.casts import check_cast_owner, find_cast
from shardforge.sql.ddl.usertypes.common import shown_type, type_oid
from shardforge.sql.objects.addresses import Address, Located, address_of, column_address, locate
from shardforge.sql.objects.edits import next_version, with_fields
from shardforge.sql.objects.identities import describe
from shardforge.sql.stored.holders import rewrite_oid
from shardforge.sql.stored.not_nulls import not_null_named
from shardforge.sql.types.registry import type_by_oid


def name_parts(target: Node) -> list[str]:
    """The parts of a dotted name, in any of the forms that the parser uses."""
    if "TypeName" in target:
        return strings(target["TypeName"]["names"])
    if "ObjectWithArgs" in target:
        return strings(target["ObjectWithArgs"]["objname"])
    return strings(target["List"]["items"] if "List" in target else [target])


def find_object(ddl: Ddl, syntax: str, target: Node) -> Address:
    """Resolve a name as COMMENT writes it. Raises: the kind's error for a missing object; 42809; 0A000."""
    kind = BY_SYNTAX[syntax]
    if kind.struct is None:
        raise unsupported(f"changing objects of the kind {sql_words(syntax)}")
    match kind.catalog:
        case kinds.PROC:
            return address_of(altered_routine(ddl, target["ObjectWithArgs"], syntax))
        case kinds.OPERATOR:
            return address_of(find_operator(ddl, target["ObjectWithArgs"]))
        case kinds.CAST:
            return Address(kinds.CAST, find_cast(ddl, target))
        case kinds.TYPE:
            return _type(ddl, target, is_domain=kind.struct is Domain)
        case kinds.CONSTRAINT if syntax == "OBJECT_DOMCONSTRAINT":
            domain, name = target["List"]["items"]
            return _domain_constraint(ddl, domain, *strings([name]))
    names = name_parts(target)
    match kind.catalog:
        case kinds.CLASS if syntax != "OBJECT_COLUMN":
            relation = find_dotted(ddl, names)
            if not is_of_kind(relation, syntax):
                raise wrong_kind_error(relation, kind.word)
            return address_of(relation)
        case kinds.NAMESPACE:
            return address_of(ddl.catalog.schema_for_lookup(names[0]))  # pg_temp is an alias only as a qualifier
        case kinds.DATABASE:
            return address_of(database_named(ddl, names[0]))
        case kinds.AUTHID:
            return address_of(ddl.role({"rolename": names[0]}))
        case kinds.EXTENSION:
            return address_of(find_extension(ddl, names[0]))
    if kind.field:
        if len(names) < 2:
            raise QueryError("column name must be qualified", "42601")
        if syntax == "OBJECT_COLUMN" and (composite := composite_named(ddl, names[:-1])) is not None:
            return _column(composite, names[-1])
        return find_part(ddl, kind, find_dotted(ddl, names[:-1]), names[-1])
    struct: Any = kind.struct
    return address_of(find_named(ddl, struct, names))


def find_altered(ddl: Ddl, node: Node, kind: str) -> StoredRelation | IndexRelation | None:
    """Resolve the target relation of an ALTER. With IF EXISTS, a missing one yields a notice and None."""
    found = find_unless_skipped(ddl, node["relation"], missing_ok=bool(node.get("missing_ok")))
    if found is None:
        return None
    if not isinstance(found, (Table, View, Sequence, IndexRelation)):
        raise system_catalog_error(found)
    # As in PostgreSQL, ALTER TABLE and ALTER INDEX may name a relation of any kind.
    if kind not in ("OBJECT_TABLE", "OBJECT_INDEX") and not is_of_kind(found, kind):
        raise wrong_kind_error(found, BY_SYNTAX[kind].word)
    return found


def _type(ddl: Ddl, target: Node, *, is_domain: bool) -> Address:
    names = name_parts(target)
    written, oid = ".".join(names), type_oid(ddl, names)
    if target.get("TypeName", {}).get("arrayBounds"):
        written, oid = f"{written}[]", oid and _array_type(ddl, oid)
    if not oid:
        raise QueryError(f'type "{written}" does not exist', "42704")
    if is_domain and ((domain := ddl.catalog.domain_by_id(oid)) is None or domain.id != oid):
        raise QueryError(f'"{written}" is not a domain', "42809")
    return Address(kinds.TYPE, oid)


def _array_type(ddl: Ddl, oid: int) -> int:
    if (row := ddl.catalog.row_type(oid)) is not None:  # a row type of release 0.1.0 may have an odd oid
        return row.array_type_oid
    return oid | 1 if oid >= FIRST_USER_OID else type_by_oid(oid).array or oid


def _domain_constraint(ddl: Ddl, target: Node, name: str) -> Address:
    oid = _type(ddl, target, is_domain=True).oid
    domain = ddl.catalog.domain_by_id(oid)
    for check in () if domain is None else domain.checks:
        if check.name == name:
            return address_of(check)
    raise QueryError(f'constraint "{name}" for domain {shown_type(ddl, oid)} does not exist', "42704")


def composite_named(ddl: Ddl, names: list[str]) -> CompositeType | None:
    """The composite type that a relation's name resolves to, because the two kinds share a namespace."""
    found = ddl.catalog.row_type(ddl.catalog.user_type(*lookup_name(ddl, names), ddl.search_path))
    return found if isinstance(found, CompositeType) else None


def _column(relation: RowType, name: str) -> Address:
    for column in fields_of(relation):
        if column.name == name:
            return column_address(relation, column)
    raise QueryError(f'column "{name}" of relation "{relation.name}" does not exist', "42703")


def find_part(ddl: Ddl, kind: ObjectKind, relation: Relation, name: str) -> Address:
    """Find a column, constraint, trigger, policy or rule by name. Raises: 42703, 42704, 42809."""
    if kind.catalog == kinds.CLASS:
        if not isinstance(relation, Table | View):
            raise QueryError(f'"{relation.name}" is not a table, view, composite type or foreign table', "42809")
        return _column(relation, name)
    parts = parts_by_name(kind, relation)
    is_constraint = kind.catalog == kinds.CONSTRAINT and name not in parts
    if is_constraint and isinstance(relation, Table) and (not_null := not_null_named(ddl.catalog, relation, name)):
        return Address(kinds.CONSTRAINT, relation.id, not_null.column.id)
    if name not in parts:
        word = "relation" if kind.catalog == kinds.REWRITE else "table"
        raise QueryError(f'{kind.word} "{name}" for {word} "{relation.name}" does not exist', "42704")
    return parts[name]


def parts_by_name(kind: ObjectKind, relation: Relation) -> dict[str, Address]:
    """A relation's triggers, policies, rules or constraints. NOT NULL constraints are not included."""
    parts = {part.name: address_of(part) for part in getattr(relation, kind.field, ())}
    if kind.catalog == kinds.REWRITE and getattr(relation, "query", None):
        parts["_RETURN"] = Address(kinds.REWRITE, rewrite_oid(relation.id))
    elif kind.catalog == kinds.CONSTRAINT and isinstance(relation, Table):
        parts = {one.name: Address(kinds.CONSTRAINT, one.oid) for one in relation.triggers if one.constraint} | parts
        parts |= {check.name: address_of(check) for check in relation.checks}
        parts |= {one.name: Address(kinds.CONSTRAINT, one.constraint_oid) for one in relation.indexes if one.constraint}
    return parts


def require_owner(
    ddl: Ddl, found: Located, syntax: str = "", target: Node | None = None, *, dropping: bool = False
) -> None:
    """Raise 42501 unless the user owns an object. The owner of a schema may also drop the objects in it.

    If `syntax` and `target` are given, the message names the object as the command does.
    """
    access, holder, part = ddl.ctx.access, found.holder, found.part
    if access is None:
        return
    if isinstance(part, Cast):
        check_cast_owner(ddl, part.source, part.target)
    elif isinstance(part, Operator | Routine | NamedObject) or (
        isinstance(part, Index) and syntax != "OBJECT_TABCONSTRAINT"
    ):
        owned: Any = holder if isinstance(part, Index) else part
        schema = ddl.catalog.schema_by_id(owned.schema_id)
        if owned.owner in access.roles or (dropping and schema is not None and access.owns(schema)):
            return
        name = part.name if target is None or isinstance(part, Index) else ".".join(name_parts(target))
        kind = BY_SYNTAX[syntax] if syntax else BY_STRUCT[type(part)]
        raise QueryError(f"must be owner of {kind.word} {name}", "42501")
    elif syntax and (part is not holder or syntax == "OBJECT_RULE") and isinstance(holder, RowType):
        if not access.owns(holder):
            raise QueryError(f"must be owner of relation {holder.name}", "42501")
    elif found.address.catalog == kinds.TYPE and isinstance(holder, Table | View) and not dropping:
        if not access.owns(holder):
            row_type = Address(kinds.TYPE, holder.type_oid)  # also for its array type
            raise QueryError(f"must be owner of {describe(ddl.catalog, ddl.search_path, row_type)}", "42501")
    elif dropping:
        ownership.check_dropped(access, holder)
    else:
        ownership.require_owner(access, holder)


async def lock_holder(ddl: Ddl, holder: Descriptor, mode: TableLockMode) -> None:
    """Lock a descriptor of any kind, and refresh the catalog. Raises: OutdatedError if it was dropped or changed.

    The caller has already checked the object's name and owner, so a change during the wait retries the statement.
    """
    if isinstance(holder, StoredRelation):
        await ddl.lock(holder, mode)
        return
    if isinstance(holder, UserType | Extension | NamedObject):
        await ddl.lock_type(holder, mode)
    else:
        await ddl.hold(holder, mode)
    ddl.retry_if_changed(holder)


def relocated(ddl: Ddl, address: Address) -> Located:
    """Find an object again after a wait for a lock. Raises: OutdatedError if it was dropped."""
    found = locate(ddl.catalog, address)
    if found is None:
        raise OutdatedError
    return found


def _check_may_own(ddl: Ddl, found: Any, owner: int) -> None:
    """Raise 42501 if an object that only superusers can create would go to an ordinary role."""
    kind = declared_kind(found)
    what = kind.word if kind.for_superusers else ""
    # As in PostgreSQL, a superuser may give a database-wide or schema-wide publication to an ordinary role.
    if isinstance(found, Publication) and (found.all_tables or found.schemas) and ddl.ctx.access is not None:
        what = f"FOR {'ALL TABLES' if found.all_tables else 'TABLES IN SCHEMA'} publication"
    if what and (role := ddl.catalog.role_by_id(owner)) is not None and not role.superuser:
        hint = f"The owner of {'an' if what[0] in 'aeiou' else 'a'} {what} must be a superuser."
        raise QueryError(f'permission denied to change owner of {kind.word} "{found.name}"', "42501", hint=hint)


async def change_fields(ddl: Ddl, found: Located, /, *others: Located, **fields: Any) -> None:
    """Store objects with new values in some fields. Each has a different holder. Raises: 42501."""
    if "owner" in fields and fields["owner"] != found.part.owner:
        _check_may_own(ddl, found.part, fields["owner"])
    changed = [next_version(with_fields(one, **fields)) for one in (found, *others)]
    access = ddl.ctx.access
    if access is None or not isinstance(found.part, Operator):
        await ddl.put(*changed)
        return
    # The function that stores an operator may have another owner, so `Ddl.apply` cannot check the privileges.
    if "owner" in fields:
        ownership.check_new_owner(access, fields["owner"], found.part.schema_id)
    with ddl.permitted():
        await ddl.put(*changed)
