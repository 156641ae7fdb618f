"""Prepared statements, and the plan cache that the sessions of a node share.

The `preparing` package builds the objects that are cached here.

    prepared       `Prepared`, a statement that is ready to run
    cache          `PlanCache`, the LRU caches of plans
    templates      plans for statement templates, which are statements with their literals removed
    dependencies   the definitions and settings that a plan depends on
    outline        a statement whose partitions are chosen at execution time
    tables_used    the tables that a statement must lock
    route          per-plan state for running on the leader of a shard
    confinement    detects whether a query is confined to one shard key value
    tenants/       copies of a plan for other tables with identical definitions
    fingerprint    a digest that identifies a plan, and is the same in every process

Invariant: a plan runs only while its `dependencies` are valid in the catalog of the session that runs it. That catalog
may include uncommitted DDL (docs/internals/plan-cache.md).
"""

CALLS_MAY_YIELD = True  # callees may be preempted: parsing and planning yield anyway
