"""Executes query plans.

`Executable(plan)` compiles a plan, which a session runs with its `ExecContext` and the statement's parameters. Each
execution has its own `Run`. Most plans become a tree of operators, whose cursors return batches of rows. `dml` modifies
rows, `constraints` checks them, and `fastpath` runs short statements without operators.

Invariants:
- An `Executable` holds no per-execution state, so several sessions can run it concurrently.
- A cursor never returns an empty batch.
- Any expression can yield to other sessions, so this code relies on locks and snapshots, never on running
  uninterrupted.
"""

from shardforge.sql.execute.context import ExecContext
from shardforge.sql.execute.executable import Executable, Rows

INTERRUPTIBLE = True  # can be preempted: any expression can yield, so it relies only on its locks
CALLS_MAY_YIELD = True  # its callees can be preempted: any expression can yield

__all__ = ["ExecContext", "Executable", "Rows"]
