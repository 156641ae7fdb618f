"""Checks constraints and row security policies, and runs foreign key actions.

The operators in `dml` call this package for the rows that they modify. NOT NULL, CHECK, policies and non-deferrable
unique keys are checked immediately. Foreign keys and deferrable constraints are checked at the end of the statement,
unless `deferral` postpones them until COMMIT or SET CONSTRAINTS.

Invariants:
- A foreign key check takes a KEY SHARE lock on the referenced row, so its result holds until the commit.
- A rollback to a savepoint restores the constraint timing and the pending checks as of that savepoint.
"""
