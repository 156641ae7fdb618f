"""Implements CREATE, ALTER and DROP EXTENSION.

`installing` runs the scripts of CREATE EXTENSION and ALTER EXTENSION ... UPDATE, and `altering` handles the other
changes. `guards` has the checks that other statements make before they drop or replace an object. `dropping` extends
DROP to extensions and their members.

Invariant: `Ddl.apply` updates an extension's member list in the same transaction that creates or drops a member.
"""
