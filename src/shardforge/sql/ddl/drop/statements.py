"""Executes DROP statements: resolves their names, checks ownership, and passes the addresses to `removal`.

Source: PostgreSQL 15, src/backend/commands/dropcmds.c, tablecmds.c (RemoveRelations).
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, PUBLIC_SCHEMA
from shardforge.sql.catalog.kinds import BY_SYNTAX, IndexRelation, ObjectKind, kind_name
from shardforge.sql.catalog.object_names import require_method
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.if_exists import drop_absent
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.names import (
    is_of_kind,
    lookup_name,
    shown,
    sql_words,
    system_catalog_error,
    wrong_kind_error,
)
from shardforge.sql.ddl.objects.lookup import find_object, name_parts, require_owner
from shardforge.sql.ddl.routines.functions import find_routine
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.usertypes.common import require_changeable
from shardforge.sql.objects.addresses import Address, address_of, locate
from shardforge.sql.objects.identities import describe


async def drop(ddl: Ddl, node: Node) -> str:
    """Execute DROP. Objects of unsupported kinds cannot exist, so they yield 42704 or a notice."""
    syntax, cascade = node["removeType"], node.get("behavior") == "DROP_CASCADE"
    if BY_SYNTAX[syntax].struct is None:
        return drop_absent(ddl, node, syntax)
    named = _named_objects(ddl, node)
    for index in _indexes_among(ddl, named):
        await refuse_in_use(ddl, await ddl.lock_exclusively(index.table), "DROP INDEX")
    await drop_objects(ddl, named, cascade=cascade)
    return f"DROP {sql_words(syntax)}"


def dropped_indexes(ddl: Ddl, node: Node) -> list[IndexRelation]:
    """Resolve the indexes that DROP INDEX names, without locking any table. Raises: 42704, 42809, 42501."""
    return _indexes_among(ddl, _named_objects(ddl, node))


def _indexes_among(ddl: Ddl, addresses: list[Address]) -> list[IndexRelation]:
    found = (ddl.catalog.relation_by_id(address.oid) for address in addresses if address.catalog == kinds.CLASS)
    return [index for index in found if isinstance(index, IndexRelation)]


def _named_objects(ddl: Ddl, node: Node) -> list[Address]:
    """Resolve the objects that a DROP names, omitting those that IF EXISTS skips. Raises: 2BP01, 42501."""
    kind, missing_ok = BY_SYNTAX[node["removeType"]], bool(node.get("missing_ok"))
    addresses: dict[Address, None] = {}
    for item in node["objects"]:
        if kind.catalog in (kinds.OPCLASS, kinds.OPFAMILY):
            require_method(ddl.catalog, name_parts(item)[0])  # an unknown access method is an error even with IF EXISTS
        try:
            address = _find(ddl, kind, item, missing_ok=missing_ok)
        except QueryError as error:
            if not missing_ok or error.sqlstate not in ("3F000", "42704", "42P01", "42883"):
                raise
            ddl.notice(f"{_skipped(kind, item, error)}, skipping")
            continue
        if address is not None:
            _check_droppable(ddl, address, kind, item)
            addresses[address] = None
    return list(addresses)


def _skipped(kind: ObjectKind, item: Node, error: QueryError) -> str:
    """The notice of IF EXISTS, where PostgreSQL words it differently from the error."""
    if error.sqlstate == "42883" and kind.catalog == kinds.OPERATOR:
        return f"operator {'.'.join(name_parts(item))} does not exist"
    if error.sqlstate == "42704" and kind.catalog in (kinds.TRIGGER, kinds.POLICY, kinds.REWRITE):
        *relation, name = name_parts(item)
        return f'{kind.word} "{name}" for relation "{".".join(relation)}" does not exist'
    return error.message.replace(' for encoding "UTF8"', "")


def _find(ddl: Ddl, kind: ObjectKind, item: Node, *, missing_ok: bool) -> Address | None:
    """Like `find_object`, with the errors that are specific to DROP."""
    if kind.catalog == kinds.PROC:
        routine = find_routine(ddl, item["ObjectWithArgs"], kind.syntax, missing_ok=missing_ok)
        if routine is not None and routine.kind == "a" and kind.syntax == "OBJECT_FUNCTION":
            hint = "Use DROP AGGREGATE to drop aggregate functions."
            raise QueryError(f'"{routine.name}" is an aggregate function', "42809", hint=hint)
        return None if routine is None else address_of(routine)
    if kind.catalog == kinds.OPERATOR and missing_ok and (qualifier := name_parts(item)[-2:-1]):
        ddl.catalog.schema_for_lookup(qualifier[0], ddl.search_path)  # the notice names a missing schema
    if kind.catalog != kinds.CLASS:
        return find_object(ddl, kind.syntax, item)
    schema, name = lookup_name(ddl, name_parts(item))
    is_absent = schema == "pg_temp" and not ddl.catalog.has_schema(schema, ddl.search_path)
    found = None if is_absent else ddl.catalog.relation(schema, name, ddl.search_path)
    if found is None:
        sqlstate = "42704" if kind.syntax == "OBJECT_INDEX" else "42P01"
        raise QueryError(f'{kind.word} "{shown(schema, name)}" does not exist', sqlstate)
    if isinstance(found, VirtualTable):
        raise system_catalog_error(found)
    if not is_of_kind(found, kind.syntax):
        error, actual = wrong_kind_error(found, kind.word), kind_name(found)
        error.hint = f"Use DROP {actual.upper()} to remove {'an' if actual == 'index' else 'a'} {actual}."
        raise error
    return address_of(found)


def _check_droppable(ddl: Ddl, address: Address, kind: ObjectKind, item: Node) -> None:
    """Raise 2BP01 for a built-in object, and 42501 unless the user may drop the object."""
    found = locate(ddl.catalog, address)
    if found is not None:
        require_changeable(found.holder)
    if (
        address.oid < FIRST_USER_OID
        and address.oid != PUBLIC_SCHEMA
        and not ddl.catalog.extensions.owner_of(address.oid)
    ):
        what = describe(ddl.catalog, ddl.search_path, address)
        raise QueryError(f"cannot drop {what} because it is required by the database system", "2BP01")
    if found is not None:
        require_owner(ddl, found, kind.syntax, item, dropping=True)
