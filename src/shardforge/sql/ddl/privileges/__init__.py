"""This package manages roles, privileges, ownership and row security policies.

`ddl.dispatch` calls `roles`, `grants`, `owned` and `policies` for their statements, and `acl` computes the access
lists. All other DDL asks `ownership` who may create, change or drop an object.

Invariant: a statement's rights on the relations that it names are checked before it locks or rewrites anything
(`statement_rights`).
"""
