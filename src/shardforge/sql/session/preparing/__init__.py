"""Turns a parsed statement into a `Prepared`, using the `plan_cache` where possible.

    lookup            finds a cached plan by the statement's text or by its template
    named_commands    finds a cached savepoint or cursor command, regardless of the name in it
    shared_plans      builds and caches a plan after a miss
    statements        binds and plans one statement
    rules             rewrites a statement on a relation that has rules
    recording         records what the binder and the planner read from the catalog
    scripts           prepares the statements of a multi-statement query, each just before it runs
    parameterize      turns literals into parameters, so that statements which differ only in values share a plan
    literal_nodes     finds the literals in a parse tree
    list_parameters   turns a list of parameters into one array
    values_plans      turns the rows of a long VALUES list into one parameter
    tree_equality     compares two bound trees
    partition_plans   plans a statement for the partitions that its values select
    variants          plans a statement for the outcomes that its values give its guards
    late_partitions   plans and locks a partition when an INSERT routes its first row there
    tenant_plans      gives a tenant a copy of another tenant's plan

Invariant: every plan is built against a `recording` of the catalog, so its dependencies include everything that it read
from the catalog (docs/internals/plan-cache.md).
"""

CALLS_MAY_YIELD = True  # callees may be preempted: parsing and planning yield anyway
