"""This package holds prepared statements, and the cache through which the sessions of a node share their plans.

The package `preparing` makes what is kept here.

    prepared       `Prepared`: a statement that is ready to run
    cache          `PlanCache`: the plans that were used most recently
    templates      the key of a statement without its literals
    dependencies   the definitions and settings that a plan was made for
    outline        a statement whose partitions are chosen when it runs
    tables_used    the tables that a statement must lock
    route          what a plan keeps in order to run at the leader of a shard
    confinement    whether one value of the shard key confines a query
    tenants/       copies of one plan for tables of the same definitions
    fingerprint    a number for a plan, which is the same in every process

Invariant: a plan runs only while its `dependencies` hold in the catalog of the session that runs it. That may be a
catalog with uncommitted DDL (docs/internals/plan-cache.md).
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: parsing and planning yield anyway
