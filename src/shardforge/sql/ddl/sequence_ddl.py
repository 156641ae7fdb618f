"""Implements CREATE SEQUENCE and ALTER SEQUENCE.

A sequence's current value is stored apart from its descriptor, in a position row keyed by `storage_id`. ALTER SEQUENCE,
including RESTART, gives the sequence a new `storage_id` and position row, so that a rollback returns to the old
position.

Source: PostgreSQL 15, src/backend/commands/sequence.c.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import (
    checked_name,
    creation_schema,
    find_dotted,
    find_unless_skipped,
    strings,
    wrong_kind_error,
)
from shardforge.sql.ddl.sequence_options import (
    apply_options,
    check_restart,
    integer_of,
    new_sequence,
)
from shardforge.sql.ddl.tables.create_table import free_or_skip
from shardforge.sql.ddl.tables.table_builder import column_named
from shardforge.sql.parse.options import options_by_name
from shardforge.txn.coordinator import LockStrength, WaitPolicy


def definition_options(options: list[Node]) -> list[Node]:
    """All options except OWNED BY."""
    return [option for option in options if option["DefElem"]["defname"] != "owned_by"]


async def create_sequence(ddl: Ddl, node: Node) -> str:
    """CREATE SEQUENCE [IF NOT EXISTS]."""
    relation = node["sequence"]
    schema = await creation_schema(ddl, relation)
    name = checked_name(relation["relname"])
    if not await free_or_skip(ddl, schema, name, skip=bool(node.get("if_not_exists"))):
        return "CREATE SEQUENCE"
    options = node.get("options", [])
    oid = await ddl.new_oid()
    sequence = Sequence(
        id=TableId(oid),
        name=name,
        schema_id=schema.id,
        owner=ddl.owner,
        storage_id=oid,
        temporary_session=schema.temporary_session,
        unlogged=relation.get("relpersistence") == "u",
    )
    sequence = await new_sequence(ddl, sequence, definition_options(options))
    given = options_by_name(options)
    if "owned_by" in given:
        sequence = replace(sequence, owned_by=_owner(ddl, sequence, given["owned_by"]))
    await ddl.put(sequence)
    return "CREATE SEQUENCE"


def _owner(ddl: Ddl, sequence: Sequence, node: Node) -> tuple[int, int] | None:
    names = strings(node["List"]["items"])
    if names == ["none"]:
        return None
    if len(names) == 1:
        raise QueryError(
            "invalid OWNED BY option",
            "42601",
            hint="Specify OWNED BY table.column or OWNED BY NONE.",
        )
    table = find_dotted(ddl, names[:-1])
    if not isinstance(table, Table | VirtualTable):
        raise QueryError(f'sequence cannot be owned by relation "{names[-2]}"', "42809")
    if isinstance(table, VirtualTable) or table.schema_id != sequence.schema_id:
        raise QueryError("sequence must be in same schema as table it is linked to", "55000")
    column = column_named(table, names[-1])
    if column is None:
        raise QueryError(f'column "{names[-1]}" of relation "{table.name}" does not exist', "42703")
    return table.id, column.id


def find_sequence(ddl: Ddl, node: Node, *, missing_ok: bool = False) -> Sequence | None:
    """Resolve a RangeVar to a sequence. Raises: 42P01, 42809."""
    found = find_unless_skipped(ddl, node, missing_ok=missing_ok)
    if found is not None and not isinstance(found, Sequence):
        raise wrong_kind_error(found, "sequence")
    return found


async def alter_sequence(ddl: Ddl, node: Node) -> str:
    """ALTER SEQUENCE with options."""
    sequence = find_sequence(ddl, node["sequence"], missing_ok=bool(node.get("missing_ok")))
    if sequence is not None:
        await change_sequence(ddl, sequence, node.get("options", []))
    return "ALTER SEQUENCE"


async def change_sequence(ddl: Ddl, sequence: Sequence, options: list[Node]) -> None:
    """Apply the options of ALTER SEQUENCE, including RESTART."""
    sequence = await ddl.lock_exclusively(sequence)
    given = options_by_name(options)
    changed = apply_options(ddl, sequence, definition_options(options), created=False)
    if "owned_by" in given:
        if sequence.identity:
            raise QueryError(
                "cannot change ownership of identity sequence",
                "0A000",
                detail=f'Sequence "{sequence.name}" is linked to table "{_owner_name(ddl, sequence)}".',
            )
        changed = replace(changed, owned_by=_owner(ddl, changed, given["owned_by"]))
    position = await ddl.store.sequences.position(sequence)
    if "restart" in given:
        value = changed.start if given["restart"] is None else integer_of(given["restart"])
        check_restart(changed, value)
        position = codec.Position(value, called=False)
    else:
        check_restart(changed, position.last)
    changed = replace(changed, version=sequence.version + 1)
    is_at_start = not position.called and position.last == changed.start
    await ddl.put(await restarted(ddl, changed, None if is_at_start else position))


def _owner_name(ddl: Ddl, sequence: Sequence) -> str:
    assert sequence.owned_by is not None, "an identity sequence has an owner"
    table = ddl.existing_table(sequence.owned_by[0])  # an owned sequence is dropped with its table
    return table.name


async def restarted(ddl: Ddl, sequence: Sequence, position: codec.Position | None) -> Sequence:
    """Return the sequence with a new position row, set to `position` or, if that is None, to its start."""
    new_id = await ddl.new_oid()
    old_key = codec.sequence_key(sequence.storage_id)
    await ddl.transaction.lock([old_key], LockStrength.UPDATE, WaitPolicy.BLOCK)
    ddl.transaction.delete(old_key)
    if position is not None:
        # Commit the row separately: nextval() reserves values in a transaction of its own, which would block on an
        # uncommitted row.
        await ddl.store.sequences.place(new_id, position)
    return replace(sequence, storage_id=new_id)
