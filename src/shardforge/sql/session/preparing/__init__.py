"""This package turns a parsed statement into a `Prepared` one, through the `plan_cache` where it can.

    lookup            finds a plan in the cache, by the statement's text or by its template
    named_commands    finds a command on a savepoint or a cursor, whatever the name is
    shared_plans      makes a plan that is missing, and stores it
    statements        binds and plans one statement
    rules             rewrites a statement on a relation that has rules
    recording         notes what the binder and the planner read from the catalog
    scripts           prepares the statements of one text, each just before it runs
    parameterize      turns literals into parameters, so that statements which differ only in values share a plan
    literal_nodes     finds the literals in a parse tree
    list_parameters   turns a list of parameters into one array
    values_plans      turns the rows of a long VALUES into one parameter
    tree_equality     compares two bound trees
    partition_plans   gives a statement the plan for the partitions that its values need
    late_partitions   plans and locks a partition when an INSERT has the first row for it
    tenant_plans      gives a tenant a copy of the plan of another one

Invariant: a plan is made over a `recording` of the catalog, so its dependencies name all that it has read there
(docs/internals/plan-cache.md).
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: parsing and planning yield anyway
