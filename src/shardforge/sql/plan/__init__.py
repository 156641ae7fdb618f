"""The planner turns a bound statement into the plan that the executor runs.

`plan(bound, catalog)` is the entry point. It first rewrites the tree by the `rules`, in their order. `build` then
chooses access paths (`access`), join methods and sorts, by the coarse row counts of `estimate`. `nodes` defines the
result, and `explain` prints it.

Invariants: every rule keeps the statement's meaning. Planning works only on its statement and on a snapshot of the
catalog.
"""

from shardforge.sql.plan.planner import Plan, plan

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog

__all__ = ["Plan", "plan"]
