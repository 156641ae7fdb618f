"""This package turns a parsed statement into a `Prepared` one, and shares plans among the sessions of a node.

The session calls `shared_plans.prepare_shared`. `statements` binds and plans; `parameterize` turns literals into
parameters, so that statements which differ only in their values share a plan. `values_plans` does the same for
the rows of a long VALUES.

Invariants: a plan is bound to one catalog version and one set of binding settings, and both are part of its key in
the cache. A statement over a transaction's uncommitted DDL is never shared.
"""
