"""Reuses a plan that was built for one tenant for all other tenants whose tables have the same definitions.

A *tenant* is a role, or a schema that is named in the search path or in the statement's text. The original plan is
called a *model*. Another tenant gets a copy of the model that is rebound to its own tables.

    models       `Model` and `Models`: the plans that can be copied, keyed by statement with the tenant removed
    mentions     finds where a text names a schema
    shapes       a relation's definition with its oids and schema name removed
    matching     replays a model's catalog lookups for another tenant, and pairs up the results

`preparing.tenant_plans` makes the copies.

Invariant: a copy is a plan that binding and planning could have produced for its tenant. In any case where that is not
known to hold, the tenant gets its own plan (docs/internals/plan-cache.md).
"""
