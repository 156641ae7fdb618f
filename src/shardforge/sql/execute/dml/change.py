"""Chooses the operator for an INSERT, UPDATE or DELETE."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.sql.execute.dml.insert import Insert
from shardforge.sql.execute.dml.instead import ThroughTriggers, through_triggers
from shardforge.sql.execute.dml.table_change import TableOperator
from shardforge.sql.execute.dml.update import Delete, Update
from shardforge.sql.plan import nodes

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


def compile_change(node: nodes.Modification, compiler: Compiler) -> TableOperator | ThroughTriggers:
    """Compile an INSERT, UPDATE or DELETE into its operator."""
    if node.change.table.is_view:
        return through_triggers(node, compiler)
    if isinstance(node, nodes.Insert):
        return Insert(node, compiler)
    if isinstance(node, nodes.Update):
        return Update(node, compiler)
    return Delete(node, compiler)
