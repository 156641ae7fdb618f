"""This package holds the SQL side of a transaction: table locks, savepoints, older snapshots and the steps of COMMIT.

`Session` calls it before a statement runs (`readiness`) and when it commits. Rows, row locks and the commit protocol
belong to `shardforge.txn`.

    control            `TransactionControl`: commit, rollback, and the failed block
    commit             the steps of a commit that is cancelled, has DDL, or stays undecided
    on_commit          the work before a commit: cursors that stay, deferred checks and ON COMMIT
    commit_key         commits that happen exactly once
    savepoint          savepoints
    repetition         runs a statement again after 40001
    readiness          makes a statement's plan and its snapshot fit each other
    table_locks        locks a statement's tables against DDL
    older_snapshot     statements at a snapshot that is older than the catalog
    shared_snapshots   pg_export_snapshot and SET TRANSACTION SNAPSHOT
    read_only          the commands that a read-only transaction refuses
    timeout            `transaction_timeout`

Invariants: a statement runs with its tables locked against DDL, unless it is a short read outside a transaction or a
stale read. A commit whose outcome is not known yet keeps its table locks until it is decided.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
