"""Derives the rows of pg_event_trigger_ddl_commands from the record of a statement.

The object of a CREATE is found among the statement's changes. The object of any other command is found by its name,
because the command may have changed nothing. PostgreSQL expands some statements into several commands, for example to
create the sequence of a serial column, and these are derived from the changes too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, override

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import CompositeType, Table, fields_of
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import BY_SYNTAX, ObjectKind
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.events.record import Command, Record
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.names import find, find_existing, range_name, sql_words
from shardforge.sql.ddl.objects.lookup import find_object, find_part
from shardforge.sql.objects.addresses import Address, address_of, column_address, contents, creation_order
from shardforge.sql.objects.identities import Identities

_CREATED: Final = {f"CREATE {sql_words(syntax)}": kind for syntax, kind in BY_SYNTAX.items()} | dict.fromkeys(
    ("CREATE TABLE AS", "SELECT INTO"), BY_SYNTAX["OBJECT_TABLE"]
)
_BY_NAME: Final = {
    "AlterCollationStmt": ("OBJECT_COLLATION", "collname"),
    "AlterDomainStmt": ("OBJECT_TYPE", "typeName"),
    "AlterEnumStmt": ("OBJECT_TYPE", "typeName"),
    "AlterExtensionContentsStmt": ("OBJECT_EXTENSION", "extname"),
    "AlterExtensionStmt": ("OBJECT_EXTENSION", "extname"),
    "AlterFunctionStmt": ("OBJECT_ROUTINE", "func"),
    "AlterOperatorStmt": ("OBJECT_OPERATOR", "opername"),
    "AlterOpFamilyStmt": ("OBJECT_OPFAMILY", "opfamilyname"),
    "AlterPublicationStmt": ("OBJECT_PUBLICATION", "pubname"),
    "AlterStatsStmt": ("OBJECT_STATISTIC_EXT", "defnames"),
    "AlterSubscriptionStmt": ("OBJECT_SUBSCRIPTION", "subname"),
    "AlterTSConfigurationStmt": ("OBJECT_TSCONFIGURATION", "cfgname"),
    "AlterTSDictionaryStmt": ("OBJECT_TSDICTIONARY", "dictname"),
}
"""For a statement on one kind of object: the kind, and the field with the object's name."""
_REPLACEABLE_PARTS: Final = {
    "CreateTrigStmt": ("OBJECT_TRIGGER", "trigname"),
    "RuleStmt": ("OBJECT_RULE", "rulename"),
}
_SEQUENCE_COMMANDS: Final = ("AT_AlterColumnType", "AT_SetIdentity")
"""The commands of ALTER TABLE that PostgreSQL passes on to an identity column's sequence."""


class Executed(NamedTuple):
    """A command and its object. GRANT and its relatives have only a `kind` of objects."""

    tag: str
    address: Address | None
    kind: str = ""


class _Earlier(Ddl):
    """Resolves names in the catalog from before a command's first change, when it had locked its object."""

    def __init__(self, ctx: DdlContext, command: Command) -> None:
        self._earlier = command.steps[0].catalog if command.steps else ctx.catalog
        super().__init__(ctx)

    @property
    @override
    def catalog(self) -> CatalogSnapshot:
        return self._earlier


def executed_commands(ctx: DdlContext, record: Record) -> list[Executed]:
    """The commands of a finished statement. Call this before a trigger can change the search path."""
    return [one for command in record.commands for one in _expanded(ctx, command)]


def _expanded(ctx: DdlContext, command: Command) -> Iterator[Executed]:
    ((name, node),), tag = command.statement.items(), command_name(command.statement)
    added = _added(command)
    sequences = _of_kind(added, BY_SYNTAX["OBJECT_SEQUENCE"]) if name in ("CreateStmt", "AlterTableStmt") else []
    yield from (Executed("CREATE SEQUENCE", address) for address in sequences)
    if name == "CreateOpClassStmt":
        yield from (Executed("CREATE OPERATOR FAMILY", one) for one in added if one.catalog == kinds.OPFAMILY)
    elif name == "AlterTableStmt":
        yield from (Executed("ALTER SEQUENCE", one) for one in _identity_sequences(_Earlier(ctx, command), node))
    if name == "GrantStmt":
        yield Executed(tag, None, sql_words(node["objtype"]))
    elif name == "AlterDefaultPrivilegesStmt":
        yield Executed(tag, None, f"{sql_words(node['action']['objtype'])}S")
    else:
        objects = _objects(ctx, command, tag, added)
        yield from (Executed(tag, address) for address in objects)
        if name == "CreateStmt" and objects:
            yield from _constraint_commands(objects[0], added)
    yield from (Executed("ALTER SEQUENCE", address) for address in sequences)


def _added(command: Command) -> dict[Address, Any]:
    """The objects that a command has created, oldest first, with their final definitions."""
    added = {address for step in each(command.steps) for address in step.added()}
    final = {address: part for step in each(command.steps) for address, part in contents(step.new).items()}
    return {address: final[address] for address in sorted(added, key=creation_order)}


def _constraint_commands(table: Address, added: dict[Address, Any]) -> Iterator[Executed]:
    """The commands with which PostgreSQL adds the keys of a new table, except for those of a partition's parent."""
    for address, part in added.items():
        if isinstance(part, Index) and not part.parent:
            yield Executed("CREATE INDEX", address)
    if any(isinstance(part, ForeignKey) and not part.parent for part in added.values()):
        yield Executed("ALTER TABLE", table)


def _identity_sequences(ddl: Ddl, node: Node) -> Iterator[Address]:
    commands = [item["AlterTableCmd"] for item in node["cmds"]]
    names = [command["name"] for command in commands if command["subtype"] in _SEQUENCE_COMMANDS]
    table = find(ddl, node["relation"]) if names else None
    if isinstance(table, Table):
        found = (ddl.catalog.identity_sequence(table.id, one.id) for one in table.columns if one.name in names)
        yield from map(address_of, filter(None, found))


def _objects(ctx: DdlContext, command: Command, tag: str, added: dict[Address, Any]) -> list[Address]:
    """The objects of a command. There are none for a DROP, or if IF EXISTS or IF NOT EXISTS skipped the command."""
    ((name, node),) = command.statement.items()
    if name in _REPLACEABLE_PARTS:
        syntax, field = _REPLACEABLE_PARTS[name]
        return _resolved(Ddl(ctx), syntax, node["relation"], node[field])
    if tag in _CREATED:
        replaced = {address_of(step.new): step.new for step in command.steps if step.new is not None}
        found = _of_kind(added, _CREATED[tag]) or _of_kind(replaced, _CREATED[tag])
        return found[-1:] if name == "CreateExtensionStmt" else found[:1]  # required extensions are created first
    if "pubobjects" in node:
        return list(added)
    if name == "ReindexStmt":
        return _rebuilt_indexes(command)
    with suppress(QueryError):
        return _named(_Earlier(ctx, command), name, node)
    return []


def _of_kind(objects: dict[Address, Any], kind: ObjectKind) -> list[Address]:
    return [
        address
        for address, part in objects.items()
        if address.catalog == kind.catalog and (kind.catalog != kinds.CLASS or type(part) is kind.struct)
    ]


def _rebuilt_indexes(command: Command) -> list[Address]:
    rebuilt: dict[Address, None] = {}
    for _, old, new in each(command.steps):
        if isinstance(old, Table) and isinstance(new, Table):
            numbers = {index.id: index.number for index in old.indexes}
            is_rewritten = new.storage_id != old.storage_id
            for index in new.indexes:
                if index.name and (is_rewritten or index.number != numbers.get(index.id)):
                    rebuilt[address_of(index)] = None
    return list(rebuilt)


def _named(ddl: Ddl, name: str, node: Node) -> list[Address]:
    """Resolve the name in an ALTER, a COMMENT or a REFRESH. Raises: the error for a missing object."""
    if name in _BY_NAME:
        syntax, field = _BY_NAME[name]
        return [find_object(ddl, syntax, _as_target(node[field], node.get("amname")))]
    if name == "AlterPolicyStmt":
        return _resolved(ddl, "OBJECT_POLICY", node["table"], node["policy_name"])
    syntax = node.get("renameType") or node.get("objectType") or node.get("objtype") or ""
    if (relation := node.get("relation") or node.get("sequence")) is not None:
        return _resolved(ddl, syntax, relation, node.get("subname", ""))
    if syntax == "OBJECT_LARGEOBJECT":
        (number,) = node["object"].values()
        return [Address(kinds.LARGE_OBJECT, int(number.get("ival") or number["fval"]))]
    if syntax == "OBJECT_DOMCONSTRAINT" and "subname" in node:
        return [find_object(ddl, syntax, _as_target([node["object"], _as_target(node["subname"])]))]
    if name == "RenameStmt" and "object" not in node:
        return [find_object(ddl, syntax, _as_target(node["subname"]))]
    return [find_object(ddl, syntax, node["object"])] if "object" in node else []


def _as_target(name: str | list[Node] | Node, method: str | None = None) -> Node:
    """Convert a statement's field to the form in which COMMENT names an object."""
    if isinstance(name, str):
        return {"String": {"sval": name}}
    if isinstance(name, dict):
        return {"ObjectWithArgs": name}
    return {"List": {"items": name if method is None else [_as_target(method), *name]}}


def _resolved(ddl: Ddl, syntax: str, relation: Node, part: str) -> list[Address]:
    """The relation or composite type that a RangeVar names, or its `part` if that is given."""
    if syntax in ("OBJECT_TYPE", "OBJECT_ATTRIBUTE"):
        found = ddl.catalog.row_type(ddl.catalog.user_type(*range_name(ddl, relation), ddl.search_path))
        if not isinstance(found, CompositeType):
            return []
        attributes = [column_address(found, column) for column in fields_of(found) if column.name == part]
        return attributes or [Address(kinds.CLASS, found.id)]
    holder = find_existing(ddl, relation)
    return [find_part(ddl, BY_SYNTAX[syntax], holder, part) if part else Address(kinds.CLASS, holder.id)]


def command_row(
    executed: Executed, catalog: CatalogSnapshot, search_path: Sequence[str], *, in_extension: bool
) -> tuple[object, ...] | None:
    """Describe a command and its object as it is now. Returns None if the object has been dropped since."""
    tag, address, kind = executed
    if address is None:
        return None, None, None, tag, kind, None, None, in_extension, tag
    identity = Identities(catalog, search_path).of(address)
    if identity is None:
        return None
    schema = "pg_temp" if identity.schema and identity.schema.startswith(TEMPORARY_PREFIX) else identity.schema
    return *address.shown(), tag, identity.kind, schema, identity.identity, in_extension, tag
