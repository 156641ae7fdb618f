"""Manages roles, privileges, ownership and row security policies.

`ddl.dispatch` calls `roles`, `grants`, `owned` and `policies` for their statements, and `acl` computes access control
lists. All other DDL uses `ownership` to check who may create, change or drop an object.

Invariant: privileges on the relations that a statement names are checked before it locks or rewrites anything
(`statement_rights`), and so is CREATE on their schemas (`schema_rights`).
"""
