"""The planner turns a bound statement into the plan that the executor runs.

`plan(bound, catalog)` is the entry point. It first rewrites the tree by the `rules`, in their order. `build` then
chooses access paths (`paths`), the order and methods of `joins`, `sorts` and `groups`, by the rows of `estimate` and
the prices of `costs`. `nodes` defines the result, and `explain` prints it. docs/internals/planner.md has the reasons.

Invariants: no rule and no path changes a statement's answer. Planning works only on its statement and on a snapshot of
the catalog.

PURE, and so is every module of the package.
"""

from shardforge.sql.plan.planner import SWITCHES, Plan, plan

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog

__all__ = ["SWITCHES", "Plan", "plan"]
