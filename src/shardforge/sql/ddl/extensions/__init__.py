"""This package carries out the statements on extensions.

`installing` runs the scripts of CREATE EXTENSION and ALTER EXTENSION ... UPDATE, and `altering` has the other changes.
`guards` has what other statements ask before they drop or replace an object, and `dropping` is the part of DROP.

Invariant: `Ddl.apply` keeps the list of members in the transaction that makes or drops them.
"""
