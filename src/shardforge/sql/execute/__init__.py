"""This package runs query plans.

`Executable(plan)` compiles a plan, which a session runs with its `ExecContext` and the statement's
parameters. Each execution has its own `Run`. Most plans become a tree of operators, whose cursors give batches of
rows. `dml` changes rows, `constraints` checks them, and `fastpath` runs short statements without operators.

Invariants:
- An `Executable` holds no state of an execution, so several sessions may run it at once.
- A cursor never gives an empty batch.
- Any expression may yield to other sessions, so code here relies on locks and snapshots, never on running alone.
"""

from shardforge.sql.execute.context import ExecContext
from shardforge.sql.execute.executable import Executable, Rows

INTERRUPTIBLE = True  # the alarm may stop it: any expression may yield, so it relies on its locks alone
CALLS_MAY_YIELD = True  # the alarm may stop what it calls: any expression may yield

__all__ = ["ExecContext", "Executable", "Rows"]
