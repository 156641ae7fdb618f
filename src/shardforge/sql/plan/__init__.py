"""The planner turns a bound statement into the plan that the executor runs.

`plan(bound, catalog)` is the entry point. It first rewrites the tree with the `rules`, in a fixed order. `build` then
chooses the access paths (`paths`), the join order and methods (`joins`), and how to sort and group (`sorts`, `groups`),
using the row estimates from `estimate` and the cost model in `costs`. `nodes` defines the resulting plan, and `explain`
prints it. See docs/internals/planner.md for the design.

Invariants: no rule or path changes a statement's result. Planning depends only on the statement and on a snapshot of
the catalog.

PURE, and so is every module of the package.
"""

from shardforge.sql.plan.planner import SWITCHES, Plan, plan

INTERRUPTIBLE = True  # planning can be preempted: it uses only the statement and a catalog snapshot

__all__ = ["SWITCHES", "Plan", "plan"]
