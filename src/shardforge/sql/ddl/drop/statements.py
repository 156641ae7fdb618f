"""Executes DROP statements.

`drop` resolves the names into a `DropPlan`, the set of objects to remove. `carry_out` then takes these steps:

1. Lock the named objects.
2. Add their dependents to the plan (`dependencies`), and fail under RESTRICT if there are any.
3. Lock the dependents, and the surviving tables that lose a column, constraint or other part.
4. Remove the objects, and schedule their data for deletion after commit.

Source: PostgreSQL 15, src/backend/commands/dropcmds.c, tablecmds.c (RemoveRelations).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.errors import QueryError
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, ForeignKey, Role, Routine, Schema, Sequence, Table, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor, IndexRelation, Relation, StoredRelation
from shardforge.sql.catalog.named_objects import OperatorFamily
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.catalog.replication.publishing import publications
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.drop.dependencies import Dependents
from shardforge.sql.ddl.drop.descriptions import describe, describe_operator, visible_name
from shardforge.sql.ddl.drop.if_exists import drop_absent, skipping
from shardforge.sql.ddl.drop.plan import DropPlan, settle
from shardforge.sql.ddl.extensions.dropping import drop_parts_of, with_dependents
from shardforge.sql.ddl.extensions.guards import check_droppable
from shardforge.sql.ddl.extensions.installing import find_extension, is_installed
from shardforge.sql.ddl.indexes.drop_index import drop_indexes, remove_index
from shardforge.sql.ddl.indexes.statistics import statistics_of
from shardforge.sql.ddl.named_objects import KINDS as NAMED
from shardforge.sql.ddl.named_objects import dropped_object, name_parts
from shardforge.sql.ddl.names import (
    KINDS,
    WORDS,
    is_of_kind,
    shown,
    split_name,
    sql_words,
    strings,
    system_catalog_error,
    wrong_kind_error,
)
from shardforge.sql.ddl.privileges import ownership
from shardforge.sql.ddl.privileges.policies import drop_policy
from shardforge.sql.ddl.replication.dependents import check_no_slots, unpublish
from shardforge.sql.ddl.routines.functions import find_routine
from shardforge.sql.ddl.routines.operators import drop_operators_in, dropped_operators, remove_operator
from shardforge.sql.ddl.routines.triggers import drop_trigger
from shardforge.sql.ddl.tables.drop_column import remove_column, remove_uses
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.inheritance import with_inheritance
from shardforge.sql.ddl.usertypes.casts import drop_cast, drop_casts_of
from shardforge.sql.ddl.usertypes.common import find_type_to_drop
from shardforge.sql.ddl.views.rules import drop_rule
from shardforge.txn.coordinator import LockStrength, WaitPolicy

type Drop = Callable[[Ddl, Node], Awaitable[str]]

_ROUTINES: Final = ("OBJECT_FUNCTION", "OBJECT_PROCEDURE", "OBJECT_ROUTINE", "OBJECT_AGGREGATE")
_NON_RELATIONS: Final = frozenset(
    {"OBJECT_SCHEMA", "OBJECT_TYPE", "OBJECT_DOMAIN", "OBJECT_EXTENSION", *_ROUTINES, *NAMED}
)


async def _drop_operators(ddl: Ddl, node: Node) -> str:
    for routine, operator in dropped_operators(ddl, node):
        await ddl.hold(routine, TableLockMode.ACCESS_EXCLUSIVE)  # DDL that uses the operator locks its function
        what, cascade = (
            describe_operator(ddl.catalog, operator, ddl.search_path),
            node.get("behavior") == "DROP_CASCADE",
        )
        await drop_dependents(ddl, DropPlan(parts={(operator.oid, 0): what}), what, cascade=cascade)
        await remove_operator(ddl, operator)
    return "DROP OPERATOR"


_PART_HANDLERS: Final[dict[str, Drop]] = {
    "OBJECT_TRIGGER": drop_trigger,
    "OBJECT_POLICY": drop_policy,
    "OBJECT_RULE": drop_rule,
    "OBJECT_OPERATOR": _drop_operators,
    "OBJECT_CAST": drop_cast,
}


async def drop(ddl: Ddl, node: Node) -> str:
    """Execute DROP. Objects of unsupported kinds cannot exist, so they yield 42704 or a notice."""
    kind, cascade = node["removeType"], node.get("behavior") == "DROP_CASCADE"
    if kind in _PART_HANDLERS:
        with skipping(ddl, node):
            await _PART_HANDLERS[kind](ddl, node)
    elif kind == "OBJECT_INDEX":
        indexes = dropped_indexes(ddl, node)
        await drop_indexes(ddl, indexes, cascade=cascade)
        for index in indexes:
            await drop_index_dependents(ddl, index, cascade=cascade)
    elif kind in KINDS or kind in _NON_RELATIONS:
        plan = _plan_of(ddl, node)
        names = [_described(ddl, found) for found in plan.descriptors()]
        await carry_out(ddl, plan, names[0] if len(names) == 1 else "desired object(s)", cascade=cascade)
    else:
        return drop_absent(ddl, node, kind)
    return f"DROP {sql_words(kind)}"


def _plan_of(ddl: Ddl, node: Node) -> DropPlan:
    """Build a plan of the objects that a DROP names, without their dependents."""
    plan = DropPlan()
    if node["removeType"] in KINDS:
        for relation in _relations(ddl, node):
            assert not isinstance(relation, (IndexRelation, VirtualTable)), "kinds are checked"
            if isinstance(relation, Sequence) and relation.identity and relation.owned_by is not None:
                raise _identity_sequence_error(ddl, relation)
            plan.add(relation)
    else:
        for item in node["objects"]:
            if (found := _non_relation(ddl, node, item)) is not None:
                plan.add(found)
    return plan


def _described(ddl: Ddl, found: Descriptor) -> str:
    assert not isinstance(found, Database | Role), "a plan never drops them"
    if isinstance(found, Schema | Extension):
        return f"{KIND_OF[type(found)]} {found.name}"
    return describe(ddl, found)


def _relations(ddl: Ddl, node: Node) -> list[Relation]:
    """Resolve the relations that a DROP names, omitting those that IF EXISTS skips."""
    names = [strings(item["List"]["items"]) for item in node["objects"]]
    found = [_find(ddl, name, node["removeType"], missing_ok=bool(node.get("missing_ok"))) for name in names]
    return [relation for relation in found if relation is not None]


def dropped_indexes(ddl: Ddl, node: Node) -> list[IndexRelation]:
    """Resolve the indexes that DROP INDEX names, without locking any table. Raises: 42704, 42809, 42501."""
    found = [index for index in _relations(ddl, node) if isinstance(index, IndexRelation)]
    access = ddl.ctx.access
    for index in found:
        if access is not None and not access.owns(index.table):
            raise QueryError(f"must be owner of index {index.name}", "42501")
    return found


async def drop_index_dependents(ddl: Ddl, index: IndexRelation, *, cascade: bool) -> None:
    """Drop the definitions that reference an index through a regclass constant. Raises: 2BP01."""
    what = f"index {index.name}"
    await drop_dependents(ddl, DropPlan(parts={(index.id, 0): what}), what, cascade=cascade)


def _find(ddl: Ddl, names: list[str], kind: str, *, missing_ok: bool) -> Relation | None:
    schema, name = split_name(ddl, names)
    word = WORDS[kind]
    if schema is not None and ddl.catalog.schema_by_name(schema) is None and schema != "pg_temp":
        ddl.skip_missing(f'schema "{schema}" does not exist', "3F000", missing_ok=missing_ok)
        return None
    found = ddl.catalog.relation(schema, name, ddl.search_path)
    if found is None:
        text = f'{word} "{shown(schema, name)}" does not exist'
        ddl.skip_missing(text, "42704" if kind == "OBJECT_INDEX" else "42P01", missing_ok=missing_ok)
        return None
    if isinstance(found, VirtualTable):
        raise system_catalog_error(found)
    if not is_of_kind(found, kind):
        raise _wrong_kind(found, word)
    return found


def _wrong_kind(found: Relation, expected: str) -> QueryError:
    error = wrong_kind_error(found, expected)
    actual = "index" if isinstance(found, IndexRelation) else type(found).__name__.lower()
    if isinstance(found, Table) and found.query is not None:
        actual = "materialized view"
    error.hint = f"Use DROP {actual.upper()} to remove {'an' if actual == 'index' else 'a'} {actual}."
    return error


def _identity_sequence_error(ddl: Ddl, sequence: Sequence) -> QueryError:
    assert sequence.owned_by is not None, "an identity sequence has a column"
    table = ddl.existing_table(sequence.owned_by[0])  # an owned sequence is dropped with its table
    column = next(c for c in table.columns if c.id == sequence.owned_by[1])
    column_label = f"column {column.name} of {describe(ddl, table)}"
    return QueryError(
        f"cannot drop sequence {visible_name(ddl, sequence)} because {column_label} requires it",
        "2BP01",
        hint=f"You can drop {column_label} instead.",
    )


def _non_relation(ddl: Ddl, node: Node, item: Node) -> Descriptor | None:
    """Resolve one name in a DROP of objects other than relations. Returns None if IF EXISTS skips it."""
    kind, missing_ok = node["removeType"], bool(node.get("missing_ok"))
    if kind in NAMED:
        return dropped_object(ddl, name_parts(item), NAMED[kind], missing_ok=missing_ok)
    if kind in _ROUTINES:
        return _routine(ddl, node, item["ObjectWithArgs"], missing_ok=missing_ok)
    if kind == "OBJECT_SCHEMA":
        return _schema(ddl, item["String"]["sval"], missing_ok=missing_ok)
    if kind == "OBJECT_EXTENSION":
        return _extension(ddl, item["String"]["sval"], missing_ok=missing_ok)
    return find_type_to_drop(ddl, item["TypeName"], domain=kind == "OBJECT_DOMAIN", missing_ok=missing_ok)


def _schema(ddl: Ddl, name: str, *, missing_ok: bool) -> Schema | None:
    schema = ddl.catalog.schema_by_name(name)
    if schema is None:
        ddl.skip_missing(f'schema "{name}" does not exist', "3F000", missing_ok=missing_ok)
    elif name in SYSTEM_SCHEMAS:
        raise QueryError(f"cannot drop schema {name} because it is required by the database system", "2BP01")
    return schema


def _extension(ddl: Ddl, name: str, *, missing_ok: bool) -> Extension | None:
    if missing_ok and not is_installed(ddl, name):
        ddl.notice(f'extension "{name}" does not exist, skipping')
        return None
    return find_extension(ddl, name)


def _routine(ddl: Ddl, node: Node, target: Node, *, missing_ok: bool) -> Routine | None:
    kind = node["removeType"]
    routine = None
    with skipping(ddl, node):
        routine = find_routine(ddl, target, kind, missing_ok=missing_ok)
    if routine is not None and routine.kind == "a" and kind == "OBJECT_FUNCTION":
        hint = "Use DROP AGGREGATE to drop aggregate functions."
        raise QueryError(f'"{routine.name}" is an aggregate function', "42809", hint=hint)
    return routine


async def carry_out(ddl: Ddl, plan: DropPlan, what: str, *, cascade: bool) -> None:
    """Execute a plan: lock, add dependents, report and remove. Raises: 2BP01 for dependents under RESTRICT."""
    if ddl.ctx.access is not None:
        for found in plan.descriptors():
            ownership.check_dropped(ddl.ctx.access, found)
    with ddl.permitted():  # dependents are dropped regardless of their owner
        await _carry_out(ddl, plan, what, cascade=cascade)


async def drop_dependents(ddl: Ddl, plan: DropPlan, what: str, *, cascade: bool) -> None:
    """Drop the dependents of `plan.parts`: operators, constraints or attributes that the caller removes itself.

    The caller has checked the privileges on those objects. Raises: 2BP01.
    """
    dependents = DropPlan(parts=plan.parts)
    Dependents(ddl, dependents).expand()
    if plan.reports or dependents.reports or dependents.members:
        with ddl.permitted():
            await _carry_out(ddl, plan, what, cascade=cascade)


async def _carry_out(ddl: Ddl, plan: DropPlan, what: str, *, cascade: bool) -> None:
    for schema in list(plan.schemas.values()):
        plan.schemas[schema.id] = await ddl.hold(schema, TableLockMode.ACCESS_EXCLUSIVE)
    for routine in list(plan.routines.values()):
        plan.routines[routine.id] = await ddl.hold(routine, TableLockMode.ACCESS_EXCLUSIVE)
    for relation in list(plan.relations.values()):
        # Lock the parent first: a transaction that holds its lock may lock the partition next.
        for ancestor in _partition_parents(ddl, [relation]):
            await ddl.lock_exclusively(ancestor)
        plan.relations[relation.id] = await ddl.lock_exclusively(relation)
    for named in list(plan.types.values()):
        plan.types[named.id] = await ddl.lock_type(named, TableLockMode.ACCESS_EXCLUSIVE)
    for known in list(plan.objects.values()):
        plan.objects[known.id] = await ddl.lock_type(known, TableLockMode.ACCESS_EXCLUSIVE)
    plan = await with_dependents(ddl, plan, what)
    expanded = ddl.catalog
    plan.objects |= {found.id: found for found in statistics_of(ddl.catalog, plan.relations)}
    settle(ddl, plan, what, cascade=cascade)
    affected: dict[int, StoredRelation] = {t.id: t for t, _ in plan.foreign_keys.values()}
    affected |= {table.id: table for table in plan.checks.values()}
    affected |= {table.id: table for table, _ in plan.indexes.values()}
    affected |= {table.id: table for table, _ in (*plan.defaults.values(), *plan.triggers.values())}
    affected |= {table.id: table for table, _ in (*plan.columns.values(), *plan.policies.values())}
    affected |= {relation.id: relation for relation, _ in plan.rules.values()}
    ancestors = _partition_parents(ddl, plan.relations.values())
    affected |= {table.id: table for table in ancestors if table.id not in plan.relations}
    for other in [*plan.relations.values(), *affected.values()]:
        await ddl.lock_exclusively(other)
    for parent in [table for relation in plan.relations.values() for table in _parents(ddl, relation)]:
        await ddl.lock(parent, TableLockMode.SHARE_UPDATE_EXCLUSIVE)  # readers of the children lock them directly
    for dropped in (*plan.types.values(), *plan.objects.values(), *plan.domain_checks.values(), *plan.members.values()):
        await ddl.lock_type(dropped, TableLockMode.ACCESS_EXCLUSIVE)
    if ddl.may_repeat and ddl.catalog is not expanded:  # the locks' previous holders may have added dependents
        raise OutdatedError
    owners = [relation for relation in plan.relations.values() if isinstance(relation, Table)]
    dropped_keys = [key for owner in owners for key in owner.foreign_keys]
    dropped_keys += [key for _, key in plan.foreign_keys.values()]
    for target in filter(None, map(ddl.catalog.table_by_id, (key.target for key in dropped_keys))):
        await ddl.lock(target, TableLockMode.SHARE_UPDATE_EXCLUSIVE)  # exclude concurrent DDL
    for table, column in plan.columns.values():
        survivor = ddl.catalog.table_by_id(table.id)
        if (
            survivor is not None and column.type_oid in ROW_OIDS
        ):  # do this first: the expressions cannot be bound once the row type's table is dropped
            await remove_uses(ddl, survivor, column)
    check_no_slots(plan.objects.values())
    await unpublish(ddl, publications(ddl.catalog), plan.relations.keys() | plan.schemas.keys())
    for publication, table_id in plan.row_filters.values():
        await unpublish(ddl, (publication,), (table_id,))
    await remove(ddl, plan)
    await drop_parts_of(ddl, plan)
    await drop_operators_in(ddl, plan.schemas)
    await drop_casts_of(ddl, list(plan.types.values()))
    for table, index in plan.indexes.values():
        survivor = ddl.catalog.table_by_id(table.id)
        if survivor is not None and index in survivor.indexes:
            await remove_index(ddl, survivor, index)
    for table, column in plan.columns.values():
        survivor = ddl.catalog.table_by_id(table.id)
        if survivor is not None:
            await remove_column(ddl, survivor, column)
    await ddl.remove(*plan.types.values(), *plan.extensions.values(), *plan.objects.values())


def _partition_parents(ddl: Ddl, relations: Iterable[StoredRelation]) -> list[Table]:
    """The direct parents of those relations that are partitions."""
    bounds = [relation.bound for relation in relations if isinstance(relation, Table) and relation.bound]
    return [table for bound in bounds if (table := ddl.catalog.table_by_id(bound.parent)) is not None]


async def remove(ddl: Ddl, plan: DropPlan) -> None:
    """Apply the plan: remove its objects and update the surviving objects that lose a constraint or default."""
    check_droppable(ddl, plan.descriptors(), plan.extensions)
    changes: list[Change] = [ddl.change(r, gone=True) for r in plan.relations.values()]
    changes += [ddl.change(schema, gone=True) for schema in plan.schemas.values()]
    changes += [ddl.change(routine, gone=True) for routine in plan.routines.values()]
    changes += [ddl.change(table) for table in _survivors(ddl, plan)]
    for domain in {one.id: one for one in plan.domain_checks.values() if one.id not in plan.types}.values():
        checks = tuple(check for check in domain.checks if check.oid not in plan.domain_checks)
        comments = {oid: text for oid, text in domain.constraint_comments.items() if oid not in plan.domain_checks}
        changes.append(
            ddl.change(replace(domain, checks=checks, constraint_comments=comments, version=domain.version + 1))
        )
    for family in ddl.catalog.objects.of_kind(OperatorFamily) if plan.members else ():
        members = tuple(member for member in family.members if member.oid not in plan.members)
        if members != family.members:
            changes.append(ddl.change(replace(family, members=members, version=family.version + 1)))
    database = ddl.catalog.database
    remaining_acls = tuple(entry for entry in database.default_acls if entry.schema not in plan.schemas)
    if remaining_acls != database.default_acls:
        changes.append(ddl.change(replace(database, default_acls=remaining_acls)))
    for relation in plan.relations.values():
        await _schedule_storage_removal(ddl, relation)
    await ddl.apply(changes)


def _survivors(ddl: Ddl, plan: DropPlan) -> list[Table | View]:
    """The surviving relations that change, because they lose a constraint, a default or an incoming reference."""
    changed: dict[int, Any] = {}

    def left(oid: int) -> Any:
        """A table or view with the changes so far, or None if it is being dropped."""
        return None if oid in plan.relations else changed.get(oid) or ddl.catalog.relation_by_id(oid)

    def take_out(oid: int, field: str, part: int) -> None:
        """Remove a constraint, trigger, policy or rule from the given field of a surviving relation."""
        current = left(oid)
        if current is not None:
            changed[oid] = replace(current, **{field: tuple(one for one in getattr(current, field) if one.oid != part)})

    for table, key in plan.foreign_keys.values():
        take_out(table.id, "foreign_keys", key.oid)
    for oid, table in plan.checks.items():
        take_out(table.id, "checks", oid)
    for relation, column in plan.defaults.values():
        current = left(relation.id)
        if current is not None:
            columns = tuple(replace(c, default=None) if c.id == column.id else c for c in current.columns)
            changed[relation.id] = replace(current, columns=columns)
    for relation, trigger in plan.triggers.values():
        take_out(relation.id, "triggers", trigger.oid)
    for table, policy in plan.policies.values():
        take_out(table.id, "policies", policy.oid)
    for relation, rule in plan.rules.values():
        take_out(relation.id, "rules", rule.oid)
    for dropped_table in plan.relations.values():
        bound = dropped_table.bound if isinstance(dropped_table, Table) else None
        parent = None if bound is None else left(bound.parent)
        if parent is not None:
            partitions = tuple(oid for oid in parent.partitions if oid != dropped_table.id)
            changed[parent.id] = replace(parent, partitions=partitions)
        for parent_table in _parents(ddl, dropped_table):
            heir = left(parent_table.id)
            if heir is not None and heir.inheritance is not None:
                children = tuple(oid for oid in heir.inheritance.children if oid != dropped_table.id)
                changed[heir.id] = with_inheritance(heir, replace(heir.inheritance, children=children))
    gone = [key for relation in plan.relations.values() if isinstance(relation, Table) for key in relation.foreign_keys]
    gone += [key for _, key in plan.foreign_keys.values()]
    for oid in dict.fromkeys(key.target for key in gone):
        target = left(oid)
        if target is not None:
            referrers = tuple(o for o in target.referenced_by if any(k.target == oid for k in _foreign_keys(left(o))))
            if referrers != target.referenced_by:
                changed[oid] = replace(target, referenced_by=referrers)
    return [replace(table, version=table.version + 1) for table in changed.values()]


def _parents(ddl: Ddl, relation: StoredRelation) -> list[Table]:
    """The tables that a relation inherits from."""
    inheritance = relation.inheritance if isinstance(relation, Table) else None
    found = map(ddl.catalog.table_by_id, () if inheritance is None else inheritance.parents)
    return [parent for parent in found if parent is not None]


def _foreign_keys(table: Table | None) -> tuple[ForeignKey, ...]:
    return () if table is None else table.foreign_keys


async def _schedule_storage_removal(ddl: Ddl, relation: StoredRelation) -> None:
    """Arrange for a relation's rows and sequence position to be deleted when the transaction commits."""
    if isinstance(relation, Table):
        await refuse_in_use(ddl, relation, "DROP TABLE")
        await ddl.mark_dropped(relation)
    if isinstance(relation, (Table, Sequence)):
        key = codec.sequence_key(relation.storage_id)
        await ddl.transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        ddl.transaction.delete(key)
