"""Provides PostgreSQL-style transaction ids, `xmin` values and snapshots. The code calls these ids *numbers*.

Commits are ordered by timestamps, so a transaction or row version gets a number only on demand. `counter` defines the
rules and the stored rows, which the controller's `service` maintains. Sessions send their requests through `client`.
docs/internals/transaction-ids.md explains the design.

Invariant: anything that a snapshot does not see has, or will get, a number that is at least that snapshot's xmin.
"""
