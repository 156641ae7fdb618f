"""Runs a client's SQL statements and manages the transactions that they run in.

A protocol handler creates a `Session` (`session.py`) on the node's `Instance` (`instance.py`), which all sessions
share. It calls `prepare`, then `try_run` or `run`, then `finish_implicit` (or `fail` after an error), and finally
`close` when the client disconnects. `execute` performs all steps for a single statement.

A session is layered in four classes, and each function takes the lowest layer that it needs. `Process` is the part that
other sessions can see. `SessionState` adds the catalog view, the execution contexts and the open transaction.
`TransactionControl` adds commit and rollback. `Session` adds statement preparation and execution. Code below `Session`
that must run a nested statement calls back through `Runner`.

Each entry may import only from the entries below it, even for type annotations:

    background/      background jobs that need a session
    session          `Session`
    commands/        utility statements, which have no plan: SET, EXPLAIN, DDL and others
    fastpath/        short statements that run without an asyncio task
    introspection    the session's data for the `pg_catalog` tables
    preparing/       turns statement text into a `Prepared`
    transaction/     `TransactionControl`, savepoints, table locks, and the steps before a statement and before COMMIT
    resources/       the session's advisory locks, large objects and temporary objects
    ddl/             the session's side of DDL
    state            `SessionState`
    audit/           audit logging of statements
    cluster/         requests between processes about their sessions
    reading/         stale reads, historical reads, and reads that skip corrupt files
    runner           `Runner`
    instance         `Instance`
    info/            catalog lookups for SQL functions
    plan_cache/      prepared statements, and the plans that sessions share
    results/         statement results: an outcome, a parked statement or a cursor
    shared/          state shared by sessions: the advisory lock table, channels, sequences and process ids
    process          `Process`
    settings/        run-time parameters, roles and the search path

The packages for COPY, replication and subscriptions are layered above this one. A session reaches them through
`Instance.features`.

Invariants: only one task uses a session at a time. After an error and `fail`, the session is either idle with all
transaction resources released, or in a failed transaction block.
"""
