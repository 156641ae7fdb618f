"""Numbers for transactions and row versions, as PostgreSQL's ids, `xmin` and snapshots need them.

Nothing has a number until somebody asks. `counter` has the rules and the stored rows, and the controller's `service`
keeps them. Sessions ask through `client`. docs/internals/transaction-ids.md has the reasons.

Invariant: whatever a snapshot does not see has, or will get, a number that is at least that snapshot's xmin.
"""
