"""This package checks constraints and row security policies, and runs the actions of foreign keys.

The operators of `dml` call it for the rows that they change. NOT NULL, CHECK, policies and plain unique keys are
checked at once. Foreign keys and deferrable constraints are checked when the statement ends, unless `deferral` keeps
them until COMMIT or SET CONSTRAINTS.

Invariants:
- A foreign key check takes a KEY SHARE lock on the referenced row, so its result holds until the commit.
- A rollback to a savepoint restores the timing of constraints, and the checks that were pending then.
"""
