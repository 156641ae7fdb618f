"""Execution of plans. `compile_plan(plan)` gives an `Executable`; an `ExecContext` is what a session runs it with."""

from shardforge.sql.execute.context import ExecContext
from shardforge.sql.execute.executable import Executable, Rows, compile_plan

INTERRUPTIBLE = True  # the alarm may stop it: any expression may yield, so it relies on its locks alone

__all__ = ["ExecContext", "Executable", "Rows", "compile_plan"]
