"""Chooses the lock mode for ALTER TABLE's commands, which is never stronger than PostgreSQL's.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (AlterTableGetLockLevel).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Node
from shardforge.sql.ddl.tables.not_null import VALIDATE
from shardforge.sql.ddl.tables.storage_options import named_options

_ALLOW_CONCURRENT_WRITES: Final = frozenset(
    {"AT_ValidateConstraint", "AT_SetStatistics", "AT_SetOptions", "AT_ResetOptions", "AT_ClusterOn", "AT_DropCluster"}
    | {"AT_AttachPartition", "AT_DetachPartitionFinalize", VALIDATE}
)
_TRIGGER_SWITCHES: Final = ("AT_EnableTrig", "AT_DisableTrig", "AT_EnableAlwaysTrig", "AT_EnableReplicaTrig")
"""Name prefixes of the commands that enable or disable triggers."""
_EXCLUSIVE_OPTIONS: Final = frozenset({"user_catalog_table", "shard_key", "sharding"})


def lock_mode(commands: Iterable[Node]) -> TableLockMode:
    """The strongest lock mode that any of the commands needs."""
    return max(map(_mode_of, commands))


def _mode_of(command: Node) -> TableLockMode:
    subtype = command["subtype"]
    if subtype in ("AT_SetRelOptions", "AT_ResetRelOptions") and named_options(command).isdisjoint(_EXCLUSIVE_OPTIONS):
        return TableLockMode.SHARE_UPDATE_EXCLUSIVE
    if subtype in _ALLOW_CONCURRENT_WRITES or detaches_concurrently(command):
        return TableLockMode.SHARE_UPDATE_EXCLUSIVE
    if subtype.startswith(_TRIGGER_SWITCHES):
        return TableLockMode.SHARE_ROW_EXCLUSIVE
    if subtype == "AT_AddConstraint" and command["def"]["Constraint"]["contype"] == "CONSTR_FOREIGN":
        return TableLockMode.SHARE_ROW_EXCLUSIVE
    return TableLockMode.ACCESS_EXCLUSIVE


def detaches_concurrently(command: Node) -> bool:
    """Whether the command is DETACH PARTITION CONCURRENTLY."""
    return command["subtype"] == "AT_DetachPartition" and bool(command["def"]["PartitionCmd"].get("concurrent"))
