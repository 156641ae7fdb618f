"""Executes the commands of ALTER TABLE, and those that ALTER INDEX, VIEW and SEQUENCE share with it.

`alter_table` locks the table and runs its commands one at a time in PostgreSQL's pass order, with drops first and new
constraints after the column changes. Each command works on the descriptor that the previous one produced. The commands
are then repeated on the table's partitions or inheritance children.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATController and its passes).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.inheritance import has_children
from shardforge.sql.bind.partitions import partitions_of, with_partitions
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.kinds import IndexRelation, unsupported_for
from shardforge.sql.catalog.tablelocks import TableLockMode, modes_of
from shardforge.sql.ddl.backfill.by_rows import has_rows
from shardforge.sql.ddl.backfill.rewrite import ROWS_UNDER_THE_LOCK, switching_together
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.events.rewrites import announce_rewrites
from shardforge.sql.ddl.names import find, range_var, sql_words, wrong_kind_error
from shardforge.sql.ddl.objects.commands import change_owner
from shardforge.sql.ddl.objects.lookup import find_altered
from shardforge.sql.ddl.privileges.policies import SWITCHES, switch_row_security
from shardforge.sql.ddl.routines.triggers import ENABLED, enable_triggers
from shardforge.sql.ddl.tables import alter_columns as columns
from shardforge.sql.ddl.tables import alter_constraints as constraints
from shardforge.sql.ddl.tables import alter_options as options
from shardforge.sql.ddl.tables import generated_columns, not_null, typed_tables
from shardforge.sql.ddl.tables.alter_column_type import alter_types, drops_read_by_using
from shardforge.sql.ddl.tables.alter_locks import lock_mode
from shardforge.sql.ddl.tables.drop_constraint import drop_constraint, key_swap, swap_key
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.inherited_changes import add_parent, alter_with_descendants, drop_parent
from shardforge.sql.ddl.tables.partition_changes import (
    attach_index,
    attach_partition,
    before_detaching,
    commands_for_partitions,
    detach_partition,
    for_partition,
)
from shardforge.sql.ddl.tables.partition_layouts import pass_layout_on
from shardforge.sql.ddl.tables.partition_rules import check_commands
from shardforge.sql.ddl.tables.partitions import pass_on, propagate_drops
from shardforge.sql.ddl.tables.storage_options import changed_options, kept
from shardforge.sql.ddl.usertypes.composite_types import alter_composite
from shardforge.sql.ddl.views.options import alter_view_options
from shardforge.sql.ddl.views.rules import ENABLED as RULES_ENABLED
from shardforge.sql.ddl.views.rules import enable_rule
from shardforge.sql.objects.addresses import address_of

_TYPE_PASS: Final = 1
Command = Callable[[Ddl, Table, Node], Awaitable[Table]]


async def _no_op(ddl: Ddl, table: Table, command: Node) -> Table:
    return table


# Maps each command to (the pass in which it runs, its handler).
_COMMANDS: Final[dict[str, tuple[int, Command]]] = {
    "AT_DropColumn": (0, columns.drop_column),
    "AT_DropConstraint": (0, drop_constraint),
    "AT_DropNotNull": (0, not_null.drop_not_null),
    "AT_DropExpression": (0, generated_columns.drop_expression),
    "AT_DropIdentity": (0, columns.drop_identity),
    "AT_AddColumn": (2, columns.add_column),
    "AT_ColumnDefault": (3, columns.set_default),
    "AT_SetNotNull": (3, not_null.set_not_null),
    "AT_SetExpression": (3, generated_columns.set_expression),
    "AT_AddIdentity": (3, columns.add_identity),
    "AT_SetIdentity": (3, columns.set_identity),
    "AT_AddConstraint": (4, constraints.add_constraint),
    "AT_AlterConstraint": (5, constraints.alter_constraint),
    "AT_ValidateConstraint": (5, constraints.validate_constraint),
    not_null.SET_INHERIT: (5, not_null.set_inherit),
    not_null.VALIDATE: (5, not_null.validate),
    "AT_SetRelOptions": (5, options.set_options),
    "AT_ResetRelOptions": (5, options.set_options),
    "AT_SetStatistics": (5, options.tune_column),
    "AT_SetOptions": (5, options.tune_column),
    "AT_ResetOptions": (5, options.tune_column),
    "AT_SetStorage": (5, options.set_column_storage),
    "AT_SetCompression": (5, options.set_column_storage),
    "AT_SetTableSpace": (5, options.set_tablespace),
    "AT_SetAccessMethod": (5, options.set_access_method),
    "AT_SetLogged": (5, options.set_logged),
    "AT_SetUnLogged": (5, options.set_logged),
    "AT_ClusterOn": (5, options.cluster_on),
    "AT_DropCluster": (5, options.cluster_on),
    "AT_DropOids": (5, _no_op),
    "AT_ReplicaIdentity": (5, options.set_replica_identity),
    "AT_AttachPartition": (5, attach_partition),
    "AT_DetachPartition": (5, detach_partition),
    "AT_AddOf": (5, typed_tables.add_type),
    "AT_DropOf": (5, typed_tables.drop_type),
    "AT_AddInherit": (5, add_parent),
    "AT_DropInherit": (5, drop_parent),
    **dict.fromkeys(ENABLED, (5, enable_triggers)),
    **dict.fromkeys(SWITCHES, (5, switch_row_security)),
    **dict.fromkeys(RULES_ENABLED, (5, enable_rule)),
}
_REWRITING: Final = frozenset(
    {"AT_AlterColumnType", "AT_AddColumn", "AT_AddConstraint", "AT_SetRelOptions", "AT_ResetRelOptions"}
)
"""Commands that may rewrite the table while writers continue.

They can start under a weaker lock, and upgrade to the exclusive lock themselves when they need it.
"""

_VALUE_CHANGING_COMMANDS: Final = ("AT_AlterColumnType", "AT_SetExpression")


async def alter_table(ddl: Ddl, node: Node) -> str:
    """ALTER TABLE [IF EXISTS], and the same commands on an index, view or sequence."""
    if node.get("objtype") == "OBJECT_TYPE":
        return await alter_composite(ddl, node, _alter_with_descendants)
    found = find(ddl, node["relation"])
    if isinstance(found, Table):
        commands, only = [item["AlterTableCmd"] for item in node["cmds"]], not node["relation"].get("inh")
        typed_tables.check_commands(found, commands)
        commands = [not_null.by_column(ddl, found, command, only=only) for command in commands]
        node = {**node, "cmds": [{"AlterTableCmd": command} for command in commands]}
    return await _alter_with_descendants(ddl, node)


async def _alter_with_descendants(ddl: Ddl, node: Node) -> str:
    await announce_rewrites(ddl, node)
    found = find(ddl, node["relation"])
    if isinstance(found, Table) and found.inheritance is not None:
        return await alter_with_descendants(ddl, found, node, _alter)
    if not isinstance(found, Table) or (found.partitioning is None and found.bound is None):
        return await _alter(ddl, node)
    if found.partitioning is None:
        return await _alter_in_tree(ddl, found, node)
    async with switching_together(ddl, found):
        return await _alter_in_tree(ddl, found, node)


async def _alter_in_tree(ddl: Ddl, found: Table, node: Node) -> str:
    """Alter a partition or a partitioned table, and then the partitions below it."""
    only = not node["relation"].get("inh")
    commands = [item["AlterTableCmd"] for item in node["cmds"]]
    await check_commands(ddl, found, commands, only=only)
    tag = await _alter(ddl, node)
    if commands[0]["subtype"] in ("AT_AttachPartition", "AT_DetachPartition"):
        return tag  # ATTACH and DETACH are always the only command, and the other partitions need no lock
    updated = ddl.catalog.table_by_id(found.id)
    if updated is not None and updated.partitioning is not None:
        if only:  # with ONLY, partitions lose the parent's dropped keys, but do not get its new keys
            await pass_on(ddl, replace(found, indexes=(*found.indexes, *updated.indexes)))
        else:
            await _alter_partitions(ddl, found, updated, node)
        if any(map(options.names_layout, commands)):  # even with ONLY, because the partitions hold all the rows
            await pass_layout_on(ddl, found)
    return tag


async def _alter_partitions(ddl: Ddl, before: Table, table: Table, node: Node) -> None:
    """Run the commands on each partition, then propagate the parent's new and dropped definitions."""
    commands = commands_for_partitions(before, table, [item["AlterTableCmd"] for item in node["cmds"]])
    if any(command["subtype"] in _VALUE_CHANGING_COMMANDS for command in commands):
        await propagate_drops(ddl, before)  # a dropped key must not reject the new values
    with ddl.permitted():
        for partition in partitions_of(ddl.catalog, table) if commands else ():
            locked = await ddl.lock(partition, ddl.strongest_lock(table))
            partition_commands = [{"AlterTableCmd": for_partition(table, locked, command)} for command in commands]
            inner = {**node, "relation": range_var(ddl.catalog, locked), "cmds": partition_commands}
            await _alter(ddl, inner, is_locked=True)
            updated = ddl.catalog.table_by_id(partition.id)
            if updated is not None and updated.partitioning is not None:
                await _alter_partitions(ddl, locked, updated, inner)
    await pass_on(ddl, before)


async def _alter(ddl: Ddl, node: Node, *, is_locked: bool = False) -> str:
    """Run the commands on one relation. `is_locked` marks a partition that already has the lock of its parent."""
    kind = node.get("objtype", "OBJECT_TABLE")
    tag = f"ALTER {sql_words(kind)}"
    commands = [item["AlterTableCmd"] for item in node["cmds"]]
    found = find_altered(ddl, node, kind)
    if found is None:
        return tag
    if kind == "OBJECT_INDEX" and not isinstance(found, IndexRelation):
        raise wrong_kind_error(found, "index")
    if not isinstance(found, Table):
        await _alter_other_relation(ddl, found, commands)
        return tag
    if found.query is not None:
        _check_materialized(found, commands)
    for command in commands:
        if command["subtype"] not in _COMMANDS and command["subtype"] not in ("AT_ChangeOwner", "AT_AlterColumnType"):
            raise unsupported(f"ALTER TABLE ... {_action(command['subtype'])}")
    mode = ddl.strongest_lock(found) if is_locked else lock_mode(commands)
    if mode is TableLockMode.ACCESS_EXCLUSIVE and await _can_rewrite_online(ddl, found, commands):
        mode = TableLockMode.SHARE_UPDATE_EXCLUSIVE
    if commands[0]["subtype"] == "AT_DetachPartition":
        await before_detaching(ddl, found, commands[0])
    table = await ddl.lock(found, mode)
    await refuse_in_use(ddl, table, "ALTER TABLE", with_partitions=bool(node["relation"].get("inh")))
    # The table gained children during the wait. Retry, so that they are altered too.
    if has_children(table) and not has_children(found):
        raise OutdatedError
    if (swap := key_swap(table, commands)) is not None:
        await not_null.store_names(ddl, await swap_key(ddl, table, swap))
        return tag
    retyped = [command for command in commands if command["subtype"] == "AT_AlterColumnType"]
    late = drops_read_by_using(commands)
    for command in sorted(commands, key=lambda one: (_TYPE_PASS, True) if one in late else (_pass_number(one), False)):
        if command["subtype"] == "AT_AlterColumnType":
            if command is retyped[0]:
                table = await alter_types(ddl, table, retyped)
        elif command["subtype"] == "AT_ChangeOwner":
            await change_owner(ddl, address_of(table), ddl.role(command["newowner"]))
            table = ddl.existing_table(table.id)
        else:
            table = await _COMMANDS[command["subtype"]][1](ddl, table, command)
        if table.policies or table.rules:  # policies and rules track column names, so reload the descriptor
            table = ddl.catalog.table_by_id(table.id) or table
        if command["subtype"] in ("AT_AddColumn", "AT_AddConstraint"):
            table = await not_null.store_names(ddl, table)
    return tag


_MATERIALIZED_VIEW_COMMANDS: Final = frozenset(
    {"AT_ChangeOwner", "AT_SetStatistics", "AT_SetOptions", "AT_ResetOptions", "AT_SetStorage", "AT_SetRelOptions"}
    | {"AT_ResetRelOptions", "AT_DropCluster", "AT_ClusterOn", "AT_SetTableSpace", "AT_SetAccessMethod"}
    | {"AT_SetCompression"}
)


def _check_materialized(view: Table, commands: list[Node]) -> None:
    for command in commands:
        if command["subtype"] not in _MATERIALIZED_VIEW_COMMANDS:
            action = _action(command["subtype"])
            raise QueryError(
                f'ALTER action {action} cannot be performed on relation "{view.name}"',
                "42809",
                detail="This operation is not supported for materialized views.",
            )


def _pass_number(command: Node) -> int:
    """The pass in which a command runs. Drops come first, and new defaults come after type changes."""
    subtype = command["subtype"]
    if subtype == "AT_AlterColumnType":
        return _TYPE_PASS
    if subtype == "AT_ColumnDefault" and "def" not in command:
        return 0
    return _COMMANDS[subtype][0] if subtype in _COMMANDS else 5


async def _can_rewrite_online(ddl: Ddl, table: Table, commands: list[Node]) -> bool:
    """Whether to rewrite the table online, that is, without blocking writers.

    The table must be large. A rewrite ends with the exclusive lock, so only the command that runs first can be online.
    """
    retypes = [command["subtype"] == "AT_AlterColumnType" for command in commands]
    first = min(commands, key=_pass_number)
    rewrites_first = first["subtype"] in (_REWRITING if len(commands) == 1 else ("AT_AlterColumnType",))
    swap = key_swap(table, commands)
    if not rewrites_first and (swap is None or swap.cascades):
        return False
    tree = list(with_partitions(ddl.catalog, table)) if all(retypes) or options.names_layout(first) else [table]
    if not _can_commit_separately(ddl) or not all(_is_open_to_writers(ddl, one) for one in tree):
        return False
    stored = [one for one in tree if one.partitioning is None]
    for one in stored:
        if await has_rows(ddl, one, more_than=ROWS_UNDER_THE_LOCK // len(stored)):
            return True
    return False


def _can_commit_separately(ddl: Ddl) -> bool:
    """Whether the transaction would see the batches that an online rewrite commits, and cannot block them.

    The span locks and streamed writes of a large transaction may cover the keys of other tables with a shard key.
    """
    transaction = ddl.transaction
    is_large = transaction.streamed is not None or transaction.row_locks.spans is not None
    return not transaction.kept_snapshot and not is_large


def _is_open_to_writers(ddl: Ddl, table: Table) -> bool:
    """Whether other sessions can write to a table, and this transaction has neither written nor locked a row of it."""
    held = set(modes_of(ddl.ctx.lock_owner.held.get(table.id, 0)))
    is_shared = ddl.is_committed(table) and not table.temporary_session
    return is_shared and held <= {TableLockMode.ACCESS_SHARE, TableLockMode.SHARE_UPDATE_EXCLUSIVE}


_ACTIONS: Final = {
    "AT_AddInherit": "INHERIT",
    "AT_DropInherit": "NO INHERIT",
    "AT_AddOf": "OF",
    "AT_DropOf": "NOT OF",
    "AT_AddIdentity": "ALTER COLUMN ... ADD IDENTITY",
    "AT_AlterColumnGenericOptions": "ALTER COLUMN ... OPTIONS",
    "AT_AlterColumnType": "ALTER COLUMN ... SET DATA TYPE",
    "AT_ColumnDefault": "ALTER COLUMN ... SET DEFAULT",
    "AT_DropExpression": "ALTER COLUMN ... DROP EXPRESSION",
    "AT_DropIdentity": "ALTER COLUMN ... DROP IDENTITY",
    "AT_DropNotNull": "ALTER COLUMN ... DROP NOT NULL",
    "AT_ResetOptions": "ALTER COLUMN ... RESET",
    "AT_SetCompression": "ALTER COLUMN ... SET COMPRESSION",
    "AT_SetExpression": "ALTER COLUMN ... SET EXPRESSION",
    "AT_SetIdentity": "ALTER COLUMN ... SET",
    "AT_SetNotNull": "ALTER COLUMN ... SET NOT NULL",
    "AT_SetOptions": "ALTER COLUMN ... SET",
    "AT_SetStatistics": "ALTER COLUMN ... SET STATISTICS",
    "AT_SetStorage": "ALTER COLUMN ... SET STORAGE",
    "AT_ChangeOwner": "OWNER TO",
    "AT_DetachPartitionFinalize": "DETACH PARTITION ... FINALIZE",
    "AT_DropCluster": "SET WITHOUT CLUSTER",
    "AT_DropOids": "SET WITHOUT OIDS",
    "AT_GenericOptions": "OPTIONS",
    "AT_ResetRelOptions": "RESET",
    "AT_SetRelOptions": "SET",
    "AT_SetTableSpace": "SET TABLESPACE",
    "AT_SetUnLogged": "SET UNLOGGED",
}
"""SQL wording of the commands for which it cannot be derived from the parse node's name."""


def _action(subtype: str) -> str:
    """The SQL wording of a command, for error messages."""
    words = "".join(f" {c}" if c.isupper() else c for c in subtype.replace("Trig", "Trigger").removeprefix("AT_"))
    return _ACTIONS.get(subtype) or words.strip().upper()


_INDEX_COMMANDS: Final = ("AT_SetStatistics", "AT_SetTableSpace", "AT_SetRelOptions", "AT_ResetRelOptions")


async def _alter_other_relation(ddl: Ddl, found: View | Sequence | IndexRelation, commands: list[Node]) -> None:
    for command in commands:
        subtype = command["subtype"]
        if subtype == "AT_ChangeOwner":
            await change_owner(ddl, address_of(found), ddl.role(command["newowner"]))
        elif isinstance(found, IndexRelation) and subtype == "AT_AttachPartition":
            await attach_index(ddl, found, command)
        elif isinstance(found, IndexRelation) and subtype in _INDEX_COMMANDS:
            await _alter_index(ddl, found, command)
        elif isinstance(found, Sequence) and subtype in ("AT_SetLogged", "AT_SetUnLogged"):
            await options.set_sequence_logged(ddl, found, unlogged=subtype == "AT_SetUnLogged")
        elif isinstance(found, View) and subtype == "AT_ColumnDefault":
            view = await ddl.lock_exclusively(found)
            columns_now = columns.with_default(ddl, view.as_table(), command).columns
            await ddl.revise(view, columns=columns_now)
        elif isinstance(found, View) and subtype in ("AT_SetRelOptions", "AT_ResetRelOptions"):
            await alter_view_options(ddl, found, command)
        else:
            raise QueryError(
                f'ALTER action {_action(subtype)} cannot be performed on relation "{found.name}"',
                "42809",
                detail=unsupported_for(found),
            )


async def _alter_index(ddl: Ddl, found: IndexRelation, command: Node) -> None:
    if command["subtype"] == "AT_SetStatistics":
        options.check_index_statistics(found.table, found.index, command)
        return
    if command["subtype"] == "AT_SetTableSpace":
        await options.set_tablespace(ddl, found.table, command)
        return
    table = await ddl.lock(found.table, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    indexes = tuple(
        replace(index, options=kept(changed_options(index.options, command, index=True)))
        if index.id == found.id
        else index
        for index in table.indexes
    )
    await ddl.revise(table, indexes=indexes)
