"""This package turns a parsed statement into a `Prepared` one, and shares plans among the sessions of a node.

`lookup` finds a plan in the `cache`, and `shared_plans` makes one that is missing. `statements` binds and plans.
`parameterize` turns literals into parameters, so that statements which differ only in their values share a plan.
`values_plans` does the same for the rows of a long VALUES.

Invariant: a plan is made over a `recording` of the catalog, and runs only while its `dependencies` hold in the catalog
of the session that runs it. That may be a catalog with uncommitted DDL (docs/design/plan-cache.md).
"""
