"""Lets a plan that was made for one tenant serve all others whose tables have the same definitions.

A tenant is a schema, which a search path or a statement's text names, or a role. The plan is a *model*. Another tenant
gets a copy of it that is bound to its own tables.

    models       `Model` and `Models`: the plans that others may copy, by their statement without its tenant
    mentions     where a text names a schema
    shapes       a relation's definition without its identity
    matching     repeats a model's look-ups in the catalog for another tenant, and pairs the answers

`preparing.tenant_plans` makes the copies.

Invariant: a copy is a plan that binding and planning could have made for its tenant. Whatever is not known to keep this
true gives the tenant a plan of its own (docs/internals/plan-cache.md).
"""
