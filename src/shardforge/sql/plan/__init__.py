"""Planning. `plan(bound, catalog)` gives a `Plan`; rules, access paths and join order are in the modules beside."""

from shardforge.sql.plan.planner import Plan, plan

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog

__all__ = ["Plan", "plan"]
