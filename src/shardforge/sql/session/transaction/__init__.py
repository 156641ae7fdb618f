"""The SQL side of a transaction: table locks, savepoints, older snapshots and the steps of COMMIT.

`Session` calls it before a statement runs (`admission`) and at commit. Rows, row locks and the commit protocol belong
to `shardforge.txn`.

    control            `TransactionControl`: commit, rollback, and failed transaction blocks
    commit             the steps of a commit that is cancelled, includes DDL, or remains undecided
    on_commit          the work before a commit: held cursors, deferred checks and ON COMMIT
    commit_key         exactly-once commits
    savepoint          savepoints
    retry              retries a statement after 40001
    admission          ensures that a statement's plan matches its snapshot
    table_locks        locks a statement's tables against DDL
    older_snapshot     statements whose snapshot is older than the catalog
    shared_snapshots   pg_export_snapshot and SET TRANSACTION SNAPSHOT
    numbers            PostgreSQL-style transaction ids, snapshots and `xmin`
    read_only          the commands that a read-only transaction rejects
    timeout            `transaction_timeout`

Invariants: a statement runs with its tables locked against DDL, unless it is a short read outside a transaction or a
stale read. A commit whose outcome is not yet known keeps its table locks until it is decided.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
