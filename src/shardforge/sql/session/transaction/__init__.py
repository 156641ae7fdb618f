"""This package holds the SQL side of a transaction: table locks, savepoints, older snapshots and the steps of COMMIT.

`Session` calls it before a statement runs (`readiness`) and when it commits. Rows, row locks and the commit protocol
belong to `shardforge.txn`.

Invariants: a statement runs with its tables locked against DDL, unless it is a short read outside a transaction or a
stale read. A commit whose outcome is not known yet keeps its table locks until it is decided.
"""
