"""Handles requests about tenants. A *tenant* is one value of a shard key.

    addresses    finds the address at which a client reaches a tenant's leader
    boundaries   splits a shard before a tenant, or on both sides of it
    top          ranks tenants by load and size, from each node's `samples`, and finds their `names`

Invariant: a tenant's value is user data, so only operators and superusers receive it, and no event or log contains it.
See docs/internals/tenants.md.
"""
